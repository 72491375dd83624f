//! Topics that ask for a redundancy that they don't get.
//!
//! In Kafka two replicas survive the loss of a broker, and MirrorMaker creates them by default. A Raft majority of two is both of them,
//! so here they are less available than one replica.

use super::{
    ControllerState, TopicRecord, configs::UNCLEAN_ELECTION, default_replication::FactorOrigin,
    min_insync,
};
use crate::support::{btree, list::abridged, suggest::suggest};
use imprint_node_base::finding::{Code, Finding};

/// Topics that one list names.
const MAX_WARNINGS: usize = 10;

/// The warnings for these topics. Internal ones grow to three replicas by themselves.
pub fn warnings<'a>(
    state: &ControllerState,
    topics: impl Iterator<Item = &'a TopicRecord>,
) -> Vec<Finding> {
    let mut topics = Vec::from_iter(topics);
    let reduced = reduced_by_recovery(state, &topics);
    topics.retain(|topic| !topic.is_internal());
    let pairs = topics.iter().filter_map(|topic| {
        let text = warning(&topic.name, topic.replication)?;
        Some(Code::TwoReplicas.about_topic(&topic.name, text))
    });
    let mut listed = Vec::from_iter(pairs);
    listed.extend(reduced.map(|text| Code::ReplicasMissing.about_cluster(text)));
    listed.extend(below_default(state, &topics));
    listed.extend(unenforced(
        &topics,
        |topic| min_insync::check("", &topic.settings, topic.replication as usize).is_err(),
        "min.insync.replicas is above a majority of the replicas, which is all that a write waits for: lower it, or add replicas",
    ));
    listed.extend(unenforced(
        &topics,
        |topic| UNCLEAN_ELECTION.stored(&topic.settings) == Some("true"),
        "unclean.leader.election.enable has no effect, since Raft elects no leader without a majority",
    ));
    listed
}

/// One warning for the topics that may have taken the default factor, and one for those that did and have not grown yet.
fn below_default(state: &ControllerState, topics: &[&TopicRecord]) -> Vec<Finding> {
    let default = state.default_replication();
    let shown = btree::set(topics.iter().map(|topic| topic.topic_id));
    let remedies = [
        (
            FactorOrigin::Unknown,
            "It is not known whether that was chosen: run `imprint topic set-replication` with the factor that is wanted",
        ),
        (
            FactorOrigin::Default,
            "They are added once enough nodes are up and have the disk space",
        ),
    ];
    let warnings = remedies.into_iter().filter_map(|(origin, remedy)| {
        let below = state.below_default(origin);
        let below = below.filter(|topic| shown.contains(&topic.topic_id));
        let names = abridged(below.map(|topic| topic.name.clone()), MAX_WARNINGS);
        (!names.is_empty()).then(|| {
            let text =
                format!("topic {names}: fewer replicas than the default of {default}. {remedy}");
            Code::ReplicasMissing.about_topic(&names, text)
        })
    });
    warnings.collect()
}

/// One warning for all the topics that lack replicas since a forced recovery.
fn reduced_by_recovery(state: &ControllerState, topics: &[&TopicRecord]) -> Option<String> {
    let mut reduced = topics
        .iter()
        .filter_map(|topic| Some((topic, state.former_replication(topic)?)));
    let (first, former) = reduced.next()?;
    let others = match reduced.count() {
        0 => String::new(),
        more => format!(", and {more} more topic(s) lack replicas too"),
    };
    Some(format!(
        "topic {} has {} of its {former} replicas since `imprint cluster recover`{others}. Once there are enough nodes, run \
         `imprint cluster restore-replication`; or choose another factor with `imprint topic set-replication`",
        first.name,
        state.fewest_replicas(first)
    ))
}

/// One warning for all the topics that have a config which is accepted but not enforced.
fn unenforced(
    topics: &[&TopicRecord],
    has_it: fn(&TopicRecord) -> bool,
    text: &str,
) -> Option<Finding> {
    let topics = topics.iter().filter(|topic| has_it(topic));
    let names = abridged(topics.map(|topic| topic.name.clone()), 1);
    (!names.is_empty())
        .then(|| Code::ConfigUnenforced.about_topic(&names, format!("topic {names}: {text}")))
}

/// What to tell the operator about a topic, if anything.
pub fn warning(topic: &str, replication: u32) -> Option<String> {
    (replication == 2).then(|| {
        format!(
            "topic {topic} has two replicas, which survive no failure: a partition needs both. \
             For three, run `{}`",
            suggest("topic set-replication").arg(topic).arg(3)
        )
    })
}
