//! Replaces a node's lost volume.
//!
//! Both the node that receives the request and the controller's leader refuse while that node is alive. The response
//! lists the consequences first: partitions with no other replica lose their data, and the rest recover once every
//! other voter can report its vote.

use super::{Control, features::LOOK_EVERY, refusal};
use bytes::Bytes;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
    support::btree,
    version::VOLUME_REPLACEMENT,
};
use imprint_node_state::controller::{
    Command, ControllerState, ReplaceVolume, Verdict, judged::Judged, mutation::StoredMutation,
    version_step,
};
use imprint_proto::{ids::NodeId, v1};

impl Control {
    /// Retires the volume of a node that is down, or says what would come of it.
    pub async fn replace_volume(
        &self,
        request: v1::ReplaceVolumeRequest,
        context: &CallContext,
    ) -> Result<v1::ReplaceVolumeResponse, Failure> {
        self.node.check_not_stopping()?;
        self.node.check_formed()?;
        if request.node_id == 0 {
            let problem = "must be the id of a node, 1 or more";
            return Err(Failure::invalid("node_id", problem));
        }
        let node = NodeId(request.node_id);
        self.router.catch_up_with_controller(context).await?;
        let state = self.node.controller();
        let Some(known) = state.nodes.get(&node) else {
            let message = format!("no node {node} is registered");
            return Err(Failure::new(Reason::NodeNotFound, message));
        };
        if !state.versions.is_on(VOLUME_REPLACEMENT)
            && !self.is_on_its_way(VOLUME_REPLACEMENT, Some(node))
        {
            return Err(self.feature_inactive(VOLUME_REPLACEMENT));
        }
        let awaited = state.volumes.is_awaited(node);
        if !awaited {
            self.check_not_alive(node)?;
        }
        let answer = v1::ReplaceVolumeResponse {
            storage_id: hex::encode(known.storage_id),
            awaited,
            only_replica: only_replicas(&state, node),
            waits_for: self.voters_down(&state, node),
        };
        if awaited || request.dry_run {
            return Ok(answer);
        }
        let command = Command::ReplaceVolume(ReplaceVolume {
            node_id: node.0,
            storage_id: known.storage_id,
        });
        let done = loop {
            match self.repeatable_command(&command, context).await {
                // The controller's leader knows by now that the version need not wait for this node.
                Err(failure)
                    if failure.reason == Reason::FeatureInactive
                        && self.is_on_its_way(VOLUME_REPLACEMENT, Some(node))
                        && context.left() > LOOK_EVERY =>
                {
                    tokio::time::sleep(LOOK_EVERY).await;
                }
                done => break done?,
            }
        };
        match done.verdict {
            Verdict::Done => Ok(answer),
            Verdict::AlreadyExists => Err(Failure::new(Reason::VolumeChanged, done.reason)),
            _ => Err(refusal(done)),
        }
    }

    /// What the controller's leader looks at before it proposes a command that another node may have taken.
    pub(super) fn check_command(&self, command: &Bytes) -> Result<(), Failure> {
        let state = self.node.controller();
        if let Some(mutation) = StoredMutation::decode(command) {
            return match state.versions.is_on(mutation.feature()) {
                true => {
                    Judged::command_in(command).map_or(Ok(()), |inner| self.check_command(&inner))
                }
                false => Err(self.feature_inactive(mutation.feature())),
            };
        }
        let command = Command::decode(command.clone());
        let needed = command.as_ref().ok().and_then(Command::needs);
        if let Some(feature) = needed.filter(|feature| !state.versions.is_on(feature)) {
            if let Ok(Command::ReplaceVolume(replace)) = &command {
                let node = NodeId(replace.node_id);
                self.check_not_alive(node)?;
                if state.nodes.contains_key(&node) {
                    self.versions.give_up(node);
                }
            }
            return Err(self.feature_inactive(feature));
        }
        match command {
            Ok(Command::ReplaceVolume(replace)) => self.check_not_alive(NodeId(replace.node_id)),
            // As this node sees the members, whoever asks.
            Ok(command @ Command::ActivateVersion(_)) => {
                let next = version_step::next(&state, &self.members());
                match next == Some(command) {
                    true => Ok(()),
                    false => Err(Failure::new(
                        Reason::Stale,
                        "some member is not ready for that version",
                    )),
                }
            }
            Ok(Command::SwitchFeature(switch)) => {
                let answer = state.versions.clone().switch(&switch);
                match answer.verdict {
                    Verdict::Done => Ok(()),
                    _ => Err(refusal(answer)),
                }
            }
            Ok(_) => Ok(()),
            // In the log it would change nothing here and something on a node that can read it.
            Err(error) => Err(Failure::new(
                Reason::Unsupported,
                format!("node {} leads the controller: {error}", self.node.node_id()),
            )),
        }
    }

    fn check_not_alive(&self, node: NodeId) -> Result<(), Failure> {
        let cluster = &self.node.cluster;
        if cluster.has_newer_data(node) {
            return Err(Failure::new(Reason::NodeAlive, cluster.waiting_for()));
        }
        if !self.node.reaches(node) {
            return Ok(());
        }
        let message = format!(
            "node {node} is reachable from node {}: only the volume of a node that is down can be replaced. Stop it first; a \
             node that was just killed counts as alive for a few seconds",
            self.node.node_id()
        );
        Err(Failure::new(Reason::NodeAlive, message))
    }

    /// The other voters of the node's groups that can't say now how they voted.
    fn voters_down(&self, state: &ControllerState, node: NodeId) -> Vec<u64> {
        let partitions = state.partitions().map(|(_, partition)| partition);
        let shared = partitions.filter(|partition| partition.replica_on(node.0).is_some());
        let voters = shared.flat_map(|partition| &partition.replicas);
        let mut voters = btree::set(voters.map(|voter| NodeId(voter.node_id)));
        voters.extend(self.node.cluster.controller_nodes());
        let others = voters.into_iter().filter(|voter| *voter != node);
        let down =
            others.filter(|voter| *voter != self.node.node_id() && !self.node.is_alive(*voter));
        down.map(|voter| voter.0).collect()
    }
}

fn only_replicas(state: &ControllerState, node: NodeId) -> Vec<v1::PartitionRef> {
    let partitions = state.indexed_partitions();
    let lost =
        partitions.filter(|(.., one)| one.replicas.len() == 1 && one.replica_on(node.0).is_some());
    let lost = lost.map(|(topic, partition, _)| v1::PartitionRef {
        topic: topic.name.clone(),
        partition,
    });
    lost.collect()
}
