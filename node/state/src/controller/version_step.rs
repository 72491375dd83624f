//! Pure functions that decide the next step of a logical version upgrade, and what blocks it.

use crate::controller::{Command, ControllerState, MoveVersion};
use crate::version::{
    COMPACTION, FEATURES, FIRST, Feature, LATEST, NodeVersions, STRICT_KAFKA_CONFIGS,
};
use imprint_proto::ids::NodeId;
use std::collections::BTreeMap;

/// A member as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberVersions {
    pub alive: bool,
    pub registered: bool,
    /// It is down, and an operator says that its volume is lost: nothing waits for it.
    pub given_up: bool,
    /// What it said last; `None`: nothing in this process's life.
    pub said: Option<NodeVersions>,
}

/// How a feature stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FeatureState {
    /// Some member can't run its version, or isn't known to.
    Unavailable,
    /// All could.
    Available,
    /// Its version is prepared.
    Preparing,
    Active,
    /// Its version is active, and it is switched off.
    Disabled,
}

impl FeatureState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Unavailable => "unavailable",
            Self::Available => "available",
            Self::Preparing => "preparing",
            Self::Active => "active",
            Self::Disabled => "disabled",
        }
    }
}

/// Something that holds a version up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Blocker {
    #[error("this node's binary supports logical versions {FIRST} to {LATEST}")]
    Binary,
    #[error("node {0} has not registered")]
    Unregistered(NodeId),
    #[error("node {0} is down")]
    Down(NodeId),
    #[error("node {0} has not reported its supported versions")]
    Silent(NodeId),
    #[error("node {node} runs at most {latest}")]
    Old { node: NodeId, latest: u32 },
}

impl Blocker {
    /// As of a node that has only just come up.
    pub fn passes_by_itself(self) -> bool {
        matches!(self, Self::Unregistered(_) | Self::Silent(_))
    }
}

/// Why a version is not in force yet; empty if nothing holds it up.
pub fn blockers(version: u32, members: &BTreeMap<NodeId, MemberVersions>) -> Vec<Blocker> {
    if version > LATEST {
        return vec![Blocker::Binary];
    }
    let each = members.iter().filter_map(|(node, member)| {
        let node = *node;
        match member {
            MemberVersions { given_up: true, .. } => None,
            MemberVersions { alive: false, .. } => Some(Blocker::Down(node)),
            MemberVersions {
                registered: false, ..
            } => Some(Blocker::Unregistered(node)),
            MemberVersions { said: None, .. } => Some(Blocker::Silent(node)),
            MemberVersions {
                said: Some(said), ..
            } => (said.latest < version).then_some(Blocker::Old {
                node,
                latest: said.latest,
            }),
        }
    });
    each.collect()
}

/// The newest version that no member is known to lack.
fn common_version(members: &BTreeMap<NodeId, MemberVersions>) -> u32 {
    let counted = members.values().filter(|member| !member.given_up);
    let said = counted.filter_map(|member| member.said);
    said.map(|said| said.latest).fold(LATEST, u32::min)
}

/// The version that a new cluster has yet to reach. `None` once the cluster has had a topic, or rests at a version above the
/// first: a member that is down may block an upgrade for long, and the others must serve meanwhile.
pub fn pending_initial(
    state: &ControllerState,
    members: &BTreeMap<NodeId, MemberVersions>,
) -> Option<u32> {
    let (active, target) = (state.versions.active(), common_version(members));
    let is_rising = active < target && (active == FIRST || preparing(state, members).is_some());
    (is_rising && !state.has_had_user_topics()).then_some(target)
}

/// The version that every member is to note on its disk, if the next one could come. It is the newest that all support, so
/// the steps up to it need no further pings.
pub fn wanted(state: &ControllerState, members: &BTreeMap<NodeId, MemberVersions>) -> Option<u32> {
    let next = state.versions.active().checked_add(1)?;
    let free = !members.is_empty() && next <= LATEST && blockers(next, members).is_empty();
    free.then(|| common_version(members))
}

/// The command that puts the next version in force, once every member has noted it.
pub fn next(
    state: &ControllerState,
    members: &BTreeMap<NodeId, MemberVersions>,
) -> Option<Command> {
    wanted(state, members)?;
    let from = state.versions.active();
    let to = from + 1;
    let noted = |member: &MemberVersions| {
        member.given_up || member.said.is_some_and(|said| said.noted >= to)
    };
    members.values().all(noted).then(|| {
        let brought = FEATURES.iter();
        let brought =
            brought.filter(|feature| feature.since == to && comes_by_itself(feature, state));
        let features = brought.map(|feature| feature.name.to_owned()).collect();
        Command::ActivateVersion(MoveVersion { from, to, features })
    })
}

/// Whether a feature needs no operator. Those that existing clients may not cope with need one, unless the cluster reaches
/// their version before it has had a topic.
pub fn comes_by_itself(feature: &Feature, state: &ControllerState) -> bool {
    let is_new = || state.versions.active() < feature.since && !state.has_had_user_topics();
    feature.always || ([COMPACTION, STRICT_KAFKA_CONFIGS].contains(&feature.name) && is_new())
}

/// The newest version that a member has noted and that is not in force yet.
pub fn preparing(
    state: &ControllerState,
    members: &BTreeMap<NodeId, MemberVersions>,
) -> Option<u32> {
    let noted = members
        .values()
        .filter_map(|member| member.said)
        .map(|said| said.noted);
    noted.max().filter(|noted| *noted > state.versions.active())
}

/// How a feature stands in a state.
pub fn state_of(
    feature: &Feature,
    state: &ControllerState,
    members: &BTreeMap<NodeId, MemberVersions>,
) -> FeatureState {
    let versions = &state.versions;
    if versions.active() >= feature.since {
        return match versions.is_on(feature.name) {
            true => FeatureState::Active,
            false => FeatureState::Disabled,
        };
    }
    if preparing(state, members).is_some_and(|version| version >= feature.since) {
        return FeatureState::Preparing;
    }
    match blockers(feature.since, members).is_empty() {
        true => FeatureState::Available,
        false => FeatureState::Unavailable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::{REPLICATION_COMPRESSION, VOLUME_REPLACEMENT, feature};

    fn member(latest: u32, noted: u32) -> MemberVersions {
        MemberVersions {
            alive: true,
            registered: true,
            given_up: false,
            said: Some(NodeVersions {
                earliest: FIRST,
                latest,
                noted,
            }),
        }
    }

    fn members(three: [MemberVersions; 3]) -> BTreeMap<NodeId, MemberVersions> {
        (1..).map(NodeId).zip(three).collect()
    }

    fn stand(
        name: &str,
        state: &ControllerState,
        members: &BTreeMap<NodeId, MemberVersions>,
    ) -> FeatureState {
        state_of(feature(name).expect("known"), state, members)
    }

    #[test]
    fn what_may_break_clients_comes_with_its_version_only_before_the_first_topic() {
        for (next_topic_id, expected) in [(1, FeatureState::Active), (2, FeatureState::Disabled)] {
            let mut state = ControllerState {
                next_topic_id,
                ..Default::default()
            };
            let ready = members([member(LATEST, LATEST); 3]);
            while let Some(command) = next(&state, &ready) {
                state.apply(command);
            }
            assert_eq!(stand(COMPACTION, &state, &ready), expected);
            assert_eq!(stand(STRICT_KAFKA_CONFIGS, &state, &ready), expected);
        }
    }

    #[test]
    fn only_a_new_cluster_waits_for_its_version() {
        let unheard = MemberVersions {
            alive: false,
            said: None,
            ..member(LATEST, FIRST)
        };
        let one_down = |noted| members([member(LATEST, noted), member(LATEST, noted), unheard]);
        let held = |noted| {
            members([
                member(LATEST, noted),
                member(LATEST, noted),
                member(4, noted),
            ])
        };
        let used = ControllerState {
            next_topic_id: 2,
            ..Default::default()
        };
        assert_eq!(pending_initial(&used, &one_down(FIRST)), None);

        let mut state = ControllerState::default();
        assert_eq!(pending_initial(&state, &one_down(FIRST)), Some(LATEST));
        assert_eq!(wanted(&state, &held(FIRST)), Some(4));
        while let Some(command) = next(&state, &held(4)) {
            assert_eq!(pending_initial(&state, &held(4)), Some(4));
            state.apply(command);
        }
        assert_eq!(state.versions.active(), 4);
        assert_eq!(pending_initial(&state, &held(4)), None);
        assert_eq!(pending_initial(&state, &one_down(4)), None);
    }

    #[test]
    fn a_version_moves_when_every_member_is_known_alive_and_marked() {
        let mut state = ControllerState::default();
        let (new, old) = (member(2, 1), member(1, 1));
        let down = MemberVersions {
            alive: false,
            ..new
        };
        let silent = MemberVersions { said: None, ..new };
        let unknown = MemberVersions {
            registered: false,
            ..new
        };
        for (odd, reason) in [
            (old, "node 2 runs at most 1"),
            (down, "node 2 is down"),
            (silent, "node 2 has not reported"),
            (unknown, "node 2 has not registered"),
        ] {
            let members = members([new, odd, new]);
            assert_eq!(next(&state, &members), None, "{reason}");
            let blocked = blockers(2, &members);
            assert!(
                blocked.len() == 1 && blocked[0].to_string().contains(reason),
                "{blocked:?}"
            );
            let stands = stand(VOLUME_REPLACEMENT, &state, &members);
            assert_eq!(stands, FeatureState::Unavailable);
        }
        assert_eq!(next(&state, &BTreeMap::new()), None);
        // One whose volume is lost can't come back before the version has moved.
        let lost = MemberVersions {
            given_up: true,
            ..down
        };
        let rest = members([member(2, 2), lost, member(2, 2)]);
        assert!(blockers(2, &rest).is_empty() && next(&state, &rest).is_some());

        let all = members([new, new, new]);
        assert_eq!(
            stand(VOLUME_REPLACEMENT, &state, &all),
            FeatureState::Available
        );
        assert_eq!((wanted(&state, &all), next(&state, &all)), (Some(2), None));
        // Two of three have it on their disks.
        let two = members([member(2, 2), new, member(2, 2)]);
        assert_eq!(
            stand(VOLUME_REPLACEMENT, &state, &two),
            FeatureState::Preparing
        );
        assert_eq!(next(&state, &two), None);
        let noted = members([member(2, 2); 3]);
        state.apply(next(&state, &noted).expect("all have noted it"));
        assert_eq!(state.versions.active(), 2);
        assert_eq!(wanted(&state, &noted), None);
        assert_eq!(
            stand(VOLUME_REPLACEMENT, &state, &noted),
            FeatureState::Active
        );
        assert_eq!(
            stand(REPLICATION_COMPRESSION, &state, &noted),
            FeatureState::Disabled
        );
        assert_eq!(next(&state, &noted), None);
    }
}
