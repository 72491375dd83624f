//! The clients that follow damage: a reader of everything (I51), and the operator of a cluster that has lost its majority.

use std::collections::BTreeSet;

use imprint_client::{ConsumerOptions, PollOptions, Position};
use imprint_cluster_tests::load::batch_of;

use super::past::{repeat, wait_for_moves};
use super::readers::check_refusal;
use super::{Actor, sleep};
use crate::check::Invariant::IntactIsReadable;
use crate::check::{Log, Partition};
use crate::history::{note, require, violated};
use crate::world::{Host, PEER_PORT};

/// Returns once it has read every batch that is committed now and not trimmed.
pub(crate) async fn read_everything(actor: Actor, partition: Partition) {
    let (mut next, end) = (0, actor.log(&partition).end());
    loop {
        next = next.max(actor.log(&partition).trim_requested);
        if next >= end {
            return;
        }
        let (from, options) = (Position::Offset(next), PollOptions::default());
        let poll = actor
            .client
            .poll(&partition.topic, partition.index, from, options);
        match actor.call(poll).await {
            Ok(reply) => {
                actor.log(&partition).read_reply(next, &reply);
                if std::mem::replace(&mut next, reply.next_offset) < next {
                    continue;
                }
            }
            Err(error) => {
                note!("{actor} {partition} can't read offset {next}: {error}");
                check_refusal(&actor, &partition, next, &error);
            }
        }
        sleep(100).await;
    }
}

/// Appends a message to a topic's only partition, which is not in the model. Then it consumes all messages but the `lost` ones.
pub(crate) async fn read_around(actor: Actor, mut log: Log, lost: BTreeSet<u64>) {
    let (partition, start, end) = (log.partition.clone(), log.trim_requested, log.end());
    let (client, topic, batch) = (&actor.client, &partition.topic, batch_of(b"after"));
    let send = async || client.send(topic, 0, &batch, Default::default()).await;
    let appended = repeat(&actor, send).await.base_offset;
    require!(
        IntactIsReadable,
        appended >= end,
        "{partition} assigns offset {appended} again"
    );
    let options = ConsumerOptions {
        from: Position::Offset(start),
        ..ConsumerOptions::default()
    };
    let mut consumer = repeat(&actor, async || {
        client.consumer(topic, options.clone()).await
    })
    .await;
    let mut expected = (start..=end).filter(|offset| !lost.contains(offset));
    while let Some(fetched) = consumer.next().await {
        let fetched =
            fetched.unwrap_or_else(|error| violated!(IntactIsReadable, "{partition}: {error}"));
        for record in fetched.records() {
            let (offset, due) = (record.offset, expected.next());
            require!(
                IntactIsReadable,
                Some(offset) == due,
                "{partition}: {actor} receives offset {offset} in place of {due:?}"
            );
            if offset == end {
                return;
            }
            log.read_message(offset, record.payload());
        }
    }
    violated!(
        IntactIsReadable,
        "{partition}: {actor} can't read offset {:?}",
        expected.next()
    );
}

/// Adds these nodes to a cluster of one, and gives every topic its former replication factor.
pub(crate) async fn regrow(actor: Actor, hosts: Vec<Host>) {
    let admin = actor.client.admin();
    for &host in &hosts {
        let address = format!("{host}:{PEER_PORT}");
        repeat(&actor, async || {
            admin.add_member(host.0, &address, false).await
        })
        .await;
        actor.model().admitted.insert(host);
    }
    loop {
        let members = repeat(&actor, async || admin.list_members().await).await;
        if members.iter().filter(|it| it.state == "active").count() > hosts.len() {
            break;
        }
        sleep(100).await;
    }
    repeat(&actor, async || admin.restore_replication(false).await).await;
    wait_for_moves(&actor).await;
}
