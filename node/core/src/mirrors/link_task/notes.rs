//! Publishes a link's problems for status and health.

use super::LinkTask;
use std::time::Duration;

const REPORT_STALL_AFTER: Duration = Duration::from_secs(30);
const MAX_PROBLEMS: usize = 10;

/// The stall that one topic causes.
pub(super) fn waits_for(topic: &str, cause: &str) -> String {
    format!("they wait for topic {topic:?}, which may hold their output: {cause}")
}

fn first_of(problems: &[String], what: &str) -> Vec<String> {
    let (first, more) = problems.split_at(problems.len().min(MAX_PROBLEMS));
    let more = (!more.is_empty()).then(|| format!("it has {} more {what}", more.len()));
    first.iter().cloned().chain(more).collect()
}

impl LinkTask {
    /// A stall is reported only while the link has a mirror that is not promoted.
    pub(super) fn publish_notes(&self) {
        let state = self.mirrors.node.controller();
        let has_mirrors = state
            .sections
            .mirrors
            .of_link(&self.link)
            .any(|(_, mirror)| !mirror.is_promoted());
        let lasting = self
            .stall
            .iter()
            .filter(|_| has_mirrors && self.has_waited(REPORT_STALL_AFTER));
        let mut notes = self.notes.clone();
        notes.problems.splice(
            ..0,
            lasting.map(|text| format!("group offsets are not copied: {text}")),
        );
        // A failover looks for the groups among these, so other problems must not displace them.
        notes.problems = first_of(&notes.problems, "problem(s)");
        notes.problems.extend(first_of(
            &self.refused_groups,
            "group(s) whose offsets are not copied",
        ));
        self.mirrors
            .node
            .mirrors
            .notes
            .lock()
            .insert(self.link.clone(), notes);
    }
}
