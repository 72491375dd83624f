//! Finds the messages of a window that may be delivered, and plans their claims.

use super::{
    Window,
    keys::{Content, Key},
};
use crate::queues::{
    plan::{Allowance, MAX_RUNS, Plan, suspicion},
    slot::Delay,
};
use imprint_node_state::queues::{Blockage, Phase, Queue, QueueRules};
use imprint_raft::planted::Bug;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

/// A scan ends once it has found this many messages more than a fetch wants.
const AHEAD: usize = 32;
/// The blocking offsets in a report.
const BLOCKERS: usize = 5;

/// The first unfinished message of its key, or one without a key.
pub(super) struct Ready {
    pub offset: u64,
    key: Option<Key>,
    deliveries: u16,
    /// Earlier offsets with its key that are only predicted to be done.
    after: Vec<u64>,
}

/// Why a scan has ended.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) enum Stop {
    #[default]
    Unread,
    Enough,
    Full,
    Delayed,
    /// This unfinished offset may have any key.
    UnknownKey(u64),
}

#[derive(Default)]
pub(super) struct Scan {
    /// Ascending.
    pub ready: VecDeque<Ready>,
    pub stop: Stop,
    /// The offset at which it has ended.
    end: u64,
    /// Every claim names them, and so is refused if one turns out to be held.
    gaps: Vec<Range<u64>>,
    has_unfinished_gap: bool,
    /// Of all available messages, if the window wants them.
    keys: Vec<(u64, u64)>,
    /// The server time of the first message that was not due.
    delayed_stamp_us: Option<u64>,
    max_in_flight: u32,
}

/// What a scan has seen of one key.
#[derive(Default)]
struct Chain {
    finishing: Vec<u64>,
    first_unfinished: Option<u64>,
    blocked: u64,
}

/// What a scan depends on besides the window. `queue` may be a prediction.
#[derive(Clone, Copy)]
pub(in crate::queues) struct Terms<'a> {
    pub queue: &'a Queue,
    pub rules: &'a QueueRules,
    pub delay: Option<Delay>,
}

impl Terms<'_> {
    fn is_due(self, stamp_us: u64) -> bool {
        self.delay.is_none_or(|delay| delay.is_due(stamp_us))
    }
}

impl Window {
    /// Scans again if anything has changed.
    pub fn refresh(&mut self, terms: Terms<'_>) {
        if self.scan.as_ref().is_none_or(|scan| {
            scan.max_in_flight != terms.rules.max_in_flight
                || scan.delayed_stamp_us.is_some_and(|at| terms.is_due(at))
        }) {
            self.scan = Some(self.scan_for(AHEAD, terms).0);
        }
    }

    fn scan_for(&self, wanted: usize, terms: Terms<'_>) -> (Scan, BTreeMap<Key, Chain>) {
        let Terms { queue, rules, .. } = terms;
        let (mut room, mut spans) = (queue.room(rules), queue.spans.iter().peekable());
        let mut chains = BTreeMap::<Key, Chain>::new();
        let mut scan = Scan {
            max_in_flight: rules.max_in_flight,
            ..Scan::default()
        };
        for entry in &self.entries {
            let offset = entry.offset;
            scan.end = offset;
            let is_enough = scan.ready.len() >= wanted && !self.lists_all_keys;
            if is_enough || scan.gaps.len() >= MAX_RUNS / 2 {
                scan.stop = Stop::Enough;
                break;
            }
            let (key, stamp_us) = match entry.content {
                Content::Message { key, stamp_us } => (key, stamp_us),
                Content::Gap { end } => {
                    // A trim finishes offsets by a change of its own, which counts them.
                    let trimmed = (offset < self.log_start).then_some(offset);
                    match queue.first_busy(offset..end).or(trimmed) {
                        Some(_) if Bug::UnknownKeyBlocksNothing.is_planted() => {}
                        Some(offset) => {
                            scan.stop = Stop::UnknownKey(offset);
                            break;
                        }
                        None => {
                            scan.has_unfinished_gap |= !queue.is_finished(offset..end);
                            scan.gaps.push(offset..end);
                        }
                    }
                    continue;
                }
            };
            while spans.next_if(|span| span.end <= offset).is_some() {}
            let (phase, deliveries) = match spans.peek() {
                _ if offset < queue.start => (Phase::Done, 0),
                span => span.map_or((Phase::Available, 0), |it| (it.phase, it.deliveries)),
            };
            let is_early = phase == Phase::Available && deliveries == 0 && !terms.is_due(stamp_us);
            if is_early {
                scan.delayed_stamp_us.get_or_insert(stamp_us);
            }
            if offset >= queue.end() {
                if is_early || room == 0 {
                    scan.stop = if is_early { Stop::Delayed } else { Stop::Full };
                    break;
                }
                room -= 1;
            }
            let is_available = phase == Phase::Available && !is_early && offset >= self.log_start;
            if is_available && self.lists_all_keys {
                scan.keys.extend(key.map(|key| (offset, key.get())));
            }
            let mut alone = Chain::default();
            let chain = key.map_or(&mut alone, |key| chains.entry(key).or_default());
            if chain.first_unfinished.is_some() {
                chain.blocked += u64::from(phase != Phase::Done);
            } else if phase == Phase::Done {
                chain.finishing.push(offset);
            } else {
                chain.first_unfinished = Some(offset);
                if is_available {
                    scan.ready.push_back(Ready {
                        offset,
                        key,
                        deliveries,
                        after: std::mem::take(&mut chain.finishing),
                    });
                }
            }
        }
        (scan, chains)
    }

    /// Whether a plan would claim anything.
    pub fn has_next(&self) -> bool {
        self.scan.as_ref().is_some_and(|scan| {
            let is_read = |ready: &Ready| self.batches.get(ready.offset).is_some();
            scan.has_unfinished_gap || scan.ready.iter().any(is_read)
        })
    }

    /// Takes the lowest deliverable offsets whose batches are in memory. The caller applies the claim to its view.
    pub fn plan(&mut self, terms: Terms<'_>, allowance: &mut Allowance) -> Plan {
        let wanted = allowance.records.min(MAX_RUNS as u64) as usize;
        let is_short = |scan: &Scan| scan.stop == Stop::Enough && scan.ready.len() < wanted;
        let scan = self.scan.take().filter(|scan| !is_short(scan));
        let mut scan = scan.unwrap_or_else(|| self.scan_for(wanted + AHEAD, terms).0);
        let (mut plan, mut runs, mut at) = (Plan::default(), Vec::new(), 0);
        while runs.len() < wanted
            && let Some(ready) = scan.ready.get_mut(at)
        {
            let offset = ready.offset;
            let Some(stored) = self.batches.get(offset) else {
                at += 1;
                continue;
            };
            let is_suspect = suspicion(terms.rules, ready.deliveries).is_some();
            // Two reads may have the same batch, or pieces of it that overlap.
            let planned_end = plan.batches.last().map_or(0, |it| it.batch.next_offset());
            let may_begin = planned_end <= stored.batch.base_offset() && allowance.fits(stored);
            if is_suspect && !runs.is_empty() || offset >= planned_end && !may_begin {
                break;
            }
            if offset >= planned_end {
                plan.begin(stored, allowance);
                self.batches.note_used(offset);
            }
            allowance.records -= 1;
            plan.after.append(&mut ready.after);
            plan.keys.extend(ready.key.map(|key| (offset, key.get())));
            runs.push((offset..offset + 1, true));
            scan.ready.remove(at);
            if is_suspect {
                break;
            }
        }
        if !runs.is_empty() && std::mem::take(&mut self.lists_all_keys) {
            plan.keys = std::mem::take(&mut scan.keys);
        }
        if std::mem::take(&mut scan.has_unfinished_gap) || !runs.is_empty() {
            runs.extend(scan.gaps.iter().map(|gap| (gap.clone(), false)));
            runs.sort_by_key(|(offsets, _)| offsets.start);
            for (offsets, has_messages) in runs {
                plan.push(offsets, has_messages);
            }
        }
        // The next refresh looks further, once the view has this claim.
        let is_spent = scan.stop == Stop::Enough && scan.ready.is_empty() && !plan.runs.is_empty();
        self.scan = (!is_spent).then_some(scan);
        plan
    }

    pub fn blockage(&self, terms: Terms<'_>) -> Blockage {
        let (scan, chains) = self.scan_for(usize::MAX, terms);
        let chains = chains.into_values();
        let mut blockers =
            Vec::from_iter(chains.filter_map(|it| Some((it.first_unfinished?, it.blocked))));
        if let Stop::UnknownKey(offset) = scan.stop {
            let later = self.entries.range(self.count_below(offset)..);
            let later = later.filter(|it| matches!(it.content, Content::Message { .. }));
            blockers.push((offset, later.count() as u64));
        }
        blockers.retain(|(_, blocked)| *blocked > 0);
        blockers.sort_by_key(|(offset, blocked)| (Reverse(*blocked), *offset));
        let blocked = blockers.iter().map(|(_, blocked)| blocked).sum();
        let blocker_count = blockers.len() as u64;
        blockers.truncate(BLOCKERS);
        Blockage {
            generation: self.generation,
            blocked,
            blockers,
            is_full: scan.stop == Stop::Full
                || scan.stop == Stop::Unread && self.lacks_memory(terms.queue),
            unreadable: None,
            counted_to: match scan.stop {
                Stop::Unread | Stop::UnknownKey(_) => self.first_unread(),
                Stop::Enough | Stop::Full | Stop::Delayed => scan.end,
            },
            blocker_count,
        }
    }
}
