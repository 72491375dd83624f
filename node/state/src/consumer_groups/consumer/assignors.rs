//! The assignors that members may ask for. Their results are replicated state, so changing one requires a new feature.

use super::{ConsumerGroup, ConsumerMember, Partition};
use crate::consumer_groups::assign::{Piece, share_out};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const DEFAULT_ASSIGNOR: &str = "uniform";
const RANGE: &str = "range";
/// The only one of share groups.
pub(super) const SIMPLE: &str = "simple";
pub const ASSIGNORS: [&str; 2] = [DEFAULT_ASSIGNOR, RANGE];

/// A topic with its subscribers, each by its position among the members.
struct Subscribed {
    topic_id: u64,
    partitions: u32,
    members: Vec<usize>,
}

/// Each member's target, in the order of the members. `topics` has the id and partition count of each.
pub(super) fn assign(
    group: &ConsumerGroup,
    topics: &BTreeMap<&str, (u64, u32)>,
) -> Vec<BTreeSet<Partition>> {
    let members: Vec<_> = group.members.values().collect();
    let mut subscribers = BTreeMap::<&str, Vec<usize>>::new();
    for (at, member) in members.iter().enumerate() {
        for name in member.subscription.names() {
            subscribers.entry(name).or_default().push(at);
        }
    }
    let topics = subscribers.into_iter().filter_map(|(name, members)| {
        let &(topic_id, partitions) = topics.get(name)?;
        Some(Subscribed {
            topic_id,
            partitions,
            members,
        })
    });
    let assigned = match group.assignor() {
        RANGE => range(&members, topics),
        SIMPLE => simple(&members, topics),
        _ => uniform(&members, topics),
    };
    let mut targets = vec![BTreeSet::new(); members.len()];
    for (partition, member) in assigned {
        targets[member].insert(partition);
    }
    targets
}

/// Consecutive partitions of each topic, so that members with equal subscriptions get the same indexes of equally large topics.
fn range(
    members: &[&ConsumerMember],
    topics: impl Iterator<Item = Subscribed>,
) -> Vec<(Partition, usize)> {
    let mut assigned = Vec::new();
    for mut topic in topics {
        // Static members come first and by instance id, so that a restart moves nothing.
        topic.members.sort_by_key(|at| {
            let instance_id = &members[*at].client.instance_id;
            (instance_id.is_empty(), instance_id)
        });
        let (total, count) = (topic.partitions as usize, topic.members.len());
        let mut partitions = (0..topic.partitions).map(|index| (topic.topic_id, index));
        for (rank, member) in topic.members.into_iter().enumerate() {
            let quota = total / count + usize::from(rank < total % count);
            assigned.extend(partitions.by_ref().take(quota).map(|one| (one, member)));
        }
    }
    assigned
}

/// Balanced and sticky.
fn uniform(
    members: &[&ConsumerMember],
    topics: impl Iterator<Item = Subscribed>,
) -> Vec<(Partition, usize)> {
    let (mut owners, mut targets) = (BTreeMap::new(), BTreeMap::new());
    for (at, member) in members.iter().enumerate() {
        owners.extend(member.owned().map(|partition| (*partition, at)));
        targets.extend(member.target.iter().map(|partition| (*partition, at)));
    }
    balance(
        members.len(),
        topics,
        |_, _| 1,
        |partition, _| {
            (
                owners.get(partition).copied(),
                targets.get(partition).copied(),
            )
        },
    )
}

/// As [`uniform`], but each partition goes to as many members as it takes for every member to have one.
fn simple(
    members: &[&ConsumerMember],
    topics: impl Iterator<Item = Subscribed>,
) -> Vec<(Partition, usize)> {
    let mut sharers = BTreeMap::<Partition, Vec<usize>>::new();
    for (at, member) in members.iter().enumerate() {
        for partition in &member.target {
            sharers.entry(*partition).or_default().push(at);
        }
    }
    let copies = |subscribers: usize, partitions: usize| subscribers.div_ceil(partitions.max(1));
    balance(members.len(), topics, copies, |partition, copy| {
        let sharer = sharers.get(partition).and_then(|all| all.get(copy));
        (sharer.copied(), sharer.copied())
    })
}

/// Topics with the same subscribers count as one, which keeps a subscription to many topics cheap.
///
/// `copies` says how often each of their partitions is given out, from the numbers of subscribers and partitions. `held` gives
/// the member that owns a copy, and the one whose target has it.
fn balance(
    members: usize,
    topics: impl Iterator<Item = Subscribed>,
    copies: impl Fn(usize, usize) -> usize,
    held: impl Fn(&Partition, usize) -> (Option<usize>, Option<usize>),
) -> Vec<(Partition, usize)> {
    let mut by_subscribers = BTreeMap::<Vec<usize>, Vec<Partition>>::new();
    for topic in topics {
        let partitions = (0..topic.partitions).map(|index| (topic.topic_id, index));
        let alike = by_subscribers.entry(topic.members).or_default();
        alike.extend(partitions);
    }
    let (mut readers, mut partitions, mut pieces) = (Vec::new(), Vec::new(), Vec::new());
    for (topic, (subscribers, mut alike)) in by_subscribers.into_iter().enumerate() {
        // A member gives up its last partitions first. This order spreads them over the topics.
        alike.sort_by_key(|&(topic_id, index)| (index, topic_id));
        for copy in 0..copies(subscribers.len(), alike.len()) {
            pieces.extend(alike.iter().map(|partition| {
                let (owner, next) = held(partition, copy);
                Piece { topic, owner, next }
            }));
            partitions.extend(&alike);
        }
        readers.push(subscribers);
    }
    share_out(&readers, members, &mut pieces);
    let assigned = partitions.into_iter().zip(pieces);
    assigned
        .filter_map(|(partition, piece)| Some((partition, piece.next?)))
        .collect()
}
