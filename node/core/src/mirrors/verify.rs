//! Verifications. Each runs at the controller's leader for as long as a client polls it, and saves its progress.

use super::{
    MirrorReport, Mirrors, node_context, select_of_one_link,
    sources::unavailable,
    sync::{OffsetRanges, Surveyed, not_mirrored_yet},
    verdict::{Ask, Case, unchecked},
    walk::{Walk, WalkError, rules},
};
use crate::{
    CONTROLLER, all_partitions,
    forwarded::{self, Call},
    routing::{leader::Effect, lookup::Found},
};
use futures_util::{StreamExt, stream};
use imprint_mirror::{Comparison, Difference};
use imprint_node_base::{
    config::keys,
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{
    backend::Replica,
    controller::{
        ControllerState,
        mirrors::{
            MirrorRecord, refused,
            topics::{MirrorName, SaveVerified, state_changed},
        },
    },
    forward::calls::Op,
};
use imprint_proto::v1;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

const MAX_JOBS: usize = 8;
const PARTITIONS_AT_A_TIME: usize = 8;
const MAX_DIFFERENCES: usize = 100;
/// A call returns the progress after this long.
const MAX_POLL_WAIT: Duration = Duration::from_secs(1);
/// A verification ends after this long without a poll, or without progress.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const LOOK_TIMEOUT: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_millis(50);
const SAVE_EVERY: Duration = Duration::from_secs(10);
/// How often a comparison reads on to the source's newest end, looking for a later record with an unmatched record's key.
const MAX_CATCH_UPS: u32 = 2;
/// A promotion compares so many verified offsets of each partition again, in case the source has just replaced them.
const RECHECKED_OFFSETS: u64 = 100;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Goal {
    Verify,
    Promote,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Request {
    pub link: String,
    patterns: Vec<String>,
    /// Compares only about this many bytes at the end of each partition. 0 compares all unverified records.
    last_bytes: u64,
    goal: Goal,
    /// The mirrors that the patterns select.
    pub mirrors: Vec<MirrorName>,
    /// The digests of their source's settings at the last sync, on which it depends what may differ.
    pub settings_digests: Vec<u64>,
}

impl Request {
    pub fn new(
        state: &ControllerState,
        selection: Option<&v1::MirrorSelection>,
        last_bytes: u64,
        goal: Goal,
    ) -> Result<Self, Failure> {
        let (link, mirrors) = select_of_one_link(state, selection)?;
        if mirrors.is_empty() {
            return Err(refused("those mirrors are promoted"));
        }
        let digest = |name: &MirrorName| state.sections.mirrors.topics[&name.name].settings_digest;
        Ok(Self {
            link,
            patterns: selection
                .map(|given| given.topics.clone())
                .unwrap_or_default(),
            last_bytes,
            goal,
            settings_digests: mirrors.iter().map(digest).collect(),
            mirrors,
        })
    }

    /// Whether both come from the same command, whose mirrors or their settings have changed.
    fn supersedes(&self, other: &Self) -> bool {
        self != other
            && (&self.link, &self.patterns, self.last_bytes, self.goal)
                == (&other.link, &other.patterns, other.last_bytes, other.goal)
    }
}

#[derive(Clone, Default)]
pub(super) struct Status {
    pub verification: v1::MirrorVerification,
    /// By mirror, the offsets that the verification covers.
    pub logs: Vec<OffsetRanges>,
    failure: Option<Failure>,
}

impl Status {
    fn waiting_for(what: String) -> Self {
        let mut status = Self::default();
        status.verification.waiting_for = what;
        status
    }
}

struct Job {
    status: watch::Receiver<Status>,
    polled_at: Arc<Mutex<Instant>>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Default)]
pub(super) struct Jobs(Mutex<BTreeMap<Request, Job>>);

impl Jobs {
    /// Dropping the guard ends all jobs.
    pub fn guard(&self) -> impl Drop {
        struct Guard<'a>(&'a Jobs);
        impl Drop for Guard<'_> {
            fn drop(&mut self) {
                drop(std::mem::take(&mut *self.0.0.lock()));
            }
        }
        Guard(self)
    }
}

impl Mirrors {
    pub async fn verify(
        self: &Arc<Self>,
        request: v1::VerifyMirrorsRequest,
        context: &CallContext,
    ) -> Result<v1::MirrorVerification, Failure> {
        let local = async || {
            let state = self.fresh_state(&node_context()).await?;
            let request = Request::new(
                &state,
                request.mirrors.as_ref(),
                request.last_bytes,
                Goal::Verify,
            )?;
            let mut verification = self.verification(request.clone()).await?.verification;
            if verification.done {
                verification.verdict =
                    Some(Box::pin(self.unshown(&state, &request, context)).await);
            }
            Ok(verification)
        };
        self.at_controller(
            forwarded::verify_mirrors(&request),
            || Box::pin(local()),
            context,
        )
        .await
    }

    /// A verification covers only what the source shows.
    async fn unshown(
        &self,
        state: &ControllerState,
        Request { link, mirrors, .. }: &Request,
        caller: &CallContext,
    ) -> v1::SwitchVerdict {
        let context = CallContext::node(LOOK_TIMEOUT.min(caller.left() / 2));
        let (look, report) = (
            self.look(link, mirrors, &context).await,
            MirrorReport::default(),
        );
        let found = Vec::from_iter(look.as_ref().err().map(|failure| unchecked(link, failure)));
        let case = Case {
            source: look.as_ref().ok().and_then(|look| look.facts(&[])),
            found: &found,
            ..Case::new(Ask::Verify, state, (link, mirrors), &report)
        };
        self.verdict(case, caller).await.to_wire()
    }

    /// Runs an idempotent call at the controller's leader, which has the verifications.
    pub(super) async fn at_controller<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        call: Call<'_, impl Sync, T>,
        local: impl Fn() -> F,
        context: &CallContext,
    ) -> Result<T, Failure> {
        let nodes = self.node.cluster.controller_nodes().into();
        let leader = self
            .router
            .leader_among(CONTROLLER, nodes, Effect::Repeats, context);
        let as_leader = |replica: Arc<dyn Replica>| {
            let (leads, work) = (
                self.node.check_leads(replica.as_ref(), CONTROLLER.0),
                local(),
            );
            async move {
                leads?;
                work.await
            }
        };
        leader.call(call, as_leader).await
    }

    /// `None` at the limit of jobs.
    fn start_or_join(self: &Arc<Self>, request: &Request) -> Option<watch::Receiver<Status>> {
        let mut jobs = self.verifications.0.lock();
        jobs.retain(|known, job| {
            job.polled_at.lock().elapsed() < IDLE_TIMEOUT && !request.supersedes(known)
        });
        if jobs.len() >= MAX_JOBS && !jobs.contains_key(request) {
            return None;
        }
        let job = jobs
            .entry(request.clone())
            .or_insert_with(|| self.start(request.clone()));
        *job.polled_at.lock() = Instant::now();
        Some(job.status.clone())
    }

    /// The status of a job. Once its result is returned, the next call starts another.
    pub(super) async fn verification(
        self: &Arc<Self>,
        request: Request,
    ) -> Result<Status, Failure> {
        let Some(mut status) = self.start_or_join(&request) else {
            sleep(MAX_POLL_WAIT).await;
            return Ok(Status::waiting_for(format!(
                "{MAX_JOBS} other verifications are running"
            )));
        };
        _ = timeout(
            MAX_POLL_WAIT,
            status.wait_for(|status| status.verification.done),
        )
        .await;
        let status = status.borrow().clone();
        if status.verification.done {
            self.verifications.0.lock().remove(&request);
        }
        match status.failure.clone() {
            None => Ok(status),
            Some(failure) if failure.reason == Reason::Stale => Ok(Status::waiting_for(
                "a new doubt has voided the verification, so it starts again".to_owned(),
            )),
            Some(failure) => Err(failure),
        }
    }

    fn start(self: &Arc<Self>, request: Request) -> Job {
        let ((sender, status), polled_at) = (
            watch::channel(Status::default()),
            Arc::new(Mutex::new(Instant::now())),
        );
        let (mirrors, last_poll) = (Arc::clone(self), Arc::clone(&polled_at));
        let task = tokio::spawn(async move {
            let abandoned = async {
                while last_poll.lock().elapsed() < IDLE_TIMEOUT {
                    sleep(MAX_POLL_WAIT).await;
                }
            };
            let verifier = Verifier {
                mirrors: &mirrors,
                request: &request,
                status: &sender,
            };
            tokio::select! {
                biased;
                result = Box::pin(verifier.run()) => sender.send_modify(|status| (status.verification.done, status.failure) = (true, result.err())),
                () = abandoned => {}
            }
        });
        Job {
            status,
            polled_at,
            _task: AbortOnDropHandle::new(task),
        }
    }
}

struct Verifier<'a> {
    mirrors: &'a Mirrors,
    request: &'a Request,
    status: &'a watch::Sender<Status>,
}

/// The offsets to compare in one partition.
struct PartitionPlan<'a> {
    name: &'a MirrorName,
    found: Found,
    from: u64,
    /// The source's high watermark, or the mirror's if the mirror does not catch up.
    goal: u64,
    /// Everything before `from` was verified earlier.
    extends_verified: bool,
    /// The mirror was compacted, but must now have every record of its source. Earlier verifications have not shown that.
    needs_all_records: bool,
}

#[derive(Clone, Copy, Default)]
struct PartitionOutcome {
    verified_to: u64,
    differs: bool,
}

impl Verifier<'_> {
    /// Waits while a topic that the patterns name has yet to get its mirror. Once it has, the next poll supersedes this job.
    async fn survey(&self) -> Result<Surveyed, Failure> {
        let Request {
            link,
            mirrors,
            patterns,
            ..
        } = self.request;
        let interval: Duration = self.mirrors.node.settings.get(keys::MIRROR_INTERVAL);
        let until = Instant::now() + interval + IDLE_TIMEOUT;
        loop {
            let surveyed = self
                .mirrors
                .survey_mirrors(link, mirrors, &CallContext::node(IDLE_TIMEOUT))
                .await?;
            let state = self.mirrors.node.controller();
            let record = state.sections.mirrors.link(link)?;
            let coming = surveyed
                .unselected(patterns)
                .find(|topic| super::sync::why_skipped(&state, (link, record), topic).is_none());
            // A promotion checks that itself, after the verification.
            match coming
                .filter(|_| self.request.goal == Goal::Verify)
                .map(|topic| not_mirrored_yet(topic))
            {
                None => return Ok(surveyed),
                Some(problem) if Instant::now() >= until => return Err(refused(problem)),
                Some(problem) => _ = self.status.send_replace(Status::waiting_for(problem)),
            }
            sleep(MAX_POLL_WAIT).await;
        }
    }

    async fn run(&self) -> Result<(), Failure> {
        let (names, Surveyed { survey, logs, .. }) = (&self.request.mirrors, self.survey().await?);
        self.status
            .send_modify(|status| status.logs.clone_from(&logs));
        let ends = self.catch_up(&logs).await?;
        // The comparison covers the gaps that a mirror has appended so far. A later gap raises `doubts` again.
        let state = self.mirrors.fresh_state(&node_context()).await?;
        let mut parts = Vec::new();
        for (name, logs) in names.iter().zip(&logs) {
            let mirror = name.find(&state)?;
            let configs = survey.topics[&name.name].configs.as_ref();
            let needs_all_records = configs.is_some_and(|configs| {
                let source = self.mirrors.translate(configs).settings;
                state.has_outdated_compaction(&state.topics[&name.name], &source)
            });
            for (found, log) in all_partitions(&state.topics[&name.name])
                .into_iter()
                .zip(logs)
            {
                let goal = log
                    .end
                    .min(ends.get(&found.group().0).copied().unwrap_or(0));
                parts.push(self.plan((name, mirror), found, log.clone(), goal, needs_all_records));
            }
        }
        let parts: Vec<PartitionPlan<'_>> = crate::ask_each(parts)
            .await
            .into_iter()
            .collect::<Result<_, _>>()?;
        let compare = |at: usize| {
            let (part, state) = (&parts[at], &state);
            async move {
                (
                    at,
                    Box::pin(self.compare(part, part.name.find(state).expect("it was planned")))
                        .await,
                )
            }
        };
        let results = stream::iter((0..parts.len()).map(compare).collect::<Vec<_>>())
            .buffer_unordered(PARTITIONS_AT_A_TIME);
        let results: BTreeMap<usize, Result<PartitionOutcome, Failure>> = results.collect().await;
        let mut results = parts.iter().zip(results.into_values());
        let mut failed = Ok(());
        for (name, logs) in names.iter().zip(&logs) {
            let (mut verified, mut is_whole, mut differs) = (BTreeMap::new(), true, false);
            for ((part, result), log) in results.by_ref().take(logs.len()).zip(logs) {
                let compared = result
                    .inspect_err(|failure| failed = Err(failure.clone()))
                    .unwrap_or_default();
                verified.extend(
                    part.extends_verified
                        .then_some((part.found.index, compared.verified_to)),
                );
                (is_whole, differs) = (
                    is_whole && part.extends_verified && compared.verified_to >= log.end,
                    differs || compared.differs,
                );
            }
            let doubts = name.find(&state)?.doubts;
            if differs {
                self.mirrors
                    .suspect(name, "a verification has found a difference")
                    .await?;
                continue;
            }
            self.mirrors
                .control
                .mutate(
                    SaveVerified {
                        mirror: name.clone(),
                        doubts,
                        verified,
                        is_whole,
                    },
                    &node_context(),
                )
                .await?;
            if name.find(&self.mirrors.node.controller())?.doubts != doubts {
                failed = Err(state_changed(&name.name));
            }
        }
        match self.status.borrow().verification.differences.is_empty() {
            true => failed,
            false => Ok(()),
        }
    }

    /// Waits while the mirrors get closer to the source's ends. Returns the offsets that they reached, by partition id.
    async fn catch_up(&self, logs: &[OffsetRanges]) -> Result<BTreeMap<u64, u64>, Failure> {
        let (mut ends, mut progressed) = (BTreeMap::new(), Instant::now());
        loop {
            let (state, report) = (
                self.mirrors.node.controller(),
                self.mirrors.gather_reports(&node_context()).await,
            );
            let mut awaited = super::checkpoint::EndOffsets::new();
            for (name, logs) in self.request.mirrors.iter().zip(logs) {
                let follows = name.find(&state)?.follows();
                awaited.insert(
                    name.name.clone(),
                    (
                        name.clone(),
                        logs.iter()
                            .map(|log| if follows { log.end } else { 0 })
                            .collect(),
                    ),
                );
                for (partition, log) in state.topics[&name.name].partitions.iter().zip(logs) {
                    let end = report
                        .partitions
                        .get(&partition.partition_id)
                        .map_or(0, |progress| progress.end.min(log.end));
                    let known = ends.entry(partition.partition_id).or_insert(0);
                    if end > *known {
                        (*known, progressed) = (end, Instant::now());
                    }
                }
            }
            let behind = super::checkpoint::first_behind(&state, &awaited, &report);
            self.status.send_modify(|status| {
                status.verification.waiting_for = behind.clone().unwrap_or_default()
            });
            if behind.is_none() || progressed.elapsed() >= IDLE_TIMEOUT {
                return Ok(ends);
            }
            sleep(PAUSE * 2).await;
        }
    }

    async fn plan<'a>(
        &self,
        (name, mirror): (&'a MirrorName, &MirrorRecord),
        found: Found,
        log: std::ops::Range<u64>,
        goal: u64,
        needs_all_records: bool,
    ) -> Result<PartitionPlan<'a>, Failure> {
        let (nodes, context) = (found.nodes(), node_context());
        let own = self
            .mirrors
            .router
            .describe_at_leader(found.group(), &nodes, &context, Op::Describe)
            .await?;
        let known = &mirror.partitions[found.index as usize];
        let rechecked = match self.request.goal {
            Goal::Verify => 0,
            Goal::Promote => RECHECKED_OFFSETS,
        };
        let verified = match needs_all_records {
            true => 0,
            false => known.verified.saturating_sub(rechecked),
        };
        let unverified = verified.max(match known.floor > log.start {
            // The link has left out the source's first records.
            true => known.floor,
            false => own.start.min(log.start),
        });
        let tail = match self.request.last_bytes {
            0 => 0,
            _ if mirror.is_suspect || needs_all_records => 0,
            bytes => {
                let offsets = u128::from(bytes) * u128::from(own.commit.saturating_sub(own.start))
                    / u128::from(own.bytes.max(1));
                goal.saturating_sub(
                    u64::try_from(offsets)
                        .unwrap_or(u64::MAX)
                        .max(rechecked)
                        .max(1),
                )
            }
        };
        let from = unverified.max(tail);
        self.status.send_modify(|status| {
            status.verification.offsets_total += log.end.saturating_sub(from)
        });
        Ok(PartitionPlan {
            name,
            found,
            from,
            goal,
            extends_verified: tail <= unverified,
            needs_all_records,
        })
    }

    async fn compare(
        &self,
        part: &PartitionPlan<'_>,
        mirror: &MirrorRecord,
    ) -> Result<PartitionOutcome, Failure> {
        let state = self.mirrors.node.controller();
        let spec = &state.sections.mirrors.link(&self.request.link)?.spec;
        let client = self
            .mirrors
            .client_of(&self.request.link, &spec.source)
            .await?;
        let mut reader = client.reader(spec, mirror, &part.name.name, part.found.index);
        let mut rules = rules(mirror, &part.found.topic.settings);
        rules.mirror_compacts &= !part.needs_all_records;
        let comparison = Comparison::new(part.from, rules);
        let mut walk = Walk::new(
            self.mirrors,
            &part.found,
            (reader.as_mut(), &client),
            mirror,
            comparison,
        );
        match self.walk(&mut walk, part, mirror).await {
            Ok(()) => Ok(PartitionOutcome {
                verified_to: walk.comparison.settled(),
                differs: false,
            }),
            Err(WalkError::Failed(failure)) => Err(failure),
            Err(WalkError::Differs(Difference { offset, problem })) => {
                let (topic, partition) = (part.name.name.clone(), part.found.index);
                let difference = v1::MirrorDifference {
                    topic,
                    partition,
                    offset,
                    problem: problem.to_owned(),
                };
                self.status.send_modify(|status| {
                    status.verification.differences.push(difference);
                    status.verification.differences.truncate(MAX_DIFFERENCES);
                });
                Ok(PartitionOutcome {
                    verified_to: 0,
                    differs: true,
                })
            }
        }
    }

    async fn walk(
        &self,
        walk: &mut Walk<'_>,
        part: &PartitionPlan<'_>,
        mirror: &MirrorRecord,
    ) -> Result<(), WalkError> {
        let (mut end, mut catch_ups, mut counted) = (part.goal, 0, (part.from, 0, 0));
        let (mut progressed, mut saved) = (Instant::now(), Instant::now());
        loop {
            let before = walk.comparison.next();
            if before >= end {
                match walk
                    .comparison
                    .unexplained()
                    .filter(|first| first.offset < part.goal)
                {
                    _ if walk.comparison.settled() >= part.goal => return Ok(()),
                    Some(first) if catch_ups == MAX_CATCH_UPS => {
                        return Err(WalkError::Differs(first));
                    }
                    Some(_) => (end, catch_ups) = (end.max(walk.source_stable), catch_ups + 1),
                    None if walk.rewinds() => (end, catch_ups) = (part.goal, 0),
                    None => return Ok(()),
                }
                continue;
            }
            let stalled = match walk.step(end).await {
                Err(WalkError::Failed(failure)) => Some(failure),
                Err(differs) => return Err(differs),
                Ok(()) if walk.comparison.next() == before => Some(unavailable(format!(
                    "offset {before} of {}/{} can't be read on both sides",
                    part.name.name, part.found.index
                ))),
                Ok(()) => None,
            };
            // Writers wait for a promotion, so its comparison is not slowed down.
            let (limit, bytes) = (
                &self.mirrors.node.read_limits.verify,
                std::mem::take(&mut walk.mirror_bytes),
            );
            if self.request.goal == Goal::Verify
                && let Some(pause) = limit.charge(bytes)
            {
                sleep(pause).await;
            }
            match stalled {
                Some(failure) if progressed.elapsed() >= IDLE_TIMEOUT => return Err(failure.into()),
                Some(_) => sleep(PAUSE.max(progressed.elapsed() / 8)).await,
                None => progressed = Instant::now(),
            }
            let now = (
                counted.0.max(walk.comparison.next().min(part.goal)),
                walk.comparison.equal(),
                walk.expired,
            );
            self.status.send_modify(|Status { verification, .. }| {
                verification.offsets_done += now.0 - counted.0;
                verification.equal_records += now.1 - counted.1;
                verification.expired_offsets += now.2 - counted.2;
            });
            counted = now;
            if part.extends_verified && saved.elapsed() >= SAVE_EVERY {
                let verified = BTreeMap::from([(part.found.index, walk.comparison.settled())]);
                let save = SaveVerified {
                    mirror: part.name.clone(),
                    doubts: mirror.doubts,
                    verified,
                    is_whole: false,
                };
                // The last save reports a failure.
                _ = self.mirrors.control.mutate(save, &node_context()).await;
                saved = Instant::now();
            }
        }
    }
}
