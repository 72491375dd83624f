//! Damages a batch on every stopped replica, and gives it up on one, as `imprint log repair` does.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use imprint_node_server::node::recover::{Effect, GiveUp};
use imprint_node_state::controller::ControllerMachine;
use imprint_proto::batch::{HEADER_LEN, StampedBatch, split_batches};
use imprint_raft::causes::with_causes;
use imprint_raft::disk::{Disk, InlineOffload, Io};
use imprint_raft::journal::SegmentName;
use imprint_raft::offline::check::{self, Options, Place, Report, Verdict};
use imprint_raft::offline::{self, repair};

use crate::check::Invariant::OnlyAnnounced;
use crate::check::StateRecords;
use crate::history::{note, require, violated};
use crate::world::drive::{DATA_DIR, flip, group_dir};
use crate::world::{Machine, Rng};

/// A batch in a segment.
#[derive(Clone)]
pub(super) struct Stored {
    pub batch: StampedBatch,
    file: PathBuf,
    position: usize,
}

/// By base offset, a replica's batches up to the first that is damaged in each segment.
pub(super) fn batches(machine: &Machine, group: u64) -> BTreeMap<u64, Stored> {
    let (disk, dir, mut found) = (&machine.drive.disk, group_dir(group), BTreeMap::new());
    for name in disk
        .list(&dir)
        .unwrap_or_default()
        .iter()
        .filter_map(|name| SegmentName::parse(name))
    {
        let (file, mut end) = (dir.join(name.file_name()), 0);
        let bytes = Bytes::from(disk.contents(&file).unwrap_or_default());
        for batch in
            split_batches(bytes).map_while(|bytes| StampedBatch::verify(bytes.ok()?, group).ok())
        {
            let (position, file) = (end, file.clone());
            end += batch.len() as usize;
            found.insert(
                batch.base_offset(),
                Stored {
                    batch,
                    file,
                    position,
                },
            );
        }
    }
    found
}

/// A node that has stopped.
pub(in crate::scenario) struct Stopped<'a> {
    machine: &'a Machine,
    io: Io,
    place: Place,
}

impl<'a> Stopped<'a> {
    pub fn new(machine: &'a Machine) -> Self {
        let disk = &machine.drive.disk;
        Self {
            machine,
            io: Io::new(
                Arc::new(disk.clone()),
                Arc::new(InlineOffload),
                machine.clock.clone(),
            ),
            place: check::locate(disk, Path::new(DATA_DIR)).expect("a data directory"),
        }
    }

    pub fn check(&self) -> Report {
        let options = Options {
            quick: false,
            formation: &|_| Ok(String::new()),
            meta: &|_| None,
            progress: &|_| {},
        };
        check::check(&self.machine.drive.disk, &self.place, &options).expect("a readable disk")
    }

    /// Does what needs no decision.
    fn repair(&self) -> Report {
        let look = || Ok::<_, ()>(self.check());
        let mut tell = |step: &repair::Step, result| {
            note!(
                "{} {}: {}: {result:?}",
                self.machine.host,
                step.path.display(),
                step.what
            )
        };
        repair::repair(&self.io, &self.place, None, self.check(), look, &mut tell)
            .expect("looking does not fail")
    }

    /// Returns what the dry run announces.
    pub fn give_up(&self, report: &Report, group: u64) -> Result<Effect, String> {
        note!(
            "{} gives up the damage in Raft group {group}",
            self.machine.host
        );
        let plan = GiveUp::plan(&self.machine.drive.disk, &self.place, report, group);
        let effect = plan.and_then(|plan| plan.apply(&self.io, &self.place).map(|()| plan.effect));
        effect.map_err(|error| with_causes(&error))
    }

    /// The topics that the controller has in this replica.
    pub fn topics(&self) -> Vec<String> {
        let (mut machine, state) = ControllerMachine::new();
        _ = offline::replay(&self.machine.drive.disk, &self.place.data, 0, &mut machine);
        state.borrow().topics.keys().cloned().collect()
    }

    fn has(&self, copy: &Stored) -> bool {
        let file = self
            .machine
            .drive
            .disk
            .contents(&copy.file)
            .unwrap_or_default();
        file.get(copy.position..)
            .is_some_and(|rest| rest.starts_with(&copy.batch.to_contiguous()))
    }

    fn flip(&self, copy: &Stored, bit: usize) {
        let flipped = self
            .machine
            .drive
            .disk
            .rewrite(&copy.file, flip(copy.position + bit / 8, bit % 8));
        flipped.expect("the file was just read");
    }
}

/// Markers and the last batches are the hard cases.
fn choose(candidates: &[&Stored], most: u64, rng: &Rng) -> BTreeSet<u64> {
    let markers =
        Vec::from_iter((0..candidates.len()).filter(|at| candidates[*at].batch.marker().is_some()));
    let mut chosen = BTreeSet::new();
    for _ in 0..rng.within(1..most + 1) {
        let first = match rng.within(0..6) {
            0 if !markers.is_empty() => markers[0],
            1 if !markers.is_empty() => markers[markers.len() - 1],
            2 | 3 if !markers.is_empty() => rng.pick(&markers),
            4 => candidates.len().saturating_sub(2),
            _ => rng.index(candidates.len()),
        };
        let run = candidates[first..]
            .iter()
            .take(rng.pick(&[1, 1, 2, 6]).min(most * 2 - 1) as usize);
        chosen.extend(run.map(|copy| copy.batch.base_offset()));
    }
    chosen
}

/// Damages up to `most` places from offset `from` on, and gives them up. Returns what each dry run has announced.
pub(super) fn give_up(
    replicas: &[&Machine],
    (group, from): (u64, u64),
    most: u64,
    rng: &Rng,
) -> Vec<Effect> {
    if replicas.is_empty() {
        return Vec::new();
    }
    let mut replicas = Vec::from_iter(
        replicas
            .iter()
            .map(|it| (Stopped::new(it), batches(it, group))),
    );
    // The operator takes the replica that loses least.
    replicas.sort_by_key(|(_, log)| std::cmp::Reverse(log.keys().next_back().copied()));
    // Above the recorded offset, damage passes for a torn write.
    let recorded = |(node, _): &(Stopped<'_>, _)| {
        let mut records = StateRecords::default();
        let state = records
            .synced(node.machine.host, &node.machine.drive.disk)
            .groups
            .get(&group);
        state.map_or(0, |state| state.marks.synced_offset)
    };
    let end = replicas.iter().map(recorded).min().unwrap_or(0);
    let is_everywhere = |copy: &&Stored| {
        let same = |log: &BTreeMap<u64, Stored>| {
            log.get(&copy.batch.base_offset())
                .is_some_and(|it| it.batch == copy.batch)
        };
        copy.batch.next_offset() <= end && replicas.iter().all(|(_, log)| same(log))
    };
    let candidates = Vec::from_iter(
        replicas[0]
            .1
            .range(from..)
            .map(|(_, copy)| copy)
            .filter(is_everywhere),
    );
    if candidates.is_empty() {
        return Vec::new();
    }
    for (offset, Stored { batch, .. }) in &replicas[0].1 {
        let producer = batch.producer().map(|it| (it.producer_id, it.epoch));
        note!(
            "offset {offset}: {} bytes of {producer:?} {:?}",
            batch.len(),
            batch.marker()
        );
    }
    let mut flips = BTreeMap::<u64, Vec<_>>::new();
    for offset in choose(&candidates, most, rng) {
        for (at, (node, log)) in replicas.iter().enumerate() {
            // Among several replicas, the one that gives up must be able to count its batches.
            let (copy, first) = (
                &log[&offset],
                if at == 0 && replicas.len() > 1 {
                    HEADER_LEN
                } else {
                    0
                },
            );
            let bit = rng.within(first as u64 * 8..copy.batch.len() * 8) as usize;
            note!(
                "flip a bit on {}: byte {} of offset {offset} in Raft group {group}: {:?}",
                node.machine.host,
                bit / 8,
                copy.batch.marker()
            );
            node.flip(copy, bit);
            flips.entry(offset).or_default().push((node, copy, bit));
        }
    }
    replicas.iter().for_each(|(node, _)| drop(node.repair()));
    // A write-ahead log has brought these back, so the other replicas could fetch them.
    for (_, copies) in flips.extract_if(.., |_, copies| {
        copies.iter().any(|(node, copy, _)| node.has(copy))
    }) {
        copies
            .iter()
            .filter(|(node, copy, _)| !node.has(copy))
            .for_each(|(node, copy, bit)| node.flip(copy, *bit));
    }
    let (giver, log) = &replicas[0];
    let intact = log.iter().filter(|(offset, _)| !flips.contains_key(offset));
    let intact =
        BTreeSet::from_iter(intact.flat_map(|(offset, copy)| *offset..copy.batch.next_offset()));
    let mut effects = Vec::new();
    loop {
        let report = giver.repair();
        if report
            .of(Verdict::Damaged)
            .all(|item| item.group != Some(group))
        {
            return effects;
        }
        let effect = match giver.give_up(&report, group) {
            Ok(effect) => effect,
            Err(why) if why.contains("history") => return effects,
            Err(why) => violated!(OnlyAnnounced, "Raft group {group} is not given up: {why}"),
        };
        require!(
            OnlyAnnounced,
            effects.len() < flips.len(),
            "Raft group {group} stays damaged"
        );
        if let Effect::Gaps(gaps) = &effect
            && let Some(offset) = gaps
                .gaps
                .iter()
                .find_map(|gap| intact.range(gap.offsets.clone()).next())
        {
            violated!(
                OnlyAnnounced,
                "Raft group {group} gives up the intact offset {offset}"
            );
        }
        effects.push(effect);
    }
}
