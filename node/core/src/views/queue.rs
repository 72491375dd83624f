//! A queue's totals, and what needs attention.

use super::group::unlisted;
use imprint_proto::v1::{self, Figure, Missing};

/// Sums over the partitions of a queue, in messages.
pub struct Totals {
    pub backlog: Figure,
    pub delayed: Figure,
    pub in_flight: Figure,
    pub redeliveries: Figure,
    pub waiting: Figure,
    pub blocked: Figure,
    /// The offsets that block those.
    pub blockers: Figure,
    pub kept: Figure,
}

impl Totals {
    pub fn of(queue: &v1::QueueDescription) -> Self {
        // A partition without a position has no delivery state, but its log may have messages.
        let sum = |missing: Missing, of: &dyn Fn(&v1::QueuePartition) -> Figure| {
            unlisted(missing)
                .into_iter()
                .chain(queue.partitions.iter().map(of))
                .sum()
        };
        let of_log = |of: fn(&v1::QueuePartition) -> Option<u64>| {
            sum(queue.missing(), &|one| {
                Figure::or_unknown(of(one), why_unknown(one))
            })
        };
        let hidden = Some(queue.missing())
            .filter(|it| *it != Missing::NoPosition)
            .unwrap_or_default();
        let of_state =
            |of: fn(&v1::QueuePartition) -> u64| sum(hidden, &|one| Figure::exact(of(one)));
        Self {
            backlog: of_log(|one| one.backlog),
            delayed: of_log(|one| one.delayed),
            in_flight: of_state(|one| one.in_flight),
            redeliveries: of_state(|one| one.redeliveries),
            waiting: of_state(|one| one.waiting),
            blocked: known_part(sum(hidden, &|one| {
                Figure::at_least(one.blocked, one.blocked_missing())
            })),
            blockers: of_state(|one| one.blocker_count.max(one.blockers.len() as u64)),
            kept: of_state(|one| one.kept),
        }
    }
}

/// The messages that are blocked, where "at least 0" would say nothing.
fn known_part(figure: Figure) -> Figure {
    match figure.missing() {
        Missing::NotSampled | Missing::Cut => Figure::partial(figure.value(), figure.missing()),
        _ => figure,
    }
}

fn why_unknown(partition: &v1::QueuePartition) -> Missing {
    partition
        .start_offset
        .map_or(Missing::NoPosition, |_| Missing::Unavailable)
}

pub fn next_due_ms(queue: &v1::QueueDescription) -> Option<u64> {
    queue
        .partitions
        .iter()
        .filter_map(|one| one.next_due_ms)
        .min()
}

/// What needs attention beside the causes of a [standstill](super::standstill).
pub fn problems(queue: &v1::QueueDescription) -> Vec<String> {
    let mut problems = Vec::new();
    let totals = Totals::of(queue);
    let not_due = totals.waiting + totals.delayed + totals.blocked;
    if queue.members.is_empty() && totals.backlog.value() > not_due.value() {
        problems.push("the queue has a backlog and no workers".to_owned());
    }
    for one in &queue.partitions {
        let name = format!("{}/{}", one.topic, one.partition);
        if one.start_offset.is_some() && one.end_offset.is_none() {
            problems.push(format!("{name} is unavailable, so its backlog is unknown"));
        }
        problems.extend(
            one.warnings
                .iter()
                .map(|warning| format!("{name}: {warning}")),
        );
        if one.dropped > 0 {
            let count = one.dropped;
            problems.push(format!(
                "{count} message(s) of {name} were dropped at the delivery limit, or removed from the topic while they were kept"
            ));
        }
    }
    problems
}
