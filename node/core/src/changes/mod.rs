//! Judges a change by the difference that it makes, whichever call and whichever entry it came through.
//!
//! [`Control`](crate::control::Control) brings each command of a judged call here before it proposes it, and
//! [`CallContext::settle`] refuses what the caller has not accepted. A review or a file gets the same verdict by
//! [resolving](Resolve) its request against a copy of the state. So a new call needs no guard of its own: it lists the risks that it
//! is named for in its row of `calls.rs`.
//!
//! Each check is a function of the two states. It may ask for amounts, but whether there is a risk does not depend on the request.
//! A check that costs a query is left out if the caller has accepted its code and nobody needs its text.

mod deletes;
mod keys;
mod opens;
mod resolve;
mod skips;
mod unbounds;

pub(crate) use resolve::Resolve;
pub(crate) use skips::{readers, readers_below};

use crate::{Core, control::Judge, difference::Difference};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use imprint_node_base::{
    access::{Resource, Right},
    change::Verdict,
    failure::Failure,
    finding::Code,
    request::CallContext,
};
use imprint_node_state::controller::{ControllerState, judged::Premise};
use std::time::Duration;
use tokio::time::timeout_at;

/// An accepted deletion does not wait longer for this node to learn the latest state: it may be what frees a full disk.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(1);

/// One change before the checks.
struct Case<'a> {
    core: &'a Core,
    context: &'a CallContext,
    difference: Difference<'a>,
}

impl Case<'_> {
    fn may(&self, right: Right, resource: Resource<'_>) -> bool {
        self.core.node.access.may(self.context, right, resource)
    }
}

pub(crate) fn judge<'a>(
    core: &'a Core,
    (before, after): (&'a ControllerState, &'a ControllerState),
    context: &'a CallContext,
) -> BoxFuture<'a, Verdict> {
    Box::pin(async move {
        let difference = Difference::new(before, after);
        let case = &Case {
            core,
            context,
            difference,
        };
        let mut verdict = deletes::check(case).boxed().await;
        verdict.findings.extend(skips::check(case).boxed().await);
        verdict.findings.extend(opens::check(case).boxed().await);
        verdict.findings.extend(keys::check(case).boxed().await);
        verdict.findings.extend(unbounds::check(case).boxed().await);
        verdict.closes = opens::closes(case);
        verdict.edits = case.difference.edits();
        verdict
    })
}

/// The state that a request would leave, and the verdict on that.
pub(crate) async fn dry_run(
    core: &Core,
    request: &dyn Resolve,
    before: &ControllerState,
    context: &CallContext,
) -> Result<(ControllerState, Verdict), Failure> {
    let mut after = before.clone();
    request.resolve(core, &mut after)?;
    let verdict = judge(core, (before, &after), context).await;
    Ok((after, verdict))
}

#[async_trait]
impl Judge for Core {
    async fn judge(
        &self,
        command: &Bytes,
        was_overtaken: bool,
        context: &CallContext,
    ) -> Result<(Verdict, Premise), Failure> {
        // Against an outdated state, a lower limit can look like a higher one.
        if !was_overtaken
            && (context.accepts(Code::DeletesTopic) || context.accepts(Code::DeletesMessages))
        {
            let brief = context.within(CAUGHT_UP_WITHIN.min(context.left() / 8));
            _ = timeout_at(brief.deadline, self.router.current_state(&brief)).await;
        } else {
            self.router.current_state(context).await?;
        }
        let before = self.node.controller();
        let after = before.after(command);
        let verdict = judge(self, (&before, &after), context).await;
        Ok((verdict, Premise::of(&before, &after)))
    }
}
