//! Does a consumer group or a queue lose what it reads?

use super::Case;
use crate::{
    Core, Found, configs::ShareConfigs, difference::Difference, guards::Guard, queues::QueueDetail,
};
use imprint_node_base::{
    access::{Resource, Right},
    finding::{Code, Finding, resting_on, with_figure},
    request::CallContext,
    support::{btree, list::abridged},
};
use imprint_node_state::controller::{ControllerState, TopicRecord, configs::SHARE_DELAY};
use imprint_proto::v1::{Figure, Missing};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout_at;

/// A deletion does not wait longer for the coordinators: it may be what frees their disks.
pub(super) const ASKED_WITHIN: Duration = Duration::from_secs(3);
const MAX_NAMED: usize = 5;

pub(super) async fn check(case: &Case<'_>) -> Vec<Finding> {
    let mut all = Box::pin(of_delays(case)).await;
    if case.context.accepts(Code::HasReaders) || !Guard::ReadersAreJudged.is_in() {
        return all;
    }
    for topic in case.difference.deleted_topics() {
        let (count, names) = readers(case.core, topic, case.difference.after, case.context).await;
        let what = match count.if_exact() {
            Some(0) => continue,
            _ if names.is_empty() => {
                format!("may be read by groups or queues, whose number is {count}")
            }
            _ => format!("is read by {names}"),
        };
        let found =
            Code::HasReaders.about_topic(&topic.name, format!("topic {} {what}", topic.name));
        all.push(with_figure(found, "readers", count));
    }
    all
}

/// The queues that could no longer deliver any message of a topic, since that expires them first.
async fn of_delays(case: &Case<'_>) -> Vec<Finding> {
    let Difference { before, after, .. } = case.difference;
    let (changed, mut all) = (case.difference.groups(), Vec::new());
    if changed.is_empty()
        && case.difference.topics.is_empty()
        && after.topics.len() == before.topics.len()
    {
        return all;
    }
    let delayed = after
        .sections
        .configs
        .groups
        .iter()
        .filter(|(_, own)| own.contains_key(SHARE_DELAY.name));
    for (queue, _) in delayed {
        let [old, new] =
            [before, after].map(|state| ShareConfigs::of(state, &case.core.node.settings, queue));
        let was_short = |name: &String| {
            before
                .topics
                .get(name)
                .is_some_and(|topic| old.outlasted_retention(topic).is_some())
        };
        let mut suspects = Vec::from_iter(case.difference.changed_topics().map(|(_, topic)| topic));
        if !new.topics.is_empty() {
            suspects = Vec::from_iter(new.topics.iter().filter_map(|name| after.topics.get(name)));
        } else if changed.contains(queue.as_str()) {
            suspects = Vec::from_iter(after.topics.values());
        }
        suspects.retain(|topic| {
            let is_given = new.topics.contains(&topic.name) && !old.topics.contains(&topic.name);
            new.outlasted_retention(topic).is_some() && (is_given || !was_short(&topic.name))
        });
        let mut reads = "reads";
        if new.topics.is_empty() && !suspects.is_empty() {
            let as_node = CallContext::node(ASKED_WITHIN.min(case.context.left() / 3));
            match case
                .core
                .queues
                .describe_queues(queue, QueueDetail::State, &as_node)
                .await
            {
                Ok(read) => suspects.retain(|topic| read.iter().any(|one| one.topic == topic.name)),
                Err(_) => reads = "may read",
            }
        }
        all.extend(suspects.into_iter().map(|topic| {
            let (shows_queue, shows_topic) = (case.may(Right::Describe, Resource::Group(queue)), case.may(Right::Describe, Resource::Topic(&topic.name)));
            let who = if shows_queue { format!("queue {queue}") } else { "a queue".to_owned() };
            let what = if shows_topic { format!("topic {}", topic.name) } else { "a topic".to_owned() };
            let text = format!("{who} {reads} {what}, whose messages would all expire before the queue's delay is over");
            resting_on(Code::OutlastsRetention.about(if shows_topic { &what } else { &who }, text), queue)
        }));
    }
    all
}

/// How many consumer groups and queues read the topic, and the names of a few. `state` has the queues' settings.
pub(crate) async fn readers(
    core: &Core,
    topic: &Arc<TopicRecord>,
    state: &ControllerState,
    context: &CallContext,
) -> (Figure, String) {
    // A topic's readers read all its partitions, and none has reached this offset.
    readers_below(core, topic, [(0, u64::MAX)], state, context).await
}

/// The same for those that need a message below one of these partitions' offsets.
pub(crate) async fn readers_below(
    core: &Core,
    topic: &Arc<TopicRecord>,
    offsets: impl IntoIterator<Item = (u32, u64)>,
    state: &ControllerState,
    context: &CallContext,
) -> (Figure, String) {
    let wanted = Vec::from_iter(offsets.into_iter().map(|(index, offset)| {
        (
            Found {
                topic: Arc::clone(topic),
                index,
            },
            offset,
        )
    }));
    let brief = context.within(ASKED_WITHIN.min(context.left() / 3));
    let asked = core.readers.positions(&wanted, Some(state), &brief);
    let Ok(Ok(positions)) = timeout_at(brief.deadline, asked).await else {
        return (Figure::unknown(Missing::Unavailable), String::new());
    };
    let may = |right, resource: Resource<'_>| core.node.access.may(context, right, resource);
    let is_cut = positions
        .values()
        .any(|one| one.behind_count > one.behind.len() as u64);
    let most = positions
        .values()
        .map(|one| one.behind_count)
        .max()
        .unwrap_or(0);
    let named = btree::set(
        positions
            .into_values()
            .flat_map(|one| one.behind)
            .map(|reader| reader.name),
    );
    let total = most.max(named.len() as u64);
    let mut names = Vec::from_iter(
        named
            .iter()
            .filter(|name| may(Right::Describe, Resource::Group(name)))
            .cloned(),
    );
    let shown = names.len();
    let count = match may(Right::Admin, Resource::Everything) || shown as u64 == total {
        true if is_cut && wanted.len() > 1 => Figure::at_least(total, Missing::Cut),
        true => Figure::exact(total),
        false if shown < named.len() => Figure::partial(shown as u64, Missing::Hidden),
        false => Figure::partial(shown as u64, Missing::Cut),
    };
    // Only the count of the others is known.
    names.resize(count.value.unwrap_or(0) as usize, String::new());
    (count, abridged(names.into_iter(), shown.min(MAX_NAMED)))
}
