//! Issues ids and epochs to idempotent producers.

use super::Produce;
use crate::control::refusal;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::controller::{Command, NameProducer, ProducerGrant, Verdict};
use imprint_proto::{
    limits::{MAX_PRODUCER_NAME_BYTES, PRODUCER_EXPIRY_US, REMEMBERED_BATCHES},
    v1,
};
use std::{ops::Range, sync::atomic::Ordering};

/// Ids that a node takes at a time: one command for so many producers.
const IDS_PER_BLOCK: u32 = 1_000;

/// More ids than are given out between two nodes' copies.
const IDS_PASSED_OVER: u32 = 1 << 20;

/// The ids that this node may still hand out; what is left when it stops is nobody's.
pub(super) type ProducerIds = tokio::sync::Mutex<Range<u64>>;

impl Produce {
    /// Gives an identity that nobody has had, or the next epoch of a name's.
    pub async fn init_producer(
        &self,
        request: v1::InitProducerRequest,
        context: &CallContext,
    ) -> Result<v1::InitProducerResponse, Failure> {
        let ProducerGrant { producer_id, epoch } = match request.name.is_empty() {
            true => ProducerGrant {
                producer_id: self.fresh_producer_id(|_| true, context).await?,
                epoch: 0,
            },
            false => self.named_producer(request.name, context).await?,
        };
        Ok(v1::InitProducerResponse {
            producer_id,
            epoch: u32::from(epoch),
            remembered_batches: u32::try_from(REMEMBERED_BATCHES).unwrap_or(u32::MAX),
            expires_after_ms: PRODUCER_EXPIRY_US / 1_000,
        })
    }

    async fn prepare_to_grant(&self, context: &CallContext) -> Result<(), Failure> {
        self.node.check_not_stopping()?;
        self.node.check_formed()?;
        // After a restore from copies that were made one after the other, partitions may know of ids that the controller doesn't.
        if self.ids_may_repeat.load(Ordering::Acquire) {
            // Done twice it does no harm.
            let count = IDS_PASSED_OVER;
            self.grant(&Command::TakeProducerIds { count }, context)
                .await?;
            self.ids_may_repeat.store(false, Ordering::Release);
        }
        Ok(())
    }

    async fn named_producer(
        &self,
        name: String,
        context: &CallContext,
    ) -> Result<ProducerGrant, Failure> {
        self.prepare_to_grant(context).await?;
        if name.len() > MAX_PRODUCER_NAME_BYTES as usize {
            let problem = format!(
                "{} bytes, the limit is {MAX_PRODUCER_NAME_BYTES}",
                name.len()
            );
            return Err(Failure::field(Reason::InvalidArgument, "name", problem));
        }
        let asked_us = self.clock.now_micros();
        let ask = NameProducer { name, asked_us };
        // Given twice it raises the epoch twice, and the answer is the later one's.
        self.grant(&Command::NameProducer(ask), context).await
    }

    /// The next unused id that `fits`. The search holds the lock: callers that took turns could each draw only the ids that
    /// another needs.
    pub(crate) async fn fresh_producer_id(
        &self,
        fits: impl Fn(u64) -> bool + Send + Sync,
        context: &CallContext,
    ) -> Result<u64, Failure> {
        self.prepare_to_grant(context).await?;
        let ids = tokio::time::timeout_at(context.deadline, self.producer_ids.lock()).await;
        let Ok(mut ids) = ids else {
            let message = "the deadline passed before the controller allocated producer ids";
            return Err(Failure::new(Reason::DeadlineExceeded, message));
        };
        let sections = &self.node.controller().sections;
        let first_valid = sections
            .restore
            .first_producer_id
            .max(sections.mirrors.first_producer_id);
        if ids.start < first_valid {
            *ids = Range::default();
        }
        loop {
            if let Some(id) = ids.find(|id| fits(*id)) {
                return Ok(id);
            }
            let count = IDS_PER_BLOCK;
            let block = self
                .grant(&Command::TakeProducerIds { count }, context)
                .await?;
            *ids = block.producer_id..block.producer_id + u64::from(count);
        }
    }

    async fn grant(
        &self,
        command: &Command,
        context: &CallContext,
    ) -> Result<ProducerGrant, Failure> {
        let answer = self.control.repeatable_command(command, context).await?;
        if answer.verdict != Verdict::Done {
            return Err(refusal(answer));
        }
        let missing = || Failure::internal("the controller's response has no producer id");
        answer.producer.ok_or_else(missing)
    }
}
