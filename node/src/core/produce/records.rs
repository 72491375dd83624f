//! Admission of a Kafka record batch: the topic's policy, the byte budgets and the write quota.
//!
//! The key rule and the timestamp type are applied while the records are converted, so that they are read only once.

use super::Produce;
use crate::{
    controller::settings::{TimestampType, TopicSettings},
    core::{access::Direction, routing::lookup::Found},
    failure::{Failure, Reason},
    permits::AppendPermit,
    request_context::CallContext,
};
use imprint_proto::{
    batch::AdmittedBatch,
    kafka::{ImportOptions, RecordBatch, RecordError},
};
use imprint_raft::{
    disk::{Io, offloaded},
    panics,
};

/// Why a record batch was not admitted.
pub(super) struct Refused {
    pub failure: Failure,
    /// The positions in the batch of the records at fault, if they are known.
    pub records: Vec<u32>,
}

impl From<Failure> for Refused {
    fn from(failure: Failure) -> Self {
        Self {
            failure,
            records: Vec::new(),
        }
    }
}

impl From<RecordError> for Refused {
    /// Clients retry a checksum error, so that is only for what the network may have damaged.
    fn from(error: RecordError) -> Self {
        let reason = match error {
            RecordError::Truncated | RecordError::Crc { .. } => Reason::BatchChecksum,
            RecordError::TooLarge { .. } | RecordError::TooManyRecords { .. } => {
                Reason::BatchTooLarge
            }
            _ => Reason::BatchMalformed,
        };
        Self {
            failure: Failure::new(reason, error.to_string()),
            records: match error {
                RecordError::MissingKeys(records) => records,
                _ => Vec::new(),
            },
        }
    }
}

impl Produce {
    /// What the topic demands of records.
    pub(super) fn policy(&self, found: &Found) -> ImportOptions {
        let settings = TopicSettings::of(&found.topic.settings);
        let mut options = ImportOptions::new(found.group().0, self.node.batch_limits());
        options.log_append_time = settings.timestamp_type == TimestampType::LogAppendTime;
        options.require_keys = settings.cleanup_policy.compacts();
        options
    }

    /// Converts the records to a batch, within the byte budgets, and charges its stored size to the user's quota.
    pub(super) async fn admit_records(
        &self,
        found: &Found,
        records: RecordBatch,
        mut options: ImportOptions,
        io: &Io,
        context: &CallContext,
    ) -> Result<(AdmittedBatch, AppendPermit), Refused> {
        let (node, topic) = (&self.node, &found.topic.settings);
        let sizes = node.batch_sizes;
        sizes.of_topic(topic).check("batch", records.sent_bytes())?;
        let stored = sizes.stored(topic);
        // A compressed batch reserves its limit. The ceiling would fill a partition's budget, so only batches that need it get it.
        let mut limit = match records.is_compressed() {
            true => sizes.default,
            false => stored,
        };
        loop {
            options.limits = node.batch_limits_up_to(limit.bytes);
            let bytes = records.reservation(&options.limits);
            let mut permit = self.reserve(found, bytes, context).await?;
            let admitted = if records.is_compressed() {
                let records = records.clone();
                let parse = panics::contain_blocking(move || records.admit(&options));
                offloaded(io, parse).await.map_err(Failure::internal)?
            } else {
                records.admit(&options)
            };
            match admitted {
                Ok(batch) => {
                    permit.settle(batch.batch_length());
                    node.access
                        .charge(context, Direction::Write, batch.batch_length());
                    return Ok((batch, permit));
                }
                Err(RecordError::TooLarge { .. }) if limit != stored => limit = stored,
                Err(RecordError::TooLarge { .. }) => {
                    let size = "too large uncompressed and in the stored layout";
                    return Err(limit.refusal("batch", size).into());
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}
