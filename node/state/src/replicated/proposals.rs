//! Batches commands: those that arrive while a batch is in flight share the next one.
//!
//! A thousand members that commit at once cost a few log entries, and a single commit is not delayed.

use super::StateMachine;
use crate::{
    backend::{ProposeError, Replica},
    controller::{CommandError, batch_with_id},
};
use bytes::Bytes;
use imprint_proto::{batch::AdmittedBatch, ids::GroupId};
use imprint_raft::seams::Clock;
use parking_lot::Mutex;
use std::{collections::VecDeque, sync::Arc, time::Duration};
use tokio::{sync::oneshot, time::Instant};

/// Bytes of queued commands; more are refused.
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// Bytes of commands in one batch, unless one alone is larger.
const BATCH_BYTES: usize = 1 << 20;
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

type Outcome<A> = Result<A, NotProposed>;

struct Waiting<A> {
    command: Bytes,
    answer: oneshot::Sender<Outcome<A>>,
}

struct Queue<A> {
    waiting: VecDeque<Waiting<A>>,
    bytes: usize,
    /// A task drains the queue.
    running: bool,
}

/// The queue of one log, whose commands have answers of type `A`.
pub struct Proposals<A> {
    queue: Arc<Mutex<Queue<A>>>,
}

impl<A> Default for Proposals<A> {
    fn default() -> Self {
        let queue = Arc::new(Mutex::new(Queue {
            waiting: VecDeque::new(),
            bytes: 0,
            running: false,
        }));
        Self { queue }
    }
}

impl<A> std::fmt::Debug for Proposals<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let waiting = self.queue.lock().waiting.len();
        f.debug_struct("Proposals")
            .field("waiting", &waiting)
            .finish()
    }
}

impl<A: Send + 'static> Proposals<A> {
    /// Queues a command after all earlier ones. The answer comes once it is committed.
    pub fn propose<S: StateMachine<Answer = A>>(
        &self,
        log: &Log,
        command: Bytes,
    ) -> oneshot::Receiver<Outcome<A>> {
        const { assert!(S::BATCHES) };
        let (answer, answered) = oneshot::channel();
        let mut queue = self.queue.lock();
        if queue.bytes + command.len() > MAX_QUEUED_BYTES {
            // The receiver is right here.
            let _ = answer.send(Err(NotProposed::Overloaded));
            return answered;
        }
        queue.bytes += command.len();
        queue.waiting.push_back(Waiting { command, answer });
        if !std::mem::replace(&mut queue.running, true) {
            tokio::spawn(drain::<S>(Arc::clone(&self.queue), log.clone()));
        }
        answered
    }
}

async fn drain<S: StateMachine>(queue: Arc<Mutex<Queue<S::Answer>>>, log: Log) {
    while let Some(waiting) = next_batch(&queue) {
        let commands: Vec<Bytes> = waiting.iter().map(|one| one.command.clone()).collect();
        let mut answers = match log.batch(&commands, 0) {
            Ok(batch) => log.commit::<S>(batch, Instant::now() + COMMIT_WITHIN).await,
            Err(error) => Err(ProposeError::Refused(error.to_string())),
        }
        .map(Vec::into_iter);
        for one in waiting {
            let answer = match &mut answers {
                Ok(answers) => answers.next().ok_or_else(no_answer),
                Err(error) => Err(error.clone()),
            };
            // The proposer may have gone.
            let _ = one.answer.send(answer.map_err(NotProposed::Log));
        }
    }
}

fn next_batch<A>(queue: &Mutex<Queue<A>>) -> Option<Vec<Waiting<A>>> {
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

/// Where commands go.
#[derive(Clone)]
pub struct Log {
    pub id: GroupId,
    pub replica: Arc<dyn Replica>,
    pub clock: Arc<dyn Clock>,
}

impl Log {
    /// One log entry. With the message id `RESERVE_COMMAND_ID` it is accepted on a full disk.
    pub fn batch(&self, commands: &[Bytes], id: u128) -> Result<AdmittedBatch, CommandError> {
        batch_with_id(self.id, commands, id, self.clock.now_micros())
    }

    /// Commits an entry of one command, without waiting in the queue.
    pub async fn commit_one<S: StateMachine>(
        &self,
        batch: AdmittedBatch,
        deadline: Instant,
    ) -> Result<S::Answer, ProposeError> {
        let mut answers = self.commit::<S>(batch, deadline).await?;
        answers.pop().ok_or_else(no_answer)
    }

    async fn commit<S: StateMachine>(
        &self,
        batch: AdmittedBatch,
        deadline: Instant,
    ) -> Result<Vec<S::Answer>, ProposeError> {
        let proposed = self.replica.propose(batch, None, deadline).await?;
        S::decode_answers(proposed.reply).map_err(|error| unreadable(&error))
    }
}

fn no_answer() -> ProposeError {
    unreadable("the command has no result")
}

fn unreadable(why: &str) -> ProposeError {
    ProposeError::Unknown {
        detail: format!("the answer can't be read: {why}"),
        deadline: false,
    }
}
