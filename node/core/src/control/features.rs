//! The cluster's logical version, the state of each feature, and what blocks an upgrade.

use super::{Control, refusal};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
    support::btree,
    version::{FEATURES, LATEST, SERVED_FROM, feature},
};
use imprint_node_state::controller::{
    Command, SwitchFeature, Verdict,
    version_step::{self, Blocker, MemberVersions},
};
use imprint_proto::{ids::NodeId, v1};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, timeout_at};

/// Between two looks at whether a feature is still on its way.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(50);
/// A new cluster that nothing blocks reaches its logical version well within this time.
const INITIAL_VERSION_WITHIN: Duration = Duration::from_secs(3);

impl Control {
    /// The version and every feature, as this node sees them.
    pub async fn get_features(
        &self,
        _request: v1::GetFeaturesRequest,
        context: &CallContext,
    ) -> Result<v1::FeaturesStatus, Failure> {
        self.node.check_formed()?;
        self.router.catch_up_with_controller(context).await?;
        Ok(self.features_status())
    }

    /// Switches a feature on or off that can be.
    pub async fn set_feature(
        &self,
        request: v1::SetFeatureRequest,
        context: &CallContext,
    ) -> Result<v1::FeaturesStatus, Failure> {
        self.node.check_not_stopping()?;
        self.node.check_formed()?;
        self.router.catch_up_with_controller(context).await?;
        let switch = SwitchFeature {
            name: request.name,
            on: request.on,
        };
        // What an older member could not read is not even proposed.
        let mut versions = self.node.controller().versions.clone();
        let refused = versions.switch(&switch);
        if refused.verdict != Verdict::Done {
            return Err(refusal(refused));
        }
        let command = Command::SwitchFeature(switch);
        let answer = self.repeatable_command(&command, context).await?;
        if answer.verdict != Verdict::Done {
            return Err(refusal(answer));
        }
        self.router.catch_up_with_controller(context).await?;
        Ok(self.features_status())
    }

    /// Precedes every call of a client that is not about the nodes themselves, and waits for a version that is about to rise. A
    /// stream needs no check: it finds no partition open.
    pub async fn need_served_version(&self, context: &CallContext) -> Result<(), Failure> {
        while !self.node.controller.borrow().versions.is_served() {
            self.node.check_formed()?;
            if self.versions.outdated_peer().is_none() {
                Box::pin(self.router.catch_up_with_controller(context)).await?;
            }
            let Some(why) = self.why_not_served() else {
                break;
            };
            let blockers = version_step::blockers(SERVED_FROM, &self.members());
            let look = Instant::now() + LOOK_EVERY;
            if look >= context.deadline || !blockers.into_iter().all(Blocker::passes_by_itself) {
                return Err(Failure::new(Reason::NotReady, why));
            }
            _ = timeout_at(look, self.node.until_served()).await;
        }
        Ok(())
    }

    /// Names a peer whose binary keeps this node from serving.
    pub(crate) fn outdated_peer(&self) -> Option<String> {
        let is_served = self.node.controller.borrow().versions.is_served();
        self.versions.outdated_peer().filter(|_| !is_served)
    }

    /// What keeps the logical version below those that this binary serves, if it is.
    pub(crate) fn why_not_served(&self) -> Option<String> {
        let versions = &self.node.controller().versions;
        let rising = || {
            let blockers = version_step::blockers(SERVED_FROM, &self.members());
            let blockers = String::from_iter(blockers.iter().map(|it| format!("; {it}")));
            format!(
                "this node knows of logical version {} and serves from {SERVED_FROM}, which comes once every node is up{blockers}",
                versions.active()
            )
        };
        (!versions.is_served()).then(|| self.versions.outdated_peer().unwrap_or_else(rising))
    }

    /// For what needs a feature. Where that is about to become active, as in a cluster that has only just formed, it is waited
    /// for.
    ///
    /// # Errors
    /// The feature is switched off or its version is held up: that is for good. Or the deadline comes while it may still
    /// become active, or while this node can't tell: then trying again helps.
    pub async fn need_feature(&self, name: &str, context: &CallContext) -> Result<(), Failure> {
        let mut states = self.node.controller.clone();
        while !states.borrow_and_update().versions.is_on(name) {
            // Right behind a start this node may not know yet what was decided long ago.
            self.router.catch_up_with_controller(context).await?;
            if states.borrow_and_update().versions.is_on(name) {
                break;
            }
            if !self.is_on_its_way(name, None) {
                return Err(self.feature_inactive(name));
            }
            let look = Instant::now() + LOOK_EVERY;
            if look >= context.deadline {
                let message = format!("feature {name} is about to become active");
                return Err(Failure::new(Reason::NotReady, message));
            }
            // Of what the other nodes say there is no event for everybody, so it is looked at again.
            let _ = timeout_at(look, states.changed()).await;
        }
        Ok(())
    }

    /// The logical version that a new cluster has yet to reach.
    pub(crate) fn pending_initial_version(&self) -> Option<u32> {
        let state = self.node.controller();
        if state.versions.active() >= LATEST {
            return None;
        }
        version_step::pending_initial(&state, &self.members())
    }

    /// Holds back a client that came before a new cluster is ready, so that it meets no intermediate version.
    pub async fn wait_initial_version(&self, context: &CallContext) {
        let deadline = Instant::now() + INITIAL_VERSION_WITHIN.min(context.left() / 2);
        let mut states = self.node.controller.clone();
        while self.pending_initial_version().is_some()
            && version_step::wanted(&self.node.controller(), &self.members()).is_some()
            && matches!(timeout_at(deadline, states.changed()).await, Ok(Ok(())))
        {}
    }

    pub fn is_or_becomes_active(&self, name: &str) -> bool {
        self.node.controller().versions.is_on(name) || self.is_on_its_way(name, None)
    }

    /// Whether nothing holds a feature up that won't pass by itself. `lost` is a node that nothing will wait for.
    pub(super) fn is_on_its_way(&self, name: &str, lost: Option<NodeId>) -> bool {
        let state = self.node.controller();
        let comes = feature(name).filter(|feature| version_step::comes_by_itself(feature, &state));
        let Some(feature) = comes else {
            return false;
        };
        let held_up = version_step::blockers(feature.since, &self.members());
        let mut others = held_up.into_iter().filter(|blocker| match blocker {
            Blocker::Down(node) => Some(*node) != lost,
            _ => true,
        });
        others.all(Blocker::passes_by_itself)
    }

    pub(super) fn feature_inactive(&self, name: &str) -> Failure {
        let status = self.features_status();
        if feature(name).is_some_and(|found| !found.always && found.since <= status.active_version)
        {
            let message =
                format!("feature {name} is disabled: see `imprint cluster features enable {name}`");
            return Failure::new(Reason::FeatureInactive, message);
        }
        let blocked = match status.blocked_by.is_empty() {
            true => String::new(),
            false => format!("; blocked by: {}", status.blocked_by.join(", ")),
        };
        let message = format!(
            "feature {name} is not active, the cluster runs logical version {}{blocked}: see `imprint cluster features`",
            status.active_version
        );
        Failure::new(Reason::FeatureInactive, message)
    }

    pub(crate) fn features_status(&self) -> v1::FeaturesStatus {
        let (state, members) = (self.node.controller(), self.members());
        let active = state.versions.active();
        let next = active.saturating_add(1);
        let nodes = members.iter().map(|(node, member)| v1::NodeVersions {
            node_id: node.0,
            alive: member.alive,
            known: member.said.is_some(),
            earliest: member.said.map_or(0, |said| said.earliest),
            latest: member.said.map_or(0, |said| said.latest),
            noted: member.said.map_or(0, |said| said.noted),
        });
        let features = FEATURES.iter().map(|feature| {
            let stands = version_step::state_of(feature, &state, &members);
            v1::FeatureStatus {
                name: feature.name.to_owned(),
                since_version: feature.since,
                state: stands.name().to_owned(),
                about: feature.about.to_owned(),
                switchable: !feature.always,
            }
        });
        v1::FeaturesStatus {
            active_version: active,
            preparing_version: version_step::preparing(&state, &members).unwrap_or(0),
            binary_latest: LATEST,
            nodes: nodes.collect(),
            features: features.collect(),
            blocked_by: match next <= LATEST {
                true => version_step::blockers(next, &members)
                    .iter()
                    .map(Blocker::to_string)
                    .collect(),
                false => Vec::new(),
            },
        }
    }

    /// Every member as this node sees it: those that formed the cluster, and all that have registered.
    pub fn members(&self) -> BTreeMap<NodeId, MemberVersions> {
        let state = self.node.controller();
        let founders = self.node.cluster.controller_nodes();
        let nodes = btree::set(founders.into_iter().chain(state.nodes.keys().copied()));
        let board = &self.versions;
        let member = |node: NodeId| {
            let alive = self.node.is_alive(node);
            MemberVersions {
                alive,
                registered: state.nodes.contains_key(&node) && !state.volumes.is_awaited(node),
                given_up: !alive && board.is_given_up(node),
                said: board.of(self.node.node_id(), node),
            }
        };
        nodes.into_iter().map(|node| (node, member(node))).collect()
    }
}
