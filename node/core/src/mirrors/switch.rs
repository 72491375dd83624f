//! Promotes mirrors, or fails over to them. Every step can be repeated after a crash.
//!
//! No copier may append after a promotion. So the mirrors are sealed first, and each leader reports its end only once it has applied
//! the seal and its copier's proposals are decided. A later leader reads the controller's state before it appends.

use super::{
    MirrorReport, Mirrors,
    checkpoint::EndOffsets,
    groups::{CopiedGroup, Purpose},
    names, select, select_of_one_link,
    sync::OffsetRanges,
    verdict::{Ask, Case, Code, Look, Verdict},
    verify::{Goal, Request},
};
use crate::{
    all_partitions, ask_each, forwarded,
    routing::{
        leader::{Effect, confirm_leader},
        lookup::Found,
        query::questions,
    },
};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::{
        matches_any,
        topics::{MirrorName, PromoteMirrors, SealMirrors, state_changed},
    },
};
use imprint_proto::{envelope, ids::GroupId, v1};
use imprint_raft::planted::Bug;
use std::{sync::Arc, time::Duration};

/// Keeps a caller that waits for the source from spinning.
pub(super) const WAIT_PAUSE: Duration = Duration::from_millis(250);
/// How long a promotion that has nothing left to do looks for new topics.
const LAST_LOOK: Duration = Duration::from_secs(3);

envelope! {
    /// Asks a leader for the end of a sealed partition.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SealedEnd: version 0, compat 0 {
        mirror: MirrorName,
        partition_id: u64,
        attempt: u64,
    }
}

enum Outcome {
    Promoted(Verdict),
    Waits(String),
}

pub(super) fn ends_of(mirrors: &[MirrorName], logs: &[OffsetRanges]) -> EndOffsets {
    let ends = |(name, logs): (&MirrorName, &OffsetRanges)| {
        (
            name.name.clone(),
            (name.clone(), logs.iter().map(|log| log.end).collect()),
        )
    };
    mirrors.iter().zip(logs).map(ends).collect()
}

pub(super) fn first_difference(before: &EndOffsets, after: &EndOffsets) -> Option<(String, usize)> {
    before
        .iter()
        .zip(after.values())
        .find_map(|((name, (_, before)), (_, after))| {
            let index = (0..before.len().max(after.len()))
                .find(|index| before.get(*index) != after.get(*index))?;
            Some((name.clone(), index))
        })
}

impl Mirrors {
    pub async fn promote(
        self: &Arc<Self>,
        request: v1::PromoteMirrorsRequest,
        context: &CallContext,
    ) -> Result<v1::PromoteMirrorsResponse, Failure> {
        Ask::Promote(&request).check()?;
        let local = async || match self.promote_here(&request, context).await {
            Err(failure) if failure.reason == Reason::Stale => Ok(v1::PromoteMirrorsResponse {
                waiting_for: failure.message,
                ..Default::default()
            }),
            result => result,
        };
        self.at_controller(
            forwarded::promote_mirrors(&request),
            || Box::pin(local()),
            context,
        )
        .await
    }

    async fn promote_here(
        self: &Arc<Self>,
        request: &v1::PromoteMirrorsRequest,
        caller: &CallContext,
    ) -> Result<v1::PromoteMirrorsResponse, Failure> {
        let context = &CallContext::node(caller.left());
        let state = self.fresh_state(context).await?;
        let (link, mirrors) = select_of_one_link(&state, request.mirrors.as_ref())?;
        let topics = names(&select(&state, request.mirrors.as_ref())?);
        let report = self.gather_reports(context).await;
        let case = Case::new(Ask::Promote(request), &state, (&link, &mirrors), &report);
        let (look, found) = match mirrors.is_empty() {
            // Repeating a promotion must also work once the source is switched off.
            true => {
                let surveyed = self
                    .survey_mirrors(&link, &[], &context.within(LAST_LOOK))
                    .await;
                (surveyed.ok().map(Look::without_log_ends), Vec::new())
            }
            false => (
                None,
                Box::pin(self.await_transactions(&case, request, context)).await?,
            ),
        };
        let source = look.as_ref().and_then(|look| look.facts(&[]));
        let verdict = Box::pin(self.verdict(
            Case {
                source,
                found: &found,
                ..case
            },
            caller,
        ))
        .await;
        if let Some(waiting_for) = verdict.ruling()? {
            return self.keep_waiting(&mirrors, waiting_for, context).await;
        }
        if mirrors.is_empty() {
            return Ok(v1::PromoteMirrorsResponse {
                done: true,
                topics,
                verdict: Some(verdict.to_wire()),
                ..Default::default()
            });
        }
        let verify = Request::new(
            &state,
            request.mirrors.as_ref(),
            request.verify_last_bytes,
            Goal::Promote,
        )?;
        let status = self.verification(verify.clone()).await?;
        let (is_verified, differs) = (
            status.verification.done,
            !status.verification.differences.is_empty(),
        );
        let is_incomplete = status.verification.offsets_done < status.verification.offsets_total
            && !Bug::MirrorPromotedEarly.is_planted();
        let mut response = v1::PromoteMirrorsResponse {
            waiting_for: status.verification.waiting_for.clone(),
            verification: Some(status.verification),
            ..Default::default()
        };
        if !is_verified || differs {
            return Ok(v1::PromoteMirrorsResponse {
                done: is_verified,
                ..response
            });
        }
        let ends = ends_of(&mirrors, &status.logs);
        let outcome = match is_incomplete {
            true => Outcome::Waits(response.waiting_for.clone()),
            false => Box::pin(self.switch((&verify, &ends), request, &report, caller)).await?,
        };
        match outcome {
            Outcome::Promoted(verdict) => response.verdict = Some(verdict.to_wire()),
            Outcome::Waits(waiting_for) => {
                let waiting = self.keep_waiting(&mirrors, waiting_for, context).await?;
                return Ok(v1::PromoteMirrorsResponse {
                    verification: response.verification,
                    ..waiting
                });
            }
        }
        for (name, logs) in mirrors.iter().zip(&status.logs) {
            let kept = all_partitions(&state.topics[&name.name])
                .into_iter()
                .zip(logs)
                .map(|(found, log)| self.kept_below(found, log.start, context));
            let kept: u64 = ask_each(kept).await.into_iter().sum();
            response
                .kept_offsets
                .extend((kept > 0).then(|| (name.name.clone(), kept)));
        }
        Ok(v1::PromoteMirrorsResponse {
            done: true,
            topics,
            ..response
        })
    }

    async fn unseal(&self, mirrors: &[MirrorName], context: &CallContext) -> Result<(), Failure> {
        let state = self.node.controller();
        let is_sealed = |one: &MirrorName| {
            one.find(&state)
                .is_ok_and(|mirror| mirror.sealed_by.is_some())
        };
        if mirrors.iter().any(is_sealed) {
            let unseal = SealMirrors {
                mirrors: mirrors.to_vec(),
                attempt: None,
            };
            self.control.mutate(unseal, context).await?;
        }
        Ok(())
    }

    /// Lets the mirrors copy again before the next attempt.
    async fn keep_waiting(
        &self,
        mirrors: &[MirrorName],
        waiting_for: String,
        context: &CallContext,
    ) -> Result<v1::PromoteMirrorsResponse, Failure> {
        self.unseal(mirrors, context).await?;
        tokio::time::sleep(WAIT_PAUSE).await;
        Ok(v1::PromoteMirrorsResponse {
            waiting_for,
            ..Default::default()
        })
    }

    async fn kept_below(&self, found: Found, offset: u64, context: &CallContext) -> u64 {
        let bounds = self.queues.log_bounds(&found, context).await;
        bounds.map_or(0, |(start, _)| offset.saturating_sub(start))
    }

    /// Promotes mirrors that are verified up to `ends`. The source is judged before the seal, and again after it.
    async fn switch(
        &self,
        (verified, ends): (&Request, &EndOffsets),
        request: &v1::PromoteMirrorsRequest,
        report: &MirrorReport,
        caller: &CallContext,
    ) -> Result<Outcome, Failure> {
        let (Request { link, mirrors, .. }, context) =
            (verified, &CallContext::node(caller.left()));
        let Ok(_storing) = tokio::time::timeout(context.left() / 4, self.storing.lock()).await
        else {
            return Ok(Outcome::Waits(
                "other group offsets are being stored".to_owned(),
            ));
        };
        let (state, mode) = (self.fresh_state(context).await?, self.mode(true));
        let groups = self
            .read_groups((link, mirrors), Purpose::Promotion, mode, context)
            .await?;
        let case = Case::new(Ask::Promote(request), &state, (link, mirrors), report);
        let before = Box::pin(self.judge_source(case, (verified, ends), &groups, caller));
        if let Some(waiting_for) = before.await?.0.ruling()? {
            return Ok(Outcome::Waits(waiting_for));
        }
        let is_wanted = |group: &str| !matches_any(&request.abandon_groups, group);
        let stored = ask_each(
            groups
                .iter()
                .map(|group| self.store_group(group, ends, mode)),
        )
        .await;
        for (CopiedGroup { group, .. }, stored) in groups.iter().zip(stored) {
            if let Some(failure) = stored.err().filter(|_| is_wanted(&group.name)) {
                return Err(Failure {
                    message: format!(
                        "the offsets of group {:?} can't be stored: {}",
                        group.name, failure.message
                    ),
                    ..failure
                });
            }
        }
        Box::pin(self.follow_before_promotion(link)).await?;
        if let Some(waiting_for) = Box::pin(self.record_last_erasures(link, mirrors)).await? {
            return Ok(Outcome::Waits(waiting_for));
        }
        let (attempt, sealed) = self.seal(mirrors, context).await?;
        if let Some((topic, index)) =
            first_difference(ends, &sealed).filter(|_| !Bug::MirrorPromotedEarly.is_planted())
        {
            return Ok(Outcome::Waits(format!(
                "{topic}/{index} ends at another offset than the source's"
            )));
        }
        // The last sync may have brought rights that block clients here.
        let state = &self.node.controller();
        let case = Case { state, ..case };
        let (verdict, look) =
            Box::pin(self.judge_source(case, (verified, ends), &groups, caller)).await?;
        let ruling = async {
            let waiting_for = verdict.ruling()?;
            if waiting_for.is_none() {
                let source = look.facts(&groups);
                Box::pin(self.carry_queue_settings(Case { source, ..case }, caller)).await?;
            }
            Ok::<_, Failure>(waiting_for)
        };
        match ruling.await {
            Ok(None) => {
                self.commit_promotion(attempt, sealed, true, context)
                    .await?
            }
            Ok(Some(waiting_for)) => return Ok(Outcome::Waits(waiting_for)),
            Err(refusal) => return self.unseal(mirrors, context).await.and(Err(refusal)),
        }
        verdict.log();
        Ok(Outcome::Promoted(verdict))
    }

    async fn judge_source(
        &self,
        case: Case<'_>,
        (verified, ends): (&Request, &EndOffsets),
        groups: &[CopiedGroup],
        caller: &CallContext,
    ) -> Result<(Verdict, Look), Failure> {
        let look = self
            .look(case.link, case.mirrors, &CallContext::node(caller.left()))
            .await?;
        let mut found = self.source_changes(
            (case.mirrors, &verified.settings_digests),
            Some(ends),
            &look,
        );
        found.extend(Box::pin(self.schema_finding(case.link, case.mirrors)).await);
        let case = Case {
            source: look.facts(groups),
            found: &found,
            ..case
        };
        let verdict = self.verdict(case, caller).await;
        Ok((verdict, look))
    }

    pub async fn fail_over(
        &self,
        request: v1::FailOverMirrorsRequest,
        context: &CallContext,
    ) -> Result<v1::FailOverMirrorsResponse, Failure> {
        Ask::Failover(&request).check()?;
        let state = self.fresh_state(context).await?;
        let (name, mirrors) = select_of_one_link(&state, request.mirrors.as_ref())?;
        let report = self.gather_reports(context).await;
        let case = Case::new(Ask::Failover(&request), &state, (&name, &mirrors), &report);
        let verdict = Box::pin(self.verdict(case, context)).await;
        if !(request.dry_run && request.report_refusal)
            && let Some(waiting_for) = verdict.ruling()?
        {
            return Err(Failure::new(Reason::NotReady, waiting_for));
        }
        let selected = names(&select(&state, request.mirrors.as_ref())?);
        let mut link = self.describe_link(
            &state,
            (&name, state.sections.mirrors.link(&name)?),
            &report,
        );
        link.verdict = Some(verdict.to_wire());
        link.mirrors
            .retain(|mirror| selected.contains(&mirror.topic));
        if !request.dry_run && !mirrors.is_empty() {
            let findings = verdict.findings().iter();
            let drilled = findings.filter(|one| one.code == Code::PutBack.name());
            let drilled = Vec::from_iter(drilled.map(|one| one.name.as_str()));
            Box::pin(self.put_back(&state, &name, &drilled)).await?;
            let (attempt, ends) = self.seal(&mirrors, context).await?;
            for mirror in &mut link.mirrors {
                if let Some((_, ends)) = ends.get(&mirror.topic) {
                    mirror.promoted_offsets.clone_from(ends);
                }
            }
            self.commit_promotion(attempt, ends, false, context).await?;
            verdict.log();
        }
        Ok(v1::FailOverMirrorsResponse { link: Some(link) })
    }

    /// Stops the copying. Returns the attempt's id and the mirrors' end offsets.
    async fn seal(
        &self,
        mirrors: &[MirrorName],
        context: &CallContext,
    ) -> Result<(u64, EndOffsets), Failure> {
        let attempt = self.entropy.next_u64();
        self.control
            .mutate(
                SealMirrors {
                    mirrors: mirrors.to_vec(),
                    attempt: Some(attempt),
                },
                context,
            )
            .await?;
        let (state, context, mut partitions) = (
            self.fresh_state(context).await?,
            &questions(context),
            Vec::new(),
        );
        for name in mirrors {
            name.find(&state)?;
            partitions.extend(
                all_partitions(&state.topics[&name.name])
                    .into_iter()
                    .map(|found| (name, found)),
            );
        }
        let asks = partitions.iter().map(|(name, found)| async move {
            let query = SealedEnd {
                mirror: MirrorName::clone(name),
                partition_id: found.group().0,
                attempt,
            };
            let leader = self.router.leader(found, Effect::Reads, context);
            leader
                .call(forwarded::sealed_end(&query), |_| {
                    self.sealed_end(&query, context)
                })
                .await
        });
        let mut ends = EndOffsets::new();
        for ((name, _), end) in partitions.iter().zip(ask_each(asks).await) {
            ends.entry(name.name.clone())
                .or_insert_with(|| (MirrorName::clone(name), Vec::new()))
                .1
                .push(end?);
        }
        Ok((attempt, ends))
    }

    pub(crate) async fn sealed_end(
        &self,
        query: &SealedEnd,
        context: &CallContext,
    ) -> Result<u64, Failure> {
        let replica = self.node.open_replica(GroupId(query.partition_id))?;
        self.node
            .check_leads(replica.as_ref(), query.partition_id)?;
        let is_sealed = |state: &ControllerState| match query.mirror.find(state)?.sealed_by
            == Some(query.attempt)
        {
            true => Ok(()),
            false => Err(state_changed(&query.mirror.name)),
        };
        self.router.look_up(&questions(context), is_sealed).await?;
        let slot = self.node.mirrors.slot(query.partition_id);
        let undecided = || {
            Failure::new(
                Reason::NotReady,
                "the mirror's last batches are not committed yet",
            )
        };
        let _no_appends = tokio::time::timeout_at(context.deadline, slot.appending.lock())
            .await
            .map_err(|_| undecided())?;
        confirm_leader(replica.as_ref(), context.deadline).await?;
        let log = replica.offsets();
        match log.commit == log.end {
            true => Ok(log.end),
            false => Err(undecided()),
        }
    }

    async fn commit_promotion(
        &self,
        attempt: u64,
        ends: EndOffsets,
        needs_trust: bool,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let topics = Vec::from_iter(ends.keys().cloned());
        // They get no more records, and their link may end before its next round.
        Box::pin(self.repeat_erasures(|name, _| ends.contains_key(name))).await?;
        let promote = PromoteMirrors {
            mirrors: ends.into_values().collect(),
            attempt,
            needs_trust,
            at_us: self.clock.now_micros(),
        };
        self.control.mutate(promote, context).await?;
        tracing::info!(?topics, verified = needs_trust, "promoted mirrors");
        Box::pin(self.end_followings(&context.within(context.left() / 2))).await;
        Ok(())
    }
}
