//! The loops behind [`crate::operations`]: sampling, rack registration, drain, and leader balance.

use crate::{CONTROLLER, Core, operations::tracker::SAMPLE_EVERY};
use imprint_node_base::{config::keys, request::CallContext};
use imprint_node_state::controller::maintenance::SetRack;
use imprint_raft::timers;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// The longest round of transfers; later ones would rest on an outdated survey.
const ROUND: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Runs until the node stops.
pub(crate) async fn run(core: Arc<Core>) {
    let mut stopping = core.stopping();
    let loops = async {
        tokio::join!(
            sample(&core),
            register_rack(&core),
            drain(&core),
            balance(&core)
        )
    };
    tokio::select! {
        biased;
        _ = stopping.wait_for(|stopping| *stopping) => {}
        _ = Box::pin(loops) => {}
    }
}

fn context() -> CallContext {
    CallContext::node(ROUND)
}

async fn sample(core: &Core) {
    loop {
        let (peers, before) = (&core.parts.peers, Instant::now());
        timers::pause(SAMPLE_EVERY).await;
        // A process that stood still has noticed nothing, while its peers replaced its leaders.
        let stood_still = before.elapsed() > SAMPLE_EVERY + peers.liveness_timeout() * 2;
        if stood_still || peers.is_unsteady() {
            core.operations.quiet.lock().note_trouble(Instant::now());
        }
        core.operations.tracker.sample().await;
        let state = core.controller();
        core.metrics()
            .traffic
            .retain(&state.topics.values().map(|topic| topic.topic_id).collect());
    }
}

async fn register_rack(core: &Core) {
    let (own, rack) = (core.node_id(), core.node.settings.get(keys::RACK));
    let mut states = core.parts.controller.clone();
    loop {
        let differs = states
            .wait_for(|state| state.nodes.contains_key(&own) && state.rack(own) != rack.as_deref());
        if differs.await.is_err() {
            return;
        }
        let set = SetRack {
            node_id: own.0,
            rack: rack.clone(),
        };
        if let Err(failure) = core.control.mutate(set, &context()).await {
            tracing::debug!(%failure, "could not register the rack yet");
        }
        sleep(RETRY_AFTER).await;
    }
}

async fn drain(core: &Core) {
    let mut states = core.parts.controller.clone();
    while states
        .wait_for(|state| {
            state.is_drained(core.node_id()) || state.is_hidden_from_kafka(core.node_id())
        })
        .await
        .is_ok()
    {
        core.operations.shed_leaders(&context()).await;
        sleep(RETRY_AFTER).await;
    }
}

/// Only the controller's leader balances, so that no two plans compete.
async fn balance(core: &Core) {
    let mut fit = BTreeSet::new();
    loop {
        sleep(core.node.settings.get(keys::BALANCE_INTERVAL)).await;
        let leads = core.node.led_replica(CONTROLLER).is_some();
        let state = core.controller();
        if leads && !state.sections.placement.leader_balance_off {
            fit = core.operations.balance_leaders(&fit, &context()).await;
        } else {
            fit.clear();
        }
    }
}
