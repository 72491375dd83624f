//! Drives logical version upgrades: the controller's leader proposes and activates a version, and every node persists
//! it.

use crate::{CONTROLLER, Core};
use imprint_node_base::{request::CallContext, version::FIRST};
use imprint_node_state::controller::{
    Verdict,
    version_step::{self, MemberVersions},
};
use imprint_proto::ids::NodeId;
use imprint_raft::timers;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Between two looks; the state's changes, and what other nodes say anew, are looked at at once.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The same while a new cluster is not ready: a change of liveness or of the leader wakes nobody.
const LOOK_EVERY_AT_FIRST: Duration = Duration::from_millis(50);
/// One try to give a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// Until the node stops.
pub async fn run(core: Arc<Core>) {
    let mut states = core.parts.controller.clone();
    let (mut stopping, mut told) = (core.stopping(), None);
    loop {
        let is_in_use = states.borrow_and_update().has_had_user_topics();
        look(&core).await;
        let waits = core.control.why_not_served().filter(|_| is_in_use);
        let waits = core.control.outdated_peer().or(waits);
        if let Some(reason) = waits.as_ref().filter(|_| waits != told) {
            tracing::warn!(%reason, "no client is served");
        }
        told = waits;
        let pause = match core.control.pending_initial_version() {
            Some(_) => LOOK_EVERY_AT_FIRST,
            None => LOOK_EVERY,
        };
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => return,
            changed = states.changed() => if changed.is_err() { return },
            () = core.parts.versions.news.notified() => {}
            () = timers::pause(pause) => {}
        }
    }
}

async fn look(core: &Core) {
    let board = &core.parts.versions;
    let controller = core.parts.replicas.get(CONTROLLER);
    let (state, members) = (core.controller(), members(core));
    let leads = controller
        .as_ref()
        .is_some_and(|replica| replica.is_leader());
    let wanted = version_step::wanted(&state, &members).filter(|_| leads);
    board.want(wanted.unwrap_or(FIRST));
    let leader = controller.and_then(|replica| replica.leader());
    if let Some(leader) = leader {
        note(core, board.wanted_by(core.node_id(), leader)).await;
    }
    let command = version_step::next(&state, &members).filter(|_| leads);
    let Some(command) = command else {
        return;
    };
    let context = CallContext::node(COMMAND_TIMEOUT);
    match core.control.command(&command, &context).await {
        Ok(answer) if answer.verdict == Verdict::Done => {
            tracing::info!(?command, "activated a new logical version");
        }
        // Somebody else was faster, or the leader changed: the next look sees.
        Ok(answer) => {
            tracing::debug!(reason = %answer.reason, "the logical version was not activated")
        }
        Err(failure) => tracing::debug!(%failure, "the logical version was not activated"),
    }
}

/// Notes what the controller's leader wants, if this node runs it.
async fn note(core: &Core, wanted: u32) {
    let board = &core.parts.versions;
    let own = board.own();
    if wanted <= own.noted || wanted > own.latest {
        return;
    }
    let noted = core
        .parts
        .cluster
        .note_versions(board.active(), wanted)
        .await;
    if let Err(error) = noted {
        tracing::warn!(%error, "could not persist the logical version");
    }
}

/// Every member as this node sees it: the founders and all registered nodes.
pub fn members(core: &Core) -> BTreeMap<NodeId, MemberVersions> {
    core.control.members()
}
