//! Does something that stays lose its limit, its protection or its dead-letter topic?

use super::Case;
use super::skips::ASKED_WITHIN;
use crate::{difference::dead_letter_topic, queues::QueueDetail};
use imprint_node_base::{
    access::{Resource, Right},
    finding::{Code, Finding, with_figure},
    request::CallContext,
    support::suggest::suggest,
};
use imprint_node_state::controller::protection::is_protected;
use imprint_proto::v1::Figure;

pub(super) async fn check(case: &Case<'_>) -> Vec<Finding> {
    let (difference, mut all) = (&case.difference, Vec::new());
    let (before, after) = (difference.before, difference.after);
    for (old, new) in difference.changed_topics() {
        if is_protected(&old.settings) && !is_protected(&new.settings) {
            let text = format!("topic {} is no longer protected", old.name);
            all.push(Code::LosesProtection.about_topic(&old.name, text));
        }
    }
    let tenants = before.sections.tenants.by_prefix.keys();
    for prefix in tenants.filter(|prefix| !after.sections.tenants.by_prefix.contains_key(*prefix)) {
        if let count @ 1.. = after.topics_under(prefix).count() as u64 {
            let text = format!("{count} topic(s) of tenant {prefix:?} stay, without its limits");
            let found = Code::LosesLimit.about(format_args!("tenant {prefix}"), text);
            all.push(with_figure(found, "topics", Figure::exact(count)));
        }
    }
    for topic in difference.deleted_topics() {
        let mut queues = after.sections.configs.groups.keys();
        if let Some(queue) =
            queues.find(|queue| dead_letter_topic(after, queue) == Some(&topic.name))
        {
            let (queue, remedy) = match case.may(Right::Describe, Resource::Group(queue)) {
                true => {
                    let clear = suggest("group configure").arg(queue).switch("--replace");
                    (
                        format!("queue {queue:?}"),
                        format!(", or first clear the queue's settings with `{clear}`"),
                    )
                }
                false => ("a queue".to_owned(), String::new()),
            };
            let text = format!("topic {} takes the dead letters of {queue}", topic.name);
            all.push(Finding {
                remedy: format!("pass --ignore {}{remedy}", Code::LosesDeadLetters.name()),
                ..Code::LosesDeadLetters.about_topic(&topic.name, text)
            });
        }
    }
    for queue in difference.groups() {
        if let (Some(topic), None) = (
            dead_letter_topic(before, queue),
            dead_letter_topic(after, queue),
        ) && (case.context.accepts(Code::LosesDeadLetters) || may_have_begun(case, queue).await)
        {
            let text =
                format!("queue {queue:?} stays, and no longer sends dead letters to topic {topic}");
            all.push(Code::LosesDeadLetters.about(format_args!("queue {queue}"), text));
        }
    }
    all
}

async fn may_have_begun(case: &Case<'_>, queue: &str) -> bool {
    let as_node = CallContext::node(ASKED_WITHIN.min(case.context.left() / 3));
    let begun = case
        .core
        .queues
        .describe_queues(queue, QueueDetail::State, &as_node)
        .await;
    !begun.is_ok_and(|partitions| partitions.is_empty())
}
