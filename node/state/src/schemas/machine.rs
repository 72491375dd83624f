//! Makes the registry a replicated state machine.

use super::{Code, SchemaAnswer, SchemaAnswers, SchemasState, identity::FingerprintCache};
use crate::{
    controller::{CommandError, CreateSchemasTopic, SCHEMAS_TOPIC, mutation::Mutation as _},
    replicated::{Creation, StateMachine},
    version::SCHEMA_REGISTRY,
};
use bytes::Bytes;
use imprint_proto::envelope::{self, EnvelopeError};
use std::{collections::BTreeMap, time::Duration};

#[derive(Debug, Default)]
pub struct LeaderState {
    /// One registration is committed at a time, since each makes the revision of the others stale.
    pub commit_lock: tokio::sync::Mutex<()>,
    pub fingerprints: FingerprintCache,
}

impl StateMachine for SchemasState {
    const TOPIC: &'static str = SCHEMAS_TOPIC;
    const FEATURE: &'static str = SCHEMA_REGISTRY;
    /// The registry has no periodic work.
    const TICK: Duration = Duration::MAX;
    const BATCHES: bool = true;

    type Answer = SchemaAnswer;
    type Local = LeaderState;

    fn creation(settings: BTreeMap<String, String>) -> Creation {
        Creation::Mutation(CreateSchemasTopic { settings }.to_command())
    }

    fn apply_command(
        &mut self,
        command: Bytes,
        _stamp_us: u64,
    ) -> Result<(SchemaAnswer, bool), CommandError> {
        Ok((self.apply(envelope::decode_checked(command)?), false))
    }

    fn unsupported(message: String) -> SchemaAnswer {
        SchemaAnswer {
            refusal: Some(Code::NotPermitted.refusal(message)),
            ..SchemaAnswer::default()
        }
    }

    fn encode_answers(answers: Vec<SchemaAnswer>) -> Bytes {
        envelope::encode(&SchemaAnswers { answers })
    }

    fn decode_answers(reply: Bytes) -> Result<Vec<SchemaAnswer>, String> {
        let reply: SchemaAnswers = envelope::decode(reply).map_err(|error| error.to_string())?;
        Ok(reply.answers)
    }

    fn snapshot(&self) -> Bytes {
        envelope::encode_checked(&self.record())
    }

    fn restore(snapshot: Bytes) -> Result<Self, EnvelopeError> {
        envelope::decode_checked(snapshot).map(Self::from_record)
    }

    fn resign(_: &Self::Local) -> bool {
        false
    }
}
