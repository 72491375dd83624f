//! The two calls that verify topics, one partition after another: `Verify` replies once, and `PollVerification` as it goes.
//!
//! A polled verification runs on the node that started it. The client says which partition it got last, so a lost reply is
//! repeated, and another node can go on from there.

use super::{
    Admin,
    polled::{POLL_WAIT, Polled},
    verify::is_away,
};
use crate::{
    forwarded,
    routing::{
        lookup::{Found, all_partitions},
        query::QUESTIONS_AT_A_TIME,
    },
};
use futures_util::{StreamExt, stream};
use imprint_node_base::{
    failure::Failure,
    request::{CallContext, MAX_HOPS},
};
use imprint_proto::{
    ids::{GroupId, NodeId},
    v1,
};
use parking_lot::Mutex;
use prost::Message;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// Polled verifications that a node runs at a time.
pub(super) const MAX_VERIFICATIONS: usize = 64;
/// Partitions that are compared at a time: each reads whole logs on every replica.
const PARTITIONS_AT_A_TIME: usize = QUESTIONS_AT_A_TIME / 16;
/// A reply ends with the partition that takes it to this size.
const REPLY_BYTES: usize = 1 << 20;
/// The time of a verification whose caller sets no limit.
pub(crate) const NO_TIME_LIMIT: Duration = Duration::from_secs(365 * 24 * 3600);

/// By id and topic: the caller's rights are checked on the topic.
pub(super) type Verifications = Polled<(u64, String), Progress, ()>;

#[derive(Default)]
pub(super) struct Progress(Mutex<Partitions>);

#[derive(Default)]
struct Partitions {
    /// In order. The client may not have these yet.
    finished: VecDeque<v1::PartitionVerification>,
    unfinished: usize,
    /// Of the partitions that are being compared, the bytes that each replica has read, and those that it has in all.
    reading: BTreeMap<GroupId, BTreeMap<NodeId, (u64, u64)>>,
}

impl Admin {
    /// Compares the replicas of one topic, or of all, until the deadline.
    pub async fn verify(
        &self,
        request: v1::VerifyRequest,
        context: &CallContext,
    ) -> Result<v1::VerifyResponse, Failure> {
        let wanted = self.partitions_to_verify(&request.topic, context).await?;
        let progress = Progress::default();
        progress.0.lock().unfinished = wanted.len();
        tokio::select! {
            biased;
            failure = self.node.stopped() => return Err(failure),
            () = self.verify_each(&wanted, &progress, context) => {}
        }
        let partitions = progress.0.into_inner().finished.into();
        Ok(v1::VerifyResponse { partitions })
    }

    /// Also serves a request from another node.
    pub async fn poll_verification(
        self: &Arc<Self>,
        request: v1::PollVerificationRequest,
        context: &CallContext,
    ) -> Result<v1::VerificationProgress, Failure> {
        self.node.check_not_stopping()?;
        let node_id = self.node.node_id().0;
        let id = match request.id {
            0 => self.start_verification(&request, context).await?,
            id if request.node_id == node_id => id,
            _ => return self.poll_elsewhere(&request, context).await,
        };
        let key = (id, request.topic.clone());
        let Some(mut job) = self.verifications.join(&key) else {
            return Ok(v1::VerificationProgress::default());
        };
        let result = job.result_within(POLL_WAIT.min(context.left() / 2)).await;
        let reply = job.progress.reply_to(&request);
        if reply.done || matches!(result, Some(Err(_))) {
            self.verifications.forget(&key);
        }
        result.transpose()?;
        Ok(v1::VerificationProgress {
            id,
            node_id,
            ..reply
        })
    }

    /// Asks the node that runs the verification. If that is away, the verification is lost.
    async fn poll_elsewhere(
        &self,
        request: &v1::PollVerificationRequest,
        context: &CallContext,
    ) -> Result<v1::VerificationProgress, Failure> {
        let (node, lost) = (NodeId(request.node_id), v1::VerificationProgress::default());
        if context.hops_left < MAX_HOPS || !self.node.reaches(node) {
            return Ok(lost);
        }
        let call = forwarded::poll_verification(request);
        match self.router.query(node, call, context).await {
            Err(failure) if is_away(&failure) => Ok(lost),
            reply => reply,
        }
    }

    /// Returns its id.
    async fn start_verification(
        self: &Arc<Self>,
        request: &v1::PollVerificationRequest,
        context: &CallContext,
    ) -> Result<u64, Failure> {
        let mut wanted = self.partitions_to_verify(&request.topic, context).await?;
        wanted.retain(|found| is_new_to(request, &found.topic.name, found.index));
        let time = request
            .timeout_ms
            .map_or(NO_TIME_LIMIT, Duration::from_millis);
        let context = CallContext {
            deadline: Instant::now() + time.min(NO_TIME_LIMIT),
            ..context.clone()
        };
        let (id, admin) = (self.entropy.next_u64().max(1), Arc::clone(self));
        let start = |progress: Arc<Progress>| {
            progress.0.lock().unfinished = wanted.len();
            async move {
                admin.verify_each(&wanted, &progress, &context).await;
                Ok(())
            }
        };
        self.verifications
            .join_or_start(&(id, request.topic.clone()), start)?;
        Ok(id)
    }

    /// The partitions of a topic, or of all, by name and number.
    async fn partitions_to_verify(
        &self,
        topic: &str,
        context: &CallContext,
    ) -> Result<Vec<Found>, Failure> {
        self.node.check_formed()?;
        let topics = match topic {
            "" => {
                self.router.catch_up_with_controller(context).await?;
                self.node.controller().topics.values().cloned().collect()
            }
            name => vec![self.router.find_topic(name, context).await?],
        };
        Ok(topics.iter().flat_map(all_partitions).collect())
    }

    async fn verify_each(&self, wanted: &[Found], progress: &Progress, context: &CallContext) {
        let check = |found| self.verify_partition(found, progress, context);
        let checks = Vec::from_iter(wanted.iter().map(check));
        let mut checks = stream::iter(checks).buffered(PARTITIONS_AT_A_TIME);
        while let Some(verified) = checks.next().await {
            progress.finish(verified);
        }
    }
}

/// Whether a partition comes after the last one that the client has.
fn is_new_to(request: &v1::PollVerificationRequest, topic: &str, partition: u32) -> bool {
    (topic, partition) > (request.after_topic.as_str(), request.after_partition)
}

impl Progress {
    /// Notes that a replica has read `bytes` of about `total`.
    pub fn note_read(&self, group: GroupId, node: NodeId, bytes: u64, total: u64) {
        let reading = &mut self.0.lock().reading;
        reading
            .entry(group)
            .or_default()
            .insert(node, (bytes.min(total), total));
    }

    fn finish(&self, verified: v1::PartitionVerification) {
        let mut partitions = self.0.lock();
        partitions.reading.remove(&GroupId(verified.partition_id));
        partitions.unfinished -= 1;
        partitions.finished.push_back(verified);
    }

    /// Also drops the partitions that the client has.
    fn reply_to(&self, request: &v1::PollVerificationRequest) -> v1::VerificationProgress {
        let Partitions {
            finished,
            unfinished,
            reading,
        } = &mut *self.0.lock();
        finished.retain(|one| is_new_to(request, &one.topic, one.partition));
        let mut bytes = 0;
        let fits = |one: &&v1::PartitionVerification| {
            let fits = bytes < REPLY_BYTES;
            bytes += one.encoded_len();
            fits
        };
        let partitions = Vec::from_iter(finished.iter().take_while(fits).cloned());
        let left = *unfinished + finished.len() - partitions.len();
        let replicas = || reading.values().flat_map(BTreeMap::values);
        v1::VerificationProgress {
            partitions,
            done: left == 0,
            partitions_left: left as u64,
            partitions_reading: reading.len() as u64,
            bytes_read: replicas().map(|(read, _)| read).sum(),
            bytes_to_read: replicas().map(|(_, total)| total).sum(),
            ..Default::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_come_in_bounded_replies_and_are_kept_until_the_client_has_them() {
        let progress = Progress::default();
        progress.0.lock().unfinished = 3;
        for partition in 0..3 {
            progress.finish(v1::PartitionVerification {
                topic: "t".into(),
                partition,
                problem: "x".repeat(REPLY_BYTES / 2),
                ..Default::default()
            });
        }
        let poll = |after_topic: &str, after_partition| {
            let reply = progress.reply_to(&v1::PollVerificationRequest {
                after_topic: after_topic.into(),
                after_partition,
                ..Default::default()
            });
            let numbers = reply.partitions.iter().map(|one| one.partition);
            (Vec::from_iter(numbers), reply.partitions_left, reply.done)
        };
        assert_eq!(poll("", 0), (vec![0, 1], 1, false));
        assert_eq!(poll("", 0), (vec![0, 1], 1, false));
        assert_eq!(poll("t", 1), (vec![2], 0, true));
    }
}
