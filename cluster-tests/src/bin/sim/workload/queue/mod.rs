//! A work queue on all topics: its set-up, its monitor and its audit (I23 to I25, I40 to I42, I46, I47).

pub mod carrier;
pub mod reset;
pub mod workers;

use std::error::Error;

use imprint_client::{ClientError, NewTopic, PollOptions, Position, records_of, v1};
use imprint_cluster_tests::deliveries::{Action, Delivery};
use imprint_proto::batch::{StampedBatch, split_batches};

use super::{Actor, admin, sleep};
use crate::check::Invariant::{Liveness, QueueOutcomes};
use crate::check::Partition;
use crate::check::queue::{GROUP, KeyValue, Settings};
use crate::history::{note, violated};
use crate::world::{Millis, now};

pub const DEAD_LETTERS: &str = "dead";
const LATE_BY: Millis = 5_000;

/// What workers of every kind share.
impl Actor {
    pub(super) fn topics(&self) -> Vec<String> {
        let mut topics = Vec::from_iter(self.partitions().into_iter().map(|one| one.topic));
        topics.dedup();
        topics
    }

    /// A key moves one message at a time, and each failure stops it. So workers are quicker there, and fail less often.
    fn has_ordered_queue(&self) -> bool {
        self.shared.keys.get().is_some()
    }

    /// Workers go on when the workload is over, but then they no longer stall or die.
    pub(super) fn misbehaves(&self, one_in: u64) -> bool {
        let rarity = if self.has_ordered_queue() { 3 } else { 1 };
        !self.is_over() && self.rng.one_in(one_in * rarity)
    }

    /// Call it before whatever joins the queue or asks for messages. Returns whether it has waited for a reset.
    pub(super) async fn await_reset(&self) -> bool {
        let waits = self.model().queue.is_paused;
        while self.model().queue.is_paused {
            sleep(2).await;
        }
        waits
    }

    pub(super) fn messages_to_take(&self) -> u32 {
        match self.is_over() {
            true => 200,
            false => self.rng.pick(&[1, 5, 30, 200]),
        }
    }

    /// Between two portions of messages. It is short in the end, since messages that keep failing come one at a time.
    pub(super) async fn rest(&self) {
        let is_short = self.is_over() || self.has_ordered_queue();
        self.next_turn(1..if is_short { 30 } else { 200 }).await;
    }

    pub(super) fn max_wait(&self) -> Millis {
        match self.is_over() {
            true => 1000,
            false => self.rng.pick(&[0, 300, 1000]),
        }
    }

    pub(super) fn verdict(&self) -> Action {
        let was_retried = self.model().queue.was_retried;
        if was_retried || self.has_ordered_queue() && !self.misbehaves(1) {
            return Action::Accept;
        }
        match self.rng.within(0..10) {
            0..5 => Action::Accept,
            // Waiting messages would keep a small window full for longer than the audit waits.
            5..9 if self.is_over() && self.model().queue.has_backoff() => Action::Accept,
            5..9 => Action::Release,
            _ if self.model().queue.keeps() => Action::Release,
            _ => Action::Reject,
        }
    }

    /// Deals messages into up to three heaps, so that acknowledgements leave holes.
    pub(super) fn deal<T>(&self, messages: impl IntoIterator<Item = T>) -> Vec<Vec<T>> {
        let mut heaps = Vec::from_iter((0..self.rng.within(1..4)).map(|_| Vec::new()));
        for message in messages {
            let heap = self.rng.index(heaps.len());
            heaps[heap].push(message);
        }
        heaps.retain(|heap| !heap.is_empty());
        heaps
    }

    /// Returns whether the worker may acknowledge it.
    pub(super) fn received(
        &self,
        (member, asked_at): (&str, Millis),
        (partition, offset): (&Partition, u64),
        content: KeyValue<'_>,
        count: u32,
    ) -> bool {
        let delivery = Delivery {
            member: member.into(),
            count,
            asked_at,
            received_at: now(),
        };
        self.model()
            .queue_delivered(partition, offset, content, delivery)
    }
}

/// Then messages can be trimmed before any worker has asked for them.
fn begins_late(settings: Settings) -> bool {
    settings.order.is_none() && settings.delivery_limit.is_multiple_of(2)
}

pub async fn set_up(actor: Actor, settings: Settings) {
    actor.model().add_queue(settings);
    actor.model().queue.is_paused = begins_late(settings);
    create_dead_letter_topic(&actor).await;
    let wanted = v1::QueueSettings {
        lock_ms: Some(settings.lock as u32),
        delivery_limit: Some(settings.delivery_limit),
        max_in_flight: Some(settings.max_in_flight),
        dead_letter_topic: (!settings.keeps).then(|| DEAD_LETTERS.into()),
        dead_letter_copies: Some(true),
        topics: Some(actor.topics().join(",")),
        isolation: v1::Isolation::Committed.into(),
        start: Some(v1::queue_settings::Start::Earliest(true)),
        backoff: Some(v1::QueueBackoff {
            pauses_ms: settings.backoff.into(),
        }),
        delay_ms: Some(settings.delay),
        order: settings
            .order
            .map_or(v1::QueueOrder::Unspecified, |_| v1::QueueOrder::Key)
            .into(),
        ..Default::default()
    };
    if let Err(error) = actor.client.queues().configure(GROUP, wanted).await {
        violated!(Liveness, "a healthy cluster configures no queue: {error}");
    }
    // It had to exist to be named.
    let admin = actor.client.accepting(&["loses-dead-letters"]).admin();
    if settings.dead_letters_after.is_some()
        && let Err(error) = admin.delete_topic(DEAD_LETTERS).await
    {
        violated!(Liveness, "a healthy cluster deletes no topic: {error}");
    }
}

async fn create_dead_letter_topic(actor: &Actor) {
    let (admin, topic) = (
        actor.client.admin(),
        NewTopic {
            name: DEAD_LETTERS.into(),
            partitions: 1,
            replication: 3,
            settings: admin::settings(None),
        },
    );
    while let Err(error) = admin.create_topic(topic.clone()).await
        && error.reason() != Some("TOPIC_EXISTS")
    {
        note!("{actor} creates no dead-letter topic: {error}");
        sleep(300).await;
    }
}

/// Follows the start offsets, so that a later trim or compaction excuses no lost message.
pub async fn monitor(actor: &Actor, settings: Settings) {
    let describe = async {
        while actor.next_turn(100..600).await {
            if let Err(error) = describe(actor).await {
                note!("{actor} describes no queue: {error}");
            }
        }
    };
    let create = async {
        if let Some(delay) = settings.dead_letters_after {
            sleep(delay).await;
            create_dead_letter_topic(actor).await;
        }
    };
    let begin = async {
        if begins_late(settings) {
            sleep(LATE_BY).await;
            actor.model().queue.is_paused = false;
        }
    };
    futures_util::join!(describe, create, begin);
}

/// The partitions without a backlog, and the others.
async fn describe(
    actor: &Actor,
) -> Result<(Vec<v1::QueuePartition>, Vec<v1::QueuePartition>), ClientError> {
    let described = actor.call(actor.client.queues().describe(GROUP)).await?;
    let partitions = described.partitions.into_iter();
    Ok(partitions.partition(|one| actor.model().queue_described(one)))
}

/// Returns once the backlog is zero and every message is accounted for. Nothing is written any more.
pub async fn audit(actor: Actor) {
    while let Err(unmet) = try_audit(&actor).await {
        note!("queue: {unmet}");
        sleep(200).await;
    }
}

async fn try_audit(actor: &Actor) -> Result<(), Box<dyn Error>> {
    let (done, busy) = describe(actor).await?;
    if done.len() < actor.partitions().len() {
        return Err(format!("{} partitions are done, but not {busy:?}", done.len()).into());
    }
    let kept: u64 = done.iter().map(|one| one.kept).sum();
    let keeps = actor.model().queue.keeps();
    let was_retried = actor.model().queue.was_retried;
    // Also if trims have left none, so that the model forgets those.
    if kept > 0 || keeps && !was_retried {
        if !keeps {
            violated!(
                QueueOutcomes,
                "a queue with a dead-letter topic keeps {kept} messages"
            );
        }
        actor.model().queue.retrying();
        actor
            .call(actor.client.queues().retry(GROUP, None, &[]))
            .await?;
        return Err(format!("{kept} kept messages are retried").into());
    }
    read_dead_letters(actor).await?;
    for partition in &done {
        actor.model().audit_queue(partition);
    }
    if done.iter().any(|one| one.trimmed > 0) {
        accept_loss(actor, &done).await;
    }
    Ok(())
}

/// It ends the finding about the removed messages, and changes no count of the others.
async fn accept_loss(actor: &Actor, before: &[v1::QueuePartition]) {
    let queues = actor.client.queues();
    let after = loop {
        let accepted = async {
            queues
                .accept_loss(GROUP, None, &[])
                .await
                .and(queues.describe(GROUP).await)
        };
        match actor.call(accepted).await {
            Ok(after) => break after.partitions,
            Err(error) => note!("{actor} accepts no loss: {error}"),
        }
        sleep(200).await;
    };
    let counts = |one: &v1::QueuePartition| {
        (
            one.accepted,
            one.rejected,
            one.exhausted,
            one.redeliveries,
            one.kept,
        )
    };
    if after.iter().any(|one| one.trimmed > 0)
        || !after.iter().map(counts).eq(before.iter().map(counts))
    {
        violated!(
            QueueOutcomes,
            "accepting the loss has turned {before:?} into {after:?}"
        );
    }
}

async fn read_dead_letters(actor: &Actor) -> Result<(), Box<dyn Error>> {
    let options = PollOptions {
        linearizable: true,
        ..PollOptions::default()
    };
    let mut next = 0;
    loop {
        let from = Position::Offset(next);
        let poll = actor.client.poll(DEAD_LETTERS, 0, from, options);
        let reply = actor.call(poll).await?;
        for batch in split_batches(reply.batches) {
            let batch = batch.and_then(StampedBatch::verify_unbound)?;
            records_of(&batch).for_each(|letter| actor.model().dead_letter(&letter));
        }
        next = reply.next_offset;
        if next >= reply.commit_offset {
            return Ok(());
        }
    }
}
