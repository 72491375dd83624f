//! Startup after the listeners are bound: form or join the cluster, open the controller's replica, register, and run
//! the tasks.

use super::{Addresses, NodeError, VERSION, replication::bootstrap_delay};
use crate::{
    config::{HostPort, NodeConfig},
    controller::{Answer, Command, ControllerMachine, NodeRecord, Verdict},
    formation::{Formation, FormationRecord, Formed},
    forward::{ForwardReply, wire},
    listener::kafka::registered_name,
    request::CallContext,
};
use imprint_node_core::{CONTROLLER, Core, forwarded, tasks};
use imprint_proto::{envelope, ids::NodeId};
use imprint_raft::causes::with_causes;
use imprint_raft::consensus::{GroupSpec, Groups, OpenGroupError};
use imprint_raft::rpc::{CallOptions, Class, PeerTable, methods};
use std::{sync::Arc, time::Duration};

/// The timeout of one attempt to register, which may span an election.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two tries.
const REGISTER_PAUSE: Duration = Duration::from_millis(50);
/// The timeout of one attempt to register a new volume through a seed.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before the seeds are asked again.
const CLAIM_PAUSE: Duration = Duration::from_millis(200);
/// The controller's log is small.
pub(super) const CONTROLLER_SEGMENT_BYTES: u64 = 16 << 20;

/// The dependencies of startup.
pub(super) struct Boot {
    pub config: NodeConfig,
    pub addresses: Addresses,
    pub kafka_addresses: Vec<(String, HostPort)>,
    pub core: Arc<Core>,
    pub groups: Arc<Groups>,
    pub formation: Arc<Formation>,
    pub peers: Arc<PeerTable>,
    pub storage_id: [u8; 16],
}

impl Boot {
    /// Boots, then reconciles and retains until the node stops.
    pub async fn run(self, machine: ControllerMachine) -> Result<(), NodeError> {
        let record = self.join().await?;
        let own = record.member(self.config.node_id.0);
        let lost_below = own.map(|own| own.lost_below).filter(|below| *below > 0);
        let begun = self.groups.begin(lost_below).await;
        begun.map_err(|error| NodeError::Replication(error.to_string()))?;
        let registered = |node| self.core.controller().peer_address(node);
        let voters = || self.core.parts.cluster.controller_nodes();
        tokio::select! {
            biased;
            never = self.follow_record() => match never {},
            ended = self.take_part(&record, machine) => ended,
            refused = self.formation.discover() => Err(refused.into()),
            never = self.formation.follow_moves(registered) => match never {},
            never = self.formation.follow_losses(voters) => match never {},
        }
    }

    /// Tells the cluster clock and the controller's replica who the members are.
    async fn follow_record(&self) -> std::convert::Infallible {
        let mut records = self.formation.watch_record();
        loop {
            if let Some(record) = &*records.borrow_and_update() {
                let replicas = record
                    .joined()
                    .map(|member| (member.replica_id, NodeId(member.node_id)));
                self.groups.reassign(CONTROLLER.0, replicas.collect());
                if let Some(clock) = self.core.parts.room.clock() {
                    clock.set_members(&Vec::from_iter(
                        record.joined().map(|member| NodeId(member.node_id)),
                    ));
                }
            }
            // The sender is in `self.formation`.
            let _ = records.changed().await;
        }
    }

    /// Forms or finds the cluster.
    async fn join(&self) -> Result<FormationRecord, NodeError> {
        loop {
            match self.formation.form().await? {
                Formed::Member(record) => return Ok(record),
                Formed::Awaited => self.claim().await?,
            }
        }
    }

    /// Registers the volume of a node that was added or replaced, through the seeds.
    async fn claim(&self) -> Result<(), NodeError> {
        let record = envelope::encode(&self.node_record());
        for seed in self.config.seeds.iter().map(ToString::to_string) {
            let call = forwarded::join(&record);
            if seed == self.addresses.peer.to_string() {
                continue;
            }
            let context = CallContext::node(CLAIM_TIMEOUT);
            let request = wire::encode(call.op, &context, call.body());
            let options = CallOptions {
                timeout: CLAIM_TIMEOUT,
                class: Class::Bulk,
                compress: false,
            };
            let call = self
                .peers
                .call_address(&seed, methods::FORWARD, request.into(), options);
            let Ok(reply) = call.await else { continue };
            let Ok(ForwardReply(Ok(answer))) = ForwardReply::decode(reply) else {
                continue;
            };
            match Answer::decode(answer) {
                Ok(answer) if answer.verdict == Verdict::Done => break,
                Ok(answer) => return Err(NodeError::Refused(answer.reason)),
                Err(_) => {}
            }
        }
        tokio::time::sleep(CLAIM_PAUSE).await;
        Ok(())
    }

    async fn take_part(
        &self,
        record: &FormationRecord,
        machine: ControllerMachine,
    ) -> Result<(), NodeError> {
        self.open_controller(record, machine).await?;
        let tasks = tasks::of_member(&self.core, &self.groups, &self.formation, &self.config);
        let ((), registered) = tokio::join!(tasks, self.register());
        registered
    }

    async fn open_controller(
        &self,
        record: &FormationRecord,
        machine: ControllerMachine,
    ) -> Result<(), NodeError> {
        let members = record.joined().map(|member| {
            let node = (NodeId(member.node_id), member.address.clone());
            (member.replica_id, node)
        });
        let own = self.config.node_id.0;
        let own = record.members.iter().find(|member| member.node_id == own);
        let own = own.ok_or_else(|| {
            let reason = "the formation record does not name this node";
            NodeError::Replication(reason.to_string())
        })?;
        let first = record.members.iter().map(|member| member.replica_id).min();
        let spec = GroupSpec {
            group_id: CONTROLLER.0,
            replica_id: own.replica_id,
            members: members.collect(),
            // A later revision shows that the controller exists.
            bootstrap_delay: (record.revision == 0)
                .then(|| bootstrap_delay(first == Some(own.replica_id))),
            machine: Box::new(machine),
            segment_bytes: CONTROLLER_SEGMENT_BYTES,
            segment_span_us: None,
        };
        match self.groups.open_group(spec).await {
            Ok(_) => Ok(()),
            // It opens once it was repaired from the other replicas, or once they have said how they voted; nothing can be
            // known before.
            Err(OpenGroupError::Damaged { group, .. } | OpenGroupError::Renewing { group, .. }) => {
                self.groups.wait_open(group).await;
                Ok(())
            }
            Err(
                error @ (OpenGroupError::ForeignReplica { .. } | OpenGroupError::Snapshot { .. }),
            ) => Err(NodeError::DataDir(error.to_string())),
            Err(error) => Err(NodeError::Replication(with_causes(&error))),
        }
    }

    fn node_record(&self) -> NodeRecord {
        let listeners = self.addresses.clients.iter();
        let listeners = listeners.map(|(name, address)| (name.clone(), address.to_string()));
        let kafka = self.kafka_addresses.iter();
        let kafka = kafka.map(|(name, address)| (registered_name(name), address.to_string()));
        NodeRecord {
            node_id: self.config.node_id.0,
            storage_id: self.storage_id,
            peer_address: self.addresses.peer.to_string(),
            listeners: listeners.chain(kafka).collect(),
            version: VERSION.to_string(),
        }
    }

    /// Registers this node and its addresses with the controller, with retries.
    async fn register(&self) -> Result<(), NodeError> {
        let command = Command::RegisterNode(self.node_record());
        loop {
            let context = CallContext::node(REGISTER_TIMEOUT);
            match self
                .core
                .control
                .repeatable_command(&command, &context)
                .await
            {
                Ok(answer) if answer.verdict == Verdict::Done => {
                    tracing::info!("registered with the controller");
                    return Ok(());
                }
                Ok(answer) => return Err(NodeError::Refused(answer.reason)),
                Err(failure) => {
                    tracing::debug!(%failure, "could not register yet");
                    tokio::time::sleep(REGISTER_PAUSE).await;
                }
            }
            if self.core.is_stopping() {
                return Ok(());
            }
        }
    }
}
