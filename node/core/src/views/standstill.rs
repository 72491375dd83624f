//! Why a consumer group or a queue stands still.

use super::group::{millis, name_of, named};
use imprint_node_base::{
    finding::{Code, Finding, with_figure},
    support::suggest::suggest,
};
use imprint_proto::v1::{self, Figure, QueueBlockerState};
use std::collections::BTreeMap;

/// A shorter hold is just work.
const LONG_HOLD_MS: u64 = 10_000;

/// What groups and queues have in common.
struct Place<'a> {
    partition: (&'a str, u32),
    removed: u64,
    transaction: Option<&'a v1::OpenTransaction>,
}

pub fn of_group(group: &v1::GroupDescription) -> Vec<Finding> {
    let places = group.partitions.iter().map(|one| Place {
        partition: (&one.topic, one.partition),
        removed: one.removed_unread,
        transaction: one.open_transaction.as_ref(),
    });
    of_reader(
        ("group", &group.group),
        &Vec::from_iter(places),
        &group.unreadable_topics,
    )
}

pub fn of_queue(queue: &v1::QueueDescription) -> Vec<Finding> {
    let places = queue.partitions.iter().map(|one| Place {
        partition: (&one.topic, one.partition),
        removed: one.trimmed,
        transaction: one.open_transaction.as_ref(),
    });
    let mut all = of_reader(
        ("queue", &queue.group),
        &Vec::from_iter(places),
        &queue.unreadable_topics,
    );
    for one in &queue.partitions {
        let name = format!("{}/{}", one.topic, one.partition);
        let causes = [
            (Code::HeldByWorker, long_hold(queue, one, &name)),
            (Code::QueueBlocked, blocked(one, &name)),
            (Code::JobsKept, kept(queue, one, &name)),
            (Code::DeadLettersStuck, unwritten(one, &name)),
        ];
        all.extend(causes.into_iter().filter_map(|(code, text)| {
            Some(code.about(format_args!("queue {}", queue.group), text?))
        }));
    }
    all
}

/// Completes a sentence about what holds up committed reads.
pub fn transaction(open: &v1::OpenTransaction) -> String {
    let age = millis(open.age_ms);
    match open.transactional_id.as_str() {
        "" => format!(
            "a transaction of producer {}, which has been open for {age}",
            open.producer_id
        ),
        id => format!(
            "transaction {id:?}, which has been open for {age}; `{}` ends it",
            suggest("transaction abort").arg(id)
        ),
    }
}

fn of_reader(
    (kind, name): (&str, &str),
    places: &[Place<'_>],
    unreadable: &[String],
) -> Vec<Finding> {
    let (subject, mut all) = (format!("{kind} {name}"), Vec::new());
    if let count @ 1.. = places.iter().map(|one| one.removed).sum() {
        let partitions = named(
            places
                .iter()
                .filter(|one| one.removed > 0)
                .map(|one| one.partition),
        );
        let (state, accept) = (
            if kind == "queue" {
                "unfinished"
            } else {
                "unread"
            },
            suggest("group accept-loss").arg(name),
        );
        let text = format!(
            "{count} {state} message(s) of {partitions} were removed by retention or a trim; `{accept}` goes on without them"
        );
        all.push(with_figure(
            Code::MessagesRemoved.about(&subject, text),
            "messages",
            Figure::exact(count),
        ));
    }
    let mut by_producer = BTreeMap::new();
    for (partition, open) in places
        .iter()
        .filter_map(|one| Some((one.partition, one.transaction?)))
    {
        by_producer
            .entry(open.producer_id)
            .or_insert((open, Vec::new()))
            .1
            .push(partition);
    }
    all.extend(by_producer.into_values().map(|(open, partitions)| {
        let text = format!(
            "committed reads of {} wait for {}",
            named(partitions.into_iter()),
            transaction(open)
        );
        Code::HeldByTransaction.about(&subject, text)
    }));
    all.extend(unreadable.iter().map(|topic| {
        Code::NoReadRight.about(
            &subject,
            format!("no user of the {kind} may read topic {topic}, except administrators"),
        )
    }));
    all
}

fn long_hold(queue: &v1::QueueDescription, one: &v1::QueuePartition, name: &str) -> Option<String> {
    let hold = one
        .oldest_hold
        .as_ref()
        .filter(|hold| hold.held_ms >= LONG_HOLD_MS)?;
    let behind = one
        .backlog?
        .checked_sub(one.in_flight + one.waiting + one.delayed())
        .filter(|count| *count > 0)?;
    let member = queue
        .members
        .iter()
        .find(|member| member.member_id == hold.member_id);
    let who = member.map_or("a worker".to_owned(), |member| {
        format!("worker {}", name_of(member))
    });
    Some(format!(
        "{who} has held offset {} of {name} for at least {}, while {behind} message(s) wait",
        hold.offset,
        millis(hold.held_ms)
    ))
}

/// Behind a message that no worker has or can take.
fn blocked(one: &v1::QueuePartition, name: &str) -> Option<String> {
    one.blockers.iter().find_map(|blocker| {
        let awaited = match blocker.state() {
            QueueBlockerState::Waiting => "a retry",
            QueueBlockerState::DeadLetterPending => "its dead letter",
            _ => return None,
        };
        Some(format!(
            "{} message(s) of {name} are blocked behind offset {}, which waits for {awaited}",
            blocker.blocked, blocker.offset
        ))
    })
}

fn kept(queue: &v1::QueueDescription, one: &v1::QueuePartition, name: &str) -> Option<String> {
    let (first, count) = (one.first_kept_offset.filter(|_| one.kept > 0)?, one.kept);
    let retry = suggest("group retry").arg(&queue.group);
    let behind = if one.ordered {
        ", or behind such a message with their key"
    } else {
        ""
    };
    Some(format!(
        "{count} message(s) of {name}, from offset {first}, are kept after too many failed deliveries or a rejection{behind}; `{retry}` delivers them again"
    ))
}

fn unwritten(one: &v1::QueuePartition, name: &str) -> Option<String> {
    let (count, why) = (one.dead_letters_pending, &one.dead_letter_error);
    (!why.is_empty()).then(|| format!("{count} dead letter(s) of {name} cannot be written: {why}"))
}

/// The sentences of these causes, and then the `other` problems.
pub fn with_problems(causes: &[Finding], other: Vec<String>) -> Vec<String> {
    causes
        .iter()
        .map(|one| one.text.clone())
        .chain(other)
        .collect()
}
