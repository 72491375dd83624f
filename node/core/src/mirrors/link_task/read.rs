//! Puts a checkpoint together from the groups on both sides and the survey that follows them.

use super::{
    LinkTask, MAX_HELD,
    notes::waits_for,
    progress_of,
    store::{Checkpoint, Scope},
    topics::SeenTopics,
};
use crate::mirrors::{
    MirrorReport, Progress, SOURCE_TIMEOUT, StoreMode,
    checkpoint::EndOffsets,
    groups::{CopiedGroup, LocalGroups, Purpose},
    node_context,
    source_groups::GroupsRead,
    sources::unavailable,
    sync::logs_of,
};
use imprint_mirror::Survey;
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::controller::mirrors::{LinkRecord, topics::MirrorName};
use std::time::Duration;
use tokio::time::Instant;

/// How many listed groups without a copy one checkpoint may find gone. Kafka takes several requests to prove that of each.
const MAX_SOUGHT_GROUPS: usize = 50;

/// The part of a checkpoint that comes before the survey.
pub(super) struct Reading {
    at_us: u64,
    began: Instant,
    mode: StoreMode,
    covered: Vec<MirrorName>,
    copies: LocalGroups,
    unfollowed: LocalGroups,
    groups: Result<Vec<CopiedGroup>, Failure>,
}

/// A checkpoint, as far as the source has answered.
pub(super) struct Attempt {
    pub checkpoint: Checkpoint,
    /// Why the checkpoint has no groups.
    groups_failure: Option<Failure>,
    /// The mirrors whose ends it lacks, and why.
    pub unknown: Vec<(MirrorName, Failure)>,
}

impl Reading {
    pub fn groups(&self) -> Option<&[CopiedGroup]> {
        self.groups.as_deref().ok()
    }
}

impl Attempt {
    /// Fails unless the checkpoint is whole.
    pub fn obstacle(&self) -> Result<(), Failure> {
        let unknown = self.unknown.first().map(|(name, failure)| Failure {
            message: waits_for(&name.name, &failure.message),
            ..failure.clone()
        });
        self.groups_failure.clone().or(unknown).map_or(Ok(()), Err)
    }
}

impl LinkTask {
    /// `link` is from before the call.
    pub(super) async fn read(
        &self,
        link: &LinkRecord,
        covered: Vec<MirrorName>,
        at_us: u64,
    ) -> Result<Reading, Failure> {
        let (mirrors, began) = (&self.mirrors, Instant::now());
        let mode = mirrors.mode(false);
        let mut copies = mirrors.copies(&covered, mode).await?;
        let unfollowed = mirrors.unfollowed(&node_context()).await?;
        if self.has_waited(MAX_HELD) {
            // A group whose last member has just left is in neither list, and the floors need its positions.
            let again = mirrors.copies(&covered, mode).await?.into_iter();
            copies.extend(again.filter(|(name, _)| !unfollowed.contains_key(name)));
        }
        let mut expected = copies.clone();
        let uncopied = link
            .groups
            .keys()
            .filter(|name| !copies.contains_key(*name));
        let uncopied = Vec::from_iter(uncopied);
        let shares = uncopied.len().div_ceil(MAX_SOUGHT_GROUPS).max(1);
        let share = uncopied
            .into_iter()
            .skip(self.checkpoints as usize % shares);
        for name in share.step_by(shares) {
            expected.entry(name.clone()).or_default();
        }
        let context = CallContext::node(SOURCE_TIMEOUT);
        let groups = mirrors
            .ask_for_groups(
                (&self.link, &covered),
                Purpose::Checkpoint,
                expected,
                &context,
            )
            .await;
        Ok(Reading {
            at_us,
            began,
            mode,
            covered,
            copies,
            unfollowed,
            groups,
        })
    }

    /// `link` is from before the reading, `earlier` from the survey before it, and `survey` from after it.
    pub(super) fn attempt(
        &self,
        reading: Reading,
        link: &LinkRecord,
        survey: &Survey,
        earlier: SeenTopics,
    ) -> Attempt {
        let state = self.mirrors.node.controller();
        let (mut ends, mut unknown) = (EndOffsets::new(), Vec::new());
        let covered = reading.covered.iter().map(|one| one.topic_id).collect();
        for name in reading.covered {
            let Some(mirror) = name.find(&state).ok().filter(|mirror| mirror.follows()) else {
                continue;
            };
            match logs_of(survey, &link.spec, (&name.name, mirror)) {
                Err(failure) => unknown.push((name, failure)),
                Ok(_) if earlier.unseen.contains(&name.topic_id) => {
                    unknown.push((name, unavailable("the survey before has not seen it")));
                }
                Ok(logs) => {
                    let offsets = logs.iter().map(|log| log.end).collect();
                    ends.insert(name.name.clone(), (name, offsets));
                }
            }
        }
        let groups_failure = reading.groups.as_ref().err().cloned();
        let groups = reading.groups.unwrap_or_default();
        let read = GroupsRead {
            groups: &groups,
            unfollowed: &reading.unfollowed,
            ends: &ends,
            starts: &self.seen.starts,
        };
        let changes = read.changes(&state, (&self.link, link));
        let checkpoint = Checkpoint {
            at_us: reading.at_us,
            began: reading.began,
            mode: reading.mode,
            starts: earlier.starts,
            covered,
            copies: reading.copies,
            unfollowed: reading.unfollowed,
            groups,
            changes,
            ends,
            scope: Scope::Whole,
        };
        Attempt {
            checkpoint,
            groups_failure,
            unknown,
        }
    }

    /// Narrows an attempt to the new mirrors that have caught up.
    pub(super) fn take_partial(&mut self, attempt: Attempt, report: &MirrorReport) {
        let is_recent = |pending: &Checkpoint| pending.began.elapsed() < MAX_HELD;
        if attempt.groups_failure.is_some() || self.partial.as_ref().is_some_and(is_recent) {
            return;
        }
        let (state, checkpoint) = (self.mirrors.node.controller(), attempt.checkpoint);
        let is_current = |progress: Option<&Progress>| {
            progress
                .and_then(|one| one.lag_ms)
                .is_some_and(|lag| Duration::from_millis(lag) < MAX_HELD)
        };
        let (ends, others): (EndOffsets, _) =
            checkpoint.ends.into_iter().partition(|(topic, (name, _))| {
                name.find(&state).is_ok_and(|mirror| mirror.is_copying)
                    && progress_of(&state, report, topic).all(is_current)
            });
        self.partial = match ends.is_empty() {
            true => None,
            false => Some(Checkpoint {
                ends,
                scope: Scope::Partial { others },
                ..checkpoint
            }),
        };
    }
}
