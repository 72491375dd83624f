//! A link leaves a topic's first records out, and is switched while queues at the source are in any state.
//!
//! Each job that no worker has accepted is delivered after the switch, unless a finding has named its queue.

use std::collections::BTreeSet;

use imprint_client::{Client, NewTopic, SendOptions, v1};
use imprint_cluster_tests::{load::batch_at, moves::all_failover_findings};

use super::operator::{link_to, standby_at};
use crate::check::Invariant::OnlyAnnounced;
use crate::history::{note, require};
use crate::workload::{Actor, sleep};
use crate::world::Host;

const TOPIC: &str = "backlog";
const LINK: &str = "recent";
const QUEUES: [&str; 3] = ["backlog-a", "backlog-b", "backlog-c"];
/// The link begins at this offset, in the middle of the topic.
const FIRST_COPIED: u64 = 3;
const END: u64 = 2 * FIRST_COPIED;

pub async fn switch(actor: Actor, host: Host) {
    let (actor, standby) = (&actor, standby_at(&actor, host));
    let from_timestamp_ms = write(actor).await / 1000;
    let is_planned = actor.rng.one_in(2);
    let mut unfinished = Vec::new();
    for queue in QUEUES {
        unfinished.push((queue, work(actor, queue, is_planned).await));
    }
    let request = v1::CreateLinkRequest {
        from_timestamp_ms,
        ..link_to(actor, LINK, vec![TOPIC.into()])
    };
    let create = async || standby.mirrors().create_link(request.clone()).await;
    actor.until_served("the link", create).await;
    let named = match is_planned {
        true => promote(actor, &standby).await,
        false => fail_over(actor, &standby).await,
    };
    for (queue, jobs) in unfinished {
        note!("{queue} needs {jobs:?}, and the findings name {named:?}");
        let loses = jobs.first().is_some_and(|first| *first < FIRST_COPIED);
        require!(
            OnlyAnnounced,
            named.contains(queue) == loses,
            "{queue} needs {jobs:?}, the link begins at {FIRST_COPIED}, and the findings name {named:?}"
        );
        if !loses {
            await_jobs(actor, &standby, queue, jobs).await;
        }
    }
}

/// Returns a time between the two halves, in microseconds.
async fn write(actor: &Actor) -> u64 {
    let topic = NewTopic {
        name: TOPIC.into(),
        partitions: 1,
        replication: 1,
        settings: Default::default(),
    };
    let create = async || actor.client.admin().create_topic(topic.clone()).await;
    actor.until_served(TOPIC, create).await;
    let mut time_us = 1;
    for offset in 0..END {
        let batch = batch_at(b"a job", time_us);
        let send = async || {
            let options = SendOptions::default();
            actor.client.send(TOPIC, 0, &batch, options).await
        };
        let sent = actor.until_served("a job", send).await;
        if offset + 1 == FIRST_COPIED {
            time_us = sent.base_timestamp_us + 50_000;
            sleep(100).await;
        }
    }
    time_us
}

fn worker(queue: &str) -> v1::QueueWorker {
    v1::QueueWorker {
        group: queue.into(),
        member_id: "worker".into(),
        topics: vec![TOPIC.into()],
        client: "sim".into(),
    }
}

fn receive(queue: &str, most: u64) -> v1::ReceiveRequest {
    v1::ReceiveRequest {
        worker: Some(worker(queue)),
        max_messages: most as u32,
        max_wait_ms: 200,
        ..Default::default()
    }
}

/// Gives the queue the topic, and often a worker. Returns the jobs that it has not accepted.
async fn work(actor: &Actor, queue: &str, must_leave: bool) -> BTreeSet<u64> {
    use v1::QueueAction::{Accept, Reject, Release, Renew};
    let (queues, rng) = (actor.client.queues(), &actor.rng);
    let settings = v1::QueueSettings {
        topics: Some(TOPIC.into()),
        lock_ms: Some(1000),
        ..Default::default()
    };
    let configure = async || queues.configure(queue, settings.clone()).await;
    actor.until_served(queue, configure).await;
    let mut unfinished = BTreeSet::from_iter(0..END);
    if rng.one_in(4) {
        return unfinished;
    }
    let request = receive(queue, rng.within(1..END + 1));
    let take = async || match queues.receive(request.clone()).await {
        Ok(reply) if !reply.messages.is_empty() => Ok(reply.messages),
        other => Err(format!("{other:?}")),
    };
    for job in actor.until("the first jobs", take).await {
        let action = match rng.one_in(3) {
            true => rng.pick(&[Reject, Reject, Release, Renew]),
            false => Accept,
        };
        let request = v1::AcknowledgeRequest {
            group: queue.into(),
            member_id: worker(queue).member_id,
            topic: TOPIC.into(),
            offsets: vec![job.offset],
            action: action.into(),
            ..Default::default()
        };
        let answer = queues.acknowledge(request).await;
        require!(OnlyAnnounced, answer.is_ok(), "{queue}: {answer:?}");
        unfinished.retain(|offset| action != Accept || *offset != job.offset);
    }
    if must_leave || rng.one_in(2) {
        let leave = async || queues.leave(worker(queue)).await;
        actor.until_served("leaving", leave).await;
    }
    unfinished
}

fn selection() -> Option<v1::MirrorSelection> {
    Some(v1::MirrorSelection {
        link: LINK.into(),
        ..Default::default()
    })
}

fn named_in(text: &str) -> impl Iterator<Item = &'static str> {
    let is_named = move |queue: &&str| text.contains(&format!("{queue:?} has yet to read"));
    QUEUES.into_iter().filter(is_named)
}

/// Abandons the queues that its refusals name, and returns them.
async fn promote(actor: &Actor, standby: &Client) -> BTreeSet<&'static str> {
    let mut named = BTreeSet::<&str>::new();
    let attempt = async || {
        let request = v1::PromoteMirrorsRequest {
            mirrors: selection(),
            abandon_groups: named.iter().map(|queue| queue.to_string()).collect(),
            ..Default::default()
        };
        let why = match standby.mirrors().promote(request).await {
            Ok(promoted) if promoted.done => return Ok(()),
            Ok(promoted) => promoted.waiting_for,
            Err(refusal) => refusal.to_string(),
        };
        named.extend(named_in(&why));
        Err(why)
    };
    actor.until("the promotion", attempt).await;
    named
}

/// Waits for the records and the positions, and returns the queues that the dry run names.
async fn fail_over(actor: &Actor, standby: &Client) -> BTreeSet<&'static str> {
    let request = |dry_run| v1::FailOverMirrorsRequest {
        mirrors: selection(),
        force: true,
        dry_run,
        ignore: all_failover_findings(),
        ..Default::default()
    };
    let look = async || {
        let reply = standby.mirrors().fail_over(request(true)).await;
        let link = reply.map_err(|error| error.to_string())?.link;
        let link = link.unwrap_or_default();
        let has_all = link.mirrors.iter().any(|one| one.lag_records == Some(0));
        match link
            .verdict
            .filter(|_| has_all && link.checkpoint_age_ms.is_some())
        {
            Some(verdict) => Ok(verdict.findings),
            None => Err(format!("{:?}", link.mirrors)),
        }
    };
    let findings = actor.until("the dry run", look).await;
    let switch = async || standby.mirrors().fail_over(request(false)).await;
    actor.until_served("the failover", switch).await;
    findings
        .iter()
        .flat_map(|one| named_in(&one.text))
        .collect()
}

async fn await_jobs(actor: &Actor, standby: &Client, queue: &str, mut jobs: BTreeSet<u64>) {
    let queues = standby.queues();
    let attempt = async || {
        let reply = queues.receive(receive(queue, END)).await;
        for job in reply.map_err(|error| error.to_string())?.messages {
            jobs.remove(&job.offset);
        }
        let retried = queues.retry(queue, None, &[]).await;
        match jobs.is_empty() {
            true => Ok(()),
            false => Err(format!("{queue} lacks {jobs:?}; a retry gives {retried:?}")),
        }
    };
    actor.until("the jobs after the switch", attempt).await;
}
