//! The plan that erases a key.

use super::Draft;
use crate::Core;
use imprint_node_base::{failure::Failure, request::CallContext, support::list::abridged};
use imprint_proto::v1;

const MAX_NAMED: usize = 10;

pub(super) async fn of_key(
    core: &Core,
    request: &mut v1::EraseKeyRequest,
    context: &CallContext,
) -> Result<Draft, Failure> {
    // The premise finds a topic that was created again, and says so.
    request.topic_id = 0;
    let review = Box::pin(core.admin.search_key(request, true, context)).await?;
    request.topic_id = review.topic.topic_id;
    let mut draft = Draft::new(format!(
        "Erase all messages of this key from topic {}? This cannot be undone.",
        request.topic
    ));
    draft.name_topic(&review.topic);
    let places = (0..)
        .zip(review.by_partition())
        .filter(|(_, count)| count.value > Some(0));
    let places = places.map(|(index, count): (u32, _)| format!("{count} in partition {index}"));
    let found = draft.fact("Messages of the key");
    (found.count, found.text) = (
        Some(review.by_partition().sum()),
        abridged(Vec::from_iter(places).into_iter(), MAX_NAMED),
    );
    for (topic, count) in review
        .letters
        .iter()
        .filter(|(_, count)| count.if_exact() != Some(0))
    {
        draft
            .fact(&format!("Its dead letters in topic {topic}"))
            .count = Some(*count);
    }
    for copy in core
        .admin
        .unreached_copies(&core.controller(), &request.topic, context)
    {
        draft.fact("Not reached").text = copy.description;
    }
    draft.shown.warnings = review.warnings();
    Ok(draft)
}
