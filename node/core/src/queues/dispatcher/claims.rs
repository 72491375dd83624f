//! One exchange with the coordinator: its acknowledgements and claims, and what their outcomes give the waiters.

use super::{AckReply, Dispatcher, Event, Waiter};
use crate::queues::{
    calls::CoordinatorReply,
    delivery::Claimed,
    plan::Allowance,
    reader::Stored,
    slot::{Slot, View},
};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::queues::{
    Acquired, EditOutcome, QueueChange, QueueCommand, QueueEdit, QueueRefusal, QueueRules,
};
use imprint_raft::planted::Bug;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// An exchange is repeated for this long.
const EXCHANGE_WITHIN: Duration = Duration::from_secs(15);
/// An exchange takes no further edit once it has this many edits and runs.
const EXCHANGE_ITEMS: usize = 5_000;

/// Who waits for the outcome of an edit.
enum Purpose {
    Ack(Option<AckReply>),
    /// [`Slot::change`].
    Change,
    /// For the waiter at this index of the exchange.
    Claim(usize, Vec<Arc<Stored>>),
}

#[derive(Default)]
pub(super) struct Exchange {
    /// With the partition id of each edit.
    purposes: Vec<(u64, Purpose)>,
    waiters: Vec<Waiter>,
    /// The holder and the partition id of each acknowledgement.
    acknowledged: Vec<(u64, u64)>,
    /// These are closed when it ends.
    pub awaited_by: Vec<tokio::sync::oneshot::Sender<()>>,
}

/// An exchange that is being put together.
#[derive(Default)]
struct Draft {
    exchange: Exchange,
    edits: Vec<QueueEdit>,
    items: usize,
}

impl Draft {
    fn has_space(&self) -> bool {
        self.items < EXCHANGE_ITEMS
    }

    fn add(&mut self, partition_id: u64, change: QueueChange, purpose: Purpose) {
        self.items += match &change {
            QueueChange::Acknowledge(acks) => 1 + acks.runs.len(),
            QueueChange::Claim(claim) => {
                1 + claim.runs.len().max(claim.keys.len()) + claim.after.len()
            }
            QueueChange::Undo(undo) => 1 + undo.acquired.len(),
            // It may hold a topic's name.
            _ => 16,
        };
        self.edits.push(QueueEdit::of(partition_id, change));
        self.exchange.purposes.push((partition_id, purpose));
    }
}

impl Dispatcher {
    pub(super) fn start_exchange(&mut self, rules: &QueueRules) {
        if self.exchange.is_some() {
            return;
        }
        let mut draft = Draft::default();
        let confirms_early = self.add_acks(&mut draft, rules);
        for (id, slot) in &mut self.slots {
            if let Some(change) = slot.change.take_if(|_| draft.has_space()) {
                draft.add(*id, change, Purpose::Change);
            }
        }
        self.refresh(rules);
        let has_messages = self.slots.values().any(Slot::has_next);
        for mut waiter in std::mem::take(&mut self.waiters) {
            if has_messages && self.awaits_min_bytes(&waiter, rules) {
                self.waiters.push_back(waiter);
                continue;
            }
            waiter.was_planned = !(has_messages && self.add_claims(&mut draft, &waiter, rules));
            match waiter.was_planned {
                true => self.waiters.push_back(waiter),
                false => draft.exchange.waiters.push(waiter),
            }
        }
        if draft.edits.is_empty() {
            return;
        }
        let queues = Arc::clone(&self.queues);
        let command = QueueCommand {
            group: self.group.to_string(),
            now_us: 0,
            rules: rules.clone(),
            origin: Some(queues.next_exchange()),
            edits: draft.edits,
        };
        self.exchange = Some(draft.exchange);
        Self::spawn(&self.tasks, async move {
            if confirms_early {
                sleep(Duration::from_millis(300)).await;
            }
            let context = CallContext::node(EXCHANGE_WITHIN);
            Event::Exchanged(
                match queues.place_or_create(&command.group, &context).await {
                    Ok(place) => queues.commit(&place, command, &context).await,
                    Err(failure) => Err(failure),
                },
            )
        });
    }

    fn awaits_min_bytes(&self, waiter: &Waiter, rules: &QueueRules) -> bool {
        let ([wait_ends, _], min_bytes) = (waiter.deadlines(), waiter.fetch.min_bytes as u64);
        if min_bytes <= 1 || !waiter.fetched.is_empty() || Instant::now() >= wait_ends {
            return false;
        }
        let slots = waiter.partition_ids().filter_map(|id| self.slots.get(&id));
        let ready = slots.map(|slot| slot.ready_bytes(rules, self.read_bytes()));
        ready
            .sum::<Option<u64>>()
            .is_some_and(|ready| ready < min_bytes)
    }

    /// Returns whether the planted bug has confirmed one.
    fn add_acks(&mut self, draft: &mut Draft, rules: &QueueRules) -> bool {
        let mut confirms_early = false;
        while draft.has_space()
            && let Some(mut ack) = self.acks.pop_front()
        {
            let change = ack.change;
            if let QueueChange::Acknowledge(acks) = &change {
                let acknowledged = &mut draft.exchange.acknowledged;
                acknowledged.push((acks.holder, ack.partition_id));
            }
            let slot = self.slots.get_mut(&ack.partition_id);
            if let Some(outcome) = slot.and_then(|slot| slot.predict(&change, rules))
                && outcome.refusal.is_none()
                && let Some(reply) = ack.reply.take_if(|_| Bug::AcceptBeforeCommit.is_planted())
            {
                confirms_early = reply.send(Ok(())).is_ok();
            }
            draft.add(ack.partition_id, change, Purpose::Ack(ack.reply));
        }
        confirms_early
    }

    /// Returns whether there was anything to claim.
    fn add_claims(&mut self, draft: &mut Draft, waiter: &Waiter, rules: &QueueRules) -> bool {
        let (fetch, before) = (&waiter.fetch, draft.edits.len());
        let mut allowance = Allowance {
            records: fetch.max_records.into(),
            bytes: fetch.max_bytes as u64,
            whole_batches: fetch.whole_batches,
            is_unused: true,
        };
        let count = fetch.partitions.len();
        for found in fetch
            .partitions
            .iter()
            .cycle()
            .skip(self.turn % count.max(1))
            .take(count)
        {
            if allowance.records == 0 || !draft.has_space() {
                break;
            }
            let (id, worker) = (found.group().0, (waiter.holder, waiter.mode));
            if let Some(slot) = self
                .slots
                .get_mut(&id)
                .filter(|_| !waiter.has_result(found))
                && let Some((change, batches)) = slot.claim(worker, rules, &mut allowance)
            {
                let purpose = Purpose::Claim(draft.exchange.waiters.len(), batches);
                draft.add(id, change, purpose);
            }
        }
        let has_claims = draft.edits.len() > before;
        self.turn = self.turn.wrapping_add(has_claims.into());
        has_claims
    }

    pub(super) fn finish_exchange(&mut self, reply: Result<CoordinatorReply, Failure>) {
        let Exchange {
            purposes,
            mut waiters,
            acknowledged,
            ..
        } = self.exchange.take().unwrap_or_default();
        for (holder, id) in acknowledged {
            if self.invitations.note_acknowledgement(holder)
                && let Some(slot) = self.slots.get_mut(&id)
            {
                // After a long job the slot has stopped reading ahead, and would not know whether to invite the member.
                slot.acknowledged_at = Some(Instant::now());
            }
        }
        let mut outcomes = reply.map(|reply| {
            self.adopt(reply.revision, reply.views);
            reply.outcomes.into_iter()
        });
        for (id, purpose) in purposes {
            let outcome = match &mut outcomes {
                Ok(outcomes) => outcomes
                    .next()
                    .ok_or_else(|| Failure::internal("an edit has no outcome")),
                Err(failure) => Err(failure.clone()),
            };
            if let (Err(_), Some(slot)) = (&outcome, self.slots.get_mut(&id)) {
                (slot.view, self.watch) = (View::Unknown, None);
            }
            match purpose {
                Purpose::Ack(None) => {}
                Purpose::Ack(Some(reply)) => {
                    let outcome =
                        outcome.map_err(|failure| Failure::outcome_unknown(failure.message));
                    // The worker may have left.
                    let _ = reply.send(outcome.and_then(|outcome| outcome.check()));
                }
                Purpose::Change => {
                    self.slots
                        .entry(id)
                        .and_modify(|slot| slot.awaits_change = false);
                    if let Err(failure) = outcome.and_then(unless_gone) {
                        self.fail(id, &failure);
                    }
                }
                Purpose::Claim(waiter, batches) => {
                    if outcome
                        .as_ref()
                        .is_ok_and(|it| it.refusal.is_none() && it.subject > 0)
                    {
                        self.slots.entry(id).and_modify(Slot::note_held_key);
                    }
                    self.finish_claim(
                        id,
                        &mut waiters[waiter],
                        outcome.and_then(unless_gone),
                        batches,
                    );
                }
            }
        }
        for waiter in waiters.into_iter().rev() {
            let [_, look_ends] = waiter.deadlines();
            let waits_on = waiter.fetched.is_empty() && !waiter.fetch.looks_once;
            match waits_on && Instant::now() < look_ends {
                true => self.waiters.push_front(waiter),
                false => self.answer(waiter),
            }
        }
    }

    fn finish_claim(
        &mut self,
        id: u64,
        waiter: &mut Waiter,
        mut outcome: Result<EditOutcome, Failure>,
        batches: Vec<Arc<Stored>>,
    ) {
        let Some(found) = waiter
            .fetch
            .partitions
            .iter()
            .find(|found| found.group().0 == id)
            .cloned()
        else {
            return;
        };
        if let (Ok(outcome), Some(View::Present(queue))) =
            (&mut outcome, self.slots.get(&id).map(|slot| &slot.view))
        {
            // A reply that was repeated after a failover may come after the locks have timed out.
            let is_held = |(from, to)| queue.first_not_held(from..to, waiter.holder).is_none();
            outcome.acquired.retain(|(offsets, _)| is_held(*offsets));
        }
        match outcome {
            Ok(outcome) if outcome.acquired.is_empty() => {}
            Ok(outcome) => {
                let acquired = outcome.acquired.into_iter();
                let acquired = Vec::from_iter(acquired.map(|((from, to), deliveries)| Acquired {
                    offsets: from..to,
                    deliveries,
                }));
                waiter
                    .fetched
                    .push((found, Ok(Claimed { acquired, batches })));
            }
            Err(failure) => {
                waiter.fail(&found, &failure);
                self.fail(id, &failure);
            }
        }
    }
}

/// A queue that was deleted meanwhile is opened again.
fn unless_gone(outcome: EditOutcome) -> Result<EditOutcome, Failure> {
    match outcome.refusal {
        Some(QueueRefusal::NoQueue) => Ok(outcome),
        _ => outcome.check().map(|()| outcome),
    }
}
