//! Topics with two replicas.
//!
//! In Kafka they survive the loss of a broker, and MirrorMaker creates them by default. A Raft majority of two is both of them, so here
//! they are less available than a topic with one replica.

/// What to tell the operator about a topic, if anything.
pub(crate) fn warning(topic: &str, replication: u32) -> Option<String> {
    (replication == 2).then(|| {
        format!(
            "topic {topic} has two replicas, which survive no failure: a partition needs both. \
             For three, run `imprint topic set-replication {topic} 3`"
        )
    })
}
