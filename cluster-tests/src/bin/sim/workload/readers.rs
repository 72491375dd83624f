//! Clients that read without a consumer group.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use imprint_client::{
    ClientError, ConsumeError, Consumer, ConsumerOptions, OnTrimmed, PollOptions, Position,
    ReadFrom, v1,
};

use super::Actor;
use crate::check::Invariant::{CommittedOnly, DenseOffsets, Integrity, RealTime, Sessions};
use crate::check::Partition;
use crate::history::{note, require, violated};
use crate::world::{Host, Millis, now};

/// A leader reports no staleness for this long after it last heard from a majority.
const LEASE: Millis = 1000;
/// Polls overlap, so that one silent node does not hide the others.
const POLLS_IN_FLIGHT: usize = 8;

pub async fn poll(actor: &Actor) {
    let turns = stream::repeat(()).take_while(|()| actor.next_turn(1..250));
    turns
        .for_each_concurrent(POLLS_IN_FLIGHT, |()| poll_once(actor))
        .await;
}

/// The session's token is an offset: the end of what any client has written or read. Every replica has to accept it.
async fn poll_once(actor: &Actor) {
    let (partition, began, rng) = (actor.any_partition(), now(), &actor.rng);
    let seen = actor.log(&partition).seen;
    let node = rng.pick(
        &actor
            .log(&partition)
            .voters
            .keys()
            .copied()
            .collect::<Vec<Host>>(),
    );
    let from = rng.pick(&[seen, seen.saturating_sub(3), rng.within(0..seen + 1)]);
    let linearizable = rng.one_in(3);
    let options = PollOptions {
        linearizable,
        at_node: Some(node.0),
        ..PollOptions::default()
    };
    let (client, topic, at) = (&actor.client, &partition.topic, Position::Offset(from));
    let poll = async {
        match began.is_multiple_of(2) {
            true => client.poll(topic, partition.index, at, options).await,
            false => {
                client
                    .poll_stored(topic, partition.index, at, options)
                    .await
            }
        }
    };
    let reply = actor.call(poll).await;
    let what = format!(
        "{partition} poll at {from} on {node} (began {began} ms, linearizable {linearizable})"
    );
    let reply = match reply {
        Ok(reply) => reply,
        Err(error) => {
            note!("{actor} {what}: {error}");
            return check_refusal(actor, &partition, from, &error);
        }
    };
    let (next, commit) = (reply.next_offset, reply.commit_offset);
    note!("{actor} {what}: up to {next}, commit point {commit}");
    actor.log(&partition).read_reply(from, &reply);
    if linearizable {
        let current = commit >= seen && (from == seen || next > from);
        require!(RealTime, current, "{what} misses offsets below {seen}");
    }
    check_staleness(actor, &partition, began, &reply);
}

pub(super) fn check_refusal(actor: &Actor, partition: &Partition, from: u64, error: &ClientError) {
    if let (Some("OFFSET_OUT_OF_RANGE"), Some((start, _))) = (error.reason(), error.offsets()) {
        actor.log(partition).claim_start(start);
        require!(
            Sessions,
            from < start,
            "{partition} is committed up to {from}, but: {error}"
        );
    }
}

/// The reported staleness leaves out the time that messages take, so that time is allowed on top.
pub(super) fn check_staleness(
    actor: &Actor,
    partition: &Partition,
    began: Millis,
    reply: &v1::PollResponse,
) {
    let (staleness, commit) = (reply.staleness_ms, reply.commit_offset);
    let heard = began.saturating_sub(staleness).saturating_sub(LEASE);
    let current_at = actor.network.lock().oldest_read_since(heard);
    let due = actor.log(partition).acknowledged_by(current_at);
    require!(
        Sessions,
        commit >= due,
        "{partition}: commit point {commit} is reported as {staleness} ms stale, but {due} was acknowledged by {current_at} ms"
    );
}

pub async fn consume(actor: &Actor) {
    let topic = actor.any_partition().topic;
    let mut options = ConsumerOptions {
        from: Position::First,
        on_trimmed: OnTrimmed::Start,
        ..ConsumerOptions::default()
    };
    options.reading.from = actor
        .rng
        .pick(&[ReadFrom::Any, ReadFrom::Leader, ReadFrom::Nearest]);
    let client = actor.client.with_stale_reads();
    while actor.next_turn(1..500).await {
        match client.consumer(&topic, options.clone()).await {
            Ok(consumer) => follow(actor, &topic, consumer).await,
            Err(error) => check_read_error(actor, &error),
        }
    }
}

/// A consumer sees each offset once and in order, whichever replicas serve it.
async fn follow(actor: &Actor, topic: &str, mut consumer: Consumer) {
    let mut positions = BTreeMap::new();
    while let Some(fetched) = consumer.next().await {
        let fetched = match fetched {
            Ok(fetched) => fetched,
            Err(error) => return check_read_error(actor, &error),
        };
        let mut model = actor.model();
        let log = model.log_named(topic, fetched.partition);
        note!(
            "{actor} {} consumed up to {} on n{}",
            log.partition,
            fetched.next_offset,
            fetched.served_by
        );
        for record in fetched.records() {
            let offset = record.offset;
            let expected = positions.insert(fetched.partition, offset + 1).unwrap_or(0);
            require!(
                Sessions,
                offset >= expected,
                "{}: {actor} went back from {expected} to {offset}",
                log.partition
            );
            if offset > expected {
                log.claim_start(offset);
            }
            log.read_message(offset, record.payload());
        }
    }
}

/// The library checks replies too.
pub(super) fn check_read_error(actor: &Actor, error: &ConsumeError) {
    match error {
        ConsumeError::Damaged { .. } => violated!(Integrity, "{actor}: {error}"),
        ConsumeError::Gap { .. } => violated!(DenseOffsets, "{actor}: {error}"),
        ConsumeError::Truncated { .. } => violated!(CommittedOnly, "{actor}: {error}"),
        _ => note!("{actor} read failed: {error}"),
    }
}
