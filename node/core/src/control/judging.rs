//! Has each command of a judged call checked before it is proposed, and commits it only if the checks still hold.

use super::Control;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use imprint_node_base::{
    change::Verdict,
    failure::{Failure, Reason},
    request::CallContext,
    version::JUDGED_COMMANDS,
};
use imprint_node_state::{
    controller::{
        judged::{Judged, Premise},
        mutation::Mutation,
    },
    forward::ForwardReply,
};
use std::sync::Weak;
use tokio::time::timeout_at;

/// Says what a command would do, and what that rests on. It needs the services above this part.
#[async_trait]
pub(crate) trait Judge: Send + Sync {
    async fn judge(
        &self,
        command: &Bytes,
        was_overtaken: bool,
        context: &CallContext,
    ) -> Result<(Verdict, Premise), Failure>;
}

type Proposal<'a> = BoxFuture<'a, Result<Bytes, Failure>>;

impl Control {
    pub(crate) fn set_judge(&self, judge: Weak<dyn Judge>) {
        self.judge.get_or_init(|| judge);
    }

    async fn judge(
        &self,
        command: &Bytes,
        was_overtaken: bool,
        context: &CallContext,
    ) -> Result<(Verdict, Premise), Failure> {
        let judge = self.judge.get().and_then(Weak::upgrade);
        let judge =
            judge.ok_or_else(|| Failure::new(Reason::NotReady, "the node is shutting down"))?;
        judge.judge(command, was_overtaken, context).await
    }

    /// Fails for a risk that [`Control::submit`] would refuse.
    pub(super) async fn preview(
        &self,
        command: &Bytes,
        context: &CallContext,
    ) -> Result<(), Failure> {
        if !context.is_judged() {
            return Ok(());
        }
        let (mut verdict, _) = self.judge(command, false, context).await?;
        verdict.edits.clear();
        context.settle(verdict)
    }

    /// Returns the command's encoded result. If another change comes first, it is judged again.
    pub(super) async fn submit<'a>(
        &self,
        command: Bytes,
        propose: &(dyn Fn(Bytes) -> Proposal<'a> + Sync),
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        if !context.is_judged() {
            return propose(command).await;
        }
        let (earlier, mut turn) = (context.outcome(|outcome| outcome.clone()), None);
        // A proposal that was repeated may have been overtaken by itself. Then it has taken effect, and its first verdict is true.
        let mut may_be_made = false;
        let failure = loop {
            let (verdict, premise) = match self.judge(&command, turn.is_some(), context).await {
                Ok(judged) => judged,
                Err(failure) => break failure,
            };

            if turn.is_none() || !verdict.edits.is_empty() {
                context.outcome(|outcome| outcome.clone_from(&earlier));
                context.settle(verdict)?;
            }
            let state = self.node.controller();
            if premise.holds_in(&state) {
                if !state.versions.is_on(JUDGED_COMMANDS) {
                    return propose(command).await;
                }
                let command = command.clone();
                let reply = propose(Judged { command, premise }.to_command()).await?;
                match ForwardReply::decode(reply)
                    .map_err(Failure::outcome_unknown)?
                    .0
                {
                    Err(failure) if failure.reason == Reason::Stale => may_be_made = true,
                    result => return result,
                }
            }
            if turn.is_none() {
                turn = timeout_at(context.deadline, self.overtaken.lock())
                    .await
                    .ok();
            }
            if context.left().is_zero() {
                break Failure::new(Reason::NotReady, "other changes have kept coming first");
            }
        };
        Err(match may_be_made {
            true => Failure::outcome_unknown(failure.message),
            false => failure,
        })
    }
}
