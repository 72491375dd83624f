//! The delivery state of work queues, exported only by the node that coordinates it.

use super::number;
use crate::{Core, queues::QueueStatus};
use imprint_node_base::config::keys;
use imprint_node_base::metrics::scrape::{counters, gauges};
use imprint_proto::v1::{Figure, Missing};
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let all = core.queues.coordinated_queues();
    let max = core.node.settings.get(keys::GROUPS_MAX_SERIES) as usize;
    let help = "Partitions of queues whose series groups.max_series omits";
    super::gauge(
        encoder,
        "queue_series_omitted",
        help,
        all.len().saturating_sub(max) as u64,
    )?;
    let rows = Vec::from_iter(all.iter().take(max).map(|(group, status)| {
        let labels = vec![
            ("group", group.clone()),
            ("topic", status.topic.clone()),
            ("partition", status.partition.to_string()),
        ];
        (labels, status)
    }));
    type Read = fn(&QueueStatus) -> Option<u64>;
    let levels: [(&str, &str, Read); 10] = [
        (
            "queue_kept_messages",
            "Exhausted or rejected messages that a queue keeps until they are retried, and those behind them with their key",
            |one| Some(one.kept),
        ),
        (
            "queue_backlog_messages",
            "Messages that a queue has not finished, including those in flight",
            |one| one.backlog,
        ),
        (
            "queue_waiting_messages",
            "Messages of a queue in the pause before a retry",
            |one| Some(one.waiting),
        ),
        (
            "queue_delayed_messages",
            "Messages that are younger than their queue's delay",
            |one| one.delayed,
        ),
        (
            "queue_blocked_messages",
            "Messages of an ordered queue that wait for an earlier one with their key, as far as they were counted",
            |one| {
                (one.is_ordered && one.blocked != Figure::unknown(Missing::NotSampled))
                    .then(|| one.blocked.value())
            },
        ),
        (
            "queue_blocking_offset",
            "The offset that blocks most messages of an ordered queue",
            |one| Some(one.blockers.first()?.offset),
        ),
        (
            "queue_due_messages",
            "A queue's backlog without its waiting, delayed and blocked messages",
            QueueStatus::due,
        ),
        (
            "queue_next_due_seconds",
            "Time until a queue's first waiting or delayed message is due",
            |one| Some(one.next_due?.as_secs()),
        ),
        (
            "queue_in_flight_messages",
            "Messages that a queue's workers hold",
            |one| Some(one.in_flight),
        ),
        (
            "queue_dead_letters_pending",
            "Dead letters of a queue that are not written yet",
            |one| Some(one.dead_letters_pending),
        ),
    ];
    for (name, help, read) in levels {
        let series = rows
            .iter()
            .filter_map(|(labels, status)| Some((&labels[..], number(read(status)?))));
        gauges(encoder, name, help, series)?;
    }
    let help = "Deliveries to a queue's workers after a message's first";
    let series = rows
        .iter()
        .map(|(labels, status)| (&labels[..], status.redeliveries));
    counters(encoder, "queue_redeliveries", help, series)?;
    let help = "Messages that a queue dropped at its delivery limit";
    let series = rows.iter().map(|(labels, one)| (&labels[..], one.dropped));
    counters(encoder, "queue_dropped", help, series)?;
    let help = "Offsets that retention or a trim removed before a queue had finished them";
    let series = rows.iter().map(|(labels, one)| (&labels[..], one.trimmed));
    counters(encoder, "queue_trimmed", help, series)?;
    let help = "Messages that a queue has finished: accepted, rejected, or exhausted at its delivery limit";
    let series = rows.iter().flat_map(|(labels, status)| {
        let outcomes = [
            ("accepted", status.accepted),
            ("rejected", status.rejected),
            ("exhausted", status.exhausted),
        ];
        outcomes.map(|(outcome, count)| {
            (
                [&labels[..], &[("outcome", outcome.to_owned())]].concat(),
                count,
            )
        })
    });
    counters(encoder, "queue_finished", help, series)
}
