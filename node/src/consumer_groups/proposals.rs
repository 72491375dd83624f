//! Batches commands: those that arrive while a batch is in flight share the next one.
//!
//! A thousand members that commit at once cost a few log entries, and a single commit is not delayed.

use super::Answer;
use crate::{
    backend::{ProposeError, Replica},
    controller::batch_of,
};
use bytes::Bytes;
use imprint_proto::ids::GroupId;
use imprint_raft::seams::Clock;
use parking_lot::Mutex;
use std::{collections::VecDeque, sync::Arc, time::Duration};
use tokio::{sync::oneshot, time::Instant};

/// Bytes of commands that wait; more are refused.
const MOST_WAITING_BYTES: usize = 16 << 20;
/// Bytes of commands in one batch, unless one alone is larger.
const BATCH_BYTES: usize = 1 << 20;
/// Commands in one batch.
const BATCH_COMMANDS: usize = 1000;
/// A batch that isn't committed by then has an unknown outcome.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// Why a command has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotProposed {
    #[error("too many consumer group updates are queued")]
    Overloaded,
    #[error("{0}")]
    Log(#[from] ProposeError),
}

type Outcome = Result<Answer, NotProposed>;

struct Waiting {
    command: Bytes,
    answer: oneshot::Sender<Outcome>,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Waiting>,
    bytes: usize,
    /// A task empties the queue.
    running: bool,
}

/// The queue of one log.
#[derive(Default)]
pub struct Proposals {
    queue: Arc<Mutex<Queue>>,
}

impl std::fmt::Debug for Proposals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let waiting = self.queue.lock().waiting.len();
        f.debug_struct("Proposals")
            .field("waiting", &waiting)
            .finish()
    }
}

/// Where commands go.
#[derive(Clone)]
pub(crate) struct Log {
    pub id: GroupId,
    pub replica: Arc<dyn Replica>,
    pub clock: Arc<dyn Clock>,
}

impl Proposals {
    /// Puts a command in line, behind all that were put there before; the answer comes once it is committed.
    pub(crate) fn propose(&self, log: &Log, command: Bytes) -> oneshot::Receiver<Outcome> {
        let (answer, answered) = oneshot::channel();
        let mut queue = self.queue.lock();
        if queue.bytes + command.len() > MOST_WAITING_BYTES {
            // The receiver is right here.
            let _ = answer.send(Err(NotProposed::Overloaded));
            return answered;
        }
        queue.bytes += command.len();
        queue.waiting.push_back(Waiting { command, answer });
        if !std::mem::replace(&mut queue.running, true) {
            tokio::spawn(empty(Arc::clone(&self.queue), log.clone()));
        }
        answered
    }
}

/// Until nothing waits any more.
async fn empty(queue: Arc<Mutex<Queue>>, log: Log) {
    while let Some(batch) = next_batch(&queue) {
        let commands: Vec<Bytes> = batch.iter().map(|w| w.command.clone()).collect();
        let answers = commit(&log, &commands).await;
        for (at, waiting) in batch.into_iter().enumerate() {
            let answer = match &answers {
                Ok(answers) => answers
                    .get(at)
                    .cloned()
                    .ok_or_else(|| unreadable("the command has no result")),
                Err(error) => Err(error.clone().into()),
            };
            // Who asked may have gone.
            let _ = waiting.answer.send(answer);
        }
    }
}

fn next_batch(queue: &Mutex<Queue>) -> Option<Vec<Waiting>> {
    let mut queue = queue.lock();
    let mut batch = Vec::new();
    let mut bytes = 0;
    while let Some(next) = queue.waiting.front() {
        let length = next.command.len();
        if !batch.is_empty() && (bytes + length > BATCH_BYTES || batch.len() == BATCH_COMMANDS) {
            break;
        }
        bytes += length;
        batch.extend(queue.waiting.pop_front());
    }
    queue.bytes = queue.bytes.saturating_sub(bytes);
    queue.running = !batch.is_empty();
    queue.running.then_some(batch)
}

async fn commit(log: &Log, commands: &[Bytes]) -> Result<Vec<Answer>, ProposeError> {
    let batch = batch_of(log.id, commands, log.clock.now_micros())
        .map_err(|error| ProposeError::Refused(error.to_string()))?;
    let deadline = Instant::now() + COMMIT_WITHIN;
    let proposed = log.replica.propose(batch, None, deadline).await?;
    Answer::decode_all(proposed.reply).map_err(|error| ProposeError::Unknown {
        detail: format!("the answer can't be read: {error}"),
        deadline: false,
    })
}

fn unreadable(what: &str) -> NotProposed {
    NotProposed::Log(ProposeError::Unknown {
        detail: format!("the answer can't be read: {what}"),
        deadline: false,
    })
}
