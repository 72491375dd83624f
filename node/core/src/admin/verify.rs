//! Compares the digests of all replicas up to their lowest commit offset.
//!
//! The comparison is online: appends continue above that offset. If a replica is unreachable, the result is incomplete.
//! So it is if the caller's time runs out, for which no replica is blamed. Only each single question to a replica has a timeout.
//!
//! Replicas delete trimmed segments independently, so segments are compared one by one from the highest log start
//! offset. Internal topics are truncated by each replica's own snapshots and have different segment boundaries; there
//! the batches are compared.
//!
//! With history, each replica also hashes its files against its own manifest, and then the manifests are compared. Replicas at
//! different steps, or that are still copying files, make the result incomplete.

use super::{
    Admin,
    hashing::HashQuery,
    history::may_have_history,
    polled::{LEASE, POLL_WAIT},
    verification::Progress,
};
use crate::{
    forwarded,
    health::LOST_HISTORY_REMEDY,
    routing::{leader::read_failure, lookup::Found},
};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
    support::fan_out::join_all,
    turns::{BACKGROUND, TURN_BYTES, Work},
};
use imprint_node_state::{
    backend::{Replica, pieces_of},
    forward::ops::{ContentsQuery, ReplicaState},
};
use imprint_proto::{ids::NodeId, v1};
use prost::Message;
use sha2::{Digest as _, Sha256};
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};
use tonic::Code;

/// Comparisons of a log with a state before what they find counts.
const INTERNAL_TRIES: u32 = 3;

/// The timeout of one question to a replica.
const ASK_TIMEOUT: Duration = Duration::from_secs(55);
/// The pause before a replica that is busy, or briefly out of reach, is asked again.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// With less time than this left, the time has run out.
const LAST_MOMENT: Duration = Duration::from_millis(10);

/// How long replicas at different steps of history get to reach the same one, and the pause between two looks.
const SAME_STEP_WAIT: Duration = Duration::from_millis(500);
const SAME_STEP_LOOK: Duration = Duration::from_millis(20);

type Digest = Result<v1::ReplicaDigest, Failure>;

impl Admin {
    pub(super) async fn verify_partition(
        &self,
        found: &Found,
        progress: &Progress,
        context: &CallContext,
    ) -> v1::PartitionVerification {
        let mut tries = 0;
        // Hours may have passed since the partition was found, and may pass in each try.
        while let Some(now) = self.as_it_is_now(found) {
            let verified = Box::pin(self.compare_replicas(&now, progress, context)).await;
            tries += 1;
            let has_moved = self
                .as_it_is_now(found)
                .is_none_or(|it| it.nodes() != now.nodes());
            // Snapshots may have moved the start on meanwhile.
            let may_be_outdated = has_moved || found.topic.is_internal() && tries < INTERNAL_TRIES;
            if verified.equal || !may_be_outdated {
                return verified;
            }
        }
        v1::PartitionVerification {
            topic: found.topic.name.clone(),
            partition: found.index,
            partition_id: found.group().0,
            incomplete: true,
            problem: "the topic was deleted meanwhile".to_owned(),
            ..Default::default()
        }
    }

    /// `None` if its topic was deleted.
    fn as_it_is_now(&self, found: &Found) -> Option<Found> {
        let state = self.node.controller();
        found.current(&state)?;
        let topic = Arc::clone(state.topics.get(&found.topic.name)?);
        Some(Found { topic, ..*found })
    }

    async fn compare_replicas(
        &self,
        found: &Found,
        progress: &Progress,
        context: &CallContext,
    ) -> v1::PartitionVerification {
        let (nodes, ask) = (found.nodes(), context.within(ASK_TIMEOUT));
        let asks = nodes
            .iter()
            .map(|node| unless_rushed(context, self.router.state_at(found, *node, &ask)));
        let states = join_all(asks).await;
        let start = states.iter().flatten().map(|state| state.start).max();
        let from = start.filter(|_| found.topic.is_internal());
        let upto = states
            .iter()
            .flatten()
            .map(|state| state.commit)
            .min()
            .unwrap_or(0);
        let asks = nodes.iter().zip(&states).map(|(node, state)| async move {
            let &ReplicaState { bytes, .. } = state.as_ref().map_err(Failure::clone)?;
            let report = |read| progress.note_read(found.group(), *node, read, bytes);
            match from {
                Some(from) => self.contents_at(found, *node, from..upto, context).await,
                None => self.digest_at(found, *node, upto, report, context).await,
            }
        });
        let mut digests = join_all(asks).await;
        if may_have_history(found) {
            Box::pin(self.add_histories(found, &mut digests, context)).await;
        }
        let verdict = judge(&nodes, &digests);
        let replicas = nodes.iter().zip(digests).map(|(node, digest)| {
            digest.unwrap_or_else(|failure| v1::ReplicaDigest {
                node_id: node.0,
                error: failure.to_string(),
                ..v1::ReplicaDigest::default()
            })
        });
        v1::PartitionVerification {
            topic: found.topic.name.clone(),
            partition: found.index,
            partition_id: found.group().0,
            compared_to_offset: upto,
            equal: verdict == Verdict::Equal,
            incomplete: matches!(verdict, Verdict::Unknown(_)),
            replicas: replicas.collect(),
            problem: verdict.problem(),
        }
    }

    /// Adds each replica's history, at the same step if they reach it soon. It is asked for apart from the hashing, which may take
    /// many steps.
    async fn add_histories(&self, found: &Found, digests: &mut [Digest], context: &CallContext) {
        let until = Instant::now() + SAME_STEP_WAIT.min(context.left() / 2);
        loop {
            let mut asks = Vec::new();
            for digest in &mut *digests {
                asks.push(self.add_history_to_digest(found, digest, context));
            }
            join_all(asks).await;
            if different_steps(digests).is_none() || Instant::now() >= until {
                return;
            }
            sleep(SAME_STEP_LOOK).await;
        }
    }

    async fn add_history_to_digest(
        &self,
        found: &Found,
        digest: &mut Digest,
        context: &CallContext,
    ) {
        let Ok(replica) = digest else { return };
        let ask = context.within(ASK_TIMEOUT);
        let history = self.history_at(found, NodeId(replica.node_id), &ask);
        match unless_rushed(context, history).await {
            Ok(history) => replica.history = history,
            Err(failure) => *digest = Err(failure),
        }
    }

    /// The digest of a replica's segments below `upto`. `report` gets the bytes that the replica has read.
    async fn digest_at(
        &self,
        found: &Found,
        node: NodeId,
        upto: u64,
        report: impl Fn(u64),
        context: &CallContext,
    ) -> Digest {
        let query = HashQuery {
            id: self.entropy.next_u64(),
            partition_id: found.group().0,
            upto,
        };
        let mut answered_at: Option<Instant> = None;
        report(0);
        while !is_late(context) {
            let ask = context.within(ASK_TIMEOUT);
            let poll = async {
                match node == self.node.node_id() {
                    true => self.poll_hashing(&query, &ask).await,
                    false => self.router.query(node, forwarded::hash(&query), &ask).await,
                }
            };
            let reply = unless_rushed(context, poll).await;
            let may_still_hash = answered_at.is_some_and(|at| at.elapsed() < LEASE);
            match reply {
                Ok(progress) => {
                    answered_at = Some(Instant::now());
                    report(progress.bytes_read);
                    if let Some(digest) = progress.digest {
                        return v1::ReplicaDigest::decode(digest).map_err(Failure::internal);
                    }
                }
                Err(failure) => match failure.reason {
                    Reason::OverloadedCalls => sleep(ASK_AGAIN_AFTER.min(context.left())).await,
                    Reason::PeerUnreachable if may_still_hash => {
                        sleep(ASK_AGAIN_AFTER.min(context.left())).await
                    }
                    _ => return Err(failure),
                },
            }
        }
        Err(out_of_time())
    }

    /// The digest of the batches of an internal topic, whose snapshots keep its log short.
    async fn contents_at(
        &self,
        found: &Found,
        node: NodeId,
        offsets: Range<u64>,
        context: &CallContext,
    ) -> Digest {
        if is_late(context) {
            return Err(out_of_time());
        }
        if node == self.node.node_id() {
            let replica = self.node.open_replica(found.group())?;
            return self.contents_here(replica.as_ref(), offsets).await;
        }
        let query = ContentsQuery {
            partition_id: found.group().0,
            from: offsets.start,
            upto: offsets.end,
        };
        let ask = context.within(ASK_TIMEOUT);
        let contents = self.router.query(node, forwarded::contents(&query), &ask);
        unless_rushed(context, contents).await
    }

    /// A digest of the batches between two offsets, whatever segments they are in.
    pub(crate) async fn contents_here(
        &self,
        replica: &dyn Replica,
        offsets: Range<u64>,
    ) -> Result<v1::ReplicaDigest, Failure> {
        let (mut hash, mut bytes, mut next) = (Sha256::new(), 0, offsets.start);
        while next < offsets.end {
            self.node
                .turns
                .take(Work::Backlog, BACKGROUND, TURN_BYTES)
                .await;
            let read = replica.read(next, offsets.end, TURN_BYTES).await;
            let read = read.map_err(|error| read_failure(replica, error))?;
            if read.next_offset <= next {
                break;
            }
            next = read.next_offset;
            for piece in &pieces_of(&read.batches) {
                bytes += piece.len() as u64;
                hash.update(piece);
            }
        }
        Ok(v1::ReplicaDigest {
            node_id: self.node.node_id().0,
            digest: hex::encode(hash.finalize()),
            bytes,
            start_offset: offsets.start,
            ..v1::ReplicaDigest::default()
        })
    }
}

pub(super) fn out_of_time() -> Failure {
    let message =
        "the time ran out before all was read; `imprint verify` without --timeout has no limit";
    Failure::new(Reason::DeadlineExceeded, message)
}

fn is_late(context: &CallContext) -> bool {
    context.left() < LAST_MOMENT
}

/// Whether a failure says nothing about the data.
pub(super) fn is_away(failure: &Failure) -> bool {
    matches!(
        failure.reason.code(),
        Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted
    )
}

/// A node's answer. If the caller's time runs out before the node has had enough of it, the node is not at fault.
async fn unless_rushed<T>(
    context: &CallContext,
    ask: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let is_rushed = context.left() < 2 * POLL_WAIT;
    match ask.await {
        Err(failure) if is_rushed && is_late(context) && is_away(&failure) => Err(out_of_time()),
        answer => answer,
    }
}

/// The result of a comparison.
#[derive(Debug, PartialEq)]
enum Verdict {
    Equal,
    /// Nothing was found to differ; why not all could be compared.
    Unknown(String),
    /// A description of the difference or damage.
    Fault(String),
}

impl Verdict {
    fn problem(self) -> String {
        match self {
            Verdict::Equal => String::new(),
            Verdict::Unknown(problem) | Verdict::Fault(problem) => problem,
        }
    }
}

/// A difference says more than a replica that can't be read, that more than one that can't be asked now, and that
/// more than a lack of time.
fn judge(nodes: &[NodeId], digests: &[Digest]) -> Verdict {
    let problem = compare(digests.iter().flatten());
    if !problem.is_empty() {
        return Verdict::Fault(problem);
    }
    if let Some(problem) = different_manifests(digests).or_else(|| lost_file(digests)) {
        return Verdict::Fault(problem);
    }
    let failed = nodes.iter().zip(digests);
    let failed = failed.filter_map(|(node, digest)| Some((node, digest.as_ref().err()?)));
    let is_time = |failure: &Failure| failure.reason == Reason::DeadlineExceeded;
    let worst = failed.min_by_key(|(_, failure)| (is_away(failure), is_time(failure)));
    let Some((node, failure)) = worst else {
        let incomplete = different_steps(digests).or_else(|| missing_files(digests));
        return incomplete.map_or(Verdict::Equal, Verdict::Unknown);
    };
    if is_time(failure) {
        return Verdict::Unknown(failure.message.clone());
    }
    let problem = format!("node {node} could not be compared: {failure}");
    match is_away(failure) {
        true => Verdict::Unknown(problem),
        false => Verdict::Fault(problem),
    }
}

/// The term and index of the last entry in a replica's manifest.
fn step_of(replica: &v1::ReplicaDigest) -> Option<(u64, u64)> {
    replica
        .history
        .as_ref()
        .map(|at| (at.term, at.index))
        .filter(|step| *step != (0, 0))
}

fn different_steps(digests: &[Digest]) -> Option<String> {
    let behind = digests.iter().flatten().min_by_key(|one| step_of(one))?;
    let ahead = digests.iter().flatten().max_by_key(|one| step_of(one))?;
    let (slow, fast) = (behind.node_id, ahead.node_id);
    (step_of(behind) != step_of(ahead))
        .then(|| format!("node {slow} has not yet applied the last step of history on node {fast}"))
}

/// Two manifests that differ although they end with the same entry.
fn different_manifests(digests: &[Digest]) -> Option<String> {
    let replicas = digests.iter().flatten();
    let histories =
        Vec::from_iter(replicas.filter_map(|one| Some((one.node_id, one.history.as_ref()?))));
    histories.iter().find_map(|(a, ours)| {
        let (b, _) = histories.iter().find(|(_, theirs)| {
            (ours.term, ours.index) == (theirs.term, theirs.index)
                && ours.manifest_digest != theirs.manifest_digest
        })?;
        let (term, index) = (ours.term, ours.index);
        Some(format!(
            "nodes {a} and {b} have different manifests at entry {term}.{index}"
        ))
    })
}

/// A history file that every replica lacks.
fn lost_file(digests: &[Digest]) -> Option<String> {
    let histories = digests
        .iter()
        .map(|one| one.as_ref().ok()?.history.as_ref());
    let histories: Vec<_> = histories.collect::<Option<_>>()?;
    let mut names = histories.first()?.missing_names.iter();
    let name = names.find(|name| histories.iter().all(|at| at.missing_names.contains(*name)))?;
    Some(format!(
        "no replica has the history file {name}; {LOST_HISTORY_REMEDY}"
    ))
}

fn missing_files(digests: &[Digest]) -> Option<String> {
    digests.iter().flatten().find_map(|one| {
        let history = one.history.as_ref().filter(|at| at.missing_files > 0)?;
        Some(format!("node {} {}", one.node_id, history.problem))
    })
}

/// Describes any difference from the majority of replicas.
fn compare<'a>(replicas: impl IntoIterator<Item = &'a v1::ReplicaDigest>) -> String {
    let replicas: Vec<_> = replicas.into_iter().collect();
    let starts = replicas.iter().map(|replica| replica.start_offset);
    let from = starts.max().unwrap_or(0);
    let problems = replicas.iter().map(|one| {
        let others = replicas.iter();
        let problems = others.filter_map(|other| compare_two(one, other, from));
        problems.collect::<Vec<_>>()
    });
    let fewest = problems.min_by_key(Vec::len).unwrap_or_default();
    fewest.into_iter().next().unwrap_or_default()
}

/// The difference between two replicas, from an offset at which both begin a segment.
fn compare_two(a: &v1::ReplicaDigest, b: &v1::ReplicaDigest, from: u64) -> Option<String> {
    if a.start_offset == b.start_offset {
        let differ = a.digest != b.digest;
        return differ.then(|| {
            let (digest_a, digest_b) = (&a.digest, &b.digest);
            let (a, b) = (a.node_id, b.node_id);
            format!("node {b} has digest {digest_b}, not {digest_a} as node {a}")
        });
    }
    let digests = |replica: &v1::ReplicaDigest| {
        let kept = replica.segments.iter().filter(|s| s.end_offset > from);
        let digests = kept.map(|s| (s.base_offset, s.end_offset, s.digest.clone()));
        digests.collect::<Vec<_>>()
    };
    let (ours, theirs) = (digests(a), digests(b));
    let differ = ours.iter().zip(&theirs).find(|(a, b)| a != b);
    if let Some(((base, end, _), (other_base, other_end, _))) = differ {
        return Some(format!(
            "offsets {base}..{end} of node {} differ from offsets {other_base}..{other_end} of node {}",
            a.node_id, b.node_id
        ));
    }
    (ours.len() != theirs.len()).then(|| {
        format!(
            "from offset {from} on node {} has {} segments, node {} has {}",
            a.node_id,
            ours.len(),
            b.node_id,
            theirs.len()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A replica with segments of ten offsets from `start` up to `end`; `digest` tells the bytes.
    pub(crate) fn replica(node_id: u64, start: u64, end: u64, digest: &str) -> v1::ReplicaDigest {
        let bases = (start..end).step_by(10);
        let segments = bases.map(|base| v1::SegmentDigest {
            base_offset: base,
            end_offset: (base + 10).min(end),
            digest: format!("{digest}{base}"),
            ..v1::SegmentDigest::default()
        });
        v1::ReplicaDigest {
            node_id,
            digest: format!("{digest}{start}"),
            start_offset: start,
            segments: segments.collect(),
            ..v1::ReplicaDigest::default()
        }
    }

    #[test]
    fn who_is_away_is_no_difference() {
        let nodes = [NodeId(1), NodeId(2), NodeId(3)];
        let away = || Err(Failure::new(Reason::PeerUnreachable, "no route"));
        let damaged = || Err(Failure::new(Reason::Corrupt, "a hole"));
        let same = || Ok(replica(1, 0, 45, "x"));
        let judged = |digests: [_; 3]| judge(&nodes, &digests);

        assert_eq!(judged([same(), same(), same()]), Verdict::Equal);
        let verdict = judged([same(), away(), same()]);
        let is_told = |problem: &str| problem.contains("node 2") && problem.contains("no route");
        assert!(
            matches!(&verdict, Verdict::Unknown(p) if is_told(p)),
            "{verdict:?}"
        );
        let verdict = judged([away(), damaged(), same()]);
        assert!(
            matches!(&verdict, Verdict::Fault(p) if p.contains("a hole")),
            "{verdict:?}"
        );
        let verdict = judged([away(), same(), Ok(replica(3, 0, 45, "y"))]);
        assert!(
            matches!(&verdict, Verdict::Fault(p) if p.contains("digest")),
            "{verdict:?}"
        );
        assert!(matches!(
            judged([away(), away(), away()]),
            Verdict::Unknown(_)
        ));
        let late = || Err(out_of_time());
        assert_eq!(
            judged([same(), late(), late()]),
            Verdict::Unknown(out_of_time().message)
        );
        assert_eq!(
            judged([late(), away(), late()]),
            judged([same(), away(), same()])
        );
    }

    #[test]
    fn manifests_are_compared_only_at_the_same_step() {
        // The index of the manifest's last entry, or 0 for no manifest; its digest; the file that the replica lacks.
        let judged = |replicas: [(u64, &str, &str); 2]| {
            let digests = (1..).zip(replicas).map(|(node, (index, digest, missing))| {
                let history = v1::ReplicaHistory {
                    index,
                    manifest_digest: digest.into(),
                    missing_files: u64::from(!missing.is_empty()),
                    missing_names: missing.split_whitespace().map(String::from).collect(),
                    problem: "lacks a file".into(),
                    ..Default::default()
                };
                Ok(v1::ReplicaDigest {
                    history: (index > 0).then_some(history),
                    ..replica(node, node * 10, 45, "x")
                })
            });
            judge(&[NodeId(1), NodeId(2)], &Vec::from_iter(digests))
        };
        let unknown = |problem: &str| Verdict::Unknown(problem.into());
        let fault = |problem: &str| Verdict::Fault(problem.into());
        let behind = "node 2 has not yet applied the last step of history on node 1";
        for (replicas, verdict) in [
            ([(7, "a", ""), (7, "a", "")], Verdict::Equal),
            ([(7, "a", ""), (6, "b", "")], unknown(behind)),
            ([(7, "a", ""), (0, "", "")], unknown(behind)),
            (
                [(7, "a", "f"), (7, "a", "g")],
                unknown("node 1 lacks a file"),
            ),
            (
                [(7, "a", "f"), (7, "a", "f")],
                fault(&format!(
                    "no replica has the history file f; {LOST_HISTORY_REMEDY}"
                )),
            ),
            (
                [(7, "a", ""), (7, "b", "")],
                fault("nodes 1 and 2 have different manifests at entry 0.7"),
            ),
        ] {
            assert_eq!(judged(replicas), verdict, "{replicas:?}");
        }
    }

    #[test]
    fn what_only_some_have_deleted_yet_is_not_compared() {
        let all = [
            replica(1, 0, 45, "x"),
            replica(2, 20, 45, "x"),
            replica(3, 10, 45, "x"),
        ];
        assert_eq!(compare(&all), "");
        let all = [replica(1, 0, 40, "x"), replica(2, 40, 40, "x")];
        assert_eq!(compare(&all), "");
    }

    #[test]
    fn what_all_have_must_be_the_same() {
        let all = [replica(1, 0, 45, "x"), replica(2, 20, 45, "y")];
        assert!(
            compare(&all).contains("offsets 20..30 of node 1"),
            "{}",
            compare(&all)
        );
        let all = [replica(1, 10, 45, "x"), replica(2, 10, 45, "y")];
        assert!(compare(&all).contains("digest"));
        // The odd one is named, wherever it stands.
        let mut all = ["y", "x", "x"].map(|digest| replica(1, 0, 45, digest));
        (all[1].node_id, all[2].node_id) = (2, 3);
        assert!(
            compare(&all).starts_with("node 1 has digest y"),
            "{}",
            compare(&all)
        );
        // Segments that end elsewhere.
        let all = [replica(1, 0, 45, "x"), replica(2, 15, 45, "x")];
        assert!(
            compare(&all).contains("offsets 10..20 of node 1"),
            "{}",
            compare(&all)
        );
        let all = [replica(1, 0, 45, "x"), replica(2, 20, 25, "x")];
        assert!(!compare(&all).is_empty());
    }
}
