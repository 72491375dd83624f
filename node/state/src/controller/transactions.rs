//! Creates the transaction coordinators' topic.

use super::{ControllerState, CreateTopic, Verdict, mutation::Mutation};
use crate::failure::Failure;
use bytes::Bytes;
use imprint_proto::envelope;
use std::collections::BTreeMap;

/// Holds the state of transactional ids.
pub const TRANSACTIONS_TOPIC: &str = "@transactions";

envelope! {
    /// Does nothing if the topic exists.
    #[derive(Debug, Clone, PartialEq)]
    pub struct CreateTransactionsTopic: version 0, compat 0 {
        partitions: u32,
        settings: BTreeMap<String, String>,
    }
}

impl Mutation for CreateTransactionsTopic {
    const KIND: u32 = 100;
    const FEATURE: &'static str = crate::version::TRANSACTIONS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        state.create_internal(TRANSACTIONS_TOPIC, self.partitions, self.settings)
    }
}

impl ControllerState {
    /// Does nothing if the topic exists.
    pub(super) fn create_internal(
        &mut self,
        name: &str,
        partitions: u32,
        settings: BTreeMap<String, String>,
    ) -> Result<Bytes, Failure> {
        if self.topics.contains_key(name) {
            return Ok(Bytes::new());
        }
        let answer = self.create_named(CreateTopic {
            name: name.to_owned(),
            partitions,
            replication: 0,
            settings,
            token: [0; 16],
        });
        match answer.verdict {
            Verdict::Done => Ok(Bytes::new()),
            _ => Err(Failure::internal(answer.reason)),
        }
    }
}
