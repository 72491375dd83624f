//! Commands to the controller, from any node.

mod features;
mod judging;
mod member;
mod placement;
mod pruning;

use futures_util::FutureExt;
pub(crate) use judging::Judge;

use super::{
    CONTROLLER, CoreParts,
    access::Rule,
    forwarded,
    local::LocalNode,
    routing::{
        Router,
        leader::{Effect, LEFT_OUT_TIMEOUT, confirm_leader, pause_to_repeat, propose_failure},
    },
};

use bytes::Bytes;

use imprint_node_base::{
    failure::{Failure, Reason, Subreason},
    request::CallContext,
    version::{CLUSTER_SETTINGS, VersionBoard},
};
use imprint_node_state::{
    backend::Replica,
    controller::{
        Answer, Command, ControllerState, TopicRecord, Verdict, batch_for, mutation::Mutation,
    },
    forward::ForwardReply,
};
use imprint_raft::seams::Clock;
use std::{
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

const REPORTED_WITHIN: Duration = Duration::from_secs(2);

/// The client of the controller: proposes its commands and gates features.
pub struct Control {
    pub(super) node: Arc<LocalNode>,
    router: Arc<Router>,
    clock: Arc<dyn Clock>,
    versions: Arc<VersionBoard>,
    founders: usize,
    judge: OnceLock<Weak<dyn Judge>>,
    /// Changes that another has overtaken try again in turns, so that many at once do not keep overtaking each other.
    overtaken: tokio::sync::Mutex<()>,
}

impl Control {
    pub(super) fn new(parts: &CoreParts, node: &Arc<LocalNode>, router: &Arc<Router>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            router: Arc::clone(router),
            clock: Arc::clone(&parts.clock),
            versions: Arc::clone(&parts.versions),
            founders: parts.founders,
            judge: OnceLock::new(),
            overtaken: Default::default(),
        })
    }

    /// Where replicas go depends on the nodes that are there, so the first topic waits for all.
    pub(super) async fn wait_all_registered(&self, context: &CallContext) -> Result<(), Failure> {
        let mut states = self.node.controller.clone();
        let founders = self.founders;
        let all = states.wait_for(|state| state.is_founded(founders));
        let registered = matches!(
            tokio::time::timeout_at(context.deadline, all).await,
            Ok(Ok(_))
        );
        match registered {
            true => {
                self.wait_initial_version(context).await;
                self.prepare_placement(context).await
            }
            false => Err(Failure::new(
                Reason::NotReady,
                format!("fewer than {founders} nodes have registered with the controller"),
            )),
        }
    }

    /// Precedes the check of a request's rights. A node that serves anyone may have missed that the cluster has closed, so it asks
    /// before an action by which a stranger could get every right.
    pub(super) async fn confirm_openness(
        &self,
        request: &dyn Rule,
        context: &CallContext,
    ) -> Result<(), Failure> {
        match self.node.access.rests_on_openness(request, context) {
            true => Box::pin(self.await_reported_settings(context)).await,
            false => Ok(()),
        }
    }

    /// Catches up with the controller, and gives the nodes that are up a moment to report their settings, as in a new cluster.
    pub(super) async fn await_reported_settings(
        &self,
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.node.check_formed()?;
        self.wait_initial_version(context).await;
        let mut states = self.node.controller.clone();
        let reported = states.wait_for(|state| {
            let (mut nodes, all) = (state.nodes.keys(), &state.sections.cluster_settings);
            !state.versions.is_on(CLUSTER_SETTINGS)
                || nodes
                    .all(|node| all.reported.contains_key(&node.0) || !self.node.is_alive(*node))
        });
        _ = tokio::time::timeout(REPORTED_WITHIN.min(context.left() / 2), reported)
            .await
            .is_ok();
        self.router.catch_up_with_controller(context).await
    }

    /// Proposes a command to the controller; a refusal is an `Ok` with its verdict.
    pub async fn command(
        &self,
        command: &Command,
        context: &CallContext,
    ) -> Result<Answer, Failure> {
        let propose = |command| self.propose(command, context).boxed();
        let answer = self.submit(command.encode(), &propose, context).await?;
        Answer::decode(answer).map_err(Failure::outcome_unknown)
    }

    /// Has the controller apply a mutation, and returns its reply. It waits for the mutation's feature, and retries
    /// after an unknown outcome, so the mutation must be idempotent.
    pub async fn mutate<M: Mutation>(
        &self,
        mutation: M,
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        Box::pin(self.mutate_encoded(M::FEATURE, mutation.to_command(), context)).await
    }

    /// A dry run applies the mutation to a copy of the state.
    pub(crate) async fn mutate_or_preview<M: Mutation>(
        &self,
        mutation: M,
        dry_run: bool,
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        if !dry_run {
            return self.mutate(mutation, context).await;
        }
        Box::pin(self.need_feature(M::FEATURE, context)).await?;
        self.preview(&mutation.to_command(), context).await?;
        let mut state = ControllerState::clone(&self.node.controller());
        self.down_nodes().apply(&mut state)?;
        mutation.apply(&mut state)
    }

    pub(super) async fn mutate_encoded(
        &self,
        feature: &str,
        command: Bytes,
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        self.node.check_formed()?;
        self.need_feature(feature, context).await?;
        let propose = |command| self.propose_until_known(command, context).boxed();
        let result = self.submit(command, &propose, context).await?;
        let reply = ForwardReply::decode(result)
            .map_err(Failure::outcome_unknown)?
            .0?;
        // So that the caller reads its own write here. The write stands even if this fails.
        let _ = self.router.catch_up_with_controller(context).await;
        Ok(reply)
    }

    async fn propose(&self, bytes: Bytes, context: &CallContext) -> Result<Bytes, Failure> {
        self.node.check_formed()?;
        let nodes = self.node.cluster.controller_nodes();
        let local = |replica| self.command_here(replica, bytes.clone(), context);
        let leader = self
            .router
            .leader_among(CONTROLLER, nodes.into(), Effect::Writes, context);
        leader.call(forwarded::control(&bytes), local).await
    }

    /// As [`Control::command`], for idempotent commands: an unknown outcome is retried until the deadline.
    pub async fn repeatable_command(
        &self,
        command: &Command,
        context: &CallContext,
    ) -> Result<Answer, Failure> {
        let propose = |command| self.propose_until_known(command, context).boxed();
        let answer = match command {
            // A new topic holds nothing to lose or expose, unless a queue waits for it.
            Command::CreateTopic(create)
                if !self
                    .node
                    .controller()
                    .named_topics()
                    .any(|(_, topic)| topic == create.name) =>
            {
                propose(command.encode()).await?
            }
            _ => self.submit(command.encode(), &propose, context).await?,
        };
        Answer::decode(answer).map_err(Failure::outcome_unknown)
    }

    /// Runs a repeatable command that creates or changes a topic, and returns the topic.
    pub(super) async fn change_topic(
        &self,
        command: &Command,
        context: &CallContext,
    ) -> Result<Arc<TopicRecord>, Failure> {
        let answer = self.repeatable_command(command, context).await?;
        match (answer.verdict, answer.topic.clone()) {
            (Verdict::Done, Some(topic)) => Ok(Arc::new(topic)),
            _ => Err(refusal(answer)),
        }
    }

    async fn propose_until_known(
        &self,
        command: Bytes,
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        loop {
            match self.propose(command.clone(), context).await {
                Err(failure) if pause_to_repeat(&failure, context).await => {}
                result => return result,
            }
        }
    }

    pub(super) async fn command_forwarded(
        &self,
        command: Bytes,
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        self.node.check_formed()?;
        let replica = self.node.open_replica(CONTROLLER)?;
        self.command_here(replica, command, context).await
    }

    /// Proposes at this node's replica of the controller.
    pub(super) async fn command_here(
        &self,
        replica: Arc<dyn Replica>,
        command: Bytes,
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        if self.check_command(&command).is_err() {
            // A new leader may not have applied all committed commands yet.
            confirm_leader(replica.as_ref(), context.deadline).await?;
            self.check_command(&command)?;
        }
        let batch = batch_for(command, self.clock.now_micros())
            .map_err(|error| Failure::new(Reason::InvalidArgument, error.to_string()))?;
        // A leader that is cut off never hears of its successor. Its client can try another node.
        let left_out = async {
            tokio::time::sleep(LEFT_OUT_TIMEOUT).await;
            self.node.until_left_out().await;
        };
        tokio::select! {
            biased;
            proposed = replica.propose(batch, None, context.deadline) => Ok(proposed.map_err(propose_failure)?.reply),
            () = left_out => Err(Failure::outcome_unknown("this node has lost touch with the majority")),
        }
    }
}

pub(super) fn refusal(answer: Answer) -> Failure {
    let reason = match answer.verdict {
        Verdict::AlreadyExists => Reason::TopicExists,
        Verdict::NotFound => Reason::TopicNotFound,
        Verdict::NodeNotFound => Reason::NodeNotFound,
        Verdict::FeatureNotFound => Reason::FeatureNotFound,
        Verdict::FeatureInactive => Reason::FeatureInactive,
        Verdict::Stale => Reason::Stale,
        Verdict::Invalid => {
            let protected = answer.protection_failure();
            return protected.unwrap_or_else(|| Failure::invalid(&answer.field, answer.reason));
        }
        Verdict::TenantLimit => return Subreason::TenantLimit.failure(answer.reason),
        Verdict::NotEnoughNodes => Reason::NotEnoughNodes,
        Verdict::Unknown => Reason::Unsupported,
        Verdict::Done => Reason::Internal,
    };
    Failure::new(reason, answer.reason)
}
