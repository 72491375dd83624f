//! Applies rights and quotas to the requests of a stream. A refusal takes the place of the next request, so the stream first
//! answers what it has accepted.

use super::Direction;
use crate::{
    access::{Resource, Right},
    core::{Core, Items, local::LocalNode},
    failure::Failure,
    request::{CallContext, Caller},
};
use futures_util::{StreamExt, stream::try_unfold};
use imprint_proto::v1;
use std::{sync::Arc, time::Duration};

impl Core {
    /// Ends a `SendStream` whose user may not write to its topic, and slows it to the user's quota.
    pub(in crate::core) fn guard_writes(
        &self,
        requests: Items<v1::SendStreamRequest>,
        caller: &Caller,
    ) -> Items<v1::SendStreamRequest> {
        if !self.node.access.required {
            return requests;
        }
        let writes = Writes {
            node: Arc::clone(&self.node),
            context: caller.context(Duration::ZERO),
            requests,
            topic: None,
        };
        try_unfold(writes, |mut writes| async move {
            Ok(writes.next().await?.map(|request| (request, writes)))
        })
        .boxed()
    }

    /// Ends a `PollStream` with its login. Each poll checks its own topic.
    pub(in crate::core) fn guard_polls(
        &self,
        requests: Items<v1::PollStreamRequest>,
        caller: &Caller,
    ) -> Items<v1::PollStreamRequest> {
        if !self.node.access.required {
            return requests;
        }
        let state = (
            Arc::clone(&self.node),
            caller.context(Duration::ZERO),
            requests,
        );
        try_unfold(state, |(node, context, mut requests)| async move {
            let request = tokio::select! {
                biased;
                failure = node.access.revoked(&context, &[]) => return Err(failure),
                request = requests.next() => request.transpose()?,
            };
            Ok(request.map(|request| (request, (node, context, requests))))
        })
        .boxed()
    }
}

struct Writes {
    node: Arc<LocalNode>,
    context: CallContext,
    requests: Items<v1::SendStreamRequest>,
    /// Named by the first request; a stream cannot change it.
    topic: Option<String>,
}

impl Writes {
    async fn next(&mut self) -> Result<Option<v1::SendStreamRequest>, Failure> {
        let (access, context) = (&self.node.access, &self.context);
        let need = self
            .topic
            .as_deref()
            .map(|topic| (Right::Write, Resource::Topic(topic)));
        let request = tokio::select! {
            biased;
            request = self.requests.next() => request.transpose()?,
            failure = access.revoked(context, need.as_slice()) => return Err(failure),
        };
        let Some(request) = request else {
            return Ok(None);
        };
        let topic = self.topic.get_or_insert_with(|| request.topic.clone());
        let needs = [(Right::Write, Resource::Topic(topic))];
        if !request.batch.is_empty() {
            tokio::select! {
                biased;
                () = access.wait_for_quota(context, Direction::Write) => {}
                failure = access.revoked(context, &needs) => return Err(failure),
            }
        }
        access.check(context, &needs)?;
        access.charge(context, Direction::Write, request.batch.len() as u64);
        Ok(Some(request))
    }
}
