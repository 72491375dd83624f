//! The dry runs of a move and of a promotion. They list every finding, where the step itself reports the first.

use super::{
    Mirrors,
    checkpoint::EndOffsets,
    groups::{CopiedGroup, Purpose},
    move_group::{link_of, needed_by, topics_of},
    names, select_of_one_link,
    switch::ends_of,
    verdict::{Ask, Case, Look, Step, not_reached, running_here, unchecked},
};
use crate::ask_each;
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
    support::btree,
};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::{MirrorRecord, matches, refused, topics::MirrorName},
};
use imprint_proto::v1::{self, preview_switch_request};

/// The source may no longer have the topic of a halted mirror, which must not hide the findings about the others.
fn not_halted(state: &ControllerState, mirrors: &[MirrorName]) -> Vec<MirrorName> {
    let is_wanted = |one: &&MirrorName| {
        one.find(state)
            .is_ok_and(|mirror: &MirrorRecord| mirror.halt.is_none())
    };
    mirrors.iter().filter(is_wanted).cloned().collect()
}

impl Mirrors {
    pub async fn preview_switch(
        &self,
        request: v1::PreviewSwitchRequest,
        context: &CallContext,
    ) -> Result<v1::PreviewSwitchResponse, Failure> {
        match &request.step {
            Some(preview_switch_request::Step::MoveGroup(request)) => {
                Box::pin(self.preview_move(request, context)).await
            }
            Some(preview_switch_request::Step::Promote(request)) => {
                Box::pin(self.preview_promotion(request, context)).await
            }
            None => Err(Failure::invalid("step", "needs move_group or promote")),
        }
    }

    async fn preview_promotion(
        &self,
        request: &v1::PromoteMirrorsRequest,
        caller: &CallContext,
    ) -> Result<v1::PreviewSwitchResponse, Failure> {
        Ask::Promote(request).check()?;
        let state = self.fresh_state(caller).await?;
        let (link, mirrors) = select_of_one_link(&state, request.mirrors.as_ref())?;
        let (report, context) = (
            self.gather_reports(caller).await,
            &caller.within(caller.left() / 2),
        );
        let case = Case {
            is_preview: true,
            ..Case::new(Ask::Promote(request), &state, (&link, &mirrors), &report)
        };
        let asked = not_halted(&state, &mirrors);
        let read = async {
            let mut found = self.await_transactions(&case, request, context).await?;
            let groups = self
                .read_groups(
                    (&link, &mirrors),
                    Purpose::Promotion,
                    self.mode(true),
                    context,
                )
                .await?;
            let look = self.look(&link, &asked, context).await?;
            let digests = Vec::from_iter(
                asked
                    .iter()
                    .map(|one| state.sections.mirrors.topics[&one.name].settings_digest),
            );
            found.extend(self.source_changes((&asked, &digests), None, &look));
            found.extend(Box::pin(self.schema_finding(&link, &mirrors)).await);
            Ok::<_, Failure>((Some(look), groups, found))
        };
        let (look, groups, found) = match Box::pin(read).await {
            Ok(read) => read,
            // A promotion that has nothing left to do needs no source.
            Err(_) if mirrors.is_empty() => Default::default(),
            Err(failure) => (
                None,
                Vec::new(),
                vec![unchecked(&link, &failure).refuses(Step::Promote)],
            ),
        };
        let source = look.as_ref().and_then(|look| look.facts(&groups));
        let verdict = self
            .verdict(
                Case {
                    source,
                    found: &found,
                    ..case
                },
                caller,
            )
            .await;
        Ok(v1::PreviewSwitchResponse {
            verdict: Some(verdict.to_wire()),
            names: names(&mirrors),
        })
    }

    /// A pattern names the groups that have, or may have, offsets in the mirrors.
    async fn groups_named(
        &self,
        mirrors: (&str, &[MirrorName]),
        request: &v1::MoveGroupRequest,
        context: &CallContext,
    ) -> Result<Vec<CopiedGroup>, Failure> {
        let (pattern, mode) = (&request.group, self.move_mode(request));
        if !pattern.contains('*') {
            return Ok(vec![
                self.read_group(mirrors, pattern, mode, context).await?,
            ]);
        }
        let mut groups = self
            .read_groups(mirrors, Purpose::Promotion, self.mode(true), context)
            .await?;
        let is_a_name = groups.iter().any(|one| one.group.name == *pattern);
        groups.retain(|CopiedGroup { group, .. }| match is_a_name {
            true => group.name == *pattern,
            false => {
                matches(pattern, &group.name)
                    && (!group.offsets.is_empty() || group.problem.is_some())
            }
        });
        groups.retain(|one| {
            self.node
                .access
                .may(context, Right::Describe, Resource::Group(&one.group.name))
        });
        groups.sort_by(|a, b| a.group.name.cmp(&b.group.name));
        match groups.is_empty() {
            true => Err(refused(format!(
                "no group with offsets in the link's mirrors matches {pattern:?}"
            ))),
            false => Ok(groups),
        }
    }

    async fn preview_move(
        &self,
        request: &v1::MoveGroupRequest,
        caller: &CallContext,
    ) -> Result<v1::PreviewSwitchResponse, Failure> {
        Ask::Move(request).check()?;
        let state = self.fresh_state(caller).await?;
        let (link, mut mirrors) = link_of(&state, request)?;
        let hidden = Box::pin(self.hidden_mirrors(&link, caller)).await?;
        let groups = self
            .groups_named((&link, &mirrors), request, caller)
            .await?;
        let topics = btree::set(groups.iter().flat_map(topics_of));
        mirrors.retain(|one| topics.contains(&one.name));
        let surveyed = self
            .survey_mirrors(&link, &mirrors, &caller.within(caller.left() / 2))
            .await;
        let (look, report) = (
            surveyed.map(Look::without_log_ends),
            self.gather_reports(caller).await,
        );
        let case = Case {
            is_preview: true,
            ..Case::new(Ask::Move(request), &state, (&link, &mirrors), &report)
        };
        let mut found = match &look {
            Err(failure) => vec![unchecked(&link, failure).refuses(Step::MoveGroup)],
            Ok(look) => {
                let ends = ends_of(&mirrors, &look.surveyed.logs);
                Vec::from_iter(groups.iter().flat_map(|one| {
                    let own = topics_of(one)
                        .into_iter()
                        .filter_map(|topic| Some((topic.clone(), ends.get(topic)?.clone())));
                    not_reached(
                        &state,
                        &one.group,
                        &needed_by(&one.group, EndOffsets::from_iter(own)),
                        &report,
                    )
                }))
            }
        };
        found.extend(hidden);
        let idle = ask_each(
            groups
                .iter()
                .map(|one| self.check_no_members(&one.group.name)),
        )
        .await;
        let running = groups.iter().zip(idle);
        found.extend(running.filter_map(|(one, idle)| Some(running_here(&one.group, idle.err()?))));
        let source = look.as_ref().ok().and_then(|look| look.facts(&groups));
        let verdict = self
            .verdict(
                Case {
                    source,
                    found: &found,
                    ..case
                },
                caller,
            )
            .await;
        Ok(v1::PreviewSwitchResponse {
            verdict: Some(verdict.to_wire()),
            names: groups.iter().map(|one| one.group.name.clone()).collect(),
        })
    }
}
