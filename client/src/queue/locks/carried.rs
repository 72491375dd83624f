//! Acknowledgements that a Receive carries. Those that its reply does not settle are sent on their own.

use super::{Claim, Locks, by_partition, in_order};
use crate::error::{ClientError, Outcome};
use crate::queue::{AckError, Job};
use futures_util::future::join_all;
use imprint_proto::v1::{self, QueueAction, QueueOutcome};
use std::sync::Arc;
use std::time::Duration;

/// What a Receive has made of one partition's acknowledgement.
enum Carried {
    Settled(Result<(), AckError>),
    NotApplied,
    MaybeApplied(ClientError),
}

impl Carried {
    fn by_outcome(outcome: Option<&i32>) -> Self {
        match outcome.map(|outcome| QueueOutcome::try_from(*outcome)) {
            Some(Ok(QueueOutcome::Committed)) => Self::Settled(Ok(())),
            Some(Ok(QueueOutcome::NotHeld)) => Self::Settled(Err(AckError::NotHeld)),
            // An older server ignores the field.
            None | Some(Ok(QueueOutcome::Failed)) => Self::NotApplied,
            Some(_) => Self::MaybeApplied(ClientError::local(
                tonic::Code::Unavailable,
                "OUTCOME_UNKNOWN",
                "the server could not confirm the acknowledgement".to_owned(),
                Outcome::Unknown,
                "",
            )),
        }
    }

    fn by_error(error: &ClientError) -> Self {
        match error.outcome() {
            Outcome::Unknown => Self::MaybeApplied(error.clone()),
            // No server has refused it: the reply may have been too large.
            _ if error.reason().is_none() => Self::MaybeApplied(error.clone()),
            _ => Self::NotApplied,
        }
    }
}

impl Locks {
    /// As [`Locks::finish`], within `request`. Also returns the jobs of its reply.
    pub async fn finish_and_receive(
        self: &Arc<Self>,
        (claims, action): (Vec<Claim>, QueueAction),
        mut request: v1::ReceiveRequest,
        max_handling: Duration,
    ) -> (Vec<Result<(), AckError>>, Vec<Job>) {
        let mut held = self.remove_all(&claims);
        if held.is_empty() {
            return (in_order(&claims, Vec::new()), Vec::new());
        }
        held.sort_by(|a, b| a.message.cmp(&b.message));
        let partitions = by_partition(&held);
        for claims in &partitions {
            let (partition, topic_id) = &claims[0].message.0;
            request.acknowledgements.push(v1::QueueAcknowledgement {
                topic: partition.topic.to_string(),
                topic_id: *topic_id,
                partition: partition.partition,
                offsets: claims.iter().map(|claim| claim.message.1).collect(),
                action: action.into(),
            });
        }
        let mut reply = self.queues.receive(request).await;
        let jobs = match &mut reply {
            Ok(reply) => Job::all_of(self, reply, max_handling),
            Err(_) => {
                self.queues.forget_leader();
                Vec::new()
            }
        };
        let mut calls = Vec::new();
        for (index, claims) in partitions.into_iter().enumerate() {
            let carried = match &reply {
                Ok(reply) => Carried::by_outcome(reply.outcomes.get(index)),
                Err(error) => Carried::by_error(error),
            };
            calls.push(self.settle(claims, action, carried));
        }
        (in_order(&claims, join_all(calls).await.concat()), jobs)
    }

    /// `claims` are of one partition.
    async fn settle(
        &self,
        claims: &[Claim],
        action: QueueAction,
        carried: Carried,
    ) -> Vec<(Claim, Result<Duration, AckError>)> {
        let with = |result: Result<Duration, AckError>| {
            move |claim: &Claim| (claim.clone(), result.clone())
        };
        let (is_refused, lost_reply) = match carried {
            Carried::Settled(Err(AckError::NotHeld)) if claims.len() > 1 => (true, None),
            Carried::Settled(result) => {
                return claims
                    .iter()
                    .map(with(result.map(|()| Duration::ZERO)))
                    .collect();
            }
            Carried::NotApplied => (false, None),
            Carried::MaybeApplied(error) => (false, Some(error)),
        };
        // A message that came again in the reply now belongs to its new job.
        let is_back = |claim: &Claim| self.held.lock().contains_key(&claim.message);
        let (back, rest): (Vec<_>, Vec<_>) = claims.iter().cloned().partition(is_back);
        let gone = lost_reply
            .clone()
            .map_or(AckError::NotHeld, AckError::Unknown);
        let together = match is_refused && back.is_empty() {
            true => Err(AckError::NotHeld),
            false => self.call(&rest, action.into(), lost_reply).await,
        };
        let mut results = self.resolve(&rest, action.into(), together).await;
        results.extend(back.iter().map(with(Err(gone))));
        results
    }
}
