//! The audit log: lines of the node's log with the target `audit`, for administrative actions and for refusals.
//!
//! Every action of a user is logged. Without authentication anyone can act, so failed and routine actions are not repeated.

use super::{Access, Rule};
use crate::CoreParts;
use imprint_node_base::{
    access::{
        Principal,
        rate::{Bucket, Rate},
    },
    failure::{Failure, Reason, Subreason},
    metrics::Metrics,
    request::CallContext,
};
use imprint_proto::ids::NodeId;
use parking_lot::Mutex;
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    hash::{Hash, Hasher},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

/// Anyone can cause refusals, and must not fill the disk with them.
const REFUSAL_LINES: Rate = Rate {
    per_second: 20,
    burst: 500,
};
const MAX_DETAIL_CHARS: usize = 1000;
/// A client's repeats of an action are left out for at most this long.
const REPEAT_WINDOW: Duration = Duration::from_secs(60);
/// The most actions that are remembered, and so logged, in one window.
const MAX_REPEATABLE: usize = 1000;
const OK: &str = "OK";
const OUTCOME_UNKNOWN: &str = "OUTCOME_UNKNOWN";
const PARTLY_FAILED: &str = "PARTLY_FAILED";
/// The most series of actions that are remembered in one window. The others are logged at the rate of refusals.
const MAX_SERIES: usize = 10_000;

pub(crate) struct AuditLog {
    node: NodeId,
    pub metrics: Arc<Metrics>,
    /// Separate, so that failed logins cannot crowd out the refusals of users.
    unauthenticated: Mutex<Lines>,
    denied: Mutex<Lines>,
    repeats: Arc<Mutex<Repeats>>,
    series: Mutex<Series>,
}

/// Separate, so that failures cannot crowd out changes.
#[derive(Default)]
struct Repeats {
    failed: Window,
    routine: Window,
}

#[derive(Default)]
struct Window {
    ends: Option<Instant>,
    /// The hashes of the actions that were logged.
    logged: BTreeSet<u64>,
    suppressed: u64,
}

impl Window {
    /// If the action may be logged, how many were suppressed before it.
    fn take(&mut self, action: impl Hash, now: Instant) -> Option<u64> {
        if self.ends.is_none_or(|ends| ends <= now) {
            self.ends = Some(now + REPEAT_WINDOW);
            self.logged.clear();
        }
        let mut hash = Xxh3::new();
        action.hash(&mut hash);
        if self.logged.len() >= MAX_REPEATABLE || !self.logged.insert(hash.finish()) {
            self.suppressed += 1;
            return None;
        }
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// Actions of which an application makes a steady series, and a tool makes one.
#[derive(Default)]
struct Series {
    /// By the hash of a series, when its last action was.
    last: BTreeMap<u64, Instant>,
    next_sweep: Option<Instant>,
    beyond: Lines,
}

impl Series {
    /// If the action may begin a series, since the window before it had none: how many were suppressed before it.
    fn begins(&mut self, action: impl Hash, now: Instant) -> Option<u64> {
        let is_recent = |last: &Instant| now < *last + REPEAT_WINDOW;
        if self.next_sweep.is_none_or(|due| due <= now) {
            self.next_sweep = Some(now + REPEAT_WINDOW);
            self.last.retain(|_, last| is_recent(last));
        }
        let mut hash = Xxh3::new();
        action.hash(&mut hash);
        let key = hash.finish();
        if self.last.len() >= MAX_SERIES && !self.last.contains_key(&key) {
            return self.beyond.take(now);
        }
        let goes_on = self
            .last
            .insert(key, now)
            .is_some_and(|last| is_recent(&last));
        (!goes_on).then(|| std::mem::take(&mut self.beyond.suppressed))
    }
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
            repeats: Arc::default(),
            series: Mutex::default(),
        }
    }

    /// Counts and logs a refusal, and returns it.
    pub fn refused(&self, principal: &Principal, failure: Failure) -> Failure {
        self.refused_with(principal, &failure, &failure.message);
        failure
    }

    pub(super) fn count_refusal(&self, label: &'static str) {
        self.metrics.refused(label);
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
    pub(super) fn begin_audit(
        &self,
        principal: &Principal,
        request: &dyn Rule,
        details: Vec<String>,
    ) -> Action {
        Action((!details.is_empty()).then(|| {
            let repeats = (!self.is_required()).then(|| Arc::clone(&self.audit.repeats));
            Box::new(Pending {
                node: self.audit.node,
                principal: principal.clone(),
                details,
                outcome: OUTCOME_UNKNOWN.into(),
                repeat_key: repeats.as_ref().and_then(|_| request.repeat_key()),
                repeats,
            })
        }))
    }

    /// Logs a finished action on `subject`, unless the same connection had one with the same outcome within the last minute.
    /// `reasons` are those of its parts, and empty for a success.
    pub fn audit_unless_steady<'a>(
        &self,
        subject: &str,
        reasons: impl IntoIterator<Item = &'a str>,
        detail: impl FnOnce() -> String,
        context: &CallContext,
    ) {
        let Some(principal) = context.principal() else {
            return;
        };
        let outcome = outcome_of(reasons);
        let action = (principal.address(), subject, &outcome);
        let begins = self.audit.series.lock().begins(action, Instant::now());
        if let Some(suppressed) = begins {
            write(self.audit.node, principal, &outcome, &detail(), suppressed);
        }
    }

    /// Begins the line `detail` for a request that `Core::call` does not log, such as a write. A caller who lacks the rights is
    /// refused first, since those lines are limited.
    pub fn audit_always(
        &self,
        request: &dyn Rule,
        detail: Option<String>,
        context: &CallContext,
    ) -> Result<Action, Failure> {
        let (Some(principal), Some(detail)) = (context.principal(), detail) else {
            return Ok(Action::default());
        };
        self.check(context, &request.needs(principal))?;
        Ok(self.begin_audit(principal, request, vec![detail]))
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
    outcome: Cow<'static, str>,
    /// `None` where authentication is required.
    repeats: Option<Arc<Mutex<Repeats>>>,
    repeat_key: Option<Vec<u8>>,
}

impl Action {
    pub fn ended(self, failure: Option<&Failure>) {
        if let Some(mut pending) = self.0 {
            pending.outcome = failure.map_or(OK, Failure::reason_name).into();
        }
    }

    /// For a request whose parts fail by themselves. Takes each part's reason, which is empty for a success.
    pub fn ended_in_parts<'a>(self, reasons: impl IntoIterator<Item = &'a str>) {
        if let Some(mut pending) = self.0 {
            pending.outcome = outcome_of(reasons);
        }
    }
}

fn outcome_of<'a>(reasons: impl IntoIterator<Item = &'a str>) -> Cow<'static, str> {
    let (done, failed): (Vec<&str>, Vec<&str>) =
        reasons.into_iter().partition(|reason| reason.is_empty());
    match failed.first() {
        None => OK.into(),
        Some(_) if failed.contains(&OUTCOME_UNKNOWN) => OUTCOME_UNKNOWN.into(),
        Some(_) if !done.is_empty() => PARTLY_FAILED.into(),
        Some(reason) => (*reason).to_owned().into(),
    }
}

impl Pending {
    /// If it is to be logged, how many actions were suppressed before it.
    fn due(&self) -> Option<u64> {
        let Some(repeats) = &self.repeats else {
            return Some(0);
        };
        let (mut repeats, now) = (repeats.lock(), Instant::now());
        let client = (
            self.principal.address().map(|from| from.ip()),
            &*self.outcome,
        );
        match (&self.repeat_key, &*self.outcome) {
            (None, OK | OUTCOME_UNKNOWN | PARTLY_FAILED) => Some(0),
            (None, _) => repeats.failed.take((client, &self.details), now),
            (Some(key), OK | OUTCOME_UNKNOWN) => repeats.routine.take((client, key), now),
            (Some(key), _) => repeats.failed.take((client, key), now),
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        let Some(mut suppressed) = self.due() else {
            return;
        };
        for detail in &self.details {
            let suppressed = std::mem::take(&mut suppressed);
            write(
                self.node,
                &self.principal,
                &self.outcome,
                detail,
                suppressed,
            );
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_series_beyond_the_limit_is_still_logged() {
        let (mut series, now) = (Series::default(), Instant::now());
        assert!((0..MAX_SERIES).all(|action| series.begins(action, now) == Some(0)));
        assert_eq!(series.begins(0_usize, now), None);
        assert_eq!(series.begins("reset", now), Some(0));
    }

    #[tokio::test]
    async fn a_window_logs_each_action_once_and_counts_the_others() {
        let (mut window, now) = (Window::default(), Instant::now());
        let due = ["a", "a", "a", "b"].map(|action| window.take(action, now));
        assert_eq!(due, [Some(0), None, None, Some(2)]);
        let logged = (0..MAX_REPEATABLE).filter_map(|action| window.take(action, now));
        assert_eq!(logged.count(), MAX_REPEATABLE - 2);
        assert_eq!(window.take("a", now + REPEAT_WINDOW), Some(2));
    }
}
