//! Lists and closes the connections of clients. The node that is called asks all others, and names those that do not answer.
//!
//! [`imprint_node_base::clients`] has the accounts.

mod rows;
mod selection;

use super::{Operations, survey::REPORT_TIMEOUT};
use crate::forwarded;
use imprint_node_base::{
    access::{Principal, Resource, Right},
    clients::{Snapshot, add},
    failure::{Failure, Reason},
    request::CallContext,
    support::fan_out::join_all,
};
use imprint_proto::{
    ids::NodeId,
    v1::{self, ClientGrouping, Figure, Missing},
};
use rows::Rows;
use selection::{Match, Selection};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout_at};

/// The lists that a node makes at a time. Each holds a copy of all accounts.
pub(super) const MAX_LISTINGS: usize = 32;
const MAX_WINDOW_MS: u32 = 10_000;
const CLOSED_WITHIN: Duration = Duration::from_secs(1);
/// About the size of an account.
const ACCOUNT_BYTES: u64 = 256;

fn window_of(request: &v1::ListClientsRequest) -> Duration {
    Duration::from_millis(request.window_ms.into())
}

fn check(request: &v1::ListClientsRequest, context: &CallContext) -> Result<(), Failure> {
    let window_ms = request.window_ms;
    let (field, problem) = if ClientGrouping::try_from(request.group_by).is_err() {
        ("group_by", format!("{} is unknown", request.group_by))
    } else if v1::ClientOrder::try_from(request.order).is_err() {
        ("order", format!("{} is unknown", request.order))
    } else if window_ms > MAX_WINDOW_MS {
        ("window_ms", format!("{window_ms} is above {MAX_WINDOW_MS}"))
    } else if window_of(request) > context.left() {
        ("window_ms", format!("{window_ms} is beyond the deadline"))
    } else {
        return Ok(());
    };
    Err(Failure::invalid(field, problem))
}

/// The answers, and the nodes without one.
fn split<T>(
    nodes: Vec<NodeId>,
    results: Vec<Result<T, Failure>>,
) -> (Vec<T>, Vec<v1::UnansweredNode>) {
    let (mut answers, mut unanswered) = (Vec::new(), Vec::new());
    for (node, result) in nodes.into_iter().zip(results) {
        match result {
            Ok(answer) => answers.push(answer),
            Err(failure) => unanswered.push(v1::UnansweredNode {
                node_id: node.0,
                reason: failure.reason_name().to_owned(),
                message: failure.message,
            }),
        }
    }
    (answers, unanswered)
}

impl Operations {
    pub(crate) async fn list_clients(
        &self,
        request: v1::ListClientsRequest,
        context: &CallContext,
    ) -> Result<v1::ListClientsResponse, Failure> {
        check(&request, context)?;
        let nodes = self.nodes_to_ask(request.filter.as_ref())?;
        let asks: Vec<_> = nodes
            .iter()
            .map(|node| self.list_clients_at(*node, &request, context))
            .collect();
        let results = join_all(asks).await;
        let (answers, unanswered) = split(nodes, results);
        let mut all = v1::ListClientsResponse {
            window_ms: request.window_ms,
            ..Default::default()
        };
        let mut total = v1::ClientUsage::default();
        for answer in answers {
            add(&mut total, answer.total.unwrap_or_default());
            all.omitted_rows += answer.omitted_rows;
            all.missing = all.missing.max(answer.missing);
            all.rows.extend(answer.rows);
        }
        if request.group_by() != ClientGrouping::Unspecified {
            all.rows = rows::summed(std::mem::take(&mut all.rows).into_iter());
        }
        self.hide_names(&mut all, context);
        all.omitted_rows += rows::keep_first(&mut all.rows, request.order(), request.limit);
        if !unanswered.is_empty() {
            all.set_missing(Missing::Unavailable);
        }
        (all.total, all.unanswered) = (Some(total), unanswered);
        Ok(all)
    }

    async fn list_clients_at(
        &self,
        node: NodeId,
        request: &v1::ListClientsRequest,
        context: &CallContext,
    ) -> Result<v1::ListClientsResponse, Failure> {
        if node == self.node.node_id() {
            return self.list_own_clients(request.clone()).await;
        }
        self.check_reaches(node)?;
        let context = context.within(window_of(request) + REPORT_TIMEOUT);
        let call = forwarded::list_clients(request);
        self.router.query(node, call, &context).await
    }

    /// This node's part, which still has the names that the caller may not see.
    pub(crate) async fn list_own_clients(
        &self,
        request: v1::ListClientsRequest,
    ) -> Result<v1::ListClientsResponse, Failure> {
        let node = self.node.node_id();
        let _turn = self.listings.try_acquire().map_err(|_| {
            let message = format!("node {node} is making {MAX_LISTINGS} lists of clients already");
            Failure::new(Reason::OverloadedCalls, message)
        })?;
        let selection = Selection::new(request.filter.as_ref(), &self.node.controller())?;
        let mut earlier = None;
        if request.window_ms > 0 {
            let over = sleep(window_of(&request));
            earlier = Some(self.with_clients(|snapshot, _| snapshot).await?);
            tokio::select! {
                biased;
                failure = self.node.stopped() => return Err(failure),
                () = over => {}
            }
        }
        let state = self.node.controller();
        let listed = self.with_clients(move |mut snapshot, now| {
            if let Some(earlier) = &earlier {
                snapshot.subtract(earlier);
            }
            Rows::new(node, now, &request, &state).list(snapshot.into_entries(), &selection)
        });
        listed.await
    }

    /// Works on a snapshot of the accounts: off the runtime's threads, unless they are few.
    async fn with_clients<T: Send + 'static>(
        &self,
        work: impl FnOnce(Snapshot, Instant) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let (clients, now) = (Arc::clone(&self.node.access.clients), Instant::now());
        let bytes = clients.count() as u64 * ACCOUNT_BYTES;
        let work = move || work(clients.snapshot(now), now);
        self.node.compute(bytes, work).await
    }

    /// A right on the cluster alone shows no topic or group.
    fn hide_names(&self, all: &mut v1::ListClientsResponse, context: &CallContext) {
        let access = &self.node.access;
        let sees = |resource: Resource<'_>| access.may(context, Right::Describe, resource);
        let listed = all.rows.len();
        all.rows
            .retain(|row| row.topic.is_empty() || sees(Resource::Topic(&row.topic)));
        if all.rows.len() < listed {
            all.set_missing(Missing::Hidden);
        }
        let names = |row: &v1::ClientRow| {
            row.topics_written.len() + row.topics_read.len() + row.groups.len()
        };
        for row in &mut all.rows {
            let before = names(row);
            row.topics_written.retain(|it| sees(Resource::Topic(it)));
            row.topics_read.retain(|it| sees(Resource::Topic(it)));
            row.groups.retain(|it| sees(Resource::Group(it)));
            let after = names(row);
            row.has_more_names |= after < before;
        }
    }

    pub(crate) async fn disconnect_clients(
        &self,
        request: v1::DisconnectClientsRequest,
        context: &CallContext,
    ) -> Result<v1::DisconnectClientsResponse, Failure> {
        if request.filter.clone().unwrap_or_default() == v1::ClientFilter::default() {
            let problem = "is empty: say whose connections to close";
            return Err(Failure::invalid("filter", problem));
        }
        let nodes = self.nodes_to_ask(request.filter.as_ref())?;
        let asks: Vec<_> = nodes
            .iter()
            .map(|node| self.disconnect_clients_at(*node, &request, context))
            .collect();
        let results = join_all(asks).await;
        let (answers, unanswered) = split(nodes, results);
        let known = answers.iter().filter_map(|answer| answer.disconnected);
        let unknown = unanswered.iter();
        let unknown = unknown.map(|_| Figure::unknown(Missing::Unavailable));
        let disconnected: Figure = known.chain(unknown).sum();
        let closing: u64 = answers.iter().map(|answer| answer.closing).sum();
        let undecided: u64 = answers.iter().map(|answer| answer.undecided).sum();
        // Only now, since a user who is not stored can have connections.
        if let Some(user) = request.filter.as_ref().and_then(|it| it.user.as_deref())
            && unanswered.is_empty()
            && (disconnected.value, closing, undecided) == (Some(0), 0, 0)
        {
            self.node.access.check_known_user(user)?;
        }
        Ok(v1::DisconnectClientsResponse {
            disconnected: Some(disconnected),
            closing,
            unanswered,
            undecided,
        })
    }

    async fn disconnect_clients_at(
        &self,
        node: NodeId,
        request: &v1::DisconnectClientsRequest,
        context: &CallContext,
    ) -> Result<v1::DisconnectClientsResponse, Failure> {
        if node == self.node.node_id() {
            return self.disconnect_own_clients(request, context).await;
        }
        self.check_reaches(node)?;
        let context = context.within(CLOSED_WITHIN + REPORT_TIMEOUT);
        let call = forwarded::disconnect_clients(request);
        self.router.query(node, call, &context).await
    }

    pub(crate) async fn disconnect_own_clients(
        &self,
        request: &v1::DisconnectClientsRequest,
        context: &CallContext,
    ) -> Result<v1::DisconnectClientsResponse, Failure> {
        let selection = Selection::new(request.filter.as_ref(), &self.node.controller())?;
        let tested = self.with_clients(move |snapshot, _| {
            let entries = snapshot.into_entries().into_iter();
            let open = entries.filter_map(|it| Some((selection.matches(&it), it.connection?)));
            Vec::from_iter(open)
        });
        let tested = tested.await?;
        // The caller must get its answer.
        let own = context.principal().and_then(Principal::connection);
        let (mut connections, mut undecided) = (Vec::new(), 0);
        for accounts in tested.chunk_by(|one, other| Arc::ptr_eq(&one.1, &other.1)) {
            let connection = &accounts[0].1;
            match accounts.iter().map(|(matched, _)| *matched).max() {
                _ if own.is_some_and(|own| Arc::ptr_eq(connection, own)) => {}
                Some(Match::Yes) => connections.push(Arc::clone(connection)),
                Some(Match::Maybe) => undecided += 1,
                Some(Match::No) | None => {}
            }
        }
        for connection in &connections {
            connection.cut();
        }
        let (until, mut closed) = (context.within(CLOSED_WITHIN).deadline, 0);
        for connection in &connections {
            closed += u64::from(timeout_at(until, connection.closed()).await.is_ok());
        }
        Ok(v1::DisconnectClientsResponse {
            disconnected: Some(Figure::exact(closed)),
            closing: connections.len() as u64 - closed,
            unanswered: Vec::new(),
            undecided,
        })
    }

    /// Refuses a filter that is invalid, before any node is asked.
    fn nodes_to_ask(&self, filter: Option<&v1::ClientFilter>) -> Result<Vec<NodeId>, Failure> {
        let state = self.node.controller();
        Selection::new(filter, &state)?;
        let mut all = BTreeSet::from_iter(state.nodes.keys().copied());
        all.insert(self.node.node_id());
        match filter.and_then(|filter| filter.node_id).map(NodeId) {
            None => Ok(Vec::from_iter(all)),
            Some(node) if all.contains(&node) => Ok(vec![node]),
            Some(node) => {
                let problem = format!("there is no node {node}");
                Err(Failure::invalid("filter.node_id", problem))
            }
        }
    }

    /// Spares the wait for a node that is down.
    fn check_reaches(&self, node: NodeId) -> Result<(), Failure> {
        if self.node.reaches(node) {
            return Ok(());
        }
        let message = format!("node {node} is down or cut off");
        Err(Failure::new(Reason::PeerUnreachable, message))
    }
}
