//! What the controller holds for the schema registry: its topic, and how often it may have lost ids.

use super::{ControllerState, mutation::Mutation};
use crate::{failure::Failure, version::SCHEMA_REGISTRY};
use bytes::Bytes;
use imprint_proto::envelope;
use std::{collections::BTreeMap, sync::Arc};

pub const SCHEMAS_TOPIC: &str = "@schemas";

envelope! {
    /// Does nothing if the topic exists.
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct CreateSchemasTopic: version 0, compat 0 {
        settings: BTreeMap<String, String>,
    }
}

impl Mutation for CreateSchemasTopic {
    const KIND: u32 = 200;
    const FEATURE: &'static str = SCHEMA_REGISTRY;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        state.create_internal(SCHEMAS_TOPIC, 1, self.settings)
    }
}

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Recoveries: version 0, compat 0 {
        /// Forced recoveries. After one, records may have ids that the registry no longer knows.
        count: u32,
    }
}

impl ControllerState {
    pub(super) fn count_recovery(&mut self) {
        if self.versions.is_on(SCHEMA_REGISTRY) {
            Arc::make_mut(&mut self.sections.recoveries).count += 1;
        }
    }
}
