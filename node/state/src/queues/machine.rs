//! Makes the delivery state a replicated state machine.

use super::{EditOutcome, Hold, QueueAnswers, QueuesState, Report};
use crate::{
    controller::{CommandError, CreateQueuesTopic, QUEUES_TOPIC, mutation::Mutation as _},
    replicated::{Creation, StateMachine},
    version::SHARE_GROUPS,
};
use bytes::Bytes;
use imprint_proto::envelope::{self, EnvelopeError};
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

const PARTITIONS: u32 = 8;

/// The coordinator's in-memory state.
#[derive(Debug, Default)]
pub struct Local {
    /// The last leader epoch in which this node, as the coordinator, has applied all that was committed before.
    pub caught_up_in_epoch: std::sync::atomic::AtomicU64,
    /// A time of the locks' clock, and when it was.
    anchor: Mutex<Option<(u64, Instant)>>,
    /// By group and partition id: why dead letters could not be written at the last attempt.
    pub dead_letter_errors: Mutex<BTreeMap<(String, u64), String>>,
    /// By group and partition id, as of the last survey.
    pub outlooks: Mutex<BTreeMap<(String, u64), Outlook>>,
    /// By group and partition id, for ordered queues.
    pub blockages: Mutex<BTreeMap<(String, u64), Report>>,
    /// By group and partition id, as of the last survey.
    pub standstills: Mutex<BTreeMap<(String, u64), Standstill>>,
}

/// What a survey remembers, to see at the next one whether a queue has moved.
#[derive(Debug, Clone, Copy, Default)]
pub struct Standstill {
    pub hold: Option<Hold>,
    /// [`Queue::finished`](super::Queue::finished).
    pub finished: u64,
    /// Since it last moved: when its blocked messages were counted, and the log's end from which on that is worth repeating.
    pub counted: Option<(Instant, u64)>,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct LogExtent {
    pub start: u64,
    /// The high watermark.
    pub end: u64,
    pub bytes: u64,
}

/// What a partition's log means for a queue.
#[derive(Debug, Clone, Copy, Default)]
pub struct Outlook {
    pub log: LogExtent,
    /// With a delay: the first offset that is not due, if the search for it succeeded.
    pub due_end: Option<u64>,
    /// When that offset is due, in cluster time.
    pub next_due_us: Option<u64>,
    /// The oldest unfinished offset and its server time, if the topic expires messages.
    pub oldest: Option<(u64, u64)>,
    /// Why retention may remove unfinished messages.
    pub risk: Option<&'static str>,
}

impl Local {
    /// The time of locks. It follows the monotonic clock, so only a failover lets the wall clock shorten a lock, and nothing
    /// sets it back behind the state's time.
    pub fn now_us(&self, wall_us: u64, state_us: u64) -> u64 {
        let mut anchor = self.anchor.lock();
        let running = anchor.map(|(base, at)| base.saturating_add(at.elapsed().as_micros() as u64));
        running.filter(|now| *now >= state_us).unwrap_or_else(|| {
            let now_us = wall_us.max(state_us);
            *anchor = Some((now_us, Instant::now()));
            now_us
        })
    }
}

impl StateMachine for QueuesState {
    const TOPIC: &'static str = QUEUES_TOPIC;
    const FEATURE: &'static str = SHARE_GROUPS;
    const TICK: Duration = Duration::from_millis(100);
    const BATCHES: bool = true;

    type Answer = Vec<EditOutcome>;
    type Local = Local;

    fn creation(settings: BTreeMap<String, String>) -> Creation {
        let create = CreateQueuesTopic {
            partitions: PARTITIONS,
            settings,
        };
        Creation::Mutation(create.to_command())
    }

    fn apply_command(
        &mut self,
        command: Bytes,
        _stamp_us: u64,
    ) -> Result<(Self::Answer, bool), CommandError> {
        Ok((self.apply(&envelope::decode_checked(command)?), true))
    }

    fn unsupported(_message: String) -> Self::Answer {
        Vec::new()
    }

    fn encode_answers(answers: Vec<Self::Answer>) -> Bytes {
        envelope::encode(&QueueAnswers { answers })
    }

    fn decode_answers(reply: Bytes) -> Result<Vec<Self::Answer>, String> {
        let reply: QueueAnswers = envelope::decode(reply).map_err(|error| error.to_string())?;
        Ok(reply.answers)
    }

    fn snapshot(&self) -> Bytes {
        envelope::encode_checked(self.record())
    }

    fn restore(snapshot: Bytes) -> Result<Self, EnvelopeError> {
        envelope::decode_checked(snapshot).map(Self::from_record)
    }

    fn resign(local: &Local) -> bool {
        local.dead_letter_errors.lock().clear();
        local.outlooks.lock().clear();
        local.blockages.lock().clear();
        local.standstills.lock().clear();
        local.anchor.lock().take().is_some()
    }
}
