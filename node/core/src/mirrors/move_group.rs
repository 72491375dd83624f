//! Moves a group over from the source.

use super::{
    Mirrors, StoreMode,
    checkpoint::EndOffsets,
    groups::{CopiedGroup, Purpose},
    select_of_one_link,
    switch::{WAIT_PAUSE, ends_of},
    verdict::{Ask, Case, Look, not_reached, unbegun_left_out},
};
use imprint_mirror::SourceGroup;
use imprint_node_base::{failure::Failure, request::CallContext, support::btree};
use imprint_node_state::{
    consumer_groups::mirrored::LOCAL,
    controller::{
        ControllerState,
        mirrors::{refused, topics::MirrorName},
    },
};
use imprint_proto::v1;
use std::collections::{BTreeMap, BTreeSet};

/// The link of a move, and its mirrors that are not promoted.
pub(super) fn link_of(
    state: &ControllerState,
    request: &v1::MoveGroupRequest,
) -> Result<(String, Vec<MirrorName>), Failure> {
    let selection = v1::MirrorSelection {
        link: request.link.clone(),
        topics: Vec::new(),
        ..Default::default()
    };
    select_of_one_link(state, Some(&selection))
}

/// The topics in which a move changes the group.
pub(super) fn topics_of(CopiedGroup { group, deleted, .. }: &CopiedGroup) -> BTreeSet<&String> {
    let topics = group.offsets.iter().map(|one| &one.topic);
    btree::set(
        topics
            .chain(deleted.offsets.keys())
            .chain(deleted.queues.keys()),
    )
}

/// Lowers the source's ends to what a group needs. An offset beyond the source's end is capped there.
pub(super) fn needed_by(group: &SourceGroup, mut ends: EndOffsets) -> EndOffsets {
    let mut offsets = BTreeMap::new();
    for one in &group.offsets {
        offsets.entry((&one.topic, one.partition)).or_insert(one);
    }
    for (topic, (_, ends)) in &mut ends {
        for (index, end) in (0..).zip(ends) {
            *end = match offsets.get(&(topic, index)) {
                None => 0,
                Some(one) if one.queue.is_empty() => one.next_offset.min(*end),
                // A queue's state reaches beyond its offset.
                Some(_) => *end,
            };
        }
    }
    ends
}

impl Mirrors {
    pub(super) fn move_mode(&self, request: &v1::MoveGroupRequest) -> StoreMode {
        StoreMode {
            order: LOCAL,
            is_move: true,
            overwrites: request.overwrite,
            ..self.mode(true)
        }
    }

    pub(super) async fn read_group(
        &self,
        mirrors: (&str, &[MirrorName]),
        name: &str,
        mode: StoreMode,
        context: &CallContext,
    ) -> Result<CopiedGroup, Failure> {
        let mut groups = self
            .read_groups(mirrors, Purpose::Move(name), mode, context)
            .await?;
        // After the source has forgotten a moved group, --overwrite would only delete its commits here.
        let is_forgotten = |one: &CopiedGroup| {
            mode.overwrites && one.group.offsets.is_empty() && !one.deleted.is_empty()
        };
        let copied = groups.pop().filter(|one| !is_forgotten(one));
        copied.ok_or_else(|| refused(format!("the source has no offsets of a group {name:?}")))
    }

    pub async fn move_group(
        &self,
        request: v1::MoveGroupRequest,
        context: &CallContext,
    ) -> Result<v1::MoveGroupResponse, Failure> {
        Ask::Move(&request).check()?;
        let (state, mode) = (self.fresh_state(context).await?, self.move_mode(&request));
        let (link, mut mirrors) = link_of(&state, &request)?;
        let mut found = Box::pin(self.hidden_mirrors(&link, context)).await?;
        let copied = [self
            .read_group((&link, &mirrors), &request.group, mode, context)
            .await?];
        let (group, topics) = (&copied[0].group, topics_of(&copied[0]));
        if group.offsets.iter().any(|one| !one.queue.is_empty()) {
            // Its settings may give it any of the link's topics.
            let all = Look::without_log_ends(self.survey_mirrors(&link, &mirrors, context).await?);
            found.extend(
                all.facts(&copied)
                    .iter()
                    .flat_map(|facts| unbegun_left_out(&state, facts, Some(&group.name))),
            );
        }
        mirrors.retain(|one| topics.contains(&one.name));
        let look = Look::without_log_ends(self.survey_mirrors(&link, &mirrors, context).await?);
        let ends = needed_by(group, ends_of(&mirrors, &look.surveyed.logs));
        let report = self.gather_reports(context).await;
        found.extend(not_reached(&state, group, &ends, &report));
        let case = Case {
            source: look.facts(&copied),
            found: &found,
            ..Case::new(Ask::Move(&request), &state, (&link, &mirrors), &report)
        };
        let verdict = Box::pin(self.verdict(case, context)).await;
        if let Some(waiting_for) = verdict.ruling()? {
            tokio::time::sleep(WAIT_PAUSE).await;
            return Ok(v1::MoveGroupResponse {
                waiting_for,
                ..Default::default()
            });
        }
        self.store_group(&copied[0], &ends, mode).await?;
        let carried = Box::pin(self.carry_queue_settings(case, context)).await;
        carried.map_err(|failure| Failure {
            message: format!(
                "the queue's position has moved, but its settings have not, so repeat this before its workers start: {}",
                failure.message
            ),
            ..failure
        })?;
        let stored = btree::set(group.offsets.iter().map(|one| (&one.topic, one.partition)));
        let count = |(topic, (_, ends)): (&String, &(_, Vec<u64>))| {
            (
                topic.clone(),
                stored.range((topic, 0)..(topic, ends.len() as u32)).count() as u32,
            )
        };
        Ok(v1::MoveGroupResponse {
            done: true,
            waiting_for: String::new(),
            partitions: ends.iter().map(count).collect(),
            ignored_topics: topics
                .into_iter()
                .filter(|topic| !ends.contains_key(*topic))
                .cloned()
                .collect(),
            verdict: Some(verdict.to_wire()),
        })
    }
}
