//! Admission of a Kafka record batch: the topic's policy, the byte budgets and the write quota.
//!
//! The rules on keys, timestamps and record sizes are applied while the records are converted, so that they are read only once.
//!
//! | the topic's `compression` | the batch is stored |
//! |---|---|
//! | `uncompressed` | plain; packed if that would exceed the limit |
//! | `producer` | packed as it was sent, unless plain is no larger or some consumer would misread it |
//! | a codec | the same, and compressed if it was not |

use super::Produce;
use crate::{access::Direction, batch_size::SizeLimit, routing::lookup::Found};
use imprint_node_base::{
    failure::{Failure, Reason},
    permits::AppendPermit,
    request::CallContext,
};
use imprint_node_state::controller::{
    configs::{MAX_RECORD_BYTES, RecordLimits},
    settings::{Compression, TimestampType, TopicSettings},
};
use imprint_proto::{
    batch::AdmittedBatch,
    kafka::{ImportOptions, PackOptions, RecordBatch, RecordError},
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
            RecordError::Crc { .. } => Reason::BatchChecksum,
            RecordError::TooLarge { .. } | RecordError::TooManyRecords { .. } => {
                Reason::BatchTooLarge
            }
            _ => Reason::BatchMalformed,
        };
        Self {
            failure: match error {
                RecordError::Timestamps { .. } => {
                    Failure::field(reason, "timestamp", error.to_string())
                }
                _ => Failure::new(reason, error.to_string()),
            },
            records: match error {
                RecordError::MissingKeys(records) | RecordError::Timestamps { records, .. } => {
                    records
                }
                _ => Vec::new(),
            },
        }
    }
}

impl Produce {
    /// What the topic demands of records.
    pub(super) fn policy(&self, found: &Found, settings: &TopicSettings) -> ImportOptions {
        let mut options = ImportOptions::new(found.group().0, self.node.batch_limits());
        options.log_append_time = settings.timestamp_type == TimestampType::LogAppendTime;
        options.require_keys = settings.cleanup_policy.compacts();
        let limits = RecordLimits::of(&found.topic.settings);
        options.max_decompressed_record_bytes = limits.decompressed_bytes;
        if !options.log_append_time && limits.ms_before.or(limits.ms_after).is_some() {
            let now_ms = (self.clock.now_micros() / 1000).cast_signed();
            options.timestamps_ms = Some((
                limits
                    .ms_before
                    .map_or(i64::MIN, |ms| now_ms.saturating_sub(ms)),
                limits
                    .ms_after
                    .map_or(i64::MAX, |ms| now_ms.saturating_add(ms)),
            ));
        }
        options
    }

    /// This broker's `max.decompressed.message.bytes`, unless no batch may inflate to that much.
    fn default_record_limit(&self) -> Option<usize> {
        let state = self.node.controller.borrow();
        let [own, of_all] = state.broker_config(self.node.node_id(), MAX_RECORD_BYTES.name);
        let dynamic = own.or(of_all).and_then(|value| value.parse().ok());
        let limit = dynamic.unwrap_or(self.node.batch_settings().max_record_bytes);
        ((limit as u64)
            < self
                .inflate_budget
                .limit()
                .max(self.node.batch_sizes().ceiling.bytes))
        .then_some(limit)
    }

    /// Converts the records to a batch, within the byte budgets, and charges its stored size to the user's quota.
    #[expect(clippy::result_large_err, reason = "little more than a `Failure`")]
    pub(super) async fn admit_records(
        &self,
        found: &Found,
        topic: &TopicSettings,
        records: RecordBatch,
        mut options: ImportOptions,
        context: &CallContext,
    ) -> Result<(AdmittedBatch, AppendPermit), Refused> {
        let (node, sizes) = (&self.node, self.node.batch_sizes());
        sizes
            .of_kafka_topic(topic)
            .check("batch", records.sent_bytes())?;
        if records.is_compressed() && options.max_decompressed_record_bytes.is_none() {
            options.max_decompressed_record_bytes = self.default_record_limit();
        }
        let (stored, compression) = (sizes.stored(topic), self.compression(found, topic));
        // A compressed batch reserves its limit. The ceiling would fill a partition's budget, so only batches that need it get it.
        let mut limit = match records.is_compressed() && records.sent_bytes() < sizes.default.bytes
        {
            true => sizes.default,
            false => stored,
        };
        let mut packing = compression
            .filter(|compression| *compression != Compression::Uncompressed)
            .map(|compression| self.packing(compression));
        loop {
            options.limits = node.batch_limits_up_to(limit.bytes);
            let bytes = records.reservation(&options.limits);
            let mut permit = self.reserve(found, bytes, context).await?;
            match self
                .convert(records.clone(), options, packing, context)
                .await?
            {
                Ok(batch) => {
                    permit.settle(batch.batch_length());
                    node.access
                        .charge(context, Direction::Write, batch.batch_length());
                    return Ok((batch, permit));
                }
                Err(RecordError::TooLarge { .. }) if limit != stored => limit = stored,
                Err(RecordError::TooLarge { .. }) if packing.is_none() && compression.is_some() => {
                    packing = Some(self.packing(Compression::Producer));
                }
                Err(RecordError::TooLarge { .. }) => {
                    let size = "it, or one of its records, is too large in the stored layout";
                    return Err(limit.refusal("batch", size).into());
                }
                Err(RecordError::Inflated { .. }) => {
                    let limit = SizeLimit {
                        bytes: self.inflate_budget.limit(),
                        setting: "limits.max_inflated_bytes",
                    };
                    return Err(limit.refusal("batch", "too large decompressed").into());
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn packing(&self, compression: Compression) -> PackOptions {
        let mut packing = PackOptions::default();
        packing.max_inflated_bytes = self.inflate_budget.limit();
        packing.codec = compression.codec();
        packing
    }

    /// Checks every record. The batch is plain without `packing`.
    async fn convert(
        &self,
        records: RecordBatch,
        options: ImportOptions,
        packing: Option<PackOptions>,
        context: &CallContext,
    ) -> Result<Result<AdmittedBatch, RecordError>, Failure> {
        let bytes = records.reservation(&options.limits);
        let memory = packing.map_or(bytes, |how| records.pack_reservation(&options.limits, &how));
        let work_bytes = match records.is_compressed() {
            // Its size says nothing of what it inflates to.
            true => Some(self.inflate_budget.limit()),
            false => packing.and_then(|how| how.codec).map(|_| bytes),
        };
        let convert = move || match packing {
            Some(packing) => records.pack(&options, &packing),
            None => records.admit(&options),
        };
        let Some(work_bytes) = work_bytes else {
            return Ok(convert());
        };
        self.run_codec(memory.saturating_sub(bytes), work_bytes, context, convert)
            .await
    }
}
