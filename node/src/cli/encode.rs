//! `produce --value-subject` and `--key-subject`: JSON as records of a subject's latest schema.

use super::{args::ProduceArgs, exit::CliError, schema::Registry};
use imprint_client::{Client, HeaderValue, UserHeader};
use imprint_node_state::schema_codecs::{Codec, Part, request_for_latest};

/// For the key and the value, the schema and the name of Protobuf's message.
#[derive(Default)]
pub struct Encoder([Option<(Codec, Option<String>)>; 2]);

impl Encoder {
    pub async fn new(client: &Client, args: &ProduceArgs) -> Result<Self, CliError> {
        let (registry, mut encoder) = (Registry::of(client, &args.registry)?, Self::default());
        let given = [
            (&args.key_subject, &args.key_message),
            (&args.value_subject, &args.value_message),
        ];
        for (at, (subject, message)) in given.into_iter().enumerate() {
            if let Some(subject) = subject {
                let codec = Box::pin(registry.codec(request_for_latest(subject))).await?;
                super::schema::warn_if_ambiguous(&codec);
                encoder.0[at] = Some((codec, message.clone()));
            }
        }
        match args.registry.registry_url.is_some() && encoder.is_off() {
            true => Err(CliError::Usage(
                "--registry-url needs --value-subject or --key-subject".to_owned(),
            )),
            false => Ok(encoder),
        }
    }

    pub fn is_off(&self) -> bool {
        self.0.iter().all(Option::is_none)
    }

    pub fn encodes(&self, part: Part) -> bool {
        self.0[part as usize].is_some()
    }

    /// `None` if that part has no subject. `number` counts the messages.
    pub fn encode(
        &self,
        part: Part,
        json: Option<&[u8]>,
        number: u64,
    ) -> Result<Option<Vec<u8>>, CliError> {
        let encoded = self.0[part as usize]
            .as_ref()
            .zip(json)
            .map(|((codec, message), json)| codec.encode(part, message.as_deref(), json));
        encoded
            .transpose()
            .map_err(|failure| CliError::Usage(format!("message {number}: {}", failure.message)))
    }

    /// Whether it names the schema that a part had before it was encoded anew.
    pub fn replaces(&self, header: &UserHeader<'_>) -> bool {
        Part::BOTH
            .into_iter()
            .any(|part| self.encodes(part) && header.key == HeaderValue::String(part.header()))
    }
}
