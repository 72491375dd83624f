//! Looks inside the running nodes: Raft's safety properties for every Raft group, internal ones too, and resource bounds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use imprint_raft::consensus::Group;
use imprint_raft::statelog::{LogPos, VoteRecord};

use super::Invariant::{Bounds, CommittedOnly, DenseOffsets, DurableVotes, RaftSafety};
use super::disks::{StateRecords, may_follow};
use super::placement::fewest_voters;
use super::{Model, manifests};
use crate::history::{note, require};
use crate::world::{Host, Internals, Machine, World};

/// Several times what the largest plan needs, so that only a leak reaches them.
const MAX_TASKS: usize = 2000;
const MAX_OPEN_FILES: usize = 200;

#[derive(Default, Clone, Copy, PartialEq)]
struct Sample {
    /// The term that it leads.
    leads: Option<u64>,
    vote: Option<VoteRecord>,
    last: Option<LogPos>,
    committed: Option<LogPos>,
    log_start: u64,
    /// Above the log start if the partition has history.
    journal_start: u64,
    commit_offset: u64,
}

impl Sample {
    fn of(replica: &Group) -> Self {
        let journal = replica.journal();
        Self {
            leads: replica.is_leader().then(|| replica.epoch()),
            vote: journal.vote(),
            last: journal.last(),
            committed: journal.committed(),
            log_start: journal.log_start(),
            journal_start: journal.start_offset(),
            commit_offset: replica.commit_offset(),
        }
    }
}

/// What all replicas of a Raft group have shown so far.
#[derive(Default)]
struct GroupHistory {
    leaders: BTreeMap<u64, Host>,
    /// The term of each committed index.
    committed: BTreeMap<u64, u64>,
    /// The last entry that a replica in each term knew to be committed.
    committed_by_term: BTreeMap<u64, LogPos>,
    /// The term of the entry before each entry. By induction, logs that share an entry share all earlier ones.
    previous_terms: BTreeMap<LogPos, u64>,
}

#[derive(Default)]
pub struct Observer {
    /// Nodes that have counted a repair.
    pub repaired: BTreeSet<Host>,
    /// By replica id, so that a replica that is removed and created again has to keep its vote.
    samples: BTreeMap<(Host, u64), (Weak<Group>, Sample)>,
    groups: BTreeMap<u64, GroupHistory>,
    state_logs: BTreeMap<Host, StateRecords>,
}

impl Observer {
    /// The node has a new volume, on which its replicas keep their ids and begin again.
    pub fn forget(&mut self, host: Host) {
        self.samples.retain(|(of, _), _| *of != host);
        self.state_logs.remove(&host);
    }

    pub fn observe(&mut self, world: &World, model: &mut Model) {
        model.objects.observe(world);
        manifests::observe(world, model);
        for (machine, node) in world.started() {
            check_bounds(machine, node);
            if node.groups.repair_counts().segments_repaired > 0 {
                self.repaired.insert(machine.host);
            }
            for replica in node.groups.all() {
                self.observe_replica(world, machine, &replica, model);
            }
        }
    }

    fn observe_replica(
        &mut self,
        world: &World,
        machine: &Machine,
        replica: &Arc<Group>,
        model: &mut Model,
    ) {
        let (host, id, sample) = (machine.host, replica.id(), Sample::of(replica));
        let known = self.samples.insert(
            (host, replica.replica_id()),
            (Arc::downgrade(replica), sample),
        );
        let (instance, mut before) = known.unwrap_or_default();
        if instance.as_ptr() != Arc::as_ptr(replica) {
            // The commit point is saved lazily, so a replica that opens again has to learn it again.
            before = Sample {
                vote: before.vote,
                ..Sample::default()
            };
        }
        if sample == before {
            return;
        }
        require!(
            CommittedOnly,
            sample.commit_offset >= before.commit_offset,
            "the commit point of Raft group {id} fell on {host}"
        );
        require!(
            DenseOffsets,
            sample.log_start >= before.log_start && sample.journal_start >= before.journal_start,
            "the start of Raft group {id} fell on {host}"
        );
        if let Some(log) = model.logs.get_mut(&id) {
            log.claim_committed(sample.commit_offset, RaftSafety);
            log.claim_start(sample.log_start);
        }
        if sample.vote != before.vote {
            let synced = self.synced_vote(machine, id);
            let votes = [before.vote, sample.vote, synced];
            let rises = |a: &Option<VoteRecord>, b: &Option<VoteRecord>| {
                a.is_none_or(|a| b.is_some_and(|b| may_follow(a, b)))
            };
            require!(
                DurableVotes,
                votes.is_sorted_by(rises),
                "{host}, Raft group {id}: the earlier, the current and the synced vote are {votes:?}"
            );
        }
        self.groups
            .entry(id)
            .or_default()
            .check_log(host, replica, &before, &sample);
        if let Some(term) = sample.leads.filter(|_| sample.leads != before.leads) {
            self.check_leader(world, host, replica, term);
        }
    }

    fn synced_vote(&mut self, machine: &Machine, raft_group: u64) -> Option<VoteRecord> {
        let records = self.state_logs.entry(machine.host).or_default();
        let state = records.synced(machine.host, &machine.drive.disk);
        state.groups.get(&raft_group)?.vote
    }

    fn check_leader(&mut self, world: &World, host: Host, replica: &Group, term: u64) {
        let id = replica.id();
        note!("{host} leads Raft group {id} in term {term}");
        let history = self.groups.entry(id).or_default();
        let first = *history.leaders.entry(term).or_insert(host);
        require!(
            RaftSafety,
            first == host,
            "{first} and {host} both lead Raft group {id} in term {term}"
        );
        if let Some(&entry) = history
            .committed_by_term
            .range(..term)
            .map(|(_, entry)| entry)
            .max()
        {
            require!(
                RaftSafety,
                replica.journal().holds(entry),
                "{host} leads Raft group {id} without the committed entry {entry}"
            );
        }
        let voters = fewest_voters(replica).unwrap_or(0);
        let votes = world
            .machines
            .iter()
            .filter_map(|machine| self.synced_vote(machine, id));
        let synced = votes.filter(|vote| vote.term >= term).count();
        require!(
            DurableVotes,
            synced > voters / 2,
            "{host} leads Raft group {id} in term {term}, which {synced} of {voters} voters have synced"
        );
    }
}

impl GroupHistory {
    fn check_log(&mut self, host: Host, replica: &Group, before: &Sample, sample: &Sample) {
        let (id, journal) = (replica.id(), replica.journal());
        let committed = sample.committed.filter(|entry| journal.holds(*entry));
        let index = |entry: Option<LogPos>| entry.map_or(0, |entry| entry.index);
        let mut previous = None;
        for index in index(before.committed)..=index(sample.last) {
            let Some(term) = journal.term_at(index) else {
                continue;
            };
            let entry = LogPos { term, index };
            if let Some(previous) = previous.replace(term) {
                let known = *self.previous_terms.entry(entry).or_insert(previous);
                require!(
                    RaftSafety,
                    known == previous,
                    "Raft group {id}: entry {entry} follows term {previous} on {host}, term {known} elsewhere"
                );
            }
            if Some(entry) <= committed {
                let known = *self.committed.entry(index).or_insert(term);
                require!(
                    RaftSafety,
                    known == term,
                    "Raft group {id}: {host} commits {entry}, where term {known} was committed"
                );
            }
        }
        if let (Some(entry), Some(vote)) = (committed, sample.vote) {
            let known = self.committed_by_term.entry(vote.term).or_default();
            *known = entry.max(*known);
        }
    }
}

fn check_bounds(machine: &Machine, node: &Internals) {
    let limits = node.core.limits();
    for (what, used, limit) in [
        (
            "append bytes in flight",
            node.core.append_bytes_in_flight(),
            limits.node_bytes,
        ),
        (
            "read bytes in flight",
            node.core.read_bytes_in_flight(),
            limits.read_bytes + node.core.largest_read_excess(),
        ),
        ("tasks", machine.tasks() as u64, MAX_TASKS as u64),
        (
            "open files",
            machine.open_files() as u64,
            MAX_OPEN_FILES as u64,
        ),
    ] {
        require!(
            Bounds,
            used <= limit,
            "{} has {used} {what}; the limit is {limit}",
            machine.host
        );
    }
}
