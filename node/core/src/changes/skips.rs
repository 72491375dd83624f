//! Does a consumer group or a queue lose what it reads?

use super::Case;
use crate::{Core, Found, guards::Guard};
use imprint_node_base::{
    access::{Resource, Right},
    finding::{Code, Finding, with_figure},
    request::CallContext,
    support::list::abridged,
};
use imprint_node_state::controller::{ControllerState, TopicRecord};
use imprint_proto::v1::{Figure, Missing};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout_at;

/// A deletion does not wait longer for the coordinators: it may be what frees their disks.
pub(super) const ASKED_WITHIN: Duration = Duration::from_secs(3);

pub(super) async fn check(case: &Case<'_>) -> Vec<Finding> {
    let mut all = Vec::new();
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

/// How many consumer groups and queues read the topic, and the names of a few. `state` has the queues' settings.
pub(crate) async fn readers(
    core: &Core,
    topic: &Arc<TopicRecord>,
    state: &ControllerState,
    context: &CallContext,
) -> (Figure, String) {
    let first = Found {
        topic: Arc::clone(topic),
        index: 0,
    };
    // A topic's readers read all its partitions, and none has reached this offset.
    let (id, wanted) = (first.group().0, [(first, u64::MAX)]);
    let brief = context.within(ASKED_WITHIN.min(context.left() / 3));
    let asked = core.readers.positions(&wanted, Some(state), &brief);
    let Ok(Ok(mut positions)) = timeout_at(brief.deadline, asked).await else {
        return (Figure::unknown(Missing::Unavailable), String::new());
    };
    let may = |right, resource: Resource<'_>| core.node.access.may(context, right, resource);
    let all = positions.remove(&id).unwrap_or_default();
    let named = all.behind.len();
    let mut names = Vec::from_iter(all.behind.into_iter().map(|reader| reader.name));
    names.retain(|name| may(Right::Describe, Resource::Group(name)));
    names.sort();
    let shown = names.len();
    let count = if may(Right::Admin, Resource::Everything) || shown as u64 == all.behind_count {
        Figure::exact(all.behind_count)
    } else if shown < named {
        Figure::partial(shown as u64, Missing::Hidden)
    } else {
        Figure::partial(shown as u64, Missing::Cut)
    };
    // Only the count of the others is known.
    names.resize(count.value.unwrap_or(0) as usize, String::new());
    (count, abridged(names.into_iter(), shown))
}
