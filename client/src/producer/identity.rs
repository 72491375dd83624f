//! A producer's identity: a unique producer id and an increasing epoch.
//!
//! Each partition tracks the epoch separately, so the accumulators of one producer may use different epochs. An accumulator bumps its epoch
//! after abandoning a batch, whose sequence numbers would otherwise leave a permanent gap.
//!
//! * An unnamed producer is the only user of its id, so it bumps the epoch locally.
//! * A named producer gets its epoch from the cluster, which uses it to fence predecessors. Asking again could fence a running
//!   successor, so a named producer stops instead.

use crate::client::{Client, Plan};
use crate::error::{ClientError, Outcome};
use crate::routes::Want;
use imprint_proto::batch::{MAX_PRODUCER_EPOCH, ProducerStamp};
use imprint_proto::v1;
use std::time::Duration;
use tonic::Code;

/// The error reason of a named producer that stopped after a failed batch.
pub const PRODUCER_ENDED: &str = "PRODUCER_ENDED";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProducerIdentity {
    pub producer_id: u64,
    pub epoch: u16,
    /// How many recent batches the cluster remembers for deduplication.
    pub dedup_window_batches: u32,
}

impl ProducerIdentity {
    pub fn stamp(self, first_sequence: u32) -> ProducerStamp {
        ProducerStamp {
            producer_id: self.producer_id,
            epoch: self.epoch,
            first_sequence,
        }
    }

    /// Whether `self` can replace `other`: it has a different producer id or a later epoch.
    fn supersedes(self, other: ProducerIdentity) -> bool {
        self.producer_id != other.producer_id || self.epoch > other.epoch
    }
}

/// Supplies producer ids and epochs to all accumulators of a producer.
#[derive(Debug)]
pub(super) struct ProducerIdManager {
    client: Client,
    name: String,
    /// The longest time that a batch may be retried.
    max_retry_time: Duration,
    latest: tokio::sync::Mutex<Option<ProducerIdentity>>,
}

impl ProducerIdManager {
    pub fn new(client: Client, name: &str, repeats_for: Duration) -> ProducerIdManager {
        ProducerIdManager {
            client,
            name: name.to_owned(),
            max_retry_time: repeats_for,
            latest: tokio::sync::Mutex::default(),
        }
    }

    /// The identity that an accumulator uses after `last`, or its first one.
    pub async fn next_identity(
        &self,
        last: Option<ProducerIdentity>,
    ) -> Result<ProducerIdentity, ClientError> {
        let mut latest = self.latest.lock().await;
        if let Some(known) = *latest
            && last.is_none_or(|last| known.supersedes(last))
        {
            return Ok(known);
        }
        if let Some(last) = last {
            if !self.name.is_empty() {
                return Err(self.named_producer_ended_error());
            }
            if last.epoch < MAX_PRODUCER_EPOCH {
                let epoch = last.epoch + 1;
                return Ok(ProducerIdentity { epoch, ..last });
            }
        }
        let who = self.init_producer_id().await?;
        *latest = Some(who);
        Ok(who)
    }

    async fn init_producer_id(&self) -> Result<ProducerIdentity, ClientError> {
        // A retry only bumps the epoch again, and the last reply is the one used.
        let plan = Plan::idempotent(Want::Any);
        let request = v1::InitProducerRequest {
            name: self.name.clone(),
        };
        let granted = self
            .client
            .call(plan, |channel, budget| {
                let mut log = self.client.log(channel);
                let request = crate::client::timed(request.clone(), budget);
                async move { log.init_producer(request).await }
            })
            .await?;
        self.validate_response(&granted)
    }

    fn named_producer_ended_error(&self) -> ClientError {
        let name = &self.name;
        let message = format!(
            "an earlier message of producer {name:?} failed; create a new producer to continue"
        );
        ClientError::local(
            Code::FailedPrecondition,
            PRODUCER_ENDED,
            message,
            Outcome::NotSent,
            "",
        )
    }

    fn validate_response(
        &self,
        granted: &v1::InitProducerResponse,
    ) -> Result<ProducerIdentity, ClientError> {
        let epoch = u16::try_from(granted.epoch).unwrap_or(u16::MAX);
        if epoch > MAX_PRODUCER_EPOCH {
            return Err(unusable_identity_error(format!(
                "the cluster gave the producer epoch {}, the limit is {MAX_PRODUCER_EPOCH}",
                granted.epoch
            )));
        }
        // A batch that is retried after the cluster forgot its producer would be stored twice.
        let forgotten_after = Duration::from_millis(granted.expires_after_ms);
        if self.max_retry_time >= forgotten_after {
            return Err(unusable_identity_error(format!(
                "delivery_timeout is {:?}, but the cluster remembers a silent producer for {forgotten_after:?} only",
                self.max_retry_time
            )));
        }
        Ok(ProducerIdentity {
            producer_id: granted.producer_id,
            epoch,
            dedup_window_batches: granted.remembered_batches,
        })
    }
}

fn unusable_identity_error(message: String) -> ClientError {
    let reason = "INVALID_ARGUMENT";
    ClientError::local(Code::InvalidArgument, reason, message, Outcome::NotSent, "")
}
