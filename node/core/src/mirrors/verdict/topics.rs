//! The rules about the state of the mirrors.

use super::{Ask, Case, Code, Effect, Finding, Here, Step, Subject, seen, source};
use crate::mirrors::{link_view, sync::HaltKind};
use imprint_node_state::controller::protection;
use imprint_proto::v1::{Figure, Missing};
use imprint_raft::planted::Bug;

/// A mirror that has caught up once is a problem from this lag on.
const MAX_LAG_MS: u64 = 60_000;
/// How long fetches may fail before that is a problem. Outlasts an election at the source.
const MAX_FAILING_MS: u64 = 30_000;

/// A group may have written its output to any topic of the link, also one that is not failed over.
pub(super) fn offsets_ahead(case: &Case<'_>, _: &Here) -> Vec<Finding> {
    if !matches!(case.ask, Ask::Failover(_) | Ask::Status) || case.mirrors.is_empty() {
        return Vec::new();
    }
    let mirrors = case.state.sections.mirrors.of_link(case.link);
    let doubts = mirrors
        .filter(|(_, mirror)| !mirror.is_promoted())
        .filter_map(|(topic, mirror)| {
            let flags = [
                (mirror.halt.is_some(), "halted"),
                (mirror.is_suspect, "suspect"),
                (mirror.is_copying, "still copying"),
                (
                    mirror.is_left_out,
                    "catching up after a halt, a seal, an open transaction or another delay",
                ),
            ];
            let (_, what) = flags.into_iter().find(|(is_set, _)| *is_set)?;
            let text = format!(
                "topic {topic:?} is {what}, so the copied group offsets may be ahead of its records"
            );
            Some(
                Finding::new(
                    Code::OffsetsAhead,
                    (Subject::Topic, topic),
                    Effect::Loses,
                    text,
                )
                .refuses(Step::Failover),
            )
        });
    doubts.collect()
}

pub(super) fn stopped(case: &Case<'_>, _: &Here) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, mirror) in case.records() {
        let about = |code, effect, text| {
            Finding::new(code, (Subject::Topic, name), effect, text).in_health()
        };
        if mirror.sealed_by.is_some() && case.ask.step().is_none() {
            let sealed = about(
                Code::Sealed,
                Effect::Blocks,
                format!("mirror {name:?} is sealing"),
            );
            findings.push(sealed.way_on(
                "finish `imprint mirror promote` or `failover`, or run `imprint mirror resume`",
            ));
        }
        let Some(halt) = &mirror.halt else { continue };
        // After any halt, the source's log may be cut and written anew unnoticed.
        let effect = if halt.is_final {
            Effect::Exposes
        } else {
            Effect::Loses
        };
        let kind = HaltKind::of(halt);
        let halted = about(
            Code::Halted,
            effect,
            format!("mirror {name:?} is halted: {}", halt.reason),
        )
        .refuses(Step::Promote)
        .when(kind == HaltKind::Recreated || halt.is_final, |one| {
            one.way_on("it may have the only copy of records: fail it over to keep them, or give them up by deleting the topic here and copying it again with `imprint mirror add`")
        });
        let refuses_move = !Bug::GroupMovesOntoHaltedMirror.is_planted();
        // The source then has no offsets in the log that was copied.
        let refuse = match kind {
            HaltKind::Gone | HaltKind::Recreated => Finding::always_refuses,
            HaltKind::Other => Finding::refuses,
        };
        findings.push(halted.when(refuses_move, |one| refuse(one, Step::MoveGroup)));
    }
    findings
}

/// A promotion verifies such a mirror itself.
pub(super) fn suspect(case: &Case<'_>, _: &Here) -> Vec<Finding> {
    let suspect = case.records().filter(|(_, mirror)| mirror.is_suspect);
    let finding = |(name, _)| {
        Finding::new(
            Code::Suspect,
            (Subject::Topic, name),
            Effect::Exposes,
            format!("mirror {name:?} may differ from its source"),
        )
        .way_on("run `imprint mirror verify`")
        .in_health()
        .when(!Bug::GroupMovesOntoHaltedMirror.is_planted(), |one| {
            one.refuses(Step::MoveGroup)
        })
    };
    suspect.map(finding).collect()
}

/// A source that is protected itself has only applied its retention, as the mirror will.
pub(super) fn refused_trim(case: &Case<'_>, _: &Here) -> Vec<Finding> {
    let refusing = case.records().filter_map(|(name, mirror)| {
        let topic = &case.state.topics[name];
        let partitions = topic.partitions.iter();
        partitions
            .filter_map(|one| case.report.progress(case.link, one.partition_id))
            .find(|progress| progress.refuses_trim)?;
        let refusal = protection::check(topic, "its source's trims").err()?;
        let text = format!("{}, and deletes the trimmed records", refusal.problem);
        let finding = Finding::new(
            Code::RefusedTrim,
            (Subject::Topic, name),
            Effect::Exposes,
            text,
        );
        Some(finding.when(!mirror.has_protected_source(), Finding::in_health))
    });
    refusing.collect()
}

/// The records that a failover loses, and the age in milliseconds of the oldest fact about the source that they rest on.
pub(super) fn loss(case: &Case<'_>, here: &Here) -> (Figure, Option<u64>) {
    let look = seen::last_look(case);
    let (report, look_ms) = (case.report, look.source_age_ms);
    let (mut lags, mut age_ms) = (Vec::new(), None);
    for (name, mirror) in case.records() {
        let topic = &case.state.topics[name];
        lags.push(report.lag(mirror, topic));
        // No copier counts the records of the partitions that the mirror lacks.
        let mut findings = look.findings.iter();
        if findings.any(|one| one.code == Code::NoMirrorYet.name() && one.name == name) {
            lags.push(Figure::unknown(Missing::NotSampled));
        }
        for id in topic.partitions.iter().map(|one| one.partition_id) {
            let progress = report.progress(case.link, id);
            let Some(progress) = progress.filter(|one| one.source_end.is_some()) else {
                continue;
            };
            // A survey keeps the former end of a partition that does not answer.
            let surveyed_ms = report.surveyed_end(case.link, id).and(look_ms);
            let surveyed_ms = surveyed_ms.map_or(u64::MAX, |ms| ms.max(progress.problem_ms));
            let copied_ms = progress.lag_ms_or(mirror.current_us, here.now_us);
            age_ms = age_ms.max(Some(copied_ms.min(surveyed_ms)));
        }
    }
    // The source may have got a topic since the last look.
    let listed_ms = look_ms.filter(|_| source::wants_more(case));
    (lags.into_iter().sum(), age_ms.max(listed_ms))
}

pub(super) fn lag(case: &Case<'_>, here: &Here) -> Vec<Finding> {
    if case.is_under_way() || matches!(case.ask, Ask::Health) {
        return Vec::new();
    }
    let (records, age_ms) = loss(case, here);
    Vec::from_iter((records != Figure::exact(0)).then(|| {
        let text = format!("a failover loses {}", link_view::lost(records, age_ms));
        Finding::new(Code::Lag, (Subject::Link, case.link), Effect::Loses, text)
            .delays(Step::Promote)
    }))
}

/// Names the first partition of each topic that is held up.
pub(super) fn behind(case: &Case<'_>, here: &Here) -> Vec<Finding> {
    if case.is_under_way() {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for (name, mirror) in case.records().filter(|(_, mirror)| mirror.follows()) {
        let mut held = Vec::new();
        for (index, partition) in case.state.topics[name].partitions.iter().enumerate() {
            let Some(progress) = case.report.progress(case.link, partition.partition_id) else {
                held.push((false, index, None));
                continue;
            };
            let lag_ms = progress.lag_ms_or(mirror.current_us, here.now_us);
            let is_late = progress.problem_ms >= MAX_FAILING_MS
                || !mirror.is_copying && progress.lag_ms.is_some() && lag_ms >= MAX_LAG_MS;
            if is_late || !progress.problem.is_empty() {
                held.push((is_late, index, Some((progress, lag_ms))));
            }
        }
        let first = held.iter().min_by_key(|(is_late, ..)| !is_late);
        let Some((is_late, index, known)) =
            first.filter(|(is_late, ..)| *is_late || !matches!(case.ask, Ask::Health))
        else {
            continue;
        };
        let text = match known {
            None => format!("mirror {name}/{index} has no leader here"),
            Some((progress, lag_ms)) => {
                let records = progress
                    .lag_records()
                    .filter(|records| *records > 0)
                    .map_or(String::new(), |records| format!("{records} record(s) and "));
                let cause = match progress.problem.as_str() {
                    "" => "it copies too slowly, or a transaction is open at the source",
                    problem => problem,
                };
                format!(
                    "mirror {name}/{index} is {records}{} s behind: {cause}",
                    lag_ms / 1000
                )
            }
        };
        let text = match held.len() - 1 {
            0 => text,
            more => format!("{text}; {more} more of its partitions are held up"),
        };
        let finding = Finding::new(Code::Behind, (Subject::Topic, name), Effect::Loses, text);
        findings.push(
            finding
                .delays(Step::Promote)
                .when(*is_late, Finding::in_health),
        );
    }
    findings
}
