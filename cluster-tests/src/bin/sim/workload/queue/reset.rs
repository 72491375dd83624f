//! An operator who resets the queue while it has messages in flight, and while some workers still wait for more.

use std::error::Error;

use futures_util::future::try_join_all;
use imprint_client::{Position, SeekGroup, v1};

use crate::check::Invariant::Liveness;
use crate::check::Partition;
use crate::check::queue::GROUP;
use crate::history::{note, violated};
use crate::workload::{Actor, sleep};

/// No fault may lose a reply meanwhile: a reset with an unknown outcome could take effect at any later time.
pub async fn reset(actor: Actor) {
    actor.model().queue.is_paused = true;
    sleep(actor.rng.pick(&[0, 300])).await;
    let starts = loop {
        match try_reset(&actor).await {
            Ok(Some(starts)) => break starts,
            Ok(None) => {}
            Err(error) => violated!(Liveness, "a healthy cluster resets no queue: {error}"),
        }
    };
    let queue = &mut actor.model().queue;
    queue.end_reset(&starts);
    queue.is_paused = false;
}

/// The new start of each partition. `None` if a worker has joined, or if a partition has refused.
async fn try_reset(actor: &Actor) -> Result<Option<Vec<(Partition, u64)>>, Box<dyn Error>> {
    let queues = actor.client.queues();
    let members = queues.describe(GROUP).await?.members.into_iter();
    let leave = |member: v1::GroupMember| {
        actor.model().queue.may_leave(&member.member_id);
        queues.leave(v1::QueueWorker {
            group: GROUP.into(),
            member_id: member.member_id,
            ..Default::default()
        })
    };
    try_join_all(members.map(leave)).await?;
    actor.model().queue.begin_reset();
    let seek = SeekGroup {
        group: GROUP.into(),
        topic: actor.any_partition().topic,
        partitions: Vec::new(),
        to: actor
            .rng
            .pick(&[Position::First, Position::First, Position::Last(25)]),
        dry_run: false,
    };
    let results = match queues.reset(seek).await {
        Err(error) if error.reason() == Some("GROUP_HAS_MEMBERS") => {
            note!("{actor} resets nothing: {error}");
            return Ok(None);
        }
        results => results?,
    };
    let start = |result: v1::SeekResult| {
        let mut model = actor.model();
        let partition = &model.log_named(&result.topic, result.partition).partition;
        (result.reason.is_empty()).then(|| (partition.clone(), result.next_offset))
    };
    Ok(results.into_iter().map(start).collect())
}
