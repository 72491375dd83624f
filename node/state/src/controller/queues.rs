//! Creates the topic that holds the delivery state of share groups.

use super::{ControllerState, mutation::Mutation};
use crate::{failure::Failure, version::SHARE_GROUPS};
use bytes::Bytes;
use imprint_proto::envelope;
use std::collections::BTreeMap;

pub const QUEUES_TOPIC: &str = "@queues";

envelope! {
    /// Does nothing if the topic exists.
    #[derive(Debug, Clone, PartialEq)]
    pub struct CreateQueuesTopic: version 0, compat 0 {
        partitions: u32,
        settings: BTreeMap<String, String>,
    }
}

impl Mutation for CreateQueuesTopic {
    const KIND: u32 = 160;
    const FEATURE: &'static str = SHARE_GROUPS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        state.create_internal(QUEUES_TOPIC, self.partitions, self.settings)
    }
}
