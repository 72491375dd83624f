//! Copies one partition, for one term of its leader.
//!
//! Each batch is proposed with its own offset as the expected one, and nothing else writes to the partition. So a retry or a new leader
//! can store nothing twice or out of place. The next fetch runs while the batches before it are being committed.

use super::{
    Mirrors, micros, node_context,
    small_batches::BatchSizes,
    sources::{SourceClient, unavailable},
    walk::{SOURCE_IS_SHORTER, Walk, WalkError, rules},
};
use crate::{
    disk_guard::Allowance,
    duties::Deletion,
    local::mirror_board::Slot,
    routing::{
        leader::{confirm_leader, propose_failure, read_failure},
        lookup::Found,
    },
};
use imprint_mirror::{
    Comparison, Converted, Fetched, MAX_GAP, Pace, ReadError, Reader, Target, convert,
};
use imprint_node_base::{
    failure::{Failure, Reason},
    permits::{Permit, Wanted},
};
use imprint_node_state::{
    backend::{ProposalPipeline, Replica},
    controller::{
        ControllerState,
        mirrors::{
            LinkSpec, MirrorRecord,
            topics::{MirrorName, NoteGap},
        },
        protection::is_protected,
    },
};
use imprint_proto::{
    batch::{AdmittedBatch, StampedBatch},
    compaction::empty_batches,
    pacing::Backoff,
};
use imprint_raft::planted::Bug;
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};

const RETRY: Backoff = Backoff::from_millis(50, 2_000);
/// A proposal must not outlive its wait, or it could be appended after the mirror was sealed. The end of the term ends both.
const APPEND_TIMEOUT: Duration = Duration::from_secs(86_400);
/// A reply that waits for the budget holds up the other partitions of its broker.
const BUDGET_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause while compression or uploads free disk space.
const SHRINK_PAUSE: Duration = Duration::from_millis(100);
/// A longer wait for disk space is the mirror's problem, in its status and in health.
const MAX_SHRINK_WAIT: Duration = Duration::from_secs(30);
/// After this many checksum failures in a row, the batch counts as corrupt on the source's disk.
const MAX_CORRUPT_FETCHES: u32 = 3;
/// Limit on the batches that are searched backwards for the last record.
const MAX_TAIL_BATCHES: usize = 1000;
/// The earliest server time, so that a skipped gap does not delay the times of the batches after it.
const GAP_TIME_US: u64 = 1;

pub(super) async fn run(mirrors: Arc<Mirrors>, found: Found, slot: Arc<Slot>) {
    let Some(replica) = mirrors.node.led_replica(found.group()) else {
        return;
    };
    let name = MirrorName {
        name: found.topic.name.clone(),
        topic_id: found.topic.topic_id,
    };
    let copier = Copier {
        mirrors: &mirrors,
        found: &found,
        name,
        replica: replica.as_ref(),
        slot: &slot,
    };
    if let Err(failure) = Box::pin(copier.copy()).await {
        copier.note_problem(Some(failure));
        sleep(RETRY.delay).await;
    }
}

fn may_fetch(mirror: &MirrorRecord) -> bool {
    mirror.follows() || mirror.halt.is_none() && Bug::MirrorSkipsSealing.is_planted()
}

struct Copier<'a> {
    mirrors: &'a Mirrors,
    found: &'a Found,
    name: MirrorName,
    replica: &'a dyn Replica,
    slot: &'a Slot,
}

#[derive(Default)]
struct PendingAppend {
    batches: Vec<StampedBatch>,
    /// The source's high watermark, and when it was read.
    source_end: Option<(u64, Instant)>,
    _permit: Option<Permit>,
}

/// The state of the copier's reads from the source.
struct Fetcher {
    client: Option<(Arc<SourceClient>, Box<dyn Reader>)>,
    /// The end of the log once all pending batches are appended.
    next: u64,
    pace: Pace,
    /// The source's session in which its log was found to continue this one.
    verified_session: Option<u64>,
    corrupt_fetches: u32,
    suspected_at: Option<Instant>,
    /// Since when.
    waits_for_disk: Option<Instant>,
}

/// A fetch result that can be handled only once the earlier batches are committed.
enum FetchEvent {
    NewSession(u64),
    Trimmed(u64),
    Halt { reason: String, is_final: bool },
    Failed(Failure),
}

impl From<Failure> for FetchEvent {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl Copier<'_> {
    /// The link and the mirror in the controller's state; `None` once the mirror must not fetch.
    fn link_and_mirror(&self) -> Option<(LinkSpec, MirrorRecord)> {
        let state = self.mirrors.node.controller();
        let mirror = self
            .name
            .find(&state)
            .ok()
            .filter(|mirror| may_fetch(mirror))?;
        Some((
            state.sections.mirrors.links.get(&mirror.link)?.spec.clone(),
            mirror.clone(),
        ))
    }

    fn note_problem(&self, failure: Option<Failure>) {
        let problem = &mut self.slot.status.lock().problem;
        let since = problem
            .as_ref()
            .map_or_else(Instant::now, |(_, since)| *since);
        *problem = failure.map(|failure| (failure.message, since));
    }

    /// Returns when the term ends or the mirror stops following.
    async fn copy(&self) -> Result<(), Failure> {
        // Open the pipeline first, so that the state read afterwards has every seal from before this term.
        let mut pipeline = self.replica.lane().map_err(propose_failure)?;
        confirm_leader(self.replica, node_context().deadline).await?;
        self.mirrors
            .router
            .catch_up_with_controller(&node_context())
            .await?;
        let next = self.replica.offsets().end;
        let mut fetcher = Fetcher {
            client: None,
            next,
            pace: Pace::Backlog,
            verified_session: None,
            corrupt_fetches: 0,
            suspected_at: None,
            waits_for_disk: None,
        };
        let (mut pending, mut goal, mut pause) = (PendingAppend::default(), None, RETRY.delay);
        let mut state = self.mirrors.node.controller.clone();
        let (mut records, mut sizes) = (self.link_and_mirror(), BatchSizes::default());
        while pipeline.is_open() && !self.mirrors.node.is_stopping() {
            if state.has_changed().unwrap_or(true) {
                state.mark_unchanged();
                records = self.link_and_mirror();
            }
            let Some((link, mirror)) = &records else {
                break;
            };
            self.trim().await?;
            sizes.add(&pending.batches);
            if sizes.are_small() && mirror.is_from_kafka() {
                sizes = BatchSizes::default();
                self.mirrors.compress_history(&self.name).await;
            }
            let (appended, fetched) = tokio::join!(
                self.append(pipeline.as_mut(), pending, &mut goal),
                self.fetch(&mut fetcher, link, mirror)
            );
            if !appended? {
                break;
            }
            let result = match fetched {
                Ok(pending) => Ok(pending),
                Err(event) => Box::pin(self.handle(event, &mut fetcher, link, mirror)).await,
            };
            self.note_problem(result.as_ref().err().cloned());
            (pending, pause) = match result {
                Ok(pending) => (pending, RETRY.delay),
                Err(_) => {
                    (fetcher.verified_session, fetcher.pace) = (None, Pace::Backlog);
                    sleep(pause).await;
                    (PendingAppend::default(), RETRY.doubled(pause))
                }
            };
        }
        Ok(())
    }

    /// The offsets to delete, and what allows it: those before a skipped gap, or before the source's log start offset if the link
    /// follows its trims and the topic is not protected.
    fn due_trim(&self, state: &ControllerState) -> Option<(Range<u64>, &'static str)> {
        let mirror = self.name.find(state).ok().filter(|it| may_fetch(it))?;
        let link = &state.sections.mirrors.links.get(&mirror.link)?.spec;
        let known = &mirror.partitions[self.found.index as usize];
        let log = self.replica.offsets();
        let follows = known.floor > log.start
            && (link.follows_trims(&self.name.name) || Bug::MirrorFollowsEveryTrim.is_planted());
        let is_refused = follows && is_protected(&state.topics.get(&self.name.name)?.settings);
        self.slot.status.lock().refuses_trim = is_refused;
        let (upto, allowed_by) = match follows && !is_refused {
            true => (known.floor, "--follow-trims"),
            false => (known.skipped_to, "a skipped gap"),
        };
        let offsets = log.start..upto.min(log.commit);
        (!offsets.is_empty()).then_some((offsets, allowed_by))
    }

    /// Copying goes on while a trim waits for the controller.
    async fn trim(&self) -> Result<(), Failure> {
        let (node, router) = (&self.mirrors.node, &self.mirrors.router);
        if self.due_trim(&node.controller()).is_some()
            && let Ok(confirmed) = router.confirm_deletion([self.found.group()]).await
            && let Some((offsets, allowed_by)) = self.due_trim(&confirmed.state())
        {
            let trimmed = self.replica.trim(offsets.end, node_context().deadline);
            trimmed.await.map_err(propose_failure)?;
            let log = &node.duties.deleted;
            log.note(Deletion::MirrorTrim, self.found, offsets, allowed_by.into());
        }
        Ok(())
    }

    /// Returns false if the mirror has stopped following. `goal` is the source's earliest high watermark that is not reached yet.
    async fn append(
        &self,
        pipeline: &mut dyn ProposalPipeline,
        pending: PendingAppend,
        goal: &mut Option<(u64, Instant)>,
    ) -> Result<bool, Failure> {
        if !pending.batches.is_empty() {
            let (partition_id, bytes) = (
                self.found.group().0,
                pending.batches.iter().map(StampedBatch::len).sum(),
            );
            let deadline = Instant::now() + APPEND_TIMEOUT;
            let _permit = self
                .mirrors
                .produce
                .budgets
                .take_when_free(
                    Wanted {
                        partition_id,
                        bytes,
                        connection: None,
                    },
                    deadline,
                )
                .await?;
            let _appending = self.slot.appending.lock().await;
            if !self
                .name
                .find(&self.mirrors.node.controller())
                .is_ok_and(may_fetch)
            {
                return Ok(false);
            }
            let mut outcomes = Vec::new();
            let mut result = Ok(());
            for batch in &pending.batches {
                match pipeline
                    .submit(
                        AdmittedBatch::copied(batch, partition_id),
                        Some(batch.base_offset()),
                        deadline,
                    )
                    .await
                {
                    Ok(outcome) => outcomes.push(outcome),
                    Err(error) => {
                        result = Err(propose_failure(error));
                        break;
                    }
                }
            }
            for outcome in outcomes {
                let appended = outcome.await.map_err(propose_failure);
                result = result.and(appended.map(drop));
            }
            result?;
            let metrics = self.mirrors.node.metrics();
            pending
                .batches
                .iter()
                .for_each(|batch| metrics.appended(batch.len(), batch.record_count()));
            metrics
                .traffic
                .of(self.name.topic_id)
                .bytes_in
                .inc_by(bytes);
        }
        let (commit, mut status) = (self.replica.offsets().commit, self.slot.status.lock());
        let reached = [*goal, pending.source_end]
            .into_iter()
            .flatten()
            .filter(|(end, _)| *end <= commit);
        status.current_at = reached.map(|(_, at)| at).max().max(status.current_at);
        *goal = [*goal, pending.source_end]
            .into_iter()
            .flatten()
            .find(|(end, _)| *end > commit);
        Ok(true)
    }

    async fn pace(&self) -> Result<Allowance, Failure> {
        // The settings may have changed during this term.
        let topic = self
            .mirrors
            .node
            .controller()
            .topics
            .get(&self.name.name)
            .cloned();
        let topic = topic.as_ref().unwrap_or(&self.found.topic);
        self.mirrors.disks.pace_filling(topic, self.replica).await
    }

    async fn fetch(
        &self,
        fetcher: &mut Fetcher,
        link: &LinkSpec,
        mirror: &MirrorRecord,
    ) -> Result<PendingAppend, FetchEvent> {
        let client = self.mirrors.client_of(&mirror.link, &link.source).await?;
        if fetcher
            .client
            .take_if(|(known, _)| !Arc::ptr_eq(known, &client))
            .is_some()
        {
            fetcher.verified_session = None;
        }
        let new = || {
            (
                Arc::clone(&client),
                client.reader(link, mirror, &self.name.name, self.found.index),
            )
        };
        let (_, reader) = fetcher.client.get_or_insert_with(new);
        if self.pace().await? == Allowance::Wait {
            if fetcher
                .waits_for_disk
                .get_or_insert_with(Instant::now)
                .elapsed()
                > MAX_SHRINK_WAIT
            {
                let message =
                    "a replica's disk is nearly full, and compression or uploads have not freed it";
                return Err(Failure::new(Reason::DiskLow, message).into());
            }
            sleep(SHRINK_PAUSE).await;
            return Ok(PendingAppend::default());
        }
        fetcher.waits_for_disk = None;
        let skipped_to = mirror.partitions[self.found.index as usize].skipped_to;
        if fetcher.next < skipped_to {
            return Err(FetchEvent::Trimmed(skipped_to));
        }
        if let Some(delay) = client.throttle(link, 0) {
            sleep(delay.min(RETRY.max)).await;
            return Ok(PendingAppend::default());
        }
        let fetched =
            reader
                .read(fetcher.next, fetcher.pace)
                .await
                .map_err(|error| match error {
                    ReadError::Unavailable(error) => FetchEvent::Failed(unavailable(error)),
                    ReadError::Trimmed { start } => FetchEvent::Trimmed(start),
                    ReadError::Shorter => truncated(fetcher.next, SOURCE_IS_SHORTER),
                })?;
        self.slot.status.lock().note(&fetched);
        if fetcher.verified_session != Some(fetched.session) {
            return Err(FetchEvent::NewSession(fetched.session));
        }
        client.throttle(link, fetched.bytes());
        let (stable, source_end) = (fetched.stable, Some((fetched.end, fetched.as_of)));
        let (converted, permit) = self.convert(fetched, fetcher.next, mirror).await?;
        if let Some(fault) = converted.fault.filter(|_| converted.batches.is_empty()) {
            fetcher.corrupt_fetches += 1;
            return Err(
                match fault.is_corrupt && fetcher.corrupt_fetches < MAX_CORRUPT_FETCHES {
                    true => FetchEvent::Failed(unavailable(fault)),
                    false => FetchEvent::Halt {
                        reason: fault.to_string(),
                        is_final: false,
                    },
                },
            );
        }
        if !converted.batches.is_empty() {
            self.mirrors.await_schemas(mirror, &self.name.name).await?;
            // Other partitions may have taken the room during this fetch, which is then repeated.
            if self.pace().await? == Allowance::Wait {
                return Ok(PendingAppend::default());
            }
            let bytes = converted.batches.iter().map(StampedBatch::len).sum();
            self.mirrors.disks.note_filled(bytes);
        }
        if converted.has_gaps {
            self.suspect_if_stale(fetcher, mirror).await?;
        }
        let has_backlog = fetcher.next < converted.next && converted.next < stable;
        fetcher.pace = if has_backlog {
            Pace::Backlog
        } else {
            Pace::Tail
        };
        (fetcher.next, fetcher.corrupt_fetches) = (converted.next, 0);
        Ok(PendingAppend {
            batches: converted.batches,
            source_end,
            _permit: Some(permit),
        })
    }

    async fn convert(
        &self,
        fetched: Fetched,
        next: u64,
        mirror: &MirrorRecord,
    ) -> Result<(Converted, Permit), Failure> {
        let (mirrors, bytes) = (self.mirrors, fetched.bytes());
        let busy = |_| {
            Failure::new(
                Reason::OverloadedBytes,
                "the batches of other mirrors are waiting to be committed",
            )
        };
        let mut permit = timeout(BUDGET_TIMEOUT, mirrors.budget.take_when_free(bytes))
            .await
            .map_err(busy)?;
        let target = Target {
            next,
            producer_id: mirror.first_producer_id - 1,
            limits: mirrors.fetched_limits(),
            now_us: mirrors.clock.now_micros(),
        };
        let converted = mirrors
            .node
            .compute_in_turn(imprint_node_base::turns::BACKGROUND, bytes, move || {
                convert(&fetched, target)
            })
            .await?;
        permit.settle(converted.batches.iter().map(StampedBatch::len).sum());
        Ok((converted, permit))
    }

    /// A gap may hide a tombstone that the source has written and removed since the mirror was last current.
    async fn suspect_if_stale(
        &self,
        fetcher: &mut Fetcher,
        mirror: &MirrorRecord,
    ) -> Result<(), Failure> {
        let Some(retention) = mirror
            .tombstone_ms
            .map(Duration::from_millis)
            .filter(|_| !Bug::MirrorNeverSuspect.is_planted())
        else {
            return Ok(());
        };
        let stored_us = self
            .mirrors
            .clock
            .now_micros()
            .saturating_sub(mirror.current_us);
        let own_us = self
            .slot
            .status
            .lock()
            .current_at
            .map_or(u64::MAX, |at| micros(at.elapsed()));
        // Marking the mirror again invalidates a running verification.
        let is_marked = mirror.is_suspect
            && fetcher
                .suspected_at
                .is_some_and(|at| at.elapsed() < retention / 4);
        if stored_us.min(own_us) > micros(retention / 2) && !is_marked {
            self.mirrors
                .suspect(
                    &self.name,
                    "the source may have removed tombstones that were not copied",
                )
                .await?;
            fetcher.suspected_at = Some(Instant::now());
        }
        Ok(())
    }

    async fn handle(
        &self,
        event: FetchEvent,
        fetcher: &mut Fetcher,
        link: &LinkSpec,
        mirror: &MirrorRecord,
    ) -> Result<PendingAppend, Failure> {
        let event = match event {
            FetchEvent::NewSession(session) => {
                match self.check_tail(fetcher, session, mirror).await {
                    Ok(()) => return Ok(PendingAppend::default()),
                    Err(WalkError::Failed(failure)) => FetchEvent::Failed(failure),
                    Err(WalkError::Differs(difference)) => {
                        truncated(difference.offset, difference.problem)
                    }
                }
            }
            FetchEvent::Trimmed(start) if start - fetcher.next > MAX_GAP => FetchEvent::Halt {
                reason: format!(
                    "the source starts at offset {start}, more than {MAX_GAP} after the mirror's end"
                ),
                is_final: false,
            },
            other => other,
        };
        match event {
            FetchEvent::Trimmed(start) => self.skip(fetcher, start, link).await,
            FetchEvent::Halt { reason, is_final } => {
                let reason = format!("partition {}: {reason}", self.found.index);
                self.mirrors
                    .halt(&self.name, reason, is_final)
                    .await
                    .map(|()| PendingAppend::default())
            }
            FetchEvent::Failed(failure) => Err(failure),
            FetchEvent::NewSession(_) => unreachable!("it was handled above"),
        }
    }

    async fn skip(
        &self,
        fetcher: &mut Fetcher,
        to: u64,
        link: &LinkSpec,
    ) -> Result<PendingAppend, Failure> {
        let (index, from) = (self.found.index, fetcher.next);
        // Another leader may have copied those offsets meanwhile.
        if !Bug::DeposedLeaderNotesGap.is_planted() {
            confirm_leader(self.replica, node_context().deadline).await?;
            if self.replica.offsets().end != from {
                return Ok(PendingAppend::default());
            }
        }
        self.mirrors
            .control
            .mutate(
                NoteGap {
                    mirror: self.name.clone(),
                    index,
                    from,
                    to,
                },
                &node_context(),
            )
            .await?;
        if self
            .link_and_mirror()
            .is_none_or(|(_, mirror)| mirror.partitions[index as usize].skipped_to < to)
        {
            return Ok(PendingAppend::default());
        }
        if !link.follows_trims(&self.name.name) {
            tracing::warn!(
                topic = self.name.name,
                partition = index,
                from,
                to,
                "a mirror skips offsets that it cannot copy"
            );
        }
        fetcher.next = to;
        Ok(PendingAppend {
            batches: empty_batches(0, from..to, GAP_TIME_US).collect(),
            ..PendingAppend::default()
        })
    }

    /// Compares the log with the source's from its last record on. If that tail is equal, so are the earlier records: a truncation
    /// would have removed the tail too.
    async fn check_tail(
        &self,
        fetcher: &mut Fetcher,
        session: u64,
        mirror: &MirrorRecord,
    ) -> Result<(), WalkError> {
        let skipped_to = mirror.partitions[self.found.index as usize].skipped_to;
        let (start, end) = (self.replica.offsets().start.max(skipped_to), fetcher.next);
        let (from, has_record) = self.last_record(start, end).await?;
        let (client, reader) = fetcher.client.as_mut().expect("it has fetched");
        let settings = self
            .mirrors
            .node
            .controller()
            .topics
            .get(&self.name.name)
            .map(|topic| topic.settings.clone());
        let mut rules = rules(mirror, &settings.unwrap_or_default());
        rules.excuses_mirror = true;
        let comparison = Comparison::new(from, rules);
        let mut walk = Walk::new(
            self.mirrors,
            self.found,
            (reader.as_mut(), client),
            mirror,
            comparison,
        );
        while walk.comparison.next() < end && !Bug::MirrorSkipsComparison.is_planted() {
            let before = walk.comparison.next();
            walk.step(end).await?;
            if walk.session.is_some_and(|other| other != session) {
                return Ok(());
            }
            if walk.comparison.next() == before {
                return Err(unavailable(format!(
                    "it has not served offset {before} again, which the mirror has"
                ))
                .into());
            }
        }
        let is_proved = walk.comparison.equal() > 0
            || walk.comparison.has_kept()
            || walk.expired > 0
            || !has_record && from <= start.max(self.replica.offsets().start);
        if (!is_proved || walk.comparison.unexplained().is_some())
            && !Bug::MirrorSkipsComparison.is_planted()
        {
            self.mirrors
                .suspect(
                    &self.name,
                    "the source has compacted the last record that was copied",
                )
                .await?;
        }
        fetcher.verified_session = Some(session);
        Ok(())
    }

    /// The first offset of the last batch with records, and true. Without such a batch, the offset where the search ended, and false.
    async fn last_record(&self, start: u64, mut end: u64) -> Result<(u64, bool), Failure> {
        for _ in 0..MAX_TAIL_BATCHES {
            if end <= start {
                break;
            }
            let read = self
                .replica
                .read(end - 1, end, 1)
                .await
                .map_err(|error| read_failure(self.replica, error))?;
            let batch = read
                .batches
                .first()
                .ok_or_else(|| Failure::internal("the mirror's last batch can't be read"))?;
            end = batch.base_offset().max(start);
            if batch.marker().is_none() && batch.record_count() > 0 {
                return Ok((end, true));
            }
        }
        Ok((end, false))
    }
}

fn truncated(offset: u64, problem: &str) -> FetchEvent {
    FetchEvent::Halt {
        reason: format!(
            "the source's log was truncated or replaced: at offset {offset}, {problem}"
        ),
        is_final: true,
    }
}
