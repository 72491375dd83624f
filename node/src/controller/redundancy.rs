//! Topics with two replicas.
//!
//! In Kafka they survive the loss of a broker, and MirrorMaker creates them by default. A Raft majority of two is both of them, so here
//! they are less available than a topic with one replica.

use super::TopicRecord;

/// Topics that one list names.
const MAX_WARNINGS: usize = 10;

/// The warnings for these topics. Internal ones grow to three replicas by themselves.
pub(crate) fn warnings<'a>(topics: impl Iterator<Item = &'a TopicRecord>) -> Vec<String> {
    let mut all = topics
        .filter(|topic| !topic.is_internal())
        .filter_map(|topic| warning(&topic.name, topic.replication));
    let mut listed: Vec<String> = all.by_ref().take(MAX_WARNINGS).collect();
    if let more @ 1.. = all.count() {
        listed.push(format!(
            "{more} more topic(s) have two replicas: see `imprint topic list`"
        ));
    }
    listed
}

/// What to tell the operator about a topic, if anything.
pub(crate) fn warning(topic: &str, replication: u32) -> Option<String> {
    (replication == 2).then(|| {
        format!(
            "topic {topic} has two replicas, which survive no failure: a partition needs both. \
             For three, run `imprint topic set-replication {topic} 3`"
        )
    })
}
