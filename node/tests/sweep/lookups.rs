//! Every kind of lookup in one partition, and the decisions of retention.

use crate::node::Single;
use imprint_node_base::turns::Turns;
use imprint_node_state::{
    backend::Replica,
    retention::{Now, Retention, RetentionState, mirrored::SourceRules},
};
use imprint_proto::{batch::StampedBatch, ids::GroupId, kafka::max_timestamp};
use imprint_raft::consensus::Group;
use kafka_protocol::messages::{
    ListOffsetsRequest, TopicName,
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
};
use std::{collections::BTreeMap, fmt::Debug, ops::Range, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// Short enough that messages expire to the microsecond.
const AGE_US: u64 = 1_000;
const MAX_TIMESTAMP: i64 = -3;

/// The order of the kinds of lookups, and of the batches that each asks about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    Forward,
    Backward,
}

impl Order {
    fn of<T>(self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        let mut items = Vec::from_iter(items);
        if self == Self::Backward {
            items.reverse();
        }
        items
    }
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    DeletionByTime,
    DeletionBySize,
    ServerTime,
    RecordTime,
    Aborted,
    Index,
    Offset,
}

const KINDS: [Kind; 7] = [
    Kind::DeletionByTime,
    Kind::DeletionBySize,
    Kind::ServerTime,
    Kind::RecordTime,
    Kind::Aborted,
    Kind::Index,
    Kind::Offset,
];

#[derive(Debug, PartialEq)]
enum Answer {
    Exactly(String),
    /// A lower one is right too, such as a deletion that stops early.
    AtMost(u64),
    Failed(String),
}

/// By question.
#[derive(Default)]
pub struct Answers(BTreeMap<String, Answer>);

impl Answers {
    fn exactly(&mut self, question: String, result: Result<impl Debug, impl Debug>) {
        self.add(
            question,
            result.map(|it| Answer::Exactly(format!("{it:?}"))),
        );
    }

    fn at_most(&mut self, question: String, result: Result<u64, impl Debug>) {
        self.add(question, result.map(Answer::AtMost));
    }

    fn add(&mut self, question: String, result: Result<Answer, impl Debug>) {
        let answer = result.unwrap_or_else(|error| Answer::Failed(format!("{error:?}")));
        self.0.insert(question, answer);
    }

    pub fn first_failed(&self) -> Option<String> {
        self.0.iter().find_map(|(question, answer)| match answer {
            Answer::Failed(error) => Some(format!("{question} ({error})")),
            _ => None,
        })
    }

    pub fn first_wrong(&self, intact: &Self) -> Option<String> {
        self.0.iter().find_map(|(question, answer)| {
            let right = intact.0.get(question);
            match (answer, right) {
                (Answer::Failed(_), _) => None,
                (Answer::AtMost(found), Some(Answer::AtMost(most))) if found <= most => None,
                _ if Some(answer) == right => None,
                _ => Some(format!("{question} is {answer:?}, not {right:?}")),
            }
        })
    }

    /// Checks the answers from intact files: none fails, and each limit deletes something.
    pub fn assert_complete(&self, topic: &str) {
        assert_eq!(self.first_failed(), None, "{topic}");
        for limit in ["time", "size", "Kafka's size"] {
            let deletes = |(question, answer): (&String, &Answer)| {
                question.starts_with(&format!("deletion by {limit}"))
                    && *answer != Answer::AtMost(0)
            };
            assert!(self.0.iter().any(deletes), "{topic}, by {limit}");
        }
    }
}

/// What is asked about a partition. It is derived from the intact files.
pub struct Questions {
    topic: &'static str,
    group: GroupId,
    batches: Vec<StampedBatch>,
    offsets: Range<u64>,
    indexes: Range<u64>,
    /// For each segment, the lowest size limit that keeps it: in stored bytes, and in Kafka's.
    limits: Vec<[u64; 2]>,
}

/// An open replica, as the node and as Raft see it.
struct Open {
    replica: Arc<dyn Replica>,
    group: Arc<Group>,
    rules: SourceRules,
}

impl Open {
    fn of(node: &Single, id: GroupId) -> Option<Self> {
        let parts = &node.running.core().parts;
        let (replica, state) = (parts.replicas.get(id)?, parts.controller.borrow().clone());
        let mut partitions = state.indexed_partitions();
        let (topic, index, _) = partitions.find(|(.., it)| it.partition_id == id.0)?;
        Some(Self {
            rules: SourceRules::of(&state, (topic, index), replica.as_ref()),
            group: node.running.raft_groups().get(id.0)?,
            replica,
        })
    }

    /// Has loaded Kafka's byte counts from their file, and counted what that lacks.
    async fn counted(&self, id: GroupId) -> RetentionState {
        let (state, turns) = (RetentionState::default(), Turns::default());
        let (rules, until) = (
            (by_size(0), self.rules),
            Instant::now() + Duration::from_secs(9),
        );
        while !state.count(id, &*self.replica, rules, &turns, until).await {
            assert!(Instant::now() < until, "the count does not end");
            sleep(Duration::from_millis(10)).await;
        }
        state
    }
}

fn by_size(limit: u64) -> Retention {
    Retention {
        bytes: Some(limit),
        age_us: None,
    }
}

fn at(us: u64) -> Now {
    Now::at(us)
}

impl Questions {
    pub async fn about(node: &Single, topic: &'static str, group: u64) -> Self {
        let id = GroupId(group);
        let open = Open::of(node, id).expect("an intact replica");
        let (log, journal) = (open.replica.offsets(), open.group.journal());
        let (mut batches, mut next) = (Vec::new(), log.start);
        while next < log.end {
            let read = open.group.log().read(next, u64::MAX, u64::MAX).await;
            batches.extend(read.unwrap().batches);
            next = batches.last().map_or(log.end, StampedBatch::next_offset);
        }
        let (state, segments) = (open.counted(id).await, open.replica.segments());
        let limit_after = |n: usize| {
            let later = segments[n + 1..].iter();
            let in_kafka = |it| state.size_of(id, &*open.replica, open.rules, it);
            let stored = later.clone().map(|it| it.bytes).sum::<u64>();
            [stored + 1, later.map(in_kafka).sum::<u64>() + 1]
        };
        Self {
            topic,
            group: id,
            batches,
            offsets: log.start..log.end,
            // The last entry may be the one that this start has added.
            indexes: journal.purged().map_or(0, |it| it.index + 1)..journal.last().unwrap().index,
            limits: Vec::from_iter((0..segments.len()).map(limit_after)),
        }
    }

    pub async fn ask(&self, node: &Single, order: Order) -> Answers {
        let mut answers = Answers::default();
        for kind in order.of(KINDS) {
            let Some(open) = Open::of(node, self.group) else {
                answers.at_most("the replica".into(), Err("it is closed"));
                break;
            };
            let log = open.replica.offsets();
            answers.exactly("the offsets".into(), Ok::<_, ()>((log.start, log.end)));
            match kind {
                Kind::DeletionByTime => self.expire(&open, order, &mut answers).await,
                Kind::DeletionBySize => self.limit_size(&open, order, &mut answers).await,
                Kind::ServerTime => self.by_server_time(&open, order, &mut answers).await,
                Kind::RecordTime => self.by_record_time(node, order, &mut answers).await,
                Kind::Aborted => self.transactions(&open, order, &mut answers).await,
                Kind::Index => self.by_index(&open, order, &mut answers),
                Kind::Offset => self.by_offset(&open, order, &mut answers).await,
            }
        }
        answers
    }

    /// Whether the node knows of damage, so that it would be repaired, or else has rebuilt what failed.
    pub async fn is_reported_or_over(&self, node: &Single) -> bool {
        let is_reported = || {
            Open::of(node, self.group).is_none_or(|open| {
                let history = open.replica.history().expect("a real replica").status();
                open.group.journal().is_damaged() || !history.missing.is_empty()
            })
        };
        for _ in 0..20 {
            if is_reported() {
                return true;
            }
            sleep(Duration::from_millis(100)).await;
        }
        let again = self.ask(node, Order::Forward).await;
        again.first_failed().is_none()
    }

    async fn expire(&self, open: &Open, order: Order, answers: &mut Answers) {
        let state = RetentionState::default();
        let retention = Retention {
            bytes: None,
            age_us: Some(AGE_US),
        };
        for batch in order.of(&self.batches[1..]) {
            // This batch is the first that stays.
            let now = at(batch.base_timestamp() + AGE_US);
            let decision = state.look(self.group, &*open.replica, retention, now).await;
            answers.at_most(
                format!("deletion by time, up to {}", batch.base_offset()),
                decision.map(|it| it.trim_upto.unwrap_or(0)),
            );
        }
    }

    async fn limit_size(&self, open: &Open, order: Order, answers: &mut Answers) {
        let state = open.counted(self.group).await;
        for [stored, in_kafka] in order.of(&self.limits) {
            for (name, limit, rules) in [
                ("size", stored, SourceRules::default()),
                ("Kafka's size", in_kafka, open.rules),
            ] {
                let rules = (by_size(*limit), rules);
                let decision = state.look_as_source(self.group, &*open.replica, rules, at(0));
                answers.at_most(
                    format!("deletion by {name} {limit}"),
                    decision.await.map(|it| it.trim_upto.unwrap_or(0)),
                );
            }
        }
    }

    async fn by_server_time(&self, open: &Open, order: Order, answers: &mut Answers) {
        for batch in order.of(&self.batches) {
            for time in [batch.base_timestamp(), batch.base_timestamp() + 1] {
                // Past the replica's memory of its last answers.
                let found = open.group.log().offset_for_time(time).await;
                answers.exactly(format!("the offset at server time {time}"), found);
            }
        }
    }

    async fn by_record_time(&self, node: &Single, order: Order, answers: &mut Answers) {
        let times = self.batches.iter().map(|it| max_timestamp(it).unwrap());
        for time in order.of(times.step_by(2).chain([MAX_TIMESTAMP])) {
            let wanted = ListOffsetsPartition::default().with_timestamp(time);
            let topic = ListOffsetsTopic::default().with_name(TopicName(self.topic.into()));
            let topics = vec![topic.with_partitions(vec![wanted])];
            let request = ListOffsetsRequest::default().with_topics(topics);
            let reply = node.outside.kafka(7, &request).await;
            let found = &reply.topics[0].partitions[0];
            let found = match found.error_code {
                0 => Ok((found.offset, found.timestamp)),
                code => Err(code),
            };
            answers.exactly(format!("the offset at record time {time}"), found);
        }
    }

    async fn transactions(&self, open: &Open, order: Order, answers: &mut Answers) {
        for batch in order.of(&self.batches) {
            let offsets = batch.base_offset().max(self.offsets.start)..batch.next_offset();
            let aborted = open.group.log().aborted(offsets.clone()).await;
            answers.exactly(format!("the aborts in {offsets:?}"), aborted);
        }
        let journal = open.group.journal();
        let stable = journal.stable_offset(self.offsets.end);
        answers.exactly("the last stable offset".into(), stable.ok_or("unknown"));
        let producers = (!journal.lacks_producers()).then(|| journal.producer_states());
        answers.exactly("the producers".into(), producers.ok_or("unknown"));
    }

    fn by_index(&self, open: &Open, order: Order, answers: &mut Answers) {
        let journal = open.group.journal();
        for index in order.of(self.indexes.clone()) {
            let offset = journal.offset_after(index);
            answers.exactly(format!("the offset after entry {index}"), offset);
            answers.exactly(format!("entry {index}"), journal.read(index, index + 1, 0));
        }
        let cut = journal.cut(journal.committed());
        let stamp = cut.map(|cut| cut.map_or(0, |cut| cut.last_stamp_us));
        answers.at_most("the snapshot's server time".into(), stamp);
    }

    async fn by_offset(&self, open: &Open, order: Order, answers: &mut Answers) {
        let journal = open.group.journal();
        for batch in order.of(&self.batches) {
            let (first, last) = (batch.base_offset(), batch.next_offset() - 1);
            let first = first.max(self.offsets.start);
            let stamp = open.replica.stamp_at(first).await;
            answers.exactly(format!("the server time at {first}"), stamp);
            let read = open.group.log().read(last, u64::MAX, 1).await;
            let is_right = read.map(|read| read.batches == std::slice::from_ref(batch));
            answers.exactly(format!("the batch at {last}"), is_right);
            // A segment without a digest serves no repair.
            if last >= journal.start_offset()
                && let Some(served) = (journal.read_for_repair(last, 0))
                    .map(|served| served.first().map(|it| (it.pos, it.batch == *batch)))
                    .transpose()
            {
                answers.exactly(format!("the repair of {last}"), served);
            }
        }
    }
}
