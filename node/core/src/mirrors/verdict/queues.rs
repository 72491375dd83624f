//! The settings of the queues whose positions a link copies. A move and a promotion bring them; a failover has only those that the link follows.

use super::{Ask, Case, Code, Effect, Finding, SourceFacts, Step, Subject, needs::lacks_default};
use crate::{
    carried::{self, Arrival, Carried, Omission, Standing},
    mirrors::{Mirrors, contains_topic},
};
use imprint_mirror::SourceGroup;
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::controller::{
    ControllerState, mirrors::matches_any, settings::Settings, standby::Following,
};

/// A queue of the source, one of the mirrors that it reads, and what a step would do about its settings.
struct Planned<'a> {
    group: &'a SourceGroup,
    topic: &'a str,
    carried: Carried,
}

fn following<'a>(state: &'a ControllerState, link: &str) -> Option<&'a Following> {
    let link_id = state.sections.mirrors.links.get(link)?.first_producer_id;
    state.sections.standby.links.get(&link_id)
}

fn follows_queues(case: &Case<'_>) -> bool {
    following(case.state, case.link).is_some_and(|one| one.spec.queues)
}

/// `None` for a queue that has moved here before, and is this cluster's own by now.
fn standing(case: &Case<'_>, group: &str) -> Option<Standing> {
    let link = case.state.sections.mirrors.links.get(case.link)?;
    let record = link
        .groups
        .get(group)
        .filter(|_| !matches!(case.ask, Ask::Move(_)));
    let is_copied = following(case.state, case.link).is_some_and(|one| {
        one.queues.contains_key(group) && !one.has_local_settings(case.state, group)
    });
    match record {
        Some(record) if record.is_moved => None,
        _ if is_copied => Some(Standing::Copied),
        Some(record) if record.may_be_moved => Some(Standing::InUse),
        _ => Some(Standing::Idle),
    }
}

/// A topic of this cluster that merely has the same name may have other readers.
fn unless_mirror(case: &Case<'_>, topic: &str) -> Option<Omission> {
    let mirror = case.state.sections.mirrors.topics.get(topic);
    let way_on = "choose one with `imprint group configure --dead-letter`";
    mirror
        .is_none_or(|mirror| mirror.link != case.link)
        .then(|| Omission::of_dead_letters(topic, "is no mirror of the link", way_on))
}

fn unknown(why: &str, way_on: &str) -> Carried {
    Carried {
        omissions: vec![Omission {
            what: format!("any settings that it has at the source, since {why}"),
            way_on: way_on.to_owned(),
        }],
        ..Carried::default()
    }
}

fn plan<'a>(case: &Case<'_>, source: &SourceFacts<'a>) -> Vec<Planned<'a>> {
    let (configs, none) = (
        carried::decode(&source.survey.group_configs),
        Settings::new(),
    );
    let planned = source.groups.iter().filter_map(|one| {
        let (group, name) = (&one.group, &one.group.name);
        let mut queues = group.offsets.iter().filter(|one| !one.queue.is_empty());
        let topic = &queues
            .find(|one| contains_topic(case.mirrors, &one.topic))?
            .topic;
        let standing = standing(case, name)?;
        let carried = match &configs {
            _ if source.survey.withheld_group_configs.contains(name) => unknown(
                "an ACL denies them to the link's user",
                "allow it DescribeConfigs on the group",
            ),
            Err(_) => unknown("this release cannot read them", "upgrade this cluster"),
            Ok(configs) => {
                let arrival = Arrival {
                    group: name,
                    settings: configs.get(name).unwrap_or(&none),
                    standing,
                };
                arrival.plan(case.state, |topic| unless_mirror(case, topic))
            }
        };
        Some(Planned {
            group,
            topic,
            carried,
        })
    });
    planned.collect()
}

pub(super) fn settings(case: &Case<'_>, source: &SourceFacts<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let is_failing = following(case.state, case.link).is_some_and(|one| !one.problems.is_empty());
    let will_come = follows_queues(case) && !is_failing;
    for Planned {
        group,
        topic,
        carried,
    } in plan(case, source)
    {
        let name = &group.name;
        let about = |text| {
            Finding::new(
                Code::QueueSettings,
                (Subject::Queue, name),
                Effect::LeavesBehind,
                text,
            )
            .in_topic(topic)
        };
        let is_abandoned =
            matches!(case.ask, Ask::Promote(request) if matches_any(&request.abandon_groups, name));
        let is_step = case.ask.step().is_some();
        if is_step && group.is_share && !case.state.sections.configs.groups.contains_key(name) {
            let finding = about(format!(
                "the configs of share group {name:?} are not copied from Kafka"
            ));
            findings.push(finding.way_on("if it has any, set them with `imprint group configure`"));
        }
        let unfollowed =
            Some(carried.listed()).filter(|all| !all.is_empty() && !is_step && !will_come);
        findings.extend(unfollowed.map(|listed| {
            about(format!("after a failover, queue {name:?} would lack {listed}"))
                .way_on("set them with `imprint group configure`, or let the link `--follow queues`; a move or a promotion brings them")
                .refuses(Step::Failover)
                .when(lacks_default(case.state, case.link), Finding::in_health)
        }));
        findings.extend(
            carried
                .omissions
                .into_iter()
                .map(|Omission { what, way_on }| {
                    about(format!("queue {name:?} would lack {what}"))
                        .way_on(way_on)
                        .refuses(Step::MoveGroup)
                        .refuses(Step::Failover)
                        .when(!is_abandoned, |one| one.refuses(Step::Promote))
                }),
        );
    }
    findings
}

impl Mirrors {
    /// Sets what can come of the settings of the case's queues, with the caller's rights.
    pub(in crate::mirrors) async fn carry_queue_settings(
        &self,
        case: Case<'_>,
        caller: &CallContext,
    ) -> Result<(), Failure> {
        let Some(source) = &case.source else {
            return Ok(());
        };
        if plan(&case, source)
            .iter()
            .all(|one| one.carried.edits.is_empty())
        {
            return Ok(());
        }
        // What a round brings stays followed, and keeps the user who directed its dead letters. A promotion has just had one.
        if matches!(case.ask, Ask::Move(_))
            && follows_queues(&case)
            && let Err(failure) = Box::pin(self.follow_before_promotion(case.link)).await
        {
            tracing::debug!(%failure, "the round before a move was not completed");
        }
        let state = &self.fresh_state(caller).await?;
        let planned = plan(&Case { state, ..case }, source).into_iter();
        let planned = Vec::from_iter(planned.map(|one| (one.group.name.clone(), one.carried)));
        self.queues.carry(planned, caller).await
    }
}
