//! The queues of the groups that hash to one partition of `@queues`, and the bound on their size.
//!
//! New queues are refused once the existing ones, without their offsets in flight, take `max_state_bytes`. Spans may use as much
//! again. Beyond that, only queues that are already fragmented are kept from fragmenting further. Kept messages have a third
//! share. When that is used up, a message stays in its span after its last delivery, and is delivered again.

use super::{
    EditOutcome, ExchangeId, ExpectWorkers, Kept, PutQueue, Queue, QueueChange, QueueCommand,
    QueueRefusal, QueueRules, queue::Occasion,
};
use imprint_proto::envelope;
use std::collections::{BTreeMap, BTreeSet};

/// About the encoded sizes, without names. They decide what is refused, so replicas must agree on them.
const QUEUE_BYTES: u64 = 128 + FREE_SPANS as u64 * SPAN_BYTES;
const SPAN_BYTES: u64 = 36;
const OUTCOME_BYTES: u64 = 24;
const EXCHANGE_BYTES: u64 = 48;
const UNBEGUN_BYTES: u64 = 16;
/// Spans that a queue may have however full the state is.
const FREE_SPANS: usize = 4;
/// More commands than a cut can lose.
const SKIPPED_REVISIONS: u64 = 1 << 40;

envelope! {
    /// The snapshot.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct QueuesRecord: version 1, compat 0 {
        groups: BTreeMap<String, GroupQueues>,
        /// Counts the commands.
        revision: u64,
        /// The latest time of a command.
        now_us: u64,
        /// By group and partition id, where the logs started that a group was given and has no queue in. Empty before logical
        /// version 10.
        #[since(1)]
        unbegun: BTreeMap<String, BTreeMap<u64, u64>> = BTreeMap::new(),
        /// The groups that were deleted there, while their settings still name topics.
        #[since(1)]
        deleted: BTreeSet<String> = BTreeSet::new(),
    }
}

envelope! {
    /// A group has at least one queue.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct GroupQueues: version 0, compat 0 {
        /// By partition id, so a re-created topic has new ones.
        queues: BTreeMap<u64, Queue>,
        /// By node.
        exchanges: BTreeMap<u64, LastExchange>,
    }
}

envelope! {
    /// Answers an exchange that is repeated after a failover.
    #[derive(Debug, Clone, PartialEq)]
    pub struct LastExchange: version 0, compat 0 {
        id: ExchangeId,
        outcomes: Vec<EditOutcome>,
    }
}

impl LastExchange {
    fn bytes(&self) -> u64 {
        let items = self
            .outcomes
            .iter()
            .map(|one| 1 + one.acquired.len() as u64);
        EXCHANGE_BYTES + OUTCOME_BYTES * items.sum::<u64>()
    }
}

#[derive(Debug, Default, PartialEq)]
pub struct QueuesState {
    record: QueuesRecord,
    /// The groups and partition ids of the queues with offsets in flight, or retried ones.
    active: BTreeMap<String, BTreeSet<u64>>,
    queue_bytes: u64,
    /// Of spans and exchanges.
    flight_bytes: u64,
    kept_bytes: u64,
}

fn queue_bytes(group: &str, queue: &Queue) -> u64 {
    QUEUE_BYTES + (group.len() + queue.topic.len()) as u64
}

fn unbegun_bytes(group: &str, starts: &BTreeMap<u64, u64>) -> u64 {
    group.len() as u64 + UNBEGUN_BYTES * starts.len() as u64
}

fn span_bytes(queue: &Queue) -> u64 {
    SPAN_BYTES * queue.spans.len().saturating_sub(FREE_SPANS) as u64
}

impl QueuesState {
    pub fn from_record(mut record: QueuesRecord) -> Self {
        let groups = std::mem::take(&mut record.groups);
        let unbegun = record.unbegun.iter();
        let mut state = Self {
            queue_bytes: unbegun
                .map(|(group, starts)| unbegun_bytes(group, starts))
                .sum(),
            record,
            ..Self::default()
        };
        for (name, group) in groups {
            for (partition_id, queue) in group.queues {
                state.insert(&name, partition_id, queue);
            }
            for last in group.exchanges.into_values() {
                state.remember(&name, last);
            }
        }
        state
    }

    pub fn record(&self) -> &QueuesRecord {
        &self.record
    }

    pub fn queue(&self, group: &str, partition_id: u64) -> Option<&Queue> {
        self.record.groups.get(group)?.queues.get(&partition_id)
    }

    /// Every queue, with its group and partition id.
    pub fn queues(&self) -> impl Iterator<Item = (&str, u64, &Queue)> {
        self.record.groups.iter().flat_map(|(name, group)| {
            let queues = group.queues.iter();
            queues.map(|(id, queue)| (name.as_str(), *id, queue))
        })
    }

    /// The same for those with offsets in flight.
    pub fn active(&self) -> impl Iterator<Item = (&str, u64, &Queue)> {
        self.active.iter().flat_map(move |(group, ids)| {
            let ids = ids.iter();
            ids.filter_map(move |id| Some((group.as_str(), *id, self.queue(group, *id)?)))
        })
    }

    /// The largest of the sizes that the limit applies to.
    pub fn bytes(&self) -> u64 {
        self.queue_bytes.max(self.flight_bytes).max(self.kept_bytes)
    }

    pub fn kept_bytes(&self) -> u64 {
        self.kept_bytes
    }

    pub fn apply(&mut self, command: &QueueCommand) -> Vec<EditOutcome> {
        if let Some(outcomes) = self.replay(command) {
            return outcomes;
        }
        let record = &mut self.record;
        record.revision += 1;
        record.now_us = record.now_us.max(command.now_us);

        let mut outcomes = Vec::new();
        for edit in &command.edits {
            outcomes.push(match (edit.partition_id, &edit.change) {
                (_, QueueChange::Expect(expect)) => self.expect(command, expect),
                (Some(partition_id), change) => self.edit(command, partition_id, change),
                (None, QueueChange::Fence(_)) => self.fence(),
                (None, change) => self.edit_all(command, change),
            });
        }
        if let Some(id) = command.origin {
            let outcomes = outcomes.clone();
            self.remember(&command.group, LastExchange { id, outcomes });
        }
        self.drop_if_empty(&command.group);
        outcomes
    }

    /// Outdates the views and the planned claims of all dispatchers, which may have seen later revisions.
    fn fence(&mut self) -> EditOutcome {
        self.record.revision += SKIPPED_REVISIONS;
        let (revision, groups) = (self.record.revision, self.record.groups.values_mut());
        for queue in groups.flat_map(|group| group.queues.values_mut()) {
            (queue.revision, queue.writer) = (revision, 0);
            queue.generation = if queue.is_ordered { revision } else { 0 };
        }
        EditOutcome::default()
    }

    fn replay(&self, command: &QueueCommand) -> Option<Vec<EditOutcome>> {
        let (id, group) = (command.origin?, self.record.groups.get(&command.group)?);
        let last = group.exchanges.get(&id.node)?;
        if last.id == id {
            return Some(last.outcomes.clone());
        }
        let superseded = EditOutcome::refused(QueueRefusal::Superseded, 0);
        (last.id.process == id.process && last.id.serial > id.serial)
            .then(|| vec![superseded; command.edits.len()])
    }

    fn remember(&mut self, group: &str, last: LastExchange) {
        if let Some(group) = self.record.groups.get_mut(group) {
            self.flight_bytes += last.bytes();
            let before = group.exchanges.insert(last.id.node, last);
            self.flight_bytes -= before.as_ref().map_or(0, LastExchange::bytes);
        }
    }

    fn drop_if_empty(&mut self, name: &str) {
        let groups = &mut self.record.groups;
        if groups
            .get(name)
            .is_some_and(|group| group.queues.is_empty())
            && let Some(group) = groups.remove(name)
        {
            let exchanges = group.exchanges.values();
            self.flight_bytes -= exchanges.map(LastExchange::bytes).sum::<u64>();
        }
    }

    fn expect(&mut self, command: &QueueCommand, expect: &ExpectWorkers) -> EditOutcome {
        let (group, limit) = (&command.group, command.rules.max_state_bytes);
        if expect.renews && expect.starts.is_some() && self.record.deleted.contains(group) {
            return EditOutcome::default();
        }
        self.record.deleted.remove(group);
        let before = self.take_unbegun(group).unwrap_or_default();
        let Some(given) = &expect.starts else {
            return EditOutcome::default();
        };
        let unbegun = given
            .iter()
            .filter(|(id, _)| self.queue(group, **id).is_none());
        let starts =
            unbegun.filter_map(|(id, start)| Some((*id, before.get(id).copied().or(*start)?)));
        let starts = BTreeMap::from_iter(starts);
        let (starts, outcome) = match self.queue_bytes + unbegun_bytes(group, &starts) > limit
            && starts.len() > before.len()
        {
            true => (before, EditOutcome::refused(QueueRefusal::Full, limit)),
            false => (starts, EditOutcome::default()),
        };
        self.queue_bytes += unbegun_bytes(group, &starts);
        self.record.unbegun.insert(group.clone(), starts);
        outcome
    }

    fn take_unbegun(&mut self, group: &str) -> Option<BTreeMap<u64, u64>> {
        let starts = self.record.unbegun.remove(group)?;
        self.queue_bytes -= unbegun_bytes(group, &starts);
        Some(starts)
    }

    fn unbegun_start(&mut self, group: &str, id: u64) -> Option<&mut u64> {
        self.record.unbegun.get_mut(group)?.get_mut(&id)
    }

    fn edit_all(&mut self, command: &QueueCommand, change: &QueueChange) -> EditOutcome {
        if matches!(change, QueueChange::Delete(_)) && self.take_unbegun(&command.group).is_some() {
            self.record.deleted.insert(command.group.clone());
        }
        let Some(group) = self.record.groups.get(&command.group) else {
            return EditOutcome::refused(QueueRefusal::NoQueue, 0);
        };
        for partition_id in Vec::from_iter(group.queues.keys().copied()) {
            self.edit(command, partition_id, change);
        }
        EditOutcome::default()
    }

    fn edit(&mut self, command: &QueueCommand, id: u64, change: &QueueChange) -> EditOutcome {
        let (group, rules) = (command.group.as_str(), &command.rules);
        let before = self.remove(group, id);
        let (after, outcome) = match (change, before) {
            (QueueChange::Put(put), before) => {
                let (mut after, outcome) = self.put(group, before, put, rules);
                if let Some(queue) = &mut after
                    && let Some(first) = self
                        .record
                        .unbegun
                        .get_mut(group)
                        .and_then(|starts| starts.remove(&id))
                {
                    self.queue_bytes -= UNBEGUN_BYTES;
                    if put.reaches_back {
                        queue.start = queue.start.min(first);
                    }
                }
                (after, outcome)
            }
            (QueueChange::AcceptTrimmed(seen), None)
                if let Some(first) = self.unbegun_start(group, id) =>
            {
                *first = seen.log_start.max(*first);
                (None, EditOutcome::default())
            }
            (_, None) => (None, EditOutcome::refused(QueueRefusal::NoQueue, 0)),
            (QueueChange::Delete(delete), Some(queue)) => (
                Some(queue).filter(|queue| queue.changed_us > delete.unchanged_since_us),
                EditOutcome::default(),
            ),
            (_, Some(mut queue)) => {
                // Only a release logs, and a span would cost more than a claim or an acceptance.
                let may_log = match change {
                    QueueChange::Claim(_) => false,
                    QueueChange::Acknowledge(acks) => acks
                        .runs
                        .iter()
                        .any(|run| run.kind == super::AckKind::Release),
                    _ => true,
                };
                let _span = may_log.then(|| tracing::warn_span!("queue", ?group).entered());
                let outcome = self.change(&mut queue, change, rules);
                (Some(queue), outcome)
            }
        };
        if let Some(mut queue) = after {
            (queue.revision, queue.changed_us) = (self.record.revision, self.record.now_us);
            if queue.is_ordered && queue.generation == 0 {
                queue.generation = queue.revision;
            }
            queue.writer = command.origin.map_or(0, |origin| origin.process);
            self.insert(group, id, queue);
        }
        outcome
    }

    fn put(
        &self,
        group: &str,
        before: Option<Queue>,
        put: &PutQueue,
        rules: &QueueRules,
    ) -> (Option<Queue>, EditOutcome) {
        let (queue, limit) = (&put.queue, rules.max_state_bytes);
        if before
            .as_ref()
            .is_some_and(|before| !put.replaces || before.outranks(queue))
        {
            return (before, EditOutcome::default());
        }
        if before.is_none() && self.queue_bytes + queue_bytes(group, queue) > limit
            || span_bytes(queue) > limit.saturating_sub(self.flight_bytes)
            // A queue that has filled its share has passed it a little.
            || queue.kept.bytes() > (Kept::max_bytes(limit) * 9 / 8).saturating_sub(self.kept_bytes)
        {
            return (before, EditOutcome::refused(QueueRefusal::Full, limit));
        }
        let mut queue = Queue {
            generation: 0,
            ..queue.clone()
        };
        if let Some(first_id) = put.first_partition_id
            && let Some(known) =
                self.known_partitions(group, before.as_ref(), &queue.topic, first_id)
        {
            queue.known_partitions = known;
            if queue.partition >= known && !put.replaces {
                queue.start = 0;
            }
        }
        (Some(queue), EditOutcome::default())
    }

    /// The partitions that a topic had when the group began to read it. Queues below `first_id` are of an earlier topic.
    fn known_partitions(
        &self,
        group: &str,
        replaced: Option<&Queue>,
        topic: &str,
        first_id: u64,
    ) -> Option<u32> {
        let group = self.record.groups.get(group).into_iter();
        let mut queues = group
            .flat_map(|group| group.queues.range(first_id..))
            .map(|(_, queue)| queue)
            .chain(replaced)
            .filter(|queue| queue.topic == topic)
            .peekable();
        match queues.peek()?.known_partitions {
            // The highest partition that it has read stands in.
            0 => {
                let older = queues.filter(|queue| queue.known_partitions == 0);
                older.map(|queue| queue.partition.saturating_add(1)).max()
            }
            known => Some(known),
        }
    }

    /// `queue` is not part of the state meanwhile.
    fn change(&self, queue: &mut Queue, change: &QueueChange, rules: &QueueRules) -> EditOutcome {
        let may_fragment = matches!(
            change,
            QueueChange::Claim(_) | QueueChange::Acknowledge(_) | QueueChange::Undo(_)
        );
        let is_full = self.flight_bytes + span_bytes(queue) > rules.max_state_bytes;
        let before = (may_fragment && is_full).then(|| queue.clone());
        let occasion = Occasion {
            rules,
            now_us: self.record.now_us,
            may_keep: self.kept_bytes + queue.kept.bytes() < Kept::max_bytes(rules.max_state_bytes),
        };
        let outcome = queue.apply_on(change, occasion);
        match before.filter(|before| span_bytes(queue) > span_bytes(before)) {
            Some(before) => {
                *queue = before;
                // Blocked messages leave their span one at a time, so a full state could otherwise never drain.
                match queue.oldest_part(change) {
                    Some(oldest) => queue.apply_on(&oldest, occasion),
                    None => EditOutcome::refused(QueueRefusal::Full, rules.max_state_bytes),
                }
            }
            None => outcome,
        }
    }

    fn insert(&mut self, group: &str, partition_id: u64, queue: Queue) {
        self.queue_bytes += queue_bytes(group, &queue);
        self.flight_bytes += span_bytes(&queue);
        self.kept_bytes += queue.kept.bytes();
        if !(queue.spans.is_empty() && queue.kept.retried.is_empty()) {
            let active = self.active.entry(group.to_owned()).or_default();
            active.insert(partition_id);
        }
        let group = self.record.groups.entry(group.to_owned()).or_default();
        group.queues.insert(partition_id, queue);
    }

    fn remove(&mut self, group: &str, partition_id: u64) -> Option<Queue> {
        let queues = &mut self.record.groups.get_mut(group)?.queues;
        let queue = queues.remove(&partition_id)?;
        self.queue_bytes -= queue_bytes(group, &queue);
        self.flight_bytes -= span_bytes(&queue);
        self.kept_bytes -= queue.kept.bytes();
        if let Some(active) = self.active.get_mut(group) {
            active.remove(&partition_id);
            if active.is_empty() {
                self.active.remove(group);
            }
        }
        Some(queue)
    }
}
