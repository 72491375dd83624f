//! Bounds the batches that queues keep between fetches, so that they leave the read budget to other readers.
//!
//! Above one level, partitions with a backlog take turns to read. Above a second, batches are dropped: the size of a read is known
//! only afterwards. Neither applies to a group within its equal share of the level, nor to the one read that a waiting fetch needs.

use super::{Dispatcher, TICK};
use crate::queues::{reader::ReadRequest, slot::Slot};
use imprint_node_state::queues::QueueRules;
use std::collections::{BTreeMap, BTreeSet};

/// The two levels, as divisors of the read budget. Both leave the half that a large read waits for.
pub(super) const DEFER_LEVEL: u64 = 4;
pub(in crate::queues) const EVICT_LEVEL: u64 = 3;

impl Dispatcher {
    /// By how many bytes this group would exceed a level if it read `more`.
    fn excess(&self, level: u64, more: u64) -> u64 {
        let budget = &self.queues.fetch.read_budget;
        let allowed = budget.limit() / level;
        let of_node = (budget.used() + more).saturating_sub(allowed);
        if of_node == 0 {
            return 0;
        }
        let share = allowed / self.queues.dispatchers.lock().len().max(1) as u64;
        let own: u64 = self.slots.values().map(Slot::held_bytes).sum();
        of_node.min((own + more).saturating_sub(share))
    }

    /// Removes the reads that must wait for memory. The partitions that were read longest ago keep theirs.
    pub(super) fn defer_reads(
        &mut self,
        reads: &mut BTreeMap<u64, ReadRequest>,
        rules: &QueueRules,
    ) {
        let slots = &self.slots;
        let large = reads.keys().filter(|id| slots[id].expected_bytes > 0);
        let mut large = Vec::from_iter(large.copied());
        if large.is_empty() {
            return;
        }
        let coming = slots
            .iter()
            .filter(|(id, slot)| reads.contains_key(id) || is_arriving(slot));
        let mut excess = self.excess(
            DEFER_LEVEL,
            coming.map(|(_, slot)| slot.expected_bytes).sum(),
        );
        large.sort_by_key(|id| slots[id].requested_at);
        let mut deferred = BTreeSet::new();
        while let Some(id) = large.pop_if(|_| excess > 0) {
            excess = excess.saturating_sub(slots[&id].expected_bytes);
            deferred.insert(id);
        }
        // An exchange may take long, and nothing can be claimed before it ends.
        if !deferred.is_empty() && self.exchange.is_none() {
            for waiter in &self.waiters {
                let own = waiter
                    .partition_ids()
                    .filter_map(|id| slots.get_key_value(&id));
                let own = own.filter(|(_, slot)| slot.is_claimable(rules));
                let has_messages = own.clone().any(|(_, slot)| slot.has_next());
                // A fetch that has messages still gets one read per tick, or a trickle could starve a backlog.
                let is_served = own.clone().any(|(id, slot)| {
                    let starts = reads.contains_key(id) && !deferred.contains(id);
                    let had_turn = has_messages && slot.requested_at.elapsed() < TICK;
                    slot.expected_bytes > 0 && (starts || is_arriving(slot) || had_turn)
                });
                let waiting = own.filter(|(id, slot)| deferred.contains(id) && !slot.has_next());
                if !is_served
                    && let Some((id, _)) = waiting.min_by_key(|(_, slot)| slot.requested_at)
                {
                    deferred.remove(id);
                }
            }
        }
        for id in deferred {
            reads.remove(&id);
            self.slots
                .entry(id)
                .and_modify(|slot| slot.is_deferred = slot.is_claimable(rules));
        }
    }

    /// One partition for each waiting fetch. While half of the budget is free, also one whose read has ended between two fetches.
    fn needed_slots(&self, rules: &QueueRules) -> BTreeSet<u64> {
        let is_ready = |(_, slot): &(&u64, &Slot)| slot.has_next() && slot.is_claimable(rules);
        let claimed_at = |(_, slot): &(&u64, &Slot)| slot.claimed_at;
        let awaited = self.waiters.iter().filter_map(|waiter| {
            let own = waiter
                .partition_ids()
                .filter_map(|id| self.slots.get_key_value(&id));
            own.filter(is_ready).min_by_key(claimed_at)
        });
        let budget = &self.queues.fetch.read_budget;
        let unclaimed = self
            .slots
            .iter()
            .filter(|(_, slot)| slot.claimed_at < Some(slot.read_at));
        let unclaimed = unclaimed.filter(is_ready).min_by_key(claimed_at);
        let unclaimed = unclaimed.filter(|_| budget.used() <= budget.limit() / 2);
        awaited.chain(unclaimed).map(|(id, _)| *id).collect()
    }

    /// Drops the oldest batches that are not needed next.
    pub(super) fn evict(&mut self, rules: &QueueRules) {
        let mut excess = self.excess(EVICT_LEVEL, 0);
        if excess == 0 {
            return;
        }
        let needed = self.needed_slots(rules);
        let mut slots = Vec::from_iter(&mut self.slots);
        slots.retain(|(id, slot)| !needed.contains(id) && slot.held_bytes() > 0);
        slots.sort_by_key(|(_, slot)| slot.read_at);
        for (_, slot) in slots {
            excess = excess.saturating_sub(slot.held_bytes());
            slot.evict();
            if excess == 0 {
                break;
            }
        }
    }
}

/// A read that takes longer may be waiting for a node or a bucket, and must not hold up the other partitions.
fn is_arriving(slot: &Slot) -> bool {
    slot.job.is_some() && slot.requested_at.elapsed() < TICK
}
