//! The plan that erases a key.

use super::Draft;
use crate::Core;
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_proto::v1;

pub(super) async fn of_key(
    core: &Core,
    request: &mut v1::EraseKeyRequest,
    context: &CallContext,
) -> Result<Draft, Failure> {
    // The premise finds a topic that was created again, and says so.
    request.topic_id = 0;
    let review = core.admin.review_erasure(request, context).await?;
    request.topic_id = review.topic.topic_id;
    let mut draft = Draft::new(format!(
        "Erase all values of this key from topic {}? This cannot be undone.",
        request.topic
    ));
    draft.name_topic(&review.topic);
    for copy in review.unreached {
        draft.fact("Not reached").text = copy.description;
    }
    draft.shown.warnings = review.warnings;
    Ok(draft)
}
