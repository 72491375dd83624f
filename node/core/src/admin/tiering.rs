//! Shows, sets, moves and resumes the cluster's bucket.

use super::Admin;
use crate::forwarded;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
    support::fan_out::join_all,
};
use imprint_node_state::{
    controller::{
        custody::{ReportMove, StartMove},
        tiering::{ResumeTiering, SetBucket},
    },
    tiering::{
        self, NO_BUCKET,
        probe::{BucketProbe, Prober},
    },
};
use imprint_proto::{ids::NodeId, v1};

impl Admin {
    pub async fn get_tiering(
        &self,
        _: v1::GetTieringRequest,
        context: &CallContext,
    ) -> Result<v1::TieringStatus, Failure> {
        self.node.check_formed()?;
        self.router.catch_up_with_controller(context).await?;
        Ok(self.tiering_status())
    }

    fn tiering_status(&self) -> v1::TieringStatus {
        let state = self.node.controller();
        let (tiering, custody) = (&state.sections.tiering, &state.sections.custody);
        v1::TieringStatus {
            url: tiering.url.clone().unwrap_or_default(),
            prefix: tiering.prefix.clone(),
            paused: tiering::why_paused(&state, &self.node.tiering).is_some(),
            fixed: tiering.is_fixed(),
            old_prefixes: tiering.old_prefixes.clone(),
            second_owner: state.second_owner().unwrap_or_default().to_owned(),
            moving_to: custody
                .moving
                .as_ref()
                .map(|to| to.url.clone())
                .unwrap_or_default(),
            move_problem: custody.move_problem.clone(),
        }
    }

    pub async fn set_tiering(
        &self,
        request: v1::SetTieringRequest,
        context: &CallContext,
    ) -> Result<v1::TieringStatus, Failure> {
        let url = request.url.trim_end_matches('/');
        tiering::location(url).map_err(|problem| Failure::invalid("url", problem))?;
        self.prepare_change(context).await?;
        let state = self.node.controller();
        match (
            state.sections.tiering.check_url(url),
            &state.sections.custody.moving,
        ) {
            (Err(_), _) if request.copied => {
                Box::pin(self.prove_access(url, context)).await?;
                let start = StartMove {
                    id: self.entropy.next_u64(),
                    url: url.to_owned(),
                    waits: request.wait_for_copy,
                };
                self.control.mutate(start, context).await?;
                return Ok(self.tiering_status());
            }
            (Ok(()), Some(moving)) => {
                let cancel = ReportMove {
                    id: moving.id,
                    problem: Some("the move was cancelled".to_owned()),
                    gives_up: true,
                };
                self.control.mutate(cancel, context).await?;
            }
            (checked, _) => checked?,
        }
        Box::pin(self.prove_access(url, context)).await?;
        let (url, prefix) = (url.to_owned(), self.random_name());
        self.control
            .mutate(SetBucket { url, prefix }, context)
            .await?;
        Ok(self.tiering_status())
    }

    pub async fn resume_tiering(
        &self,
        _: v1::ResumeTieringRequest,
        context: &CallContext,
    ) -> Result<v1::TieringStatus, Failure> {
        self.prepare_change(context).await?;
        let status = self.tiering_status();
        if status.url.is_empty() {
            return Err(Failure::new(Reason::InvalidArgument, NO_BUCKET));
        }
        if status.paused {
            Box::pin(self.prove_access(&status.url, context)).await?;
            let new_prefix = self.random_name();
            self.control
                .mutate(ResumeTiering { new_prefix }, context)
                .await?;
        }
        Ok(self.tiering_status())
    }

    async fn prepare_change(&self, context: &CallContext) -> Result<(), Failure> {
        self.node.check_not_stopping()?;
        self.node.check_formed()?;
        self.control.wait_all_registered(context).await?;
        self.router.catch_up_with_controller(context).await
    }

    /// The cluster's id, which its copies have too, and a random number.
    fn random_name(&self) -> String {
        let mut random = [0; 4];
        self.entropy.fill(&mut random);
        let cluster = self.node.cluster.cluster_id().unwrap_or_default();
        format!("{}-{}", hex::encode(cluster), hex::encode(random))
    }

    /// Fails with the first node that cannot use the bucket, or cannot be asked.
    async fn prove_access(&self, url: &str, context: &CallContext) -> Result<(), Failure> {
        let (own, state) = (self.node.node_id(), self.node.controller());
        let probe = BucketProbe {
            url: url.to_owned(),
            shared: self.random_name(),
            writer: own.0,
        };
        let bucket = self.node.tiering.open(url, &self.node.settings);
        // Each part leaves time for the next.
        let prober = || Prober {
            bucket: bucket.as_ref(),
            deadline: context.deadline - context.left() / 2,
        };
        let written = prober().write(&probe.shared).await;
        written.map_err(|problem| no_access(own, &problem))?;
        let brief = context.within(context.left() * 3 / 4);
        let proofs = join_all(
            state
                .nodes
                .keys()
                .map(|node| self.probe_at(*node, &probe, &brief)),
        )
        .await;
        let deleted = prober().delete(&probe.shared).await;
        proofs.into_iter().collect::<Result<(), _>>()?;
        deleted.map_err(|problem| no_access(own, &problem))?;
        // Later the mark must be there already: every node may have an empty mount point.
        if !state.sections.tiering.is_fixed_at(url) {
            let marked = prober().mark_shared(&probe).await;
            marked.map_err(|problem| no_access(own, &problem))?;
        }
        Ok(())
    }

    async fn probe_at(
        &self,
        node: NodeId,
        probe: &BucketProbe,
        context: &CallContext,
    ) -> Result<(), Failure> {
        if node == self.node.node_id() {
            return self.probe_here(probe, context).await;
        }
        let call = forwarded::probe_bucket(probe);
        let reply = self.router.query(node, call, context).await;
        reply.map_err(|failure| match failure.reason {
            Reason::InvalidArgument => failure,
            _ => Failure {
                message: format!(
                    "node {node} must prove its access to the bucket: {}",
                    failure.message
                ),
                ..failure
            },
        })
    }

    /// Serves [`forwarded::probe_bucket`].
    pub(crate) async fn probe_here(
        &self,
        probe: &BucketProbe,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let own = self.node.node_id();
        if self.node.tiering.is_held() {
            // Its pause would follow a resumption.
            let message = format!("node {own} has only just been restored");
            return Err(Failure::new(Reason::NotReady, message));
        }
        let bucket = self.node.tiering.open(&probe.url, &self.node.settings);
        let prober = Prober {
            bucket: bucket.as_ref(),
            deadline: context.deadline - context.left() / 10,
        };
        let state = self.node.controller();
        if state.sections.tiering.is_fixed_at(&probe.url) {
            let listed = prober.list_own(&state.sections.tiering.prefix).await;
            listed.map_err(|problem| no_access(own, &problem))?;
        }
        let proved = prober.prove(probe, own).await;
        proved.map_err(|problem| no_access(own, &problem))
    }
}

fn no_access(node: NodeId, problem: &str) -> Failure {
    Failure::invalid("url", format!("node {node} {problem}"))
}
