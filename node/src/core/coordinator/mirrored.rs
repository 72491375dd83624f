//! Offsets that a link copies from another cluster.

use super::{Coordinator, calls::GroupCall, check};
use crate::{
    consumer_groups::mirrored::MirrorOffsets,
    failure::{Failure, Subreason},
    request_context::CallContext,
};

impl Coordinator {
    pub(crate) async fn mirror_offsets(
        &self,
        command: &MirrorOffsets,
        context: &CallContext,
    ) -> Result<(), Failure> {
        check::any_group(&command.group)?;
        let mut offsets = command.topics.iter().flat_map(|topic| &topic.offsets);
        offsets.try_for_each(|offset| check::metadata(&offset.metadata))?;
        let place = self.group_place_or_make(&command.group, context).await?;
        self.ask_group(&place, GroupCall::Mirror(command.encode()), context)
            .await
    }

    /// A consumer that came before its copied offsets could start at the end, and skip messages.
    pub(crate) fn check_not_copying<'a>(
        &self,
        mut topics: impl Iterator<Item = &'a String>,
    ) -> Result<(), Failure> {
        let state = self.node.controller();
        match topics.find(|topic| state.sections.mirrors.awaits_offsets(topic)) {
            Some(topic) => Err(Subreason::UnstableOffsets.failure(format!(
                "mirror {topic:?} is still copying, and its group offsets come after its records"
            ))),
            None => Ok(()),
        }
    }
}
