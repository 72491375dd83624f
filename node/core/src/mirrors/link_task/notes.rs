//! Publishes a link's problems for status and health.

use super::LinkTask;
use std::time::Duration;

const REPORT_STALL_AFTER: Duration = Duration::from_secs(30);
const MAX_PROBLEMS: usize = 10;

/// The stall that one topic causes.
pub(super) fn waits_for(topic: &str, cause: &str) -> String {
    format!("they wait for topic {topic:?}, which may hold their output: {cause}")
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
        notes.problems.extend(self.refused_groups.iter().cloned());
        notes.problems.truncate(MAX_PROBLEMS);
        self.mirrors
            .node
            .mirrors
            .notes
            .lock()
            .insert(self.link.clone(), notes);
    }
}
