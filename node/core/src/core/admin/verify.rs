//! Compares the digests of all replicas up to their lowest commit offset.
//!
//! The comparison is online: appends continue above that offset. If a replica is unreachable, the result is incomplete.
//!
//! Replicas delete trimmed segments independently, so segments are compared one by one from the highest log start
//! offset. Internal topics are truncated by each replica's own snapshots and have different segment boundaries; there
//! the batches are compared.
//!
//! With history, each replica also hashes its files against its own manifest, and then the manifests are compared. Replicas at
//! different steps, or that are still copying files, make the result incomplete.

use super::{Admin, history::may_have_history};
use crate::{
    backend::Replica,
    core::forwarded,
    core::health::LOST_HISTORY_REMEDY,
    core::routing::{
        leader::read_failure,
        lookup::{Found, all_partitions},
        query::{QUESTIONS_AT_A_TIME, replica_query},
    },
    failure::{Failure, Reason},
    forward::ops::ContentsQuery,
    request::context::CallContext,
    support::fan_out::join_all,
    turns::{BACKGROUND, TURN_BYTES, Work},
};
use futures_util::{StreamExt, stream};
use imprint_proto::{ids::NodeId, v1};
use sha2::{Digest as _, Sha256};
use std::{ops::Range, time::Duration};
use tokio::time::Instant;
use tonic::Code;

/// Partitions that are compared at a time: each reads whole logs on every replica.
const PARTITIONS_AT_A_TIME: usize = QUESTIONS_AT_A_TIME / 16;

/// Comparisons of a log with a state before what they find counts.
const INTERNAL_TRIES: u32 = 3;

/// The pause between checks that the replica has synced the offsets to compare.
const SYNC_LOOK: Duration = Duration::from_millis(5);

/// How long replicas at different steps of history get to reach the same one, and the pause between two looks.
const SAME_STEP_WAIT: Duration = Duration::from_millis(500);
const SAME_STEP_LOOK: Duration = Duration::from_millis(20);

type Digest = Result<v1::ReplicaDigest, Failure>;

impl Admin {
    /// Compares the replicas of one topic, or of all.
    pub async fn verify(
        &self,
        request: v1::VerifyRequest,
        context: &CallContext,
    ) -> Result<v1::VerifyResponse, Failure> {
        self.node.check_formed()?;
        let topics = match request.topic.as_str() {
            "" => {
                self.router.catch_up_with_controller(context).await?;
                self.node.controller().topics.values().cloned().collect()
            }
            name => vec![self.router.find_topic(name, context).await?],
        };
        let wanted: Vec<Found> = topics.iter().flat_map(all_partitions).collect();
        let checks: Vec<_> = wanted
            .iter()
            .map(|found| self.verify_partition(found, context))
            .collect();
        let partitions = stream::iter(checks)
            .buffered(PARTITIONS_AT_A_TIME)
            .collect()
            .await;
        Ok(v1::VerifyResponse { partitions })
    }

    async fn verify_partition(
        &self,
        found: &Found,
        context: &CallContext,
    ) -> v1::PartitionVerification {
        let mut tries = 0;
        loop {
            let verified = self.compare_replicas(found, context).await;
            tries += 1;
            // Snapshots may have moved the start on meanwhile.
            let again = !verified.equal && found.topic.is_internal() && tries < INTERNAL_TRIES;
            if !again {
                return verified;
            }
        }
    }

    async fn compare_replicas(
        &self,
        found: &Found,
        context: &CallContext,
    ) -> v1::PartitionVerification {
        let nodes = found.nodes();
        let asks = nodes
            .iter()
            .map(|node| self.router.state_at(found, *node, context));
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
            match state {
                Ok(_) => self.digest_at(found, *node, from, upto, context).await,
                Err(failure) => Err(failure.clone()),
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
            tokio::time::sleep(SAME_STEP_LOOK).await;
        }
    }

    async fn add_history_to_digest(
        &self,
        found: &Found,
        digest: &mut Digest,
        context: &CallContext,
    ) {
        let Ok(replica) = digest else { return };
        match self
            .history_at(found, NodeId(replica.node_id), context)
            .await
        {
            Ok(history) => replica.history = history,
            Err(failure) => *digest = Err(failure),
        }
    }

    /// A replica's digest below `upto`: of its batches from an offset on, or else of its segments.
    async fn digest_at(
        &self,
        found: &Found,
        node: NodeId,
        from: Option<u64>,
        upto: u64,
        context: &CallContext,
    ) -> Result<v1::ReplicaDigest, Failure> {
        if node == self.node.node_id() {
            let replica = self.node.open_replica(found.group())?;
            let replica = replica.as_ref();
            return match from {
                Some(from) => self.contents_here(replica, from..upto).await,
                None => self.digest_here(replica, upto, context.deadline).await,
            };
        }
        let Some(from) = from else {
            let query = replica_query(found.group(), upto, false);
            let call = forwarded::digest(&query);
            return self.router.query(node, call, context).await;
        };
        let query = ContentsQuery {
            partition_id: found.group().0,
            from,
            upto,
        };
        let call = forwarded::contents(&query);
        self.router.query(node, call, context).await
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
            for piece in &read.pieces {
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

    pub(crate) async fn digest_here(
        &self,
        replica: &dyn Replica,
        upto: u64,
        deadline: Instant,
    ) -> Result<v1::ReplicaDigest, Failure> {
        // What others have synced is committed here too, perhaps before this disk is done with it.
        while replica.offsets().synced < upto && Instant::now() + SYNC_LOOK < deadline {
            tokio::time::sleep(SYNC_LOOK).await;
        }
        let digest = replica
            .digest(upto)
            .await
            .map_err(|error| read_failure(replica, error))?;
        check_history_files(replica).await?;
        let segments = digest.segments.iter().map(|segment| v1::SegmentDigest {
            base_offset: segment.base_offset,
            end_offset: segment.end_offset,
            bytes: segment.bytes,
            digest: format!("{:016x}", segment.digest),
            sealed: segment.sealed,
        });
        Ok(v1::ReplicaDigest {
            node_id: self.node.node_id().0,
            digest: format!("{:016x}", digest.digest),
            bytes: digest.bytes,
            start_offset: digest.start_offset,
            error: String::new(),
            segments: segments.collect(),
            history: None,
        })
    }
}

/// Fails if a local history file is damaged or lost.
async fn check_history_files(replica: &dyn Replica) -> Result<(), Failure> {
    let Some(history) = replica.history() else {
        return Ok(());
    };
    let bad = history.check_files().await;
    let bad = bad.map_err(|error| Failure::new(Reason::ReplicaNotOpen, error.to_string()))?;
    let Some(first) = bad.first() else {
        return Ok(());
    };
    let count = bad.len();
    let message = format!(
        "{count} history file(s) are damaged or lost; the first is {first}; if no replica has it, {LOST_HISTORY_REMEDY}"
    );
    Err(Failure::new(Reason::Corrupt, message))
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

/// A difference says more than a replica that can't be read, and that more than one that can't be asked now.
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
    let is_away = |failure: &Failure| {
        matches!(
            failure.reason.code(),
            Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted
        )
    };
    let Some((node, failure)) = failed.min_by_key(|(_, failure)| is_away(failure)) else {
        let incomplete = different_steps(digests).or_else(|| missing_files(digests));
        return incomplete.map_or(Verdict::Equal, Verdict::Unknown);
    };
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
