//! The audit log: lines of the node's log with the target `audit`, for administrative actions and for refusals.

use super::{Access, Rule};
use crate::{
    access::{
        Principal,
        rate::{Bucket, Rate},
    },
    core::CoreParts,
    failure::{Failure, Reason, Subreason},
    metrics::Metrics,
    request::context::CallContext,
};
use imprint_proto::ids::NodeId;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::time::Instant;

/// Anyone can cause refusals, and must not fill the disk with them.
const REFUSAL_LINES: Rate = Rate {
    per_second: 20,
    burst: 500,
};
const MAX_DETAIL_CHARS: usize = 1000;

pub(super) struct AuditLog {
    node: NodeId,
    pub metrics: Arc<Metrics>,
    /// Separate, so that failed logins cannot crowd out the refusals of users.
    unauthenticated: Mutex<Lines>,
    denied: Mutex<Lines>,
}

#[derive(Default)]
struct Lines {
    written: Bucket,
    suppressed: u64,
}

impl Lines {
    /// If a line may be written, how many were suppressed before it.
    fn take(&mut self, now: Instant) -> Option<u64> {
        if self.written.delay(REFUSAL_LINES, now).is_some() {
            self.suppressed += 1;
            return None;
        }
        self.written.charge(1, REFUSAL_LINES, now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

impl AuditLog {
    pub fn new(parts: &CoreParts) -> Self {
        Self {
            node: parts.node_id,
            metrics: Arc::clone(&parts.metrics),
            unauthenticated: Mutex::default(),
            denied: Mutex::default(),
        }
    }

    pub fn begin(&self, principal: &Principal, details: Vec<String>) -> Action {
        Action((!details.is_empty()).then(|| {
            Box::new(Pending {
                node: self.node,
                principal: principal.clone(),
                details,
                outcome: "OUTCOME_UNKNOWN",
            })
        }))
    }

    /// Counts and logs a refusal, and returns it.
    pub fn refused(&self, principal: &Principal, failure: Failure) -> Failure {
        self.refused_with(principal, &failure, &failure.message);
        failure
    }

    /// The same with a detail that the client does not get.
    pub fn refused_with(&self, principal: &Principal, failure: &Failure, detail: &str) {
        let (label, lines) = match failure.subreason() {
            Some(Subreason::PermissionDenied) => ("permission_denied", &self.denied),
            _ if failure.reason == Reason::NotReady => ("stale_users", &self.unauthenticated),
            _ => ("unauthenticated", &self.unauthenticated),
        };
        self.metrics.refused(label);
        let due = lines.lock().take(Instant::now());
        if let Some(suppressed) = due {
            write(
                self.node,
                principal,
                failure.reason_name(),
                detail,
                suppressed,
            );
        }
    }
}

impl Access {
    /// Begins the line for a request that `Core::call` would not log: a write, or any request without authentication. The line is
    /// `detail` if the request has none of its own. A caller who lacks the rights is refused first, since those lines are limited.
    pub fn audit_always(
        &self,
        request: &dyn Rule,
        detail: Option<String>,
        context: &CallContext,
    ) -> Result<Action, Failure> {
        let mut details = request.actions();
        let is_logged = self.required && !details.is_empty();
        let Some(principal) = context.principal().filter(|_| !is_logged) else {
            return Ok(Action::default());
        };
        self.check(context, &request.needs(principal))?;
        if details.is_empty() {
            details.extend(detail);
        }
        Ok(self.audit.begin(principal, details))
    }
}

/// An admitted request. If it is administrative it is logged when it ends, also when the client gives it up.
#[derive(Default)]
#[must_use]
pub struct Action(Option<Box<Pending>>);

struct Pending {
    node: NodeId,
    principal: Principal,
    details: Vec<String>,
    outcome: &'static str,
}

impl Action {
    pub fn ended(self, failure: Option<&Failure>) {
        if let Some(mut pending) = self.0 {
            pending.outcome = failure.map_or("OK", Failure::reason_name);
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        for detail in &self.details {
            write(self.node, &self.principal, self.outcome, detail, 0);
        }
    }
}

fn write(node: NodeId, principal: &Principal, outcome: &str, detail: &str, suppressed: u64) {
    let login = principal.login.as_ref();
    tracing::info!(
        target: "audit",
        node = node.0,
        user = principal.user(),
        via = login.map(|login| tracing::field::display(&login.method)),
        from = principal.address().map(tracing::field::display),
        outcome,
        suppressed = (suppressed > 0).then_some(suppressed),
        "{:.*}",
        MAX_DETAIL_CHARS,
        detail
    );
}
