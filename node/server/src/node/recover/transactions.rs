//! Ends the transactions that a forced recovery interrupts.
//!
//! The survivor's logs end at different times, and some are gone. So a coordinator may never hear of a transaction that is open
//! in a partition, or may abort one that is committed in another. Every unfinished transaction is therefore ended here: it follows
//! a surviving decision or marker, and is aborted if there is none. Its transactional id is then deleted, as is any whose
//! coordinator has missed a transaction, so that the next `Init` gets a new producer id and no transaction number is used twice.
//!
//! # Why can it be interrupted and repeated?
//!
//! The evidence stays: markers written here have the number [`FORCED`] and count as none, and the coordinators change only
//! after all participants.

use super::{
    Recovery, Remains,
    decisions::{Histories, Recorder},
    outcome::{Ending, OpenBatches, Outcome},
};
use crate::{
    consumer_groups::{GroupsState, pending::OffsetsMarker},
    controller::{GROUPS_TOPIC, TRANSACTIONS_TOPIC, batch_of},
    replicated::{Shard, ShardMachine},
    transactions::{
        self, AbortOpen, Action, Expire, FORCED, Phase, Transaction, TransactionCommand,
        forced_abort,
    },
};
use bytes::Bytes;
use imprint_proto::{envelope, ids::GroupId};
use imprint_raft::consensus::Survivor;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

/// Markers are searched from this long before the oldest open transaction, and in the whole logs if an outcome is then
/// ambiguous, or unknown for pending offsets.
const SEARCH_MARGIN_US: u64 = 2 * super::outcome::MAX_SKEW_US;

/// A transaction's unfinished part in one partition.
pub struct Orphan {
    /// An index into [`Recovery::partitions`].
    pub partition: usize,
    pub producer_id: u64,
    /// `None` if its coordinator is lost.
    pub transactional_id: Option<String>,
    pub outcome: Outcome,
    part: Part,
}

enum Part {
    Batches(OpenBatches),
    /// Pending consumer offsets, with the transaction's number.
    Offsets(u64),
}

impl Orphan {
    /// `None` for consumer offsets.
    pub fn first_offset(&self) -> Option<u64> {
        match self.part {
            Part::Batches(open) => Some(open.first_offset),
            Part::Offsets(_) => None,
        }
    }

    fn offsets_marker(&self, number: u64) -> Bytes {
        let marker = OffsetsMarker {
            transaction: (self.producer_id, number),
            committed: self.outcome == Outcome::Committed,
        };
        marker.encode()
    }
}

/// What a recovery will do about transactions.
#[derive(Default)]
pub struct Settlement {
    pub orphans: Vec<Orphan>,
    /// Logs that could not be read completely.
    pub warnings: BTreeSet<String>,
    /// The ids to delete, by partition.
    retired: BTreeMap<usize, Vec<(String, Transaction)>>,
}

impl Settlement {
    /// The commands that will end the pending offsets in one of [`Recovery::partitions`].
    pub(super) fn offset_markers(&self, partition: usize) -> impl Iterator<Item = Bytes> {
        self.orphans
            .iter()
            .filter_map(move |orphan| match orphan.part {
                Part::Offsets(number) if orphan.partition == partition => {
                    Some(orphan.offsets_marker(number))
                }
                _ => None,
            })
    }
}

/// Reads the surviving logs, one at a time.
struct Search<'a> {
    recovery: &'a Recovery,
    found: Settlement,
    histories: Histories,
    /// By producer id, the time of its last batch or marker, and the number of its last marker in `@groups`.
    last_seen: BTreeMap<u64, (u64, u64)>,
    /// No orphan's transaction ended before this time.
    since_us: u64,
}

impl Recovery {
    pub(super) async fn find_orphans(&self) -> io::Result<Settlement> {
        let mut search = Search {
            recovery: self,
            found: Settlement::default(),
            histories: Histories::default(),
            last_seen: BTreeMap::new(),
            since_us: u64::MAX,
        };
        search
            .each(false, async |search, at, log| {
                search.find_open(at, log).await
            })
            .await?;
        search
            .each(true, async |search, at, log| {
                search.read_decisions(at, log).await
            })
            .await?;
        let since_us = search.since_us.saturating_sub(SEARCH_MARGIN_US);
        for since_us in [since_us, 0] {
            let mut orphans = search.found.orphans.iter();
            // Pending offsets have no timestamp, so their transaction's marker may be older than `since_us`.
            let is_open = |orphan: &Orphan| match orphan.part {
                Part::Offsets(_) if orphan.outcome == Outcome::Unknown => true,
                _ => orphan.outcome == Outcome::Ambiguous,
            };
            if orphans.any(is_open) {
                search
                    .each(false, async |search, at, log| {
                        search.read_markers(at, log, since_us)
                    })
                    .await?;
                search.decide();
            }
        }
        Ok(search.found)
    }

    /// Call it after each replica has become its Raft group's only voter.
    pub(super) async fn settle(&self) -> io::Result<()> {
        let orphans = &self.transactions.orphans;
        for some in orphans.chunk_by(|a, b| a.partition == b.partition) {
            let kept = &self.partitions[some[0].partition];
            let log = self.open(&kept.topic, kept.index)?;
            for orphan in some {
                self.end(kept.group(), &log, orphan).await?;
            }
            log.close().await?;
        }
        for (at, ids) in &self.transactions.retired {
            let kept = &self.partitions[*at];
            let log = self.open(&kept.topic, kept.index)?;
            for (id, record) in ids {
                self.retire(kept.group(), &log, id, record).await?;
            }
            log.close().await?;
        }
        self.log.flush_lazy();
        Ok(())
    }

    async fn end(&self, group: GroupId, log: &Survivor, orphan: &Orphan) -> io::Result<u64> {
        let (committed, now_us) = (
            orphan.outcome == Outcome::Committed,
            self.io.clock.now_micros(),
        );
        let batch = match orphan.part {
            Part::Batches(open) => {
                let mut marker = forced_abort(orphan.producer_id, open.epoch);
                marker.committed = committed;
                let batch = marker.batch(group.0, now_us);
                batch.ok_or_else(|| io::Error::other("a marker could not be built"))?
            }
            Part::Offsets(number) => batch_of(group, &[orphan.offsets_marker(number)], now_us)
                .map_err(io::Error::other)?,
        };
        log.append(batch).await
    }

    /// Takes an id through the steps that let it expire.
    async fn retire(
        &self,
        group: GroupId,
        log: &Survivor,
        id: &str,
        record: &Transaction,
    ) -> io::Result<u64> {
        let append = async |action, marked| {
            let command = TransactionCommand {
                id: id.to_owned(),
                action,
                term: 0,
                spare_producer_id: Some(record.producer.id),
                marked,
                max_state_bytes: None,
            };
            let commands = [envelope::encode_checked(&command)];
            let batch = batch_of(group, &commands, self.io.clock.now_micros());
            log.append(batch.map_err(io::Error::other)?).await
        };
        let (mut updated_us, mut marked) = (record.updated_us, record.unmarked());
        if record.phase == Phase::Open {
            let number = record.number;
            updated_us = append(Action::Abort(AbortOpen { number }), None).await?;
            marked = Some((record.producer.id, number));
        }
        append(Action::Expire(Expire { updated_us }), marked).await
    }
}

impl Search<'_> {
    /// Visits the surviving coordinators' logs, or all others. Damage must not prevent a recovery, so it is only reported.
    async fn each(
        &mut self,
        coordinators: bool,
        visit: impl AsyncFn(&mut Self, usize, &Survivor) -> io::Result<()>,
    ) -> io::Result<()> {
        let recovery = self.recovery;
        for (at, kept) in recovery.partitions.iter().enumerate() {
            let name = &kept.topic.name;
            let is_wanted = (name == TRANSACTIONS_TOPIC) == coordinators
                && (kept.topic.is_internal() || kept.has_transactions);
            if is_wanted && kept.offsets.is_some() {
                let log = recovery.open(&kept.topic, kept.index)?;
                if let Err(error) = visit(self, at, &log).await {
                    self.found.warnings.insert(format!(
                        "the transactions in {name}/{} could not all be read: {error}",
                        kept.index
                    ));
                }
                log.close().await?;
            }
        }
        Ok(())
    }

    fn kept(&self, at: usize) -> &Remains {
        &self.recovery.partitions[at]
    }

    fn add_orphan(&mut self, partition: usize, producer_id: u64, part: Part, since_us: u64) {
        self.histories.lock().entry(producer_id).or_default();
        self.since_us = self.since_us.min(since_us);
        self.found.orphans.push(Orphan {
            partition,
            producer_id,
            transactional_id: None,
            outcome: Outcome::Ambiguous,
            part,
        });
    }

    fn saw(&mut self, producer_id: u64, stamp_us: u64, number: u64) {
        let last = self.last_seen.entry(producer_id).or_default();
        *last = (last.0.max(stamp_us), last.1.max(number));
    }

    async fn find_open(&mut self, at: usize, log: &Survivor) -> io::Result<()> {
        if self.kept(at).topic.name == GROUPS_TOPIC {
            return self.find_pending(at, log).await;
        }
        for state in log.producers() {
            if state.coordinator_term.is_some() {
                self.saw(state.producer_id, state.last_stamp_us, 0);
            }
        }
        let mut open = BTreeMap::new();
        let partition_id = self.kept(at).group().0;
        let scanned = log.scan(log.stable_offset().unwrap_or(u64::MAX), &mut |batch| {
            let Some(producer) = batch.producer().filter(|_| batch.is_transactional()) else {
                return;
            };
            let stamp_us = batch.base_timestamp();
            self.saw(producer.producer_id, stamp_us, 0);
            if batch.marker().is_some() {
                open.remove(&producer.producer_id);
                return;
            }
            let first = OpenBatches {
                partition_id,
                epoch: producer.epoch,
                first_offset: batch.base_offset(),
                first_us: stamp_us,
                last_us: stamp_us,
                after_number: 0,
            };
            open.entry(producer.producer_id).or_insert(first).last_us = stamp_us;
        });
        for (producer_id, open) in open {
            self.add_orphan(at, producer_id, Part::Batches(open), open.first_us);
        }
        scanned
    }

    async fn find_pending(&mut self, at: usize, log: &Survivor) -> io::Result<()> {
        let shard = Arc::<Shard<GroupsState>>::default();
        log.replay(Box::new(ShardMachine::new(Arc::clone(&shard))))
            .await?;
        let pending = shard.read(|state| state.pending.clone());
        for (producer_id, number) in pending.recent {
            self.saw(producer_id, 0, number);
        }
        for (producer_id, number) in pending.commits.into_keys() {
            self.add_orphan(at, producer_id, Part::Offsets(number), log.last_stamp_us());
        }
        Ok(())
    }

    async fn read_decisions(&mut self, at: usize, log: &Survivor) -> io::Result<()> {
        let shard = Arc::<transactions::Shard>::default();
        let recorder = Recorder::new(&shard, &self.histories);
        log.replay(Box::new(recorder)).await?;
        shard.read(|state| {
            for orphan in &mut self.found.orphans {
                let id = orphan.transactional_id.take();
                orphan.transactional_id = id.or(state.id_of_producer(orphan.producer_id));
            }
            let ids = state.record().ids.iter();
            let retired = ids.filter(|(_, record)| self.must_retire(record));
            let retired = retired.map(|(id, record)| (id.clone(), record.clone()));
            let retired = retired.collect();
            self.found.retired.insert(at, retired);
        });
        Ok(())
    }

    fn must_retire(&self, record: &Transaction) -> bool {
        let is_outdated = |(stamp_us, number): &(u64, u64)| {
            *stamp_us > record.updated_us || *number > record.number
        };
        record.is_unfinished()
            || self.histories.lock().contains_key(&record.producer.id)
            || self
                .last_seen
                .get(&record.producer.id)
                .is_some_and(is_outdated)
    }

    fn read_markers(&mut self, at: usize, log: &Survivor, since_us: u64) -> io::Result<()> {
        let is_groups = self.kept(at).topic.name == GROUPS_TOPIC;
        // The markers of a topic restore are no evidence, since their producer ids may be another cluster's.
        let (kept, restore) = (self.kept(at), &self.recovery.state.sections.restore);
        let restored_end = restore.ends.get(&kept.group().0).copied().unwrap_or(0);
        let mut histories = self.histories.lock();
        let mut last_numbers = BTreeMap::new();
        let scanned = log.scan(log.offset_for_time(since_us), &mut |batch| {
            let stamp_us = batch.base_timestamp();
            if is_groups {
                let commands = batch.frames().map(|frame| frame.payload);
                for marker in commands.filter_map(OffsetsMarker::decode) {
                    let (producer_id, number) = marker.transaction;
                    if let Some(history) = histories.get_mut(&producer_id) {
                        history.add(number, Ending::at(marker.committed, stamp_us));
                    }
                }
            } else if let Some(marker) = batch.marker().filter(|marker| marker.number != FORCED)
                && batch.base_offset() >= restored_end
                && let Some(history) = histories.get_mut(&marker.producer_id)
            {
                let first = log.batch_at(marker.first_offset);
                let first = first.filter(|first| first.marker().is_none());
                let ending = Ending::of_marker(&marker, stamp_us, first.as_ref());
                history.add(marker.number, ending);
                last_numbers.insert(marker.producer_id, marker.number);
            }
        });
        // After a failed scan, the last marker that was read may not be the partition's last.
        scanned?;
        let orphans = self.found.orphans.iter_mut();
        for orphan in orphans.filter(|orphan| orphan.partition == at) {
            if let Part::Batches(open) = &mut orphan.part {
                open.after_number = last_numbers.get(&orphan.producer_id).copied().unwrap_or(0);
            }
        }
        Ok(())
    }

    fn decide(&mut self) {
        let histories = self.histories.lock();
        for orphan in &mut self.found.orphans {
            let history = &histories[&orphan.producer_id];
            orphan.outcome = match &orphan.part {
                Part::Batches(open) => history.of_batches(open),
                Part::Offsets(number) => history.of_number(*number),
            };
        }
    }
}
