//! Who counts as a partition's reader, and how far it has read.
//!
//! A group or queue that reads a topic reads all its partitions. Where it has no position, it has read nothing.

use crate::Found;
use imprint_node_state::{consumer_groups::GroupsState, progress::Progress, queues::QueuesState};
use imprint_proto::envelope;
use std::collections::{BTreeMap, BTreeSet};

/// The readers of a partition that are named.
const NAMED_READERS: usize = 3;

envelope! {
    /// To a leader of `@groups` or `@queues`. The reply is a [`ReadersReply`].
    #[derive(Debug, Clone, PartialEq)]
    pub struct ReadersQuery: version 0, compat 0 {
        /// Of that internal topic.
        partition_id: u64,
        of_queues: bool,
        /// By name.
        topics: BTreeMap<String, AskedTopic>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct AskedTopic: version 0, compat 0 {
        topic_id: u64,
        /// Of all its partitions, in order.
        partition_ids: Vec<u64>,
        /// By index, the partitions in question, each with the offset that its readers should have reached.
        wanted: BTreeMap<u32, u64>,
    }
}

envelope! {
    /// Ordered by position, with an unknown one first.
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    pub struct Reader: version 0, compat 0 {
        /// It needs no record below this offset.
        next_offset: Option<u64>,
        name: String,
        is_queue: bool,
    }
}

envelope! {
    /// The readers of one partition.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Positions: version 0, compat 0 {
        /// The last few of those that have not reached the wanted offset, in order.
        behind: Vec<Reader>,
        /// How many those are in all.
        behind_count: u64,
        furthest: Option<Reader>,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ReadersReply: version 0, compat 0 {
        /// By partition id.
        partitions: BTreeMap<u64, Positions>,
        /// The topic and name of each queue that has workers on that topic, or is set up for it.
        expected_queues: BTreeSet<(String, String)>,
        /// The same for those that have a position in the topic. They are in `partitions`.
        started_queues: BTreeSet<(String, String)>,
    }
}

impl AskedTopic {
    pub(super) fn all(wanted: &[(Found, u64)]) -> BTreeMap<String, Self> {
        let mut topics = BTreeMap::new();
        for (Found { topic, index }, offset) in wanted {
            let asked = topics.entry(topic.name.clone()).or_insert_with(|| Self {
                topic_id: topic.topic_id,
                partition_ids: Vec::from_iter(topic.partitions.iter().map(|it| it.partition_id)),
                wanted: BTreeMap::new(),
            });
            asked.wanted.insert(*index, *offset);
        }
        topics
    }

    fn partition_id(&self, index: u32) -> Option<u64> {
        self.partition_ids.get(index as usize).copied()
    }
}

impl Positions {
    /// A position beyond the log's `end` is unknown too, since its reader will reset it.
    pub(crate) fn doubt_beyond(&mut self, end: u64) {
        if let Some(reader) = self.furthest.take_if(|it| it.next_offset > Some(end)) {
            self.behind_count += 1;
            self.rank(Reader {
                next_offset: None,
                ..reader
            });
        }
    }

    /// The offset below which all have read, up to the `wanted` one.
    pub(crate) fn read_upto(&self, wanted: u64) -> u64 {
        let last = self.behind.first();
        last.map_or(wanted, |reader| reader.next_offset.unwrap_or(0))
    }

    fn rank(&mut self, reader: Reader) {
        let at = self.behind.partition_point(|other| *other < reader);
        self.behind.insert(at, reader);
        self.behind.truncate(NAMED_READERS);
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Group,
    Queue,
}

impl ReadersReply {
    /// Adds a reader of `topic`. `position` takes a partition's index and id.
    fn add(
        &mut self,
        topic: &AskedTopic,
        (kind, name): (Kind, &str),
        position: impl Fn(u32, u64) -> Option<u64>,
    ) {
        for (&index, &wanted) in &topic.wanted {
            let Some(id) = topic.partition_id(index) else {
                continue;
            };
            let (next_offset, all) = (position(index, id), self.partitions.entry(id).or_default());
            let reader = || Reader {
                next_offset,
                name: name.to_owned(),
                is_queue: kind == Kind::Queue,
            };
            if next_offset < Some(wanted) {
                all.behind_count += 1;
                let last_named = all.behind.get(NAMED_READERS - 1);
                if last_named.is_none_or(|last| next_offset < last.next_offset) {
                    all.rank(reader());
                }
            } else if next_offset > all.furthest.as_ref().and_then(|it| it.next_offset) {
                all.furthest = Some(reader());
            }
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        for (id, positions) in other.partitions {
            let all = self.partitions.entry(id).or_default();
            all.behind_count += positions.behind_count;
            all.furthest = all.furthest.take().max(positions.furthest);
            for reader in positions.behind {
                all.rank(reader);
            }
        }
        self.expected_queues.extend(other.expected_queues);
        self.started_queues.extend(other.started_queues);
    }

    /// Once all replies are merged.
    pub(super) fn into_positions(
        mut self,
        topics: &BTreeMap<String, AskedTopic>,
    ) -> BTreeMap<u64, Positions> {
        for (topic, queue) in &(&self.expected_queues - &self.started_queues) {
            if let Some(topic) = topics.get(topic) {
                self.add(topic, (Kind::Queue, queue.as_str()), |_, _| None);
            }
        }
        self.partitions
    }
}

/// By group and topic, then by partition, the lowest offset in open transactions.
type Pending<'a> = BTreeMap<(&'a str, &'a str), BTreeMap<u32, Option<u64>>>;

fn pending_offsets<'a>(
    state: &'a GroupsState,
    topics: &BTreeMap<String, AskedTopic>,
) -> Pending<'a> {
    let mut pending = Pending::new();
    for commit in state.pending.commits.values().flatten() {
        for one in &commit.topics {
            let (group, topic) = (commit.group.as_str(), one.topic.name.as_str());
            if topics.get(topic).map(|it| it.topic_id) != Some(one.topic.topic_id) {
                continue;
            }
            let offsets = pending.entry((group, topic)).or_default();
            for offset in &one.offsets {
                let lowest = offsets.entry(offset.partition).or_insert(Some(u64::MAX));
                *lowest = offset.next_offset.min(*lowest);
            }
        }
    }
    pending
}

/// A group is at its committed offset, unless an open transaction may set a lower one.
pub(super) fn of_groups(
    state: &GroupsState,
    topics: &BTreeMap<String, AskedTopic>,
) -> ReadersReply {
    let (mut reply, mut pending) = (ReadersReply::default(), pending_offsets(state, topics));
    for (name, group) in state.groups() {
        let mut read = group.membership().subscribed_topics();
        let is_current = |topic: &str| {
            let ids = group.topics.get(topic).zip(topics.get(topic));
            ids.is_some_and(|(known, asked)| known.topic_id == asked.topic_id)
        };
        let known = group.topics.keys().map(String::as_str);
        read.extend(known.filter(|topic| is_current(topic)));
        for (topic, asked) in read.into_iter().filter_map(|it| topics.get_key_value(it)) {
            if group.is_share() {
                reply.expected_queues.insert((topic.clone(), name.clone()));
                continue;
            }
            let staged = pending.remove(&(name.as_str(), topic.as_str()));
            let (staged, has_offsets) = (staged.unwrap_or_default(), is_current(topic));
            reply.add(asked, (Kind::Group, name.as_str()), |index, _| {
                let slot = group.slot(topic, index).filter(|_| has_offsets)?;
                let committed = Some(slot.committed.as_ref()?.next_offset);
                staged
                    .get(&index)
                    .map_or(committed, |it| committed.min(*it))
            });
        }
    }
    // Their first offsets in the topic may yet be aborted.
    for (name, topic) in pending.into_keys() {
        reply.add(&topics[topic], (Kind::Group, name), |_, _| None);
    }
    reply
}

pub(super) fn of_queues(
    state: &QueuesState,
    topics: &BTreeMap<String, AskedTopic>,
) -> ReadersReply {
    let mut reply = ReadersReply::default();
    for (name, group) in &state.record().groups {
        let mut read = BTreeMap::new();
        for (id, queue) in &group.queues {
            if let Some(asked) = topics.get(&queue.topic)
                && asked.partition_id(queue.partition) == Some(*id)
            {
                read.insert(&queue.topic, asked);
            }
        }
        for (topic, asked) in read {
            reply.started_queues.insert((topic.clone(), name.clone()));
            let start = |_, id| Some(Progress::Queue(group.queues.get(&id)?).first_needed());
            reply.add(asked, (Kind::Queue, name.as_str()), start);
        }
    }
    reply
}

#[cfg(test)]
mod tests {
    use super::*;
    use imprint_node_state::consumer_groups::{
        Command, CommitOffsets, NewOffset, TopicFacts, TopicOffsets,
        classic::{ClassicOffset, ClassicOffsets},
        pending::PendingCommit,
    };

    const TOPIC_ID: u64 = 7;

    fn facts(topic_id: u64) -> TopicFacts {
        TopicFacts {
            name: "t".into(),
            topic_id,
            partitions: 2,
        }
    }

    fn commit(state: &mut GroupsState, group: &str, topic_id: u64, offset: (u32, u64)) {
        let offsets = vec![NewOffset {
            partition: offset.0,
            next_offset: offset.1,
            metadata: String::new(),
        }];
        let commit = CommitOffsets {
            group: group.into(),
            member_id: String::new(),
            generation: 0,
            seek: true,
            topics: vec![TopicOffsets {
                topic: facts(topic_id),
                offsets,
            }],
        };
        assert!(state.apply(&Command::Commit(commit), 1).done.is_ok());
    }

    fn stage(state: &mut GroupsState, group: &str, offset: i64) {
        let commits = state.pending.commits.entry((1, 1)).or_default();
        commits.push(PendingCommit {
            group: group.into(),
            may_rewind: true,
            topics: vec![ClassicOffsets {
                topic: facts(TOPIC_ID),
                offsets: vec![ClassicOffset::new(0, offset, -1, "")],
            }],
            order: None,
            superseded: BTreeSet::new(),
        });
    }

    /// How far all have read partition 0, which ends at 100, of the first 50 offsets; and how many are behind.
    fn read_upto(state: &GroupsState) -> (u64, u64) {
        let asked = AskedTopic {
            topic_id: TOPIC_ID,
            partition_ids: vec![10, 11],
            wanted: [(0, 50)].into(),
        };
        let topics = BTreeMap::from([("t".to_owned(), asked)]);
        let mut all = ReadersReply::default();
        all.merge(of_groups(state, &topics));
        let mut positions = all.into_positions(&topics).remove(&10).unwrap_or_default();
        positions.doubt_beyond(100);
        assert!(positions.behind.len() <= NAMED_READERS);
        (positions.read_upto(50), positions.behind_count)
    }

    #[test]
    fn a_group_has_read_only_what_it_has_committed_for_certain() {
        type Case = (&'static str, fn(&mut GroupsState), (u64, u64));
        let cases: [Case; 9] = [
            ("alone", |_| {}, (30, 1)),
            ("ahead", |s| commit(s, "h", TOPIC_ID, (0, 100)), (30, 1)),
            (
                "beyond the end",
                |s| commit(s, "h", TOPIC_ID, (0, 101)),
                (0, 2),
            ),
            (
                "in another partition",
                |s| commit(s, "h", TOPIC_ID, (1, 90)),
                (0, 2),
            ),
            (
                "in a deleted topic",
                |s| commit(s, "h", TOPIC_ID - 1, (0, 1)),
                (30, 1),
            ),
            ("an open transaction", |s| stage(s, "g", 60), (30, 1)),
            ("one that rewinds", |s| stage(s, "g", 20), (20, 1)),
            ("a first one", |s| stage(s, "h", 60), (0, 2)),
            (
                "many",
                |s| (0..9).for_each(|n| commit(s, &format!("h{n}"), TOPIC_ID, (0, 20 - n))),
                (12, 10),
            ),
        ];
        for (what, change, expected) in cases {
            let mut state = GroupsState::default();
            commit(&mut state, "g", TOPIC_ID, (0, 30));
            change(&mut state);
            assert_eq!(read_upto(&state), expected, "{what}");
        }
    }
}
