//! Links: copies topics from another cluster, and switches over to them. `docs/mirroring.md` has the rules.
//!
//! ```text
//! each partition's leader:  copier ─▶ Raft log
//! the controller's leader:  link_task ─▶ sync, checkpoint      verify ─▶ switch
//! any node:                 admin, status, preview, move_group
//! all of them:              verdict
//! ```

mod access;
mod admin;
mod checkpoint;
mod copier;
mod erasures;
mod follow_groups;
mod groups;
mod link_task;
pub mod link_view;
mod move_group;
mod old_format;
mod peak;
mod plan;
mod preview;
mod small_batches;
mod source_groups;
mod sources;
mod standby;
mod status;
mod switch;
mod sync;
mod taken_names;
mod transactions;
mod translate;
mod verdict;
mod verify;
mod visible;
mod walk;

pub use super::local::mirror_board::{LinkNotes, MirrorReport, Progress};
pub use switch::SealedEnd;

pub(crate) use verdict::problems;

use super::{
    Base, CONTROLLER,
    control::Control,
    coordinator::{Coordinator, StoreMode},
    disk_guard::DiskGuard,
    fetch::Fetch,
    local::LocalNode,
    produce::Produce,
    queues::Queues,
    routing::{Router, lookup::Found},
    schemas::Schemas,
};
use imprint_mirror::{Reader, Seams};
use imprint_node_base::{
    config::keys, failure::Failure, permits::Budget, request::CallContext, support::btree,
};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::{
        Halt,
        links::check_patterns,
        matches, matches_any, refused,
        topics::{DoubtMirror, MirrorName},
    },
};
use imprint_proto::{ids::GroupId, kafka::FetchedLimits, v1};
use imprint_raft::seams::{Clock, Entropy, Net};
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio_util::task::AbortOnDropHandle;

/// Bounds how long a new leader takes to start its copier or link task.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);
/// The timeout of this node's own calls to other nodes.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a link's periodic reads from its source.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_REASON_BYTES: usize = 1000;

/// Serves `imprint.v1.MirrorService`, and runs the links.
pub struct Mirrors {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    control: Arc<Control>,
    produce: Arc<Produce>,
    fetch: Arc<Fetch>,
    disks: Arc<DiskGuard>,
    coordinator: Arc<Coordinator>,
    queues: Arc<Queues>,
    schemas: Arc<Schemas>,
    registry_syncs: standby::RegistrySyncs,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    /// Set before the node serves.
    seams: OnceLock<Seams>,
    sources: sources::Sources,
    /// Bounds the batches that wait to be appended, so that a backlog leaves most of the node's budget to its producers.
    budget: Arc<Budget>,
    verifications: verify::Jobs,
    /// Held while a checkpoint or a promotion stores offsets. A deleted copy leaves no order, so an older read could bring it back.
    storing: tokio::sync::Mutex<()>,
}

pub(super) struct Services<'a> {
    pub produce: &'a Arc<Produce>,
    pub fetch: &'a Arc<Fetch>,
    pub disks: &'a Arc<DiskGuard>,
    pub coordinator: &'a Arc<Coordinator>,
    pub queues: &'a Arc<Queues>,
    pub schemas: &'a Arc<Schemas>,
}

fn node_context() -> CallContext {
    CallContext::node(CALL_TIMEOUT)
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

impl Mirrors {
    pub(super) fn new(base: &Base<'_>, services: &Services<'_>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(base.node),
            router: Arc::clone(base.router),
            control: Arc::clone(base.control),
            produce: Arc::clone(services.produce),
            fetch: Arc::clone(services.fetch),
            disks: Arc::clone(services.disks),
            coordinator: Arc::clone(services.coordinator),
            queues: Arc::clone(services.queues),
            schemas: Arc::clone(services.schemas),
            registry_syncs: standby::RegistrySyncs::default(),
            clock: Arc::clone(&base.parts.clock),
            entropy: Arc::clone(&base.parts.entropy),
            seams: OnceLock::new(),
            sources: sources::Sources::default(),
            budget: Budget::new(base.parts.limits.node_bytes / 4),
            verifications: verify::Jobs::default(),
            storing: Default::default(),
        })
    }

    pub fn connect_through(&self, net: &Arc<dyn Net>) {
        let (net, clock, entropy) = (
            Arc::clone(net),
            Arc::clone(&self.clock),
            Arc::clone(&self.entropy),
        );
        self.seams.get_or_init(|| Seams {
            net,
            clock,
            entropy,
        });
    }

    /// Runs a copier for each mirror's partition that this node leads, and while it leads the controller, a task for each link.
    pub async fn run(self: Arc<Self>) {
        let (mut states, mut stopping) = (self.node.controller.clone(), self.node.stopping());
        let (mut copiers, mut link_tasks) = (BTreeMap::new(), BTreeMap::new());
        let _jobs_end_with_the_node = self.verifications.guard();
        let reconcile = async {
            loop {
                let state = Arc::clone(&states.borrow_and_update());
                self.reconcile_copiers(&state, &mut copiers);
                self.reconcile_link_tasks(&state, &mut link_tasks);
                self.sources.retain(&state);
                match state.sections.mirrors.links.is_empty() {
                    true if states.changed().await.is_err() => return,
                    true => {}
                    false => tokio::time::sleep(RECONCILE_INTERVAL).await,
                }
            }
        };
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => {}
            () = reconcile => {}
            () = self.run_standbys() => {}
            () = self.copy_last_looks() => {}
        }
        // The copiers end by themselves, once their proposals are decided.
        std::future::pending::<()>().await;
    }

    fn reconcile_copiers(
        self: &Arc<Self>,
        state: &ControllerState,
        copiers: &mut BTreeMap<u64, AbortOnDropHandle<()>>,
    ) {
        copiers.retain(|_, copier| !copier.is_finished());
        let mut led = Vec::new();
        for (name, mirror) in state
            .sections
            .mirrors
            .topics
            .iter()
            .filter(|(_, mirror)| !mirror.is_promoted())
        {
            let topic = &state.topics[name];
            for (index, partition) in (0..).zip(&topic.partitions) {
                let id = partition.partition_id;
                if !copiers.contains_key(&id) && self.node.led_replica(GroupId(id)).is_none() {
                    continue;
                }
                let slot = self.node.mirrors.slot(id);
                if mirror.follows() && !copiers.contains_key(&id) {
                    let copy = copier::run(
                        Arc::clone(self),
                        Found {
                            topic: Arc::clone(topic),
                            index,
                        },
                        Arc::clone(&slot),
                    );
                    copiers.insert(id, AbortOnDropHandle::new(tokio::spawn(copy)));
                }
                led.push(slot);
            }
        }
        self.node.mirrors.drop_unused_slots();
    }

    /// Links are told apart by their producer ids, since a name can be used again.
    fn reconcile_link_tasks(
        self: &Arc<Self>,
        state: &ControllerState,
        link_tasks: &mut BTreeMap<u64, AbortOnDropHandle<()>>,
    ) {
        let links = state
            .sections
            .mirrors
            .links
            .iter()
            .filter(|_| self.node.led_replica(CONTROLLER).is_some());
        let links = btree::map(links.map(|(name, link)| (link.first_producer_id, name)));
        link_tasks.retain(|id, task| links.contains_key(id) && !task.is_finished());
        self.node
            .mirrors
            .retain_links(state, |name| links.values().any(|link| *link == name));
        for (id, name) in links {
            let spawn = || {
                AbortOnDropHandle::new(tokio::spawn(link_task::run(Arc::clone(self), name.clone())))
            };
            link_tasks.entry(id).or_insert_with(spawn);
        }
    }

    /// The controller's state, with every change that was committed before the call.
    async fn fresh_state(&self, context: &CallContext) -> Result<Arc<ControllerState>, Failure> {
        self.node.check_not_stopping()?;
        self.node.check_formed()?;
        self.router.catch_up_with_controller(context).await?;
        Ok(self.node.controller())
    }

    fn max_inflated_bytes(&self) -> u64 {
        self.node.settings.get(keys::LIMITS_MAX_INFLATED_BYTES)
    }

    fn fetched_limits(&self) -> FetchedLimits {
        FetchedLimits::new(
            self.node.batch_sizes().ceiling.for_dead_letter().bytes,
            self.max_inflated_bytes(),
        )
    }

    /// A reader of a mirror's partition at the source.
    async fn reader_of(&self, name: &MirrorName, index: u32) -> Result<Box<dyn Reader>, Failure> {
        let state = self.node.controller();
        let mirror = name.find(&state)?;
        let spec = &state.sections.mirrors.link(&mirror.link)?.spec;
        let client = self.client_of(&mirror.link, &spec.source).await?;
        Ok(client.reader(spec, mirror, &name.name, index))
    }

    async fn halt(
        &self,
        mirror: &MirrorName,
        mut reason: String,
        is_final: bool,
    ) -> Result<(), Failure> {
        reason.truncate(reason.floor_char_boundary(MAX_REASON_BYTES));
        tracing::warn!(topic = mirror.name, ?reason, "halting a mirror");
        self.doubt(mirror, Some(Halt { reason, is_final })).await
    }

    async fn suspect(&self, mirror: &MirrorName, reason: &str) -> Result<(), Failure> {
        tracing::warn!(topic = mirror.name, reason, "a mirror is suspect");
        self.doubt(mirror, None).await
    }

    async fn doubt(&self, mirror: &MirrorName, halt: Option<Halt>) -> Result<(), Failure> {
        let mirror = mirror.clone();
        let doubt = DoubtMirror { mirror, halt };
        self.control.mutate(doubt, &node_context()).await.map(drop)
    }
}

/// The mirrors of a selection, promoted or not. Each pattern must match one.
fn select(
    state: &ControllerState,
    selection: Option<&v1::MirrorSelection>,
) -> Result<Vec<MirrorName>, Failure> {
    let v1::MirrorSelection {
        link,
        topics: patterns,
        only,
    } = selection.cloned().unwrap_or_default();
    let mirrors = &state.sections.mirrors;
    check_patterns("mirrors.topics", &patterns)?;
    if !link.is_empty() {
        mirrors.link(&link)?;
    }
    let of_link = mirrors
        .topics
        .iter()
        .filter(|(_, mirror)| !mirror.link.is_empty() && (link.is_empty() || mirror.link == link));
    let mut selected = Vec::from_iter(of_link.map(MirrorName::of));
    if let Some(pattern) = patterns
        .iter()
        .find(|pattern| !selected.iter().any(|one| matches(pattern, &one.name)))
    {
        return Err(refused(format!(
            "no mirror matches {pattern:?}; `imprint mirror status` lists them"
        )));
    }
    selected.retain(|one| patterns.is_empty() || matches_any(&patterns, &one.name));
    if let Some(only) = only {
        let ids = btree::set(only.topic_ids);
        selected.retain(|one| ids.contains(&one.topic_id));
        if selected.len() < ids.len() {
            return Err(refused(
                "a mirror was deleted or created again since it was listed",
            ));
        }
    }
    Ok(selected)
}

/// The link of a selection, and those of its mirrors that are not promoted.
fn select_of_one_link(
    state: &ControllerState,
    selection: Option<&v1::MirrorSelection>,
) -> Result<(String, Vec<MirrorName>), Failure> {
    let mut selected = select(state, selection)?;
    let link_of = |one: &MirrorName| &state.sections.mirrors.topics[&one.name].link;
    let link = selected
        .first()
        .map(link_of)
        .ok_or_else(|| refused("there is no mirror"))?
        .clone();
    if let Some(other) = selected.iter().map(link_of).find(|other| **other != link) {
        return Err(refused(format!(
            "the mirrors are of links {link:?} and {other:?}; choose one with --link"
        )));
    }
    selected.retain(|one| !state.sections.mirrors.topics[&one.name].is_promoted());
    Ok((link, selected))
}

fn names(mirrors: &[MirrorName]) -> Vec<String> {
    mirrors.iter().map(|one| one.name.clone()).collect()
}

fn contains_topic(sorted: &[MirrorName], topic: &str) -> bool {
    sorted.binary_search_by_key(&topic, |one| &one.name).is_ok()
}
