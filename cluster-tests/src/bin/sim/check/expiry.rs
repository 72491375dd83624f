//! A record is gone only if a trim asked for that, or current settings allowed it (I48). Expired records do go (I49).
//!
//! An entry can be committed long after its leader has decided on it, such as when a cut heals. So a deletion is judged by the time
//! when its entry was first appended.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use imprint_raft::consensus::Group;
use imprint_raft::journal::{ControlKind, StoredEntry};
use imprint_raft::statelog::LogPos;

use super::Invariant::{OnlyExpiredDeleted, RaftSafety};
use super::records::Removal;
use super::settings::{Limits, Settings};
use super::{Log, Model};
use crate::history::{note, require, violated};
use crate::world::{EPOCH_US, Host, Millis, World, now};

/// Settings that were current this long before an entry was appended may have allowed it. A leader acts within 2 s of asking the
/// controller, and the rest is for its disk.
const DECIDED_WITHIN: Millis = 2500;
/// Cluster time is estimated from pings.
const CLOCK_SLACK: Millis = 20;
/// The end of a run waits only for limits up to this.
pub const SHORT_LIMIT: Millis = 3000;
/// `segment_bytes`. A size limit deletes only whole segments.
const SEGMENT_BYTES: u64 = 64 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    Age,
    Size,
    Request,
    Compaction,
}

#[derive(Default)]
pub struct Expiry {
    /// By topic. Empty in a run in which nothing expires.
    pub settings: BTreeMap<String, Settings>,
    /// How many trims, and how many records that compaction removed, had each cause.
    pub counts: BTreeMap<Cause, usize>,
    partitions: BTreeMap<u64, Entries>,
}

/// The control entries that the replicas of a partition have had, committed or not.
#[derive(Default)]
struct Entries {
    appended: BTreeMap<LogPos, Appended>,
    /// The last entry that was looked at on each node.
    seen: BTreeMap<Host, LogPos>,
    /// When each term last had a leader.
    led_at: BTreeMap<u64, Millis>,
    /// The highest log start of any replica.
    start: u64,
}

#[derive(Clone, Copy)]
struct Appended {
    at: Millis,
    /// The end of the log, or a little more.
    end: u64,
    trims_upto: Option<u64>,
}

impl Appended {
    fn decided_during(self) -> RangeInclusive<Millis> {
        self.at.saturating_sub(DECIDED_WITHIN)..=self.at
    }
}

impl Model {
    /// Call it after every step, so that no entry is missed, and before any client hears of a deletion.
    pub fn follow_deletions(&mut self, world: &World) {
        let Expiry {
            settings,
            counts,
            partitions,
        } = &mut self.expiry;
        for (id, log) in &mut self.logs {
            let Some(settings) = settings.get(&log.partition.topic) else {
                continue;
            };
            let entries = partitions.entry(*id).or_default();
            let mut count = |cause| *counts.entry(cause).or_default() += 1;
            for (machine, node) in world.started() {
                let Some(replica) = node.groups.get(*id) else {
                    continue;
                };
                entries.follow(machine.host, &replica);
                let start = replica.journal().log_start();
                if start > entries.start {
                    log.claim_committed(replica.commit_offset().max(start), RaftSafety);
                    count(entries.judge_trim(start, log, settings));
                }
            }
            let history = self.histories.get_mut(id).into_iter();
            for (prepare, removal) in history.flat_map(|it| it.removals.drain(..)) {
                entries.judge_removal(prepare, removal, log, settings);
                count(Cause::Compaction);
            }
        }
    }
}

impl Entries {
    fn follow(&mut self, host: Host, replica: &Group) {
        let journal = replica.journal();
        if replica.is_leader() {
            self.led_at.insert(replica.epoch(), now());
        }
        let Some(last) = journal.last() else { return };
        let seen = self.seen.insert(host, last);
        let from = seen.filter(|seen| journal.holds(*seen));
        for index in from.or(journal.purged()).map_or(0, |it| it.index + 1)..=last.index {
            for entry in journal.read_cached(index, index + 1, 1).unwrap_or_default() {
                let StoredEntry::Control { pos, kind } = entry else {
                    continue;
                };
                self.appended.entry(pos).or_insert(Appended {
                    // A leader may have crashed before it was seen with the entry.
                    at: self.led_at.get(&pos.term).copied().unwrap_or_else(now),
                    end: journal.next_offset(),
                    trims_upto: match kind {
                        ControlKind::Trim { upto } => Some(upto),
                        _ => None,
                    },
                });
            }
        }
    }

    /// A replica's log now starts at `start`.
    fn judge_trim(&mut self, start: u64, log: &mut Log, settings: &Settings) -> Cause {
        let (partition, gone) = (log.partition.clone(), self.start..start);
        let trims = self.appended.values().copied();
        let trims = Vec::from_iter(trims.filter(|it| it.trims_upto == Some(start)));
        // Compaction may have removed the last ones already.
        let newest = gone.clone().rfind(|offset| !log.is_removable(*offset));
        let cause_of = |trim: &Appended| {
            let period = trim.decided_during();
            let limits = settings.limits_during(&period);
            let age = newest.map_or(Millis::MAX, |offset| age_at(trim.at, log, offset));
            let left = log.bytes_between(start, trim.end);
            if log.trims_asked.contains(&start) && settings.may_be_unprotected(&period) {
                Some(Cause::Request)
            } else if limits.iter().filter_map(|it| it.age()).any(|ms| ms <= age) {
                Some(Cause::Age)
            } else {
                let mut sizes = limits.iter().filter_map(|it| it.size());
                sizes.any(|bytes| bytes <= left).then_some(Cause::Size)
            }
        };
        let Some(cause) = trims.iter().find_map(cause_of) else {
            let Some(trim) = trims.last() else {
                violated!(
                    OnlyExpiredDeleted,
                    "{partition} has lost {gone:?} without a trim entry"
                )
            };
            violated!(
                OnlyExpiredDeleted,
                "{partition} has lost {gone:?} by an entry from {} ms. The newest was {:?} ms old, {} bytes were left, and the limits were one of {:?}",
                trim.at,
                newest.map(|offset| age_at(trim.at, log, offset)),
                log.bytes_between(start, trim.end),
                settings.limits_during(&trim.decided_during())
            )
        };
        note!("{partition} loses {gone:?}, by {cause:?}");
        self.start = start;
        log.trim_requested = log.trim_requested.max(start);
        log.trim_acknowledged = log.trim_acknowledged.max(start);
        cause
    }

    /// The compaction step that began with the entry `prepare` has removed a record that is obsolete, or a tombstone (I17).
    fn judge_removal(
        &self,
        prepare: Option<LogPos>,
        removal: Removal,
        log: &Log,
        settings: &Settings,
    ) {
        let (partition, offset) = (&log.partition, removal.offset);
        let Some(step) = prepare.and_then(|pos| self.appended.get(&pos)) else {
            violated!(
                OnlyExpiredDeleted,
                "{partition} has lost offset {offset} without a compaction step"
            )
        };
        let limits = settings.limits_during(&step.decided_during());
        let age = age_at(step.at, log, offset);
        let mut retentions = limits.iter().filter_map(|it| it.tombstones);
        require!(
            OnlyExpiredDeleted,
            retentions.any(|ms| removal.is_obsolete || ms <= age),
            "{partition} has a step from {} ms with {removal:?}, {age} ms old, although the limits were one of {limits:?}",
            step.at
        );
    }
}

/// The most that a node can take the record's age to be at `time`.
fn age_at(time: Millis, log: &Log, offset: u64) -> Millis {
    let stamp_us = log.batch_at(offset).base_timestamp();
    (EPOCH_US + (time + CLOCK_SLACK) * 1000).saturating_sub(stamp_us) / 1000
}

/// Nothing is written any more. Each partition keeps only what some limits that may be current let it keep.
pub fn unmet_limits(_: &World, model: &Model) -> Option<String> {
    unmet(model, |settings| settings.limits_during(&(now()..=now())))
}

/// The same if every topic has these limits.
pub fn unmet_limits_of(model: &Model, limits: Limits) -> Option<String> {
    unmet(model, |_| vec![limits])
}

fn unmet(model: &Model, limits_of: impl Fn(&Settings) -> Vec<Limits>) -> Option<String> {
    model.expiry.partitions.iter().find_map(|(id, entries)| {
        let (log, start) = (&model.logs[id], entries.start);
        let (partition, end) = (&log.partition, log.end());
        let limits = limits_of(&model.expiry.settings[&partition.topic]);
        let bytes = log.bytes_between(start, end);
        let is_met = |it: &Limits| {
            it.age().is_none_or(|ms| start == end || ms > SHORT_LIMIT)
                && it.size().is_none_or(|size| bytes < size + SEGMENT_BYTES)
        };
        (!limits.iter().any(is_met)).then(|| {
            format!("{partition} keeps {start}..{end}, {bytes} bytes, with one of {limits:?}")
        })
    })
}
