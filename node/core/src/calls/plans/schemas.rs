//! The plan that deletes versions of a subject.

use super::Draft;
use crate::Core;
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_proto::v1;

pub(super) async fn deletion(
    core: &Core,
    request: &mut v1::DeleteSchemaRequest,
    context: &CallContext,
) -> Result<Draft, Failure> {
    let preview = core.schemas.preview_deletion(request.clone(), context);
    let versions = preview.await?.versions;
    // "The latest" may be another version by the time of the confirmation.
    request.version = request.version.and(versions.first().map(|it| it.version));
    let subject = &request.subject;
    let mut draft = Draft::new(match request.permanent {
        true => format!(
            "Permanently delete these versions of subject {subject:?}? Records with those ids may no longer be decoded."
        ),
        false => format!("Delete these versions of subject {subject:?}?"),
    });
    for one in &versions {
        draft.fact(&format!("Version {}", one.version)).text = format!("id {}", one.id);
    }
    let ids = Vec::from_iter(versions.iter().map(|it| (it.version, it.id)));
    draft.rests_on(ids, "the subject's versions have changed");
    Ok(draft)
}
