//! Follows the manifests and the history files of compacted and tiered partitions (I17, I19, I20, I21).

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use imprint_client::records_of;
use imprint_proto::batch::split_batches;
use imprint_raft::consensus::Group;
use imprint_raft::disk::SimDisk;
use imprint_raft::journal::history::{Catalog, DIR_NAME, FileRef, Row, is_manifest_file};
use imprint_raft::statelog::LogPos;
use sha2::{Digest, Sha256};

use super::Invariant::{
    Integrity, Manifests, OneValuePerOffset, OnlyObsoleteRemoved, RaftSafety, ReplicatedHistory,
};
use super::records::Removal;
use super::{Log, Model, Partition};
use crate::history::{note, require, violated};
use crate::world::drive::{flip, group_dir};
use crate::world::{Host, Millis, Rng, World, now};

/// What all replicas of a partition have shown so far.
#[derive(Default)]
pub struct History {
    manifests: BTreeMap<Option<LogPos>, Arc<Catalog>>,
    newest: Arc<Catalog>,
    /// When it last had no pending step. Every later step began after that.
    quiet_at: Millis,
    /// The bytes of each file that a disk has had with the right hash, by name.
    files: BTreeMap<String, Bytes>,
    /// The files of rows that were compared with the reference.
    compared: BTreeSet<String>,
    /// The files that each node has synced. A replica that is down keeps those that it had when it was last seen: it may have
    /// replaced them under a manifest that nobody else has yet.
    synced: BTreeMap<Host, BTreeSet<String>>,
    /// The nodes on which a fault may have destroyed a copy.
    damaged: BTreeSet<Host>,
    /// What has yet to be compared with the topic's settings, each with the Prepare entry of its step.
    pub(super) removals: Vec<(Option<LogPos>, Removal)>,
    adoptions: usize,
    passes: usize,
}

fn history_dir(raft_group: u64) -> PathBuf {
    group_dir(raft_group).join(DIR_NAME)
}

fn replicas(world: &World, raft_group: u64) -> BTreeMap<Host, Arc<Group>> {
    let started = world.started();
    started
        .filter_map(|(machine, node)| Some((machine.host, node.groups.get(raft_group)?)))
        .collect()
}

fn named_files<'a>(rows: impl Iterator<Item = &'a Row>) -> BTreeMap<String, FileRef> {
    rows.flat_map(Row::files).collect()
}

pub fn observe(world: &World, model: &mut Model) {
    let logs = model.logs.iter_mut();
    for (id, log) in logs.filter(|(_, log)| log.is_compacted() || log.is_tiered) {
        let history = model.histories.entry(*id).or_default();
        let replicas = replicas(world, *id);
        for (host, replica) in &replicas {
            history.observe_manifest(*host, replica, log);
        }
        for machine in &world.machines {
            let is_open = replicas.contains_key(&machine.host);
            history.observe_disk(machine.host, &machine.drive.disk, *id, is_open);
        }
        history.compare_new_rows(log);
        if let Some(leader) = world.leader(*id) {
            history.require_copies(&replicas[&leader], log);
        }
        if history.newest.pending.is_none() {
            history.quiet_at = now();
        }
    }
}

impl Model {
    pub fn first_aborted_in_history(&self, partition: &Partition) -> Option<u64> {
        let newest = &self.histories.get(&partition.id)?.newest;
        let first = self.logs[&partition.id]
            .records()
            .first_aborted(newest.log_start);
        first.filter(|offset| *offset < newest.end())
    }
}

impl History {
    fn observe_manifest(&mut self, host: Host, replica: &Group, log: &mut Log) {
        let (partition, journal) = (log.partition.clone(), replica.journal());
        let (start, manifest) = (journal.start_offset(), journal.catalog());
        let (last, end) = (manifest.last, manifest.end());
        let known = self.manifests.entry(last);
        let known = known.or_insert_with(|| Arc::clone(&manifest));
        require!(
            Manifests,
            *known == manifest,
            "{partition}: {host} has {manifest:?}, where another replica had {known:?}"
        );
        require!(
            Manifests,
            start <= end.max(log.trim_requested),
            "{partition}: the history of {host} ends at {end}, and its journal starts at {start}"
        );
        if last <= self.newest.last {
            return;
        }
        let rows: Vec<_> = manifest.rows.iter().map(Row::offsets).collect();
        let (log_start, clean_end) = (manifest.log_start, manifest.clean_end());
        require!(
            Manifests,
            rows.is_sorted_by(|a, b| a.end == b.start)
                && rows.first().is_none_or(|row| row.contains(&log_start))
                && end >= self.newest.end()
                && clean_end >= self.newest.clean_end(),
            "{partition}: {manifest:?} follows {:?}",
            self.newest
        );
        log.claim_committed(end, RaftSafety);
        if !rows.is_empty() && log.is_compacted() {
            log.claim_stable(end, OnlyObsoleteRemoved, &format!("history up to {end}"));
        }
        self.adoptions += usize::from(!rows.is_empty() && end > self.newest.end());
        self.passes += usize::from(clean_end > self.newest.clean_end());
        if (&manifest.rows, clean_end) != (&self.newest.rows, self.newest.clean_end()) {
            let uploaded = manifest.rows.iter().filter(|row| row.is_uploaded()).count();
            let is_compressed = |row: &&Row| manifest.expansion(row.segment.hash).is_some();
            let compressed = manifest.rows.iter().filter(is_compressed).count();
            note!(
                "{partition} has the rows {rows:?} from {log_start}, clean up to {clean_end}, {uploaded} uploaded, {compressed} compressed"
            );
        }
        self.newest = manifest;
    }

    fn observe_disk(&mut self, host: Host, disk: &SimDisk, raft_group: u64, is_open: bool) {
        let wanted = named_files(self.newest.named_rows());
        let before = self.synced.entry(host).or_default();
        let mut found = BTreeSet::new();
        disk.visit_durable(&history_dir(raft_group), |name, bytes| {
            let Some(file) = wanted.get(name) else {
                return;
            };
            if !self.files.contains_key(name) && Sha256::digest(bytes)[..] == file.hash.0 {
                self.files
                    .insert(name.to_owned(), Bytes::copy_from_slice(bytes));
            }
            if before.contains(name) || self.files.get(name).is_some_and(|good| good == bytes) {
                found.insert(name.to_owned());
            }
        });
        if is_open {
            before.clear();
        }
        before.extend(found);
    }

    /// Every file is checked once, so that a mistake is found although no client reads it.
    fn compare_new_rows(&mut self, log: &mut Log) {
        let (mut has_new, mut has_all) = (false, true);
        for row in &self.newest.rows {
            let name = row.segment_name();
            let bytes = self.files.get(&name);
            has_all &= bytes.is_some();
            if let Some(bytes) = bytes.filter(|_| self.compared.insert(name)) {
                let removals = self
                    .compare(row, self.expanded(row, bytes), log)
                    .into_iter();
                self.removals
                    .extend(removals.map(|it| (row.generation, it)));
                has_new = true;
            }
        }
        if has_new && has_all && log.is_compacted() {
            log.records().require_removal_order(log.trim_requested);
        }
    }

    /// The batches in a row's file. A compressed file is expanded by zstd alone, and must be what the catalog says.
    fn expanded(&self, row: &Row, file: &Bytes) -> Bytes {
        let Some(expected) = self.newest.expansion(row.segment.hash) else {
            return file.clone();
        };
        let (name, plain) = (row.segment_name(), zstd::decode_all(&file[..]));
        let plain = plain.unwrap_or_else(|error| violated!(Integrity, "{name}: {error}"));
        require!(
            Integrity,
            FileRef::of(&plain) == expected,
            "{name} does not expand to {expected:?}"
        );
        plain.into()
    }

    /// Returns the records that the file is the first to lack.
    fn compare(&self, row: &Row, file: Bytes, log: &mut Log) -> Vec<Removal> {
        let mut removals = Vec::new();
        let (partition, start) = (log.partition.clone(), self.newest.log_start);
        let witness = &format!("the history file of {:?}", row.offsets());
        let (mut covered, mut next) = (row.from, row.from.max(start));
        for bytes in split_batches(file) {
            let bytes = bytes.unwrap_or_else(|error| violated!(Integrity, "{partition}: {error}"));
            let batch = log.verified(bytes);
            require!(
                Manifests,
                batch.base_offset() == covered,
                "{partition}: {witness} has offset {} in place of {covered}",
                batch.base_offset()
            );
            require!(
                OneValuePerOffset,
                log.is_compacted() || batch == *log.batch_at(covered),
                "{partition}: {witness} has another batch at offset {covered}"
            );
            covered = batch.next_offset();
            if !log.is_compacted() {
                continue;
            }
            let records = log.records_mut();
            for record in records.pieces(&batch).iter().flat_map(records_of) {
                records.require_same(&record, witness);
                removals.extend(records.removed(next..record.offset, self.quiet_at, witness));
                next = next.max(record.offset + 1);
            }
        }
        require!(
            Manifests,
            covered == row.to,
            "{partition}: {witness} ends at {covered}"
        );
        if log.is_compacted() {
            let records = log.records_mut();
            removals.extend(records.removed(next..row.to, self.quiet_at, witness));
        }
        removals
    }

    /// The rows whose only copies are on the replicas.
    fn local_rows(&self) -> impl Iterator<Item = &Row> {
        self.newest.rows.iter().filter(|row| !row.is_uploaded())
    }

    /// Only a leader that has the newest manifest knows the voters that belong to it.
    fn require_copies(&self, leader: &Group, log: &Log) {
        if leader.journal().manifest().last != self.newest.last {
            return;
        }
        for voters in leader.replication_progress().voter_sets {
            for (name, _) in self.local_rows().flat_map(Row::files) {
                let hosts = voters.iter().map(|voter| Host(voter.0));
                let counts =
                    |host: &Host| self.damaged.contains(host) || self.synced[host].contains(&name);
                let copies: Vec<Host> = hosts.filter(counts).collect();
                require!(
                    ReplicatedHistory,
                    copies.len() > voters.len() / 2,
                    "{}: of the voters {voters:?}, only {copies:?} have synced {name}",
                    log.partition
                );
            }
        }
    }

    /// Flips one bit of a history file on the node's disk, if it has any.
    pub fn flip_bit(&mut self, host: Host, disk: &SimDisk, raft_group: u64, rng: &Rng) {
        self.damaged.insert(host);
        let files: Vec<_> = named_files(self.newest.rows.iter()).into_iter().collect();
        if files.is_empty() {
            return;
        }
        let (name, file) = rng.pick(&files);
        let (at, bit) = (rng.index(file.bytes as usize), rng.index(8));
        let path = history_dir(raft_group).join(name);
        if disk.rewrite(&path, flip(at, bit)).is_ok() {
            note!("flip a bit on {host}: byte {at} of {}", path.display());
        }
    }

    fn unmet_files(&self, host: Host, disk: &SimDisk, raft_group: u64) -> Option<String> {
        let dir = history_dir(raft_group);
        let mut named = named_files(self.local_rows());
        for path in disk.files().iter().filter(|path| path.starts_with(&dir)) {
            let name = path.file_name()?.to_str()?;
            if !is_manifest_file(name) && named.remove(name).is_none() {
                return Some(format!(
                    "{host} keeps {name}, which is uploaded or which no row names"
                ));
            }
        }
        let (missing, _) = named.first_key_value()?;
        Some(format!("{host} lacks {missing}"))
    }

    fn unmet_manifest(&self, world: &World, log: &Log) -> Option<String> {
        let (id, newest) = (log.partition.id, &self.newest);
        let start = replicas(world, id).values().next()?.journal().log_start();
        if newest.pending.is_some() || newest.end().max(start) < log.end() {
            return Some(format!("the log ends at {}, with {newest:?}", log.end()));
        }
        if log.is_tiered {
            if let Some(row) = self.local_rows().next() {
                return Some(format!("the row {:?} is not uploaded", row.offsets()));
            }
        } else if !newest.rows.is_empty() && newest.clean_end() < newest.end() {
            let (clean, end) = (newest.clean_end(), newest.end());
            return Some(format!("history ends at {end}, and is clean up to {clean}"));
        } else if let Some(offset) = log.records().first_leftover(start) {
            return Some(format!("offset {offset} is still there"));
        }
        None
    }

    fn unmet(&self, world: &World, log: &Log) -> Option<String> {
        if let Some(unmet) = self.unmet_manifest(world, log) {
            return Some(unmet);
        }
        let (id, newest) = (log.partition.id, &self.newest);
        replicas(world, id).iter().find_map(|(host, replica)| {
            let journal = replica.journal();
            if let Some(row) = replica
                .history()
                .files_to_compress()
                .pop()
                .filter(|_| replica.is_leader())
            {
                return Some(format!("the row {:?} is not compressed", row.offsets()));
            }
            match journal.catalog() == *newest && journal.start_offset() >= newest.end() {
                true => self.unmet_files(*host, log.voters.get(host)?, id),
                false => Some(format!("{host} has not reached the newest manifest")),
            }
        })
    }

    /// At the end: every voter has synced every file that is not uploaded.
    pub fn audit(&self, log: &Log) {
        let partition = &log.partition;
        for (name, _) in self.local_rows().flat_map(Row::files) {
            for (host, disk) in &log.voters {
                let stored = disk.durable_contents(&history_dir(partition.id).join(&name));
                let invariant = match self.damaged.contains(host) {
                    true => Integrity,
                    false => ReplicatedHistory,
                };
                require!(
                    invariant,
                    stored.is_ok_and(|bytes| self
                        .files
                        .get(&name)
                        .is_some_and(|good| *good == bytes)),
                    "{partition}: {name} is missing or damaged on {host}"
                );
            }
        }
        if log.is_tiered {
            return note!("audit: {partition} had {} adoptions", self.adoptions);
        }
        let (removed, expired) = log.records().removed_counts();
        note!(
            "audit: {partition} had {} adoptions and {} passes, which removed {removed} of {} records, {expired} as expired tombstones",
            self.adoptions,
            self.passes,
            log.end()
        );
    }
}

/// Without writes, everything is adopted, and then compacted or uploaded.
pub fn unmet_manifests(world: &World, model: &Model) -> Option<String> {
    first_unmet(model, |history, log| history.unmet_manifest(world, log))
}

/// Each replica then has exactly the files that are not uploaded.
pub fn unmet_history(world: &World, model: &Model) -> Option<String> {
    first_unmet(model, |history, log| history.unmet(world, log))
}

fn first_unmet(model: &Model, unmet: impl Fn(&History, &Log) -> Option<String>) -> Option<String> {
    model.histories.iter().find_map(|(id, history)| {
        let log = &model.logs[id];
        Some(format!("{}: {}", log.partition, unmet(history, log)?))
    })
}
