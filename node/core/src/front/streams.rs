//! Applies rights and quotas to the requests of a stream. A refusal takes the place of the next request, so the stream first
//! answers what it has accepted.

use crate::{Core, Items, PolledOne, access::Direction, local::LocalNode};
use futures_util::{
    StreamExt,
    stream::{try_unfold, unfold},
};
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
    request::{CallContext, Caller},
};
use imprint_proto::v1::{self, send_stream_response::Kind};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::sync::mpsc;

/// The longest time between two reports of a batch that the quota holds back.
const REPORT_EVERY: Duration = Duration::from_secs(1);

impl Core {
    /// A `SendStream` that ends when its user may not write to its topic, and is slowed to the user's quota.
    pub fn open_send_stream(
        &self,
        requests: Items<v1::SendStreamRequest>,
        caller: Caller,
    ) -> Result<Items<v1::SendStreamResponse>, Failure> {
        let (report, reports) = mpsc::channel(1);
        let writes = Writes {
            node: Arc::clone(&self.node),
            context: caller.context(Duration::ZERO),
            requests,
            topic: None,
            report: Some(report),
        };
        let quota = self.node.access.quota(&writes.context, Direction::Write);
        let requests: Items<_> = try_unfold(writes, |mut writes| async move {
            Ok(writes.next().await?.map(|request| (request, writes)))
        })
        .boxed();
        let responses = self.produce.send_stream(requests, caller)?;
        Ok(with_throttling(responses, reports, quota))
    }

    /// A `PollStream` that ends with its login. Each poll checks its own topic.
    pub fn open_poll_stream(
        &self,
        requests: Items<v1::PollStreamRequest>,
        caller: Caller,
    ) -> Result<Items<PolledOne>, Failure> {
        let requests = self.guard_polls(requests, &caller);
        self.fetch.poll_stream(requests, caller)
    }

    fn guard_polls(
        &self,
        requests: Items<v1::PollStreamRequest>,
        caller: &Caller,
    ) -> Items<v1::PollStreamRequest> {
        if !self.node.access.is_required() && caller.principal().login.is_none() {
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

/// Adds the reports to the responses, and limits the window to the quota: batches that wait unread would fill the connection's
/// flow control window and stall its other calls.
fn with_throttling(
    responses: Items<v1::SendStreamResponse>,
    reports: mpsc::Receiver<v1::SendStreamThrottled>,
    quota: Option<u64>,
) -> Items<v1::SendStreamResponse> {
    let state = (responses, reports, false);
    unfold(
        state,
        move |(mut responses, mut reports, is_open)| async move {
            let mut response = tokio::select! {
                biased;
                response = responses.next() => response?,
                Some(report) = reports.recv(), if is_open => {
                    Ok(v1::SendStreamResponse { kind: Some(Kind::Throttled(report)) })
                }
            };
            if let Ok(response) = &mut response
                && let (Some(Kind::Opened(opened)), Some(quota)) = (&mut response.kind, quota)
            {
                opened.window_bytes = opened.window_bytes.min(quota);
            }
            Some((response, (responses, reports, true)))
        },
    )
    .boxed()
}

/// Tells the client, if it asked, for as long as it is over its write quota.
async fn report_throttling(
    node: &LocalNode,
    context: &CallContext,
    report: Option<&mpsc::Sender<v1::SendStreamThrottled>>,
) -> Infallible {
    while let Some(report) = report {
        let delay = node.access.quota_delay(context, Direction::Write);
        let wait = delay.map_or(REPORT_EVERY, |delay| delay.min(REPORT_EVERY));
        if let (Some(_), Some(quota)) = (delay, node.access.quota(context, Direction::Write)) {
            // A client that has not read the last report needs no other.
            let _ = report.try_send(v1::SendStreamThrottled {
                quota_bytes_per_second: quota,
                wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
            });
        }
        tokio::time::sleep(wait).await;
    }
    std::future::pending().await
}

struct Writes {
    node: Arc<LocalNode>,
    context: CallContext,
    requests: Items<v1::SendStreamRequest>,
    /// Named by the first request; a stream cannot change it.
    topic: Option<String>,
    /// Dropped unless the first request asks for reports.
    report: Option<mpsc::Sender<v1::SendStreamThrottled>>,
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
        if self.topic.is_none() && !request.report_throttling {
            self.report = None;
        }
        let topic = self.topic.get_or_insert_with(|| request.topic.clone());
        let needs = [(Right::Write, Resource::Topic(topic))];
        if !request.batch.is_empty() {
            tokio::select! {
                biased;
                () = access.wait_for_quota(context, Direction::Write) => {}
                failure = access.revoked(context, &needs) => return Err(failure),
                never = report_throttling(&self.node, context, self.report.as_ref()) => match never {},
            }
        }
        access.check(context, &needs)?;
        access.charge(context, Direction::Write, request.batch.len() as u64);
        Ok(Some(request))
    }
}
