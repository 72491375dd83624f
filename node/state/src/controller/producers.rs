//! Ids and epochs of idempotent producers.
//!
//! Ids come from a monotonic counter. A node allocates a block and issues ids from it; the rest of the block is
//! discarded when the node stops. A producer name maps to one id, and each initialization increments its epoch, which
//! fences the previous producer. The log enforces that in partitions that the successor has written to; elsewhere the
//! leader's node does, once it has applied the new epoch. A recently used name is never evicted, because its next
//! holder could not fence the previous one.

use super::{
    command::{Answer, NameProducer, ProducerGrant, Verdict},
    records::{NamedProducerRecord, ProducersRecord},
    settings::Refusal,
};
use crate::support::btree;
use imprint_proto::{
    batch::MAX_PRODUCER_EPOCH,
    limits::{MAX_PRODUCER_NAMES, PRODUCER_EXPIRY_US},
};
use std::{collections::BTreeMap, sync::Arc};

/// The controller's producer id counter, and the id and epoch of each named producer.
#[derive(Debug, Clone, PartialEq)]
pub struct Producers {
    next_id: u64,
    /// Shared between the versions of the state that watchers hold.
    names: Arc<BTreeMap<String, Named>>,
    /// The epoch of each id that has a name; follows from `names`.
    epochs: Arc<BTreeMap<u64, u16>>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Named {
    producer_id: u64,
    epoch: u16,
    /// When it was asked for last, as the asking node's clock said.
    asked_us: u64,
}

impl Default for Producers {
    fn default() -> Self {
        Self {
            next_id: 1,
            names: Arc::default(),
            epochs: Arc::default(),
        }
    }
}

impl Producers {
    pub(super) fn to_record(&self) -> Option<ProducersRecord> {
        let names = self.names.iter().map(|(name, named)| NamedProducerRecord {
            name: name.clone(),
            producer_id: named.producer_id,
            epoch: named.epoch,
            asked_us: named.asked_us,
        });
        (*self != Self::default()).then(|| ProducersRecord {
            next_id: self.next_id,
            names: names.collect(),
        })
    }

    pub(super) fn from_record(record: Option<ProducersRecord>) -> Self {
        let Some(record) = record else {
            return Self::default();
        };
        let names = record.names.into_iter().map(|named| {
            let kept = Named {
                producer_id: named.producer_id,
                epoch: named.epoch,
                asked_us: named.asked_us,
            };
            (named.name, kept)
        });
        let names = btree::map(names);
        let epochs = names.values().map(|named| (named.producer_id, named.epoch));
        Self {
            next_id: record.next_id,
            epochs: Arc::new(epochs.collect()),
            names: Arc::new(names),
        }
    }

    /// The present epoch of a producer with a name, if that is a later one than `epoch`: somebody has taken it over.
    pub fn successor(&self, producer_id: u64, epoch: u16) -> Option<u16> {
        let present = self.epochs.get(&producer_id).copied();
        present.filter(|present| *present > epoch)
    }

    /// The names that cannot be dropped for a new one yet.
    pub fn names_in_use(&self, now_us: u64) -> usize {
        let names = self.names.values();
        names
            .filter(|named| now_us.saturating_sub(named.asked_us) < PRODUCER_EXPIRY_US)
            .count()
    }

    pub fn next_id(&self) -> u64 {
        self.next_id
    }

    pub(super) fn skip_to(&mut self, first: u64) {
        self.next_id = self.next_id.max(first);
    }

    /// Fences every named producer. The next holder of its name gets a new id.
    pub(super) fn use_up_epochs(&mut self) {
        let names = Arc::make_mut(&mut self.names)
            .values_mut()
            .map(|named| &mut named.epoch);
        names
            .chain(Arc::make_mut(&mut self.epochs).values_mut())
            .for_each(|epoch| *epoch = MAX_PRODUCER_EPOCH);
    }

    /// Forgets all names and skips the ids below `first`. Returns the next id.
    pub(super) fn restart_at(&mut self, first: u64) -> u64 {
        *self = Self {
            next_id: self.next_id.max(first),
            ..Self::default()
        };
        self.next_id
    }

    pub(super) fn take_block(&mut self, count: u32) -> Answer {
        match self.take(u64::from(count)) {
            Some(producer_id) => Answer::producer(ProducerGrant {
                producer_id,
                epoch: 0,
            }),
            None => out_of_ids(),
        }
    }

    fn take(&mut self, count: u64) -> Option<u64> {
        let first = self.next_id;
        self.next_id = first.checked_add(count)?;
        Some(first)
    }

    pub(super) fn name(&mut self, ask: NameProducer) -> Answer {
        let known = self.names.get(&ask.name).copied();
        let next_epoch = known.filter(|known| known.epoch < MAX_PRODUCER_EPOCH);
        if known.is_none() && self.names.len() >= MAX_PRODUCER_NAMES && !self.drop_oldest(&ask) {
            return Answer::invalid(Refusal {
                field: "name".to_owned(),
                problem: format!(
                    "the limit of {MAX_PRODUCER_NAMES} producer names is reached, and all are in use"
                ),
            });
        }
        let (producer_id, epoch) = match next_epoch {
            Some(known) => (known.producer_id, known.epoch + 1),
            None => match self.take(1) {
                Some(id) => (id, 0),
                None => return out_of_ids(),
            },
        };
        let asked_us = ask.asked_us.max(known.map_or(0, |known| known.asked_us));
        let named = Named {
            producer_id,
            epoch,
            asked_us,
        };
        let epochs = Arc::make_mut(&mut self.epochs);
        if let Some(known) = known {
            epochs.remove(&known.producer_id);
        }
        epochs.insert(producer_id, epoch);
        Arc::make_mut(&mut self.names).insert(ask.name, named);
        Answer::producer(ProducerGrant { producer_id, epoch })
    }

    /// Makes room for a new name; false if no other was left alone for long enough.
    fn drop_oldest(&mut self, ask: &NameProducer) -> bool {
        let oldest = self.names.iter().min_by_key(|(_, named)| named.asked_us);
        let oldest = oldest.filter(|(_, named)| {
            let idle_us = ask.asked_us.saturating_sub(named.asked_us);
            idle_us >= PRODUCER_EXPIRY_US
        });
        let Some((name, id)) = oldest.map(|(name, named)| (name.clone(), named.producer_id)) else {
            return false;
        };
        Arc::make_mut(&mut self.names).remove(&name);
        Arc::make_mut(&mut self.epochs).remove(&id);
        true
    }
}

fn out_of_ids() -> Answer {
    Answer::refused(Verdict::Invalid, "producer ids are exhausted")
}
