//! What must come true after the faults have ended. Each `unmet` function describes what is still missing, if anything.

use std::collections::BTreeMap;
use std::sync::Arc;

use imprint_raft::consensus::Group;

use super::Invariant::{DenseOffsets, Integrity};
use super::Model;
use super::placement::fewest_voters;
use super::replicas::Observer;
use crate::history::{note, require};
use crate::world::{Host, Service, World};

/// The open replicas of the controller, of the plan's partitions, and of every other Raft group that has one.
fn replicas(world: &World, model: &Model) -> BTreeMap<u64, Vec<(Host, Arc<Group>)>> {
    let mut all: BTreeMap<_, _> = model
        .logs
        .keys()
        .chain([&0])
        .map(|id| (*id, Vec::new()))
        .collect();
    for (machine, node) in world.started() {
        for replica in node.groups.all() {
            all.entry(replica.id())
                .or_default()
                .push((machine.host, replica));
        }
    }
    all
}

pub fn unmet_start(world: &World, _: &Model) -> Option<String> {
    let down = world
        .machines
        .iter()
        .find(|machine| machine.service == Service::Member && !machine.is_up())?;
    Some(format!("{} is not up", down.host))
}

pub fn unmet_readiness(world: &World, model: &Model) -> Option<String> {
    let mut nodes = world.started();
    let unready = nodes.find_map(|(machine, node)| {
        Some(format!(
            "{}: {}",
            machine.host,
            node.core.readiness().err()?
        ))
    });
    unmet_start(world, model).or(unready)
}

/// Every Raft group has a leader that a majority follows. A node that was away may still have a replica of a deleted topic.
pub fn unmet_leaders(world: &World, model: &Model) -> Option<String> {
    replicas(world, model)
        .into_iter()
        .filter(|(id, _)| !model.deleted.contains(id))
        .find_map(|(id, replicas)| {
            let is_followed = |leader: &Group| {
                let view = |replica: &Group| (replica.epoch(), replica.leader());
                let followers = replicas
                    .iter()
                    .filter(|(_, other)| view(other) == view(leader));
                leader.is_leader() && followers.count() > fewest_voters(leader).unwrap_or(0) / 2
            };
            let led = replicas.iter().any(|(_, replica)| is_followed(replica));
            (!led).then(|| format!("Raft group {id} has no leader"))
        })
}

/// All replicas are open and hold the same log, fully committed, and the same state.
pub fn unmet_convergence(world: &World, model: &Model) -> Option<String> {
    let nodes = world.started();
    let state_machines = Vec::from_iter(nodes.flat_map(|(_, node)| node.state_machines()));
    let logs = replicas(world, model)
        .into_iter()
        .find_map(|(id, replicas)| {
            let unmet = unmet_equality(&replicas, &state_machines)?;
            Some(format!("Raft group {id}: {unmet}"))
        });
    let states: Vec<_> = world
        .started()
        .map(|(_, node)| node.core.controller())
        .collect();
    let differ = states.iter().any(|state| *state != states[0]);
    logs.or_else(|| differ.then(|| "the controller's state differs between nodes".into()))
}

fn unmet_equality(replicas: &[(Host, Arc<Group>)], state_machines: &[u64]) -> Option<String> {
    let all_open = |(_, replica): &&(Host, Arc<Group>)| replica.members().len() == replicas.len();
    let Some((first_host, first)) = replicas.first().filter(all_open) else {
        return Some("a replica is not open".into());
    };
    let log = |replica: &Group| {
        // Each replica of a state machine purges its log by its own snapshots.
        let start =
            (!state_machines.contains(&replica.id())).then(|| replica.journal().log_start());
        (replica.journal().last(), start, replica.commit_offset())
    };
    let producers = |replica: &Group| {
        replica
            .journal()
            .producer_table(replica.journal().last().unwrap_or_default())
    };
    replicas.iter().find_map(|(host, replica)| {
        let journal = replica.journal();
        let settled = journal.committed() == journal.last()
            && [journal.synced_offset(), replica.commit_offset()] == [journal.next_offset(); 2];
        if replica.has_stopped() {
            Some(format!("Raft has stopped on {host}"))
        } else if log(replica) != log(first) {
            Some(format!(
                "{host} has {:?}, {first_host} has {:?}",
                log(replica),
                log(first)
            ))
        } else if !settled {
            Some(format!("{host} has not synced and committed its whole log"))
        } else {
            // A replica whose only producer's batch was truncated saves an empty table, where the others save none.
            let (own, other) = (producers(replica), producers(first));
            let both_empty = (own.is_empty() || other.is_empty())
                && journal.producers() + first.journal().producers() == 0;
            let differ = own != other && !both_empty;
            differ.then(|| format!("the producer tables of {host} and {first_host} differ"))
        }
    })
}

/// The consumer group has received everything.
pub fn unmet_delivery(_: &World, model: &Model) -> Option<String> {
    let log = model
        .logs
        .values()
        .find(|log| !log.is_compacted() && log.first_undelivered() < log.end())?;
    Some(format!(
        "{}: offset {} was not delivered",
        log.partition,
        log.first_undelivered()
    ))
}

/// Without clients, no node holds a byte permit, a call or a stream.
pub fn unmet_release(world: &World, _: &Model) -> Option<String> {
    const GAUGES: [&str; 4] = [
        "imprint_append_bytes_in_flight ",
        "imprint_read_bytes_in_flight ",
        "imprint_calls_in_flight ",
        "imprint_streams{",
    ];
    world.started().find_map(|(machine, node)| {
        let page = node
            .core
            .metrics()
            .encode()
            .expect("a string takes any text");
        let held = |line: &&str| {
            GAUGES.iter().any(|gauge| line.starts_with(gauge)) && !line.ends_with(" 0")
        };
        Some(format!(
            "{} still reports {}",
            machine.host,
            page.lines().find(held)?
        ))
    })
}

/// Compares the disks of a converged cluster with the model.
pub fn audit_disks(world: &World, model: &Model, observer: &Observer) {
    let replicas = replicas(world, model);
    for (id, log) in &model.logs {
        let (partition, journal) = (&log.partition, replicas[id][0].1.journal());
        let (start, journal_start) = (journal.log_start(), journal.start_offset());
        let trimmed = log.trim_acknowledged;
        require!(
            DenseOffsets,
            start >= trimmed,
            "{partition} starts at {start} after a trim to {trimmed}"
        );
        log.audit(journal_start);
        if let Some(history) = model.histories.get(id) {
            history.audit(log);
        }
        let in_journal = |(_, offset): &&(Host, u64)| *offset >= journal_start;
        for (host, offset) in log.flips.iter().filter(in_journal) {
            require!(
                Integrity,
                observer.repaired.contains(host),
                "{partition}: {host} counted no repair for the flip at offset {offset}"
            );
        }
        note!(
            "audit: {partition} has offsets {start}..{} on {} disks",
            log.end(),
            log.voters.len()
        );
    }
}
