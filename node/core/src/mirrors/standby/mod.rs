//! A link that also follows an Imprint source's schemas, users, rights and queue settings. `docs/standby.md` has the rules.
//!
//! The controller's leader runs a [`Round`] for each such link, every `mirror.interval` and before a promotion. Copiers also sync the
//! registry, before they append. Each change needs the rights of the link's *owner*, the user who chose what it follows.
//! The [`defaults`] have no owner: like topics and offsets, they come with the link itself.

mod defaults;
mod queues;
mod registry;
mod round;
mod scope;
mod subjects;
mod users;

pub(super) use registry::RegistrySyncs;
pub(super) use round::{is_needed, spares_users};

use super::{Mirrors, RECONCILE_INTERVAL, node_context, sources::SourceClient};
use crate::CONTROLLER;
use imprint_client::Client;
use imprint_node_base::{access::Principal, config::keys, failure::Failure, request::CallContext};
use imprint_node_state::{
    controller::{
        ControllerState,
        mirrors::{LinkSpec, refused},
        standby::{EndFollowing, FollowSpec, SetFollowing},
    },
    schemas::READWRITE,
};
use imprint_proto::v1;
use round::Round;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

fn imprint_client(client: &SourceClient) -> Result<&Client, Failure> {
    let problem = "only a link from Imprint can follow schemas, users or queues";
    client
        .source
        .imprint()
        .ok_or_else(|| Failure::invalid("following", problem))
}

/// The topic ids of a link's mirrors.
fn mirror_ids(state: &ControllerState, link_id: u64) -> Vec<u64> {
    let mirrors = state.sections.mirrors.topics.values();
    let of_link = mirrors.filter(|mirror| mirror.first_producer_id == link_id);
    of_link.map(|mirror| mirror.topic_id).collect()
}

impl Mirrors {
    /// Checks what a link is to follow, before anything is changed. The link need not exist yet.
    pub(super) async fn plan_following(
        &self,
        (name, link): (&str, &LinkSpec),
        wanted: Option<v1::LinkFollowing>,
        context: &CallContext,
    ) -> Result<Option<SetFollowing>, Failure> {
        let Some(wanted) = wanted else {
            return Ok(None);
        };
        scope::check_names(&wanted.names)?;
        let spec = FollowSpec {
            schemas: wanted.schemas,
            users: wanted.users,
            queues: wanted.queues,
            all_resources: wanted.all_resources,
            names: wanted.names,
            owner: context.principal().and_then(Principal::to_stored),
            is_default: false,
        };
        let (set, state) = (
            SetFollowing {
                link: name.to_owned(),
                spec,
            },
            self.node.controller(),
        );
        set.check(&state)?;
        if !set.spec.is_empty() {
            let client = self.new_client(&link.source).await?;
            let client = imprint_client(&client)?;
            if set.spec.schemas && state.registry_link().is_none() {
                Box::pin(self.check_registry_fits(client, link)).await?;
            }
        }
        Ok(Some(set))
    }

    pub(super) async fn set_following(
        &self,
        planned: Option<SetFollowing>,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let Some(set) = planned else {
            return Ok(());
        };
        let follows_schemas = set.spec.schemas;
        self.control.mutate(set, context).await?;
        if follows_schemas {
            Box::pin(self.lock_registry(context)).await?;
        }
        Ok(())
    }

    /// While this node leads the controller, runs the rounds of each link. A task starts anew when its link is to follow something else.
    pub(super) async fn run_standbys(self: &Arc<Self>) {
        let mut states = self.node.controller.clone();
        let mut tasks = BTreeMap::<u64, (FollowSpec, AbortOnDropHandle<()>)>::new();
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            let leads = self.node.led_replica(CONTROLLER).is_some();
            tasks.retain(|id, (spec, task)| {
                leads
                    && !task.is_finished()
                    && state.following(*id).is_some_and(|one| one.spec == *spec)
            });
            if leads {
                for (id, following) in state.active_followings() {
                    tasks.entry(id).or_insert_with(|| {
                        let task = tokio::spawn(Arc::clone(self).run_rounds(id));
                        (following.spec.clone(), AbortOnDropHandle::new(task))
                    });
                }
                Box::pin(self.end_followings(&node_context())).await;
            }
            match state.sections.standby.links.is_empty() {
                true if states.changed().await.is_err() => return,
                true => {}
                false => sleep(RECONCILE_INTERVAL).await,
            }
        }
    }

    /// A new mirror gets its rights without waiting for the interval.
    async fn run_rounds(self: Arc<Self>, link_id: u64) {
        let interval: Duration = self.node.settings.get(keys::MIRROR_INTERVAL);
        loop {
            let mirrors = mirror_ids(&self.node.controller(), link_id);
            if let Err(failure) = Box::pin(self.follow(link_id)).await {
                tracing::debug!(%failure, "a standby's round was not completed");
            }
            let next = Instant::now() + interval;
            sleep(RECONCILE_INTERVAL).await;
            while Instant::now() < next && mirror_ids(&self.node.controller(), link_id) == mirrors {
                sleep(RECONCILE_INTERVAL).await;
            }
        }
    }

    /// Runs a round, and returns its problems.
    async fn follow(&self, link_id: u64) -> Result<Vec<String>, Failure> {
        let state = self.fresh_state(&node_context()).await?;
        Round::new(self, &state, link_id)?.run().await
    }

    /// A planned switch leaves no change of the source behind.
    pub(super) async fn follow_before_promotion(&self, link: &str) -> Result<(), Failure> {
        let state = self.node.controller();
        let link_id = state.sections.mirrors.link(link)?.first_producer_id;
        if state.following(link_id).is_none() {
            return Ok(());
        }
        match self.follow(link_id).await?.first() {
            Some(problem) => Err(refused(format!(
                "{problem}; `imprint mirror update --follow` can leave that part out"
            ))),
            None => Ok(()),
        }
    }

    /// Drops the records of the links that have switched or are deleted. After a failure, the controller's leader tries again.
    pub(super) async fn end_followings(&self, context: &CallContext) {
        let state = self.node.controller();
        for (&link_id, following) in &state.sections.standby.links {
            if !state.has_ended(link_id, following) {
                continue;
            }
            let end = async {
                // Nobody has asked a link with the default to lock the registry, so its deletion ends that too.
                if following.spec.schemas
                    && (state.has_switched(&following.link) || following.spec.is_default)
                    && state.registry_link().is_none()
                {
                    self.set_registry_mode(READWRITE, context).await?;
                }
                self.control.mutate(EndFollowing { link_id }, context).await
            };
            if let Err(failure) = end.await {
                tracing::warn!(link = following.link, %failure, "cannot finish a standby's switch yet");
            }
        }
    }
}
