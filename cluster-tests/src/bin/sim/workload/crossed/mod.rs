//! The clients of `--crossed`. They tell the [ledger](Ledger) what they see, and go on after any error.

pub mod left_out;
pub mod operator;
mod readers;
mod registry;
mod writers;

use std::cell::RefMut;

use futures_util::future::{LocalBoxFuture, join_all};
use imprint_client::ClientError;

use super::{Actor, sleep};
use crate::check::Invariant::OnlyAnnounced;
use crate::check::Partition;
use crate::check::content::{EMPTY_HEADER, TOMBSTONE_HEADER};
use crate::check::crossed::{Id, Ledger, id_of};
use crate::check::transactions::TransactionId;
use crate::history::{note, violated};
use crate::plan::crossed::Switches;
use crate::world::{Millis, now};

/// Every seed has it, with two partitions.
const MAIN: &str = "main";
const QUEUE: &str = "jobs";
/// It gets the offsets of transactions.
const TRANSACTIONAL_GROUP: &str = "transactional";
const PATIENCE: Millis = 45_000;

/// What a committed read has returned.
pub(super) struct Page {
    /// Each with its offset, and whether it is shown.
    pub messages: Vec<(u64, Id, bool)>,
    pub next: u64,
}

/// The id of a message with this value and these headers.
pub(super) fn id_in<'a>(
    value: &'a [u8],
    mut headers: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> Id {
    let body = headers.find(|(name, _)| {
        [EMPTY_HEADER, TOMBSTONE_HEADER]
            .iter()
            .any(|it| it.as_bytes() == *name)
    });
    id_of(body.map_or(value, |(_, body)| body))
}

impl Actor {
    pub(super) fn ledger(&self) -> RefMut<'_, Ledger> {
        RefMut::map(self.model(), |model| &mut model.crossed)
    }

    pub(super) fn new_message(
        &self,
        partition: &Partition,
        transaction: Option<(TransactionId, u64)>,
    ) -> (Id, Vec<u8>) {
        let padding = self.rng.pick(&[0, 0, 300, 6000]);
        self.ledger().message(partition, transaction, padding)
    }

    pub(super) fn transaction_timeout(&self) -> Millis {
        self.rng.pick(&[1500, 4000])
    }

    /// Keeps some transactions open for a while.
    pub(super) async fn linger(&self) {
        sleep(self.rng.pick(&[0, 0, 0, 0, 20, 20, 300])).await;
    }

    /// The partitions that are there throughout.
    fn lasting(&self) -> Vec<Partition> {
        self.ledger().partitions(|log| !log.is_passing)
    }

    fn main(&self) -> Vec<Partition> {
        self.ledger().partitions(|log| log.partition.topic == MAIN)
    }

    /// Repeats an attempt until it succeeds. A healthy cluster must let it.
    async fn until<T>(&self, what: &str, mut attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
        let deadline = now() + PATIENCE;
        loop {
            match attempt().await {
                Ok(done) => return done,
                Err(why) if now() >= deadline => violated!(OnlyAnnounced, "{what}: {why}"),
                Err(why) => note!("{self} {what}: {why}"),
            }
            sleep(200).await;
        }
    }

    async fn until_served<T>(
        &self,
        what: &str,
        call: impl AsyncFn() -> Result<T, ClientError>,
    ) -> T {
        self.until(what, async || {
            call().await.map_err(|error| error.to_string())
        })
        .await
    }
}

/// Runs until it is cancelled.
pub async fn run(mut actor: Actor, on: Switches) {
    actor.slowness = on.slowness;
    let actor = &actor;
    let mut clients: Vec<LocalBoxFuture<'_, ()>> = vec![
        Box::pin(writers::send(actor)),
        Box::pin(readers::read_anywhere(actor, on.kafka)),
    ];
    for name in writers::NATIVE {
        clients.push(Box::pin(writers::transact(actor, name, on.groups)));
    }
    for name in writers::KAFKA.into_iter().filter(|_| on.kafka) {
        clients.push(Box::pin(writers::transact_as_kafka(actor, name)));
    }
    if on.groups {
        clients.push(Box::pin(readers::consume(actor)));
        clients.push(Box::pin(readers::commit(actor)));
    }
    if on.queue {
        clients.push(Box::pin(readers::work(actor)));
    }
    if on.schemas {
        clients.push(Box::pin(registry::register_all(actor)));
    }
    if on.passing_topics {
        clients.push(Box::pin(operator::pass_topics(actor, on)));
    }
    join_all(clients).await;
}

/// With the writers idle: every producer can commit, and every reader gets to the end, with all that is due.
pub async fn audit(actor: Actor, on: Switches) {
    operator::tidy(&actor, on).await;
    writers::commit_with_every_id(&actor, on.kafka).await;
    readers::read_everything(&actor, on.kafka).await;
    if on.groups {
        readers::audit_offsets(&actor).await;
    }
    if on.schemas {
        registry::audit(&actor).await;
    }
}

/// The queue and the consumer group have delivered all that is due.
pub async fn await_deliveries(actor: Actor, on: Switches) {
    for partition in actor.main() {
        let due = actor.ledger().due(&partition);
        let missing = async || {
            let ledger = actor.ledger();
            let readers = [
                (on.queue, "queue", &ledger.queued),
                (on.groups, "group", &ledger.consumed),
            ];
            let mut readers = readers.into_iter().filter(|(is_on, ..)| *is_on);
            readers
                .find_map(|(_, name, got)| {
                    Some(format!(
                        "the {name} lacks {}",
                        ledger.missing(&partition, &due, got)?
                    ))
                })
                .map_or(Ok(()), Err)
        };
        actor.until("deliveries", missing).await;
    }
}
