//! The audit log: lines of the node's log with the target `audit`, for administrative actions and for refusals.
//!
//! Every action of a user is logged. Without authentication anyone can act, so failed and routine actions are not repeated.

use super::{Access, Need, Rule};
use crate::CoreParts;
use imprint_node_base::change::{Edit, Outcome};
use imprint_node_base::finding::{Code, Finding};
use imprint_node_base::{access::rights::kind_name, support::btree};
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
use imprint_proto::v1;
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
const MAX_SUBJECT_CHARS: usize = 300;
/// A change with more has further lines.
const EDITS_PER_LINE: usize = 100;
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
        self.refuse(principal, failure, detail, Fields::default);
    }

    pub(super) fn refused_request(
        &self,
        principal: &Principal,
        request: Option<&dyn Rule>,
        needs: &[Need<'_>],
        failure: &Failure,
    ) {
        self.refuse(principal, failure, &failure.message, || {
            let detail = request.and_then(|request| request.actions().into_iter().next());
            Fields {
                action: detail.as_deref().map(action_of),
                subject: Some(subject_of(request, needs)),
                ..Fields::default()
            }
        });
    }

    fn refuse(
        &self,
        principal: &Principal,
        failure: &Failure,
        detail: &str,
        fields: impl FnOnce() -> Fields,
    ) {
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
                (detail, &fields()),
                suppressed,
            );
        }
    }
}

impl Access {
    /// `judged` is the context in which the request runs, if its change is judged.
    pub(super) fn begin_audit(
        &self,
        request: &dyn Rule,
        details: Vec<String>,
        judged: Option<CallContext>,
        context: &CallContext,
    ) -> Action {
        let principal = context.principal().filter(|_| !details.is_empty());
        let pending = principal.map(|principal| {
            let repeats = (!self.is_required()).then(|| Arc::clone(&self.audit.repeats));
            Box::new(Pending {
                node: self.audit.node,
                principal: principal.clone(),
                subject: subject_of(Some(request), &request.needs(principal)),
                details,
                change: Outcome::default(),
                outcome: OUTCOME_UNKNOWN.into(),
                repeat_key: repeats.as_ref().and_then(|_| request.repeat_key()),
                repeats,
            })
        });
        Action {
            pending,
            judged: judged.map(Box::new),
        }
    }

    /// Logs a finished action on a group, unless the same connection had one with the same outcome within the last minute.
    /// `reasons` are those of its parts, and empty for a success.
    pub fn audit_unless_steady<'a>(
        &self,
        group: &str,
        reasons: impl IntoIterator<Item = &'a str>,
        detail: impl FnOnce() -> (String, Vec<v1::SeekResult>),
        context: &CallContext,
    ) {
        let Some(principal) = context.principal() else {
            return;
        };
        let outcome = outcome_of(reasons);
        let action = (principal.address(), group, &outcome);
        let begins = self.audit.series.lock().begins(action, Instant::now());
        if let Some(suppressed) = begins {
            let ((detail, seeks), mut change) = (detail(), Outcome::default());
            note_parts(&mut change, &seeks);
            for (detail, fields) in lines_of(&[detail], &format!("group {group}"), &change) {
                write(
                    self.audit.node,
                    principal,
                    &outcome,
                    (detail, &fields),
                    suppressed,
                );
            }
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
        self.check_for(Some(request), context, &request.needs(principal))?;
        Ok(self.begin_audit(request, vec![detail], None, context))
    }
}

/// An admitted request. If it is administrative it is logged when it ends, also when the client gives it up.
#[derive(Default)]
#[must_use]
pub struct Action {
    pending: Option<Box<Pending>>,
    judged: Option<Box<CallContext>>,
}

/// A part of a result that fails by itself.
pub trait Part {
    /// Empty for a success.
    fn reason(&self) -> &str;

    /// What it has changed, with the risk of that. Its request is named for that risk.
    fn effect(&self) -> (Edit, Option<Finding>);
}

impl Part for v1::SeekResult {
    fn reason(&self) -> &str {
        &self.reason
    }

    fn effect(&self) -> (Edit, Option<Finding>) {
        let (name, to) = (
            format!("{}/{}", self.topic, self.partition),
            self.next_offset,
        );
        let risk = self.previous_offset.filter(|from| *from != to).map(|from| {
            let code = if from < to {
                Code::SkipsMessages
            } else {
                Code::RepeatsMessages
            };
            code.about_topic(
                &self.topic,
                format!("in {name}, this goes from offset {from} to {to}"),
            )
        });
        let (before, after) = (
            self.previous_offset.map(|from| from.to_string()),
            Some(to.to_string()),
        );
        (
            Edit {
                name,
                before,
                after,
            },
            risk,
        )
    }
}

impl Part for v1::TrimmedPartition {
    fn reason(&self) -> &str {
        &self.reason
    }

    fn effect(&self) -> (Edit, Option<Finding>) {
        let (name, from, to) = (
            format!("partition {}", self.partition),
            self.previous_start_offset,
            self.start_offset,
        );
        let risk = (from < to).then(|| {
            Code::DeletesMessages.about(
                &name,
                format!("in {name}, this deletes offsets {from}..{to}"),
            )
        });
        let (before, after) = (Some(from.to_string()), Some(to.to_string()));
        (
            Edit {
                name,
                before,
                after,
            },
            risk,
        )
    }
}

fn note_parts(change: &mut Outcome, parts: &[impl Part]) {
    for (edit, risk) in parts
        .iter()
        .filter(|part| part.reason().is_empty())
        .map(Part::effect)
    {
        change.verdict.edits.push(edit);
        change.verdict.findings.extend(risk);
    }
}

struct Pending {
    node: NodeId,
    principal: Principal,
    details: Vec<String>,
    subject: String,
    change: Outcome,
    outcome: Cow<'static, str>,
    /// `None` where authentication is required.
    repeats: Option<Arc<Mutex<Repeats>>>,
    repeat_key: Option<Vec<u8>>,
}

impl Action {
    /// The context in which to run the request. `own` is the one that was admitted.
    pub fn context<'a>(&'a self, own: &'a CallContext) -> &'a CallContext {
        self.judged.as_deref().unwrap_or(own)
    }

    /// Takes the handler's result, and returns the caller's.
    pub fn finish<T>(self, result: Result<T, Failure>) -> Result<T, Failure> {
        let result = result.and_then(|done| {
            self.judged
                .as_ref()
                .map_or(Ok(()), |it| it.check_confirmed())?;
            Ok(done)
        });
        self.ended(result.as_ref().err());
        result
    }

    pub fn ended(mut self, failure: Option<&Failure>) {
        if let Some(pending) = &mut self.pending {
            pending.outcome = failure.map_or(OK, Failure::reason_name).into();
        }
    }

    /// For a request whose parts fail by themselves.
    pub fn ended_in_parts(mut self, parts: &[impl Part], dry_run: bool) {
        if let Some(pending) = self.pending.as_mut().filter(|_| !dry_run) {
            note_parts(&mut pending.change, parts);
        }
        self.ended_with(parts.iter().map(Part::reason));
    }

    /// The same for parts that are known only by why they failed, which is empty if they did not.
    pub fn ended_with<'a>(mut self, reasons: impl IntoIterator<Item = &'a str>) {
        if let Some(pending) = &mut self.pending {
            pending.outcome = outcome_of(reasons);
        }
    }
}

impl Drop for Action {
    fn drop(&mut self) {
        if let (Some(pending), Some(judged)) = (&mut self.pending, &self.judged) {
            pending.change = judged.outcome(std::mem::take);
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
        for (detail, fields) in lines_of(&self.details, &self.subject, &self.change) {
            let suppressed = std::mem::take(&mut suppressed);
            write(
                self.node,
                &self.principal,
                &self.outcome,
                (detail, &fields),
                suppressed,
            );
        }
    }
}

/// What a line has beside its text. Empty ones are left out.
#[derive(Default)]
struct Fields {
    action: Option<String>,
    subject: Option<String>,
    /// Each as `name=value`.
    before: Vec<String>,
    after: Vec<String>,
    /// Codes, separated by commas.
    accepted: String,
    refused: String,
}

/// Each line begins with the name of its action.
fn action_of(detail: &str) -> String {
    detail
        .chars()
        .take_while(char::is_ascii_alphanumeric)
        .collect()
}

fn subject_of(request: Option<&dyn Rule>, needs: &[Need<'_>]) -> String {
    let mut named = needs
        .iter()
        .map(|(_, resource)| resource)
        .filter(|it| !it.name().is_empty());
    let first = named
        .next()
        .map(|it| format!("{} {}", kind_name(it.kind()), it.name()));
    let subject = request.and_then(Rule::subject).or(first);
    format!(
        "{:.*}",
        MAX_SUBJECT_CHARS,
        subject.as_deref().unwrap_or("cluster")
    )
}

/// The first detail has the edits, and is repeated if they need several lines.
fn lines_of<'a>(details: &'a [String], subject: &str, change: &Outcome) -> Vec<(&'a str, Fields)> {
    let refused = btree::set(change.refused.iter().map(String::as_str));
    let found = btree::set(change.verdict.risks().map(|risk| risk.code.as_str()));
    let [accepted, refused] =
        [&found - &refused, refused].map(|codes| Vec::from_iter(codes).join(","));
    let line = |detail: &'a String, edits: &[Edit]| {
        let values = |side: fn(&Edit) -> Option<&String>| {
            Vec::from_iter(edits.iter().filter_map(|one| {
                Some(format!("{}={:.*}", one.name, MAX_DETAIL_CHARS, side(one)?))
            }))
        };
        let fields = Fields {
            action: Some(action_of(detail)),
            subject: Some(subject.to_owned()),
            before: values(|one| one.before.as_ref()),
            after: values(|one| one.after.as_ref()),
            accepted: accepted.clone(),
            refused: refused.clone(),
        };
        (detail.as_str(), fields)
    };
    let mut lines = Vec::new();
    for (at, detail) in details.iter().enumerate() {
        match &change.verdict.edits[..] {
            edits @ [_, ..] if at == 0 => {
                lines.extend(edits.chunks(EDITS_PER_LINE).map(|some| line(detail, some)))
            }
            _ => lines.push(line(detail, &[])),
        }
    }
    lines
}

fn write(
    node: NodeId,
    principal: &Principal,
    outcome: &str,
    (detail, fields): (&str, &Fields),
    suppressed: u64,
) {
    let login = principal.login.as_ref();
    let [before, after] = [&fields.before, &fields.after]
        .map(|all| (!all.is_empty()).then(|| tracing::field::debug(all)));
    let [accepted, refused] = [&fields.accepted, &fields.refused]
        .map(|codes| Some(codes.as_str()).filter(|it| !it.is_empty()));
    tracing::info!(
        target: "audit",
        node = node.0,
        user = principal.user(),
        via = login.map(|login| tracing::field::display(&login.method)),
        from = principal.address().map(tracing::field::display),
        outcome,
        suppressed = (suppressed > 0).then_some(suppressed),
        action = fields.action.as_deref(),
        subject = fields.subject.as_deref(),
        before,
        after,
        accepted,
        refused,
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
