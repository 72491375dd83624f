//! Reconciles local replicas with the controller's state: opens those assigned to this node, and removes those that
//! were moved away or whose topic was deleted.
//!
//! Why is removal safe while a restarted node replays an old state? A replica is removed only if its id, or that of its
//! Raft group, was allocated and is in no topic. Ids are never reused, so that stays true.
//!
//! Creation is not: an old state may assign a replica that this node has since removed, and it would return without its
//! votes and entries. So a replica is created only after this node has caught up with the controller once. From then on
//! its state never goes back.
//!
//! [`plan`] is a pure function; its actions are retried until they succeed.

mod opens;
mod removals;

use crate::{CONTROLLER, Core, replicated::InternalTopic};
use imprint_node_base::{request::CallContext, support::btree, version::REPLICATION_COMPRESSION};
use imprint_node_state::{
    backend::{LogState, OpenReplica, ReplicaError, Replicas},
    controller::{ControllerState, PartitionRecord, TopicRecord},
};
use imprint_proto::ids::{GroupId, NodeId, ReplicaId};
use imprint_proto::pacing::Backoff;
use imprint_raft::consensus::{Machine, NoMachine};
use opens::Opens;
use removals::Removals;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::Instant;

/// The pause after a pass that failed. It doubles only once it has passed, since a burst of state changes also causes passes.
const RETRY: Backoff = Backoff::from_millis(1_000, 60_000);
/// A replica that was closed for a repair and then did not open is missed after this long.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// A restarted node that knows of later entries waits this long for them before it acts on an
/// older state; acting earlier is only wasteful.
const REPLAY_PATIENCE: Duration = Duration::from_secs(1);
/// One attempt to catch up with the controller, and the pause before the next.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const CATCH_UP_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// How a pass over the state ended.
enum Pass {
    Done,
    Failed,
    /// A replica is to be created, and the state may be outdated.
    NeedsCurrentState,
    /// No replica was looked at, and the next look is due after this long.
    Skipped(Duration),
}

/// A state for which a pass found nothing to do. Most changes of the metadata touch no replica, and so need no further pass.
struct Settled {
    state: Arc<ControllerState>,
    until: Instant,
}

impl Settled {
    /// The time until a pass over `state` is due, or `None` if it is due now.
    fn time_left(&self, state: &ControllerState, now: Instant) -> Option<Duration> {
        (now < self.until && self.state.has_same_replicas(state)).then(|| self.until - now)
    }
}

/// What is to be done.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub open: Vec<OpenReplica>,
    pub remove: Vec<GroupId>,
}

/// What a node has, and what it sees of the others.
pub struct Present<'a> {
    pub node: NodeId,
    pub open: &'a [GroupId],
    /// Groups with something stored, open or not.
    pub stored: &'a [GroupId],
    /// For topics from before theirs were written out.
    pub segment_bytes: u64,
    pub is_alive: &'a (dyn Fn(NodeId) -> bool + Sync),
}

/// Compares what the state gives to a node with what it has.
///
/// The first living replica of a new partition founds its group. Nodes may disagree on who that is;
/// all of them would write the same.
pub fn plan(state: &ControllerState, present: &Present<'_>) -> Plan {
    let Present {
        node,
        open,
        stored,
        segment_bytes,
        is_alive,
    } = *present;
    let is_open = btree::set(open.iter().copied());
    let held = btree::set(open.iter().chain(stored).copied());
    let mut to_open = Vec::new();
    for (topic, partition) in state.partitions() {
        let group = GroupId(partition.partition_id);
        let Some(own) = partition.replica_on(node.0) else {
            continue;
        };
        if is_open.contains(&group) {
            continue;
        }
        let members = partition.replicas.iter().map(|replica| {
            let node = NodeId(replica.node_id);
            let address = state.peer_address(node).unwrap_or_default();
            (ReplicaId(replica.replica_id), (node, address))
        });
        let first = partition
            .replicas
            .iter()
            .find(|replica| is_alive(NodeId(replica.node_id)));
        to_open.push(OpenReplica {
            group,
            replica: ReplicaId(own.replica_id),
            members: members.collect(),
            preferred: first.is_some_and(|first| first.node_id == node.0),
            roll: topic.first_roll(segment_bytes),
            state: match topic.is_internal() {
                true => LogState::Groups,
                false => LogState::Messages,
            },
        });
    }
    let was_deleted = state.deleted_groups();
    Plan {
        open: to_open,
        remove: held
            .into_iter()
            .filter(|group| was_deleted(*group))
            .collect(),
    }
}

/// Follows the state until the node stops taking calls. `segment_bytes` is for topics
/// from before theirs were written out.
pub async fn run(core: Arc<Core>, segment_bytes: u64) {
    wait_replayed(&core).await;
    let mut states = core.parts.controller.clone();
    let mut stopping = core.stopping();
    let (mut failed_pauses, mut removals) = (0_u32, Removals::new(&core));
    let mut opens = Opens::default();
    let mut may_create = false;
    let mut settled: Option<Settled> = None;
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let pass = apply(
            &core,
            &state,
            (&mut opens, &mut removals, &mut settled),
            segment_bytes,
            may_create,
        )
        .await;
        let has_failed = matches!(pass, Pass::Failed);
        let retry = match pass {
            Pass::Done => {
                failed_pauses = 0;
                LOOK_AGAIN_AFTER
            }
            Pass::Skipped(left) => left,
            Pass::Failed => RETRY.after(failed_pauses),
            Pass::NeedsCurrentState => {
                let context = CallContext::node(CATCH_UP_TIMEOUT);
                may_create = Box::pin(core.catch_up_with_controller(&context))
                    .await
                    .is_ok();
                match may_create {
                    true => Duration::ZERO,
                    false => CATCH_UP_AGAIN_AFTER,
                }
            }
        };
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => return,
            changed = states.changed() => if changed.is_err() { return },
            () = removals.late_success() => {}
            () = opens.late_end() => {}
            () = tokio::time::sleep(retry) => failed_pauses += u32::from(has_failed),
        }
    }
}

async fn wait_replayed(core: &Core) {
    let Some(replica) = core.parts.replicas.get(CONTROLLER) else {
        return;
    };
    let end = replica.offsets().end;
    let mut commit = replica.watch_commit();
    let replayed = commit.wait_for(|commit| *commit >= end);
    // Without a majority the rest may never come; what is known must be served all the same.
    let _ = tokio::time::timeout_at(Instant::now() + REPLAY_PATIENCE, replayed).await;
}

async fn apply(
    core: &Arc<Core>,
    state: &Arc<ControllerState>,
    (opens, removals, settled): (&mut Opens, &mut Removals, &mut Option<Settled>),
    segment_bytes: u64,
    may_create: bool,
) -> Pass {
    // First of all: a replica that is opened below must not hear a volume that was retired before it was made.
    if let Err(error) = core.parts.cluster.follow_members(state).await {
        tracing::error!(%error, "could not persist the members and their volumes");
        return Pass::Failed;
    }
    let active = state.versions.active();
    if let Err(error) = core.parts.cluster.note_versions(active, active).await {
        tracing::error!(%error, "could not persist the logical version");
        return Pass::Failed;
    }
    if !state.versions.is_served() {
        return Pass::Done;
    }
    let compress = state.versions.is_on(REPLICATION_COMPRESSION);
    core.parts.peers.compress_replication(compress);
    if let Some(last) = settled.as_ref()
        && let Some(left) = last.time_left(state, Instant::now())
    {
        return Pass::Skipped(left);
    }
    *settled = None;
    let replicas = &core.parts.replicas;
    let partitions = btree::map(
        state
            .partitions()
            .map(|(topic, partition)| (partition.partition_id, (topic, partition))),
    );
    // Groups whose stored replica is not the one in this state, which is older or could not remove it.
    let (mut occupied, mut moved_away) = (BTreeSet::new(), Vec::new());
    for (group, replica) in replicas.replica_ids() {
        let Some((_, partition)) = partitions.get(&group) else {
            continue;
        };
        if partition
            .replicas
            .iter()
            .any(|one| one.replica_id == replica)
        {
            reassign(replicas.as_ref(), partition);
        } else if state.was_moved_away(partition, replica) {
            moved_away.push(GroupId(group));
        } else {
            occupied.insert(GroupId(group));
        }
    }
    let has_moved = !moved_away.is_empty();
    occupied.extend(removals.remove(moved_away).await);
    let present = Present {
        node: core.node_id(),
        open: &replicas.open_groups(),
        stored: &replicas.stored_groups(),
        segment_bytes,
        is_alive: &|node| core.node.is_alive(node),
    };
    let mut plan = plan(state, &present);
    plan.open
        .retain(|replica| !occupied.contains(&replica.group));
    // A replica that waits to be opened on a new volume has stored nothing.
    let (down, was_deleted) = (replicas.down().into_iter(), state.deleted_groups());
    plan.remove.extend(
        down.map(|one| one.group)
            .filter(|group| was_deleted(*group)),
    );
    let is_idle = !has_moved && plan.open.is_empty() && plan.remove.is_empty();
    let wanted = plan.open.len();
    if !may_create {
        let stored = btree::set(present.stored);
        plan.open.retain(|replica| stored.contains(&replica.group));
    }
    let is_deferred = plan.open.len() < wanted;
    let clean = removals.remove(plan.remove).await.is_empty() && occupied.is_empty();
    core.forget_remote(was_deleted);
    let open = |replica: OpenReplica| {
        let (topic, partition) = partitions[&replica.group.0];
        let (core, state, topic, partition) = (
            Arc::clone(core),
            Arc::clone(state),
            Arc::clone(topic),
            partition.clone(),
        );
        async move { open(&core, &state, (&topic, &partition), replica).await }
    };
    let opened = opens.open_all(&core.node, plan.open, open).await;
    if is_deferred {
        return Pass::NeedsCurrentState;
    }
    core.health.note_opened();
    if !clean || !opened {
        return Pass::Failed;
    }
    *settled = is_idle.then(|| Settled {
        state: Arc::clone(state),
        until: Instant::now() + LOOK_AGAIN_AFTER,
    });
    Pass::Done
}

fn reassign(replicas: &dyn Replicas, partition: &PartitionRecord) {
    let nodes = partition
        .replicas
        .iter()
        .map(|one| (one.replica_id, NodeId(one.node_id)));
    replicas.reassign(GroupId(partition.partition_id), nodes.collect());
}

/// Only the replicas that a partition was created with may initialize its Raft group. All later ones join it.
async fn open(
    core: &Core,
    state: &ControllerState,
    (topic, partition): (&TopicRecord, &PartitionRecord),
    mut replica: OpenReplica,
) -> bool {
    let (replicas, node, group) = (
        core.parts.replicas.as_ref(),
        core.node_id().0,
        replica.group,
    );
    if let Some(offset) = state.sections.restore.first_offsets.get(&group.0) {
        replicas.set_first_offset(group, *offset);
    }
    // A node can fall sick after the plan, since a wide topic takes long to open.
    let mut nodes = partition.replicas.iter().map(|one| one.node_id);
    if let Some(first) = nodes.find(|id| core.node.is_fit(NodeId(*id))) {
        replica.preferred = first == node;
    }
    let is_added = state.is_adding(partition, node);
    let opening = async {
        let machine = machine_of(core, topic, group)?;
        if !is_added && !state.sections.moves.moved.contains(&group.0) {
            replica
                .members
                .retain(|_, (at, _)| !state.is_adding(partition, at.0));
            return replicas.open(replica, machine).await;
        }
        let first_new = state.sections.roster.replaced_at.get(&node);
        if first_new.map_or(is_added, |first| replica.replica.0 >= *first) {
            replicas.skip_renewal(group).await?;
        }
        replicas.join(replica, machine).await
    };
    let opened = opening.await;
    reassign(replicas, partition);
    match opened {
        Ok(()) => true,
        Err(error) => {
            tracing::error!(group = group.0, %error, "could not open a partition's replica");
            false
        }
    }
}

fn machine_of(
    core: &Core,
    topic: &TopicRecord,
    group: GroupId,
) -> Result<Box<dyn Machine>, ReplicaError> {
    match InternalTopic::named(&topic.name) {
        Some(internal) => Ok((internal.machine)(&core.parts.shards.hosted, group)),
        None if topic.is_internal() => Err(ReplicaError(format!(
            "this binary has no state machine for topic {:?}",
            topic.name
        ))),
        None => Ok(Box::new(NoMachine)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::with_topic;
    use imprint_node_state::controller::Command;

    fn plan_with(state: &ControllerState, open: &[GroupId], stored: &[GroupId]) -> Plan {
        let present = Present {
            node: NodeId(1),
            open,
            stored,
            segment_bytes: 7,
            is_alive: &|node| node != NodeId(3),
        };
        plan(state, &present)
    }

    #[test]
    fn opens_what_is_placed_here() {
        let state = with_topic(3, 2);
        let all = plan_with(&state, &[], &[]);
        assert_eq!(all.open.len(), 2);
        assert!(all.remove.is_empty());
        let first = &all.open[0];
        assert_eq!(first.members.len(), 2);
        assert_eq!(first.members[&first.replica], (NodeId(1), "n1:7461".into()));
        assert_eq!(first.roll.segment_bytes, 1 << 20);
        assert!(first.preferred);
        let rest = plan_with(&state, &[first.group], &[]);
        assert_eq!(rest.open, all.open[1..]);
    }

    #[test]
    fn a_pass_is_due_when_replicas_change_or_time_is_up() {
        let (state, now) = (with_topic(3, 2), Instant::now());
        let settled = Settled {
            state: Arc::new(state.clone()),
            until: now + LOOK_AGAIN_AFTER,
        };
        assert_eq!(settled.time_left(&state, now), Some(LOOK_AGAIN_AFTER));
        assert_eq!(settled.time_left(&state, settled.until), None);
        let is_due_after = |change: fn(&mut TopicRecord)| {
            let mut later = state.clone();
            change(Arc::make_mut(later.topics.get_mut("t").unwrap()));
            settled.time_left(&later, now).is_none()
        };
        assert!(!is_due_after(|topic| topic.settings.clear()));
        assert!(is_due_after(|topic| topic.partitions[2]
            .replicas
            .truncate(1)));
        let mut deleted = state.clone();
        deleted.apply(Command::DeleteTopic { name: "t".into() });
        assert_eq!(settled.time_left(&deleted, now), None);
        // A topic can come and go between two passes.
        assert!(!deleted.has_same_replicas(&ControllerState::default()));
    }

    #[test]
    fn removes_only_what_was_deleted_for_good() {
        let mut state = with_topic(3, 2);
        let open = [GroupId(0), GroupId(1), GroupId(9)];
        assert_eq!(plan_with(&state, &open, &[]).remove, []);
        state.apply(Command::DeleteTopic { name: "t".into() });
        let gone = plan_with(&state, &open, &[GroupId(2)]);
        assert_eq!(gone.remove, [GroupId(1), GroupId(2)]);
        let empty = ControllerState::default();
        assert_eq!(plan_with(&empty, &open, &[]), Plan::default());
    }
}
