//! Keeps the model and the machines in step with changes of members and replicas.

use imprint_node_state::controller::ControllerState;
use imprint_proto::ids::NodeId;
use imprint_raft::consensus::Group;

use super::Invariant::Liveness;
use super::Model;
use crate::history::{note, require};
use crate::world::{Host, Service, World};

/// The size of the replica's voter set; in a joint configuration, of the smaller one.
pub fn fewest_voters(replica: &Group) -> Option<usize> {
    let progress = replica.replication_progress();
    progress.voter_sets.iter().map(|voters| voters.len()).min()
}

impl Model {
    /// How many registered members were never asked to leave, besides `host`.
    pub fn staying_without(&self, host: Host) -> usize {
        let staying = self.registered.difference(&self.asked_to_leave);
        staying.filter(|other| **other != host).count()
    }

    /// A forced recovery has made a new cluster, whose controller may have a shorter log.
    pub(crate) fn forget_members(&mut self) {
        self.controller_commit = 0;
        self.registered.clear();
        self.removed.clear();
    }

    pub fn follow_placement(&mut self, world: &mut World) {
        let states = world.started().filter_map(|(_, node)| {
            Some((node.groups.get(0)?.commit_offset(), node.core.controller()))
        });
        if let Some((commit, state)) = states.max_by_key(|(commit, _)| *commit)
            && commit >= self.controller_commit
        {
            self.controller_commit = commit;
            self.registered
                .extend(state.nodes.keys().map(|node| Host(node.0)));
            let gone = self
                .registered
                .iter()
                .filter(|host| !state.nodes.contains_key(&NodeId(host.0)));
            self.removed = gone.copied().collect();
            let existing = state.partitions().map(|(_, one)| one.partition_id);
            let before = std::mem::replace(&mut self.existing, existing.collect());
            self.deleted.extend(before);
            self.deleted.retain(|id| !self.existing.contains(id));
            self.follow_replicas(world, &state);
        }
        for machine in &mut world.machines {
            let host = machine.host;
            machine.service = match machine.service {
                Service::Spare if self.admitted.contains(&host) => Service::Member,
                Service::Refused { .. } if self.removed.contains(&host) => {
                    note!("{host} was removed and has exited");
                    Service::Removed
                }
                // Seeds that lag refuse a new node, and its supervisor starts it again.
                Service::Refused { had_joined } => {
                    require!(
                        Liveness,
                        !had_joined || self.asked_to_leave.contains(&host),
                        "{host} exits as if it had been removed"
                    );
                    Service::Member
                }
                unchanged => unchanged,
            };
        }
    }

    fn follow_replicas(&mut self, world: &World, state: &ControllerState) {
        for (topic, partition) in state.partitions() {
            let id = partition.partition_id;
            let Some(log) = self.logs.get_mut(&id) else {
                continue;
            };
            let assigned = || {
                world
                    .machines
                    .iter()
                    .filter(|machine| partition.replica_on(machine.host.0).is_some())
            };
            if !log
                .voters
                .keys()
                .eq(assigned().map(|machine| &machine.host))
            {
                log.voters = assigned()
                    .map(|machine| (machine.host, machine.drive.disk.clone()))
                    .collect();
                log.flips.retain(|(host, _)| log.voters.contains_key(host));
                note!("{} is on {:?}", log.partition, log.voters.keys());
            }
            let sizes = world
                .started()
                .filter_map(|(_, node)| fewest_voters(&*node.groups.get(id)?));
            let quorum = sizes.fold(topic.replication as usize, usize::min) / 2 + 1;
            if quorum < log.quorum || world.leader(id).is_some() {
                log.quorum = quorum;
            }
        }
    }
}
