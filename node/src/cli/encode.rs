//! `produce --value-subject` and `--key-subject`: JSON as records of a subject's latest schema.

use super::{args::ProduceArgs, exit::CliError, schema::Registry};
use imprint_client::{Client, ClientError, HeaderValue, UserHeader};
use imprint_node_state::schema_codecs::{Codec, Part, request_for_latest};

pub struct Encoder {
    registry: Registry,
    /// For the key and the value, the schema and the name of Protobuf's message.
    codecs: [Option<(Codec, Option<String>)>; 2],
    /// The topic has no subject for that part.
    is_plain: [bool; 2],
}

impl Encoder {
    pub async fn new(client: &Client, args: &ProduceArgs) -> Result<Self, CliError> {
        let mut encoder = Self {
            registry: Registry::of(client, &args.registry)?,
            codecs: [None, None],
            is_plain: [false; 2],
        };
        let given = [
            (&args.key_subject, &args.key_message),
            (&args.value_subject, &args.value_message),
        ];
        for (at, (subject, message)) in given.into_iter().enumerate() {
            if let Some(subject) = subject {
                let codec = Box::pin(encoder.registry.codec(request_for_latest(subject))).await?;
                super::schema::warn_if_ambiguous(&codec);
                encoder.codecs[at] = Some((codec, message.clone()));
            }
        }
        match args.registry.registry_url.is_some() && encoder.is_off() {
            true => Err(CliError::Usage(
                "--registry-url needs --value-subject or --key-subject".to_owned(),
            )),
            false => Ok(encoder),
        }
    }

    /// Refuses to store a part that was decoded as plain JSON in a topic whose consumers expect its schema.
    pub async fn check_decoded(
        &mut self,
        topic: &str,
        was_decoded: [bool; 2],
    ) -> Result<(), CliError> {
        for part in Part::BOTH {
            if !was_decoded[part as usize] || self.encodes(part) || self.is_plain[part as usize] {
                continue;
            }
            let (name, subject) = (part.name(), format!("{topic}-{}", part.name()));
            match Box::pin(self.registry.codec(request_for_latest(&subject))).await {
                Err(error)
                    if error.call().and_then(ClientError::reason) == Some("SCHEMA_NOT_FOUND") =>
                {
                    self.is_plain[part as usize] = true
                }
                Err(error) => return Err(error),
                Ok(_) => {
                    return Err(CliError::Usage(format!(
                        "the input has a decoded {name}, and topic {topic} has a schema for it: pass --{name}-subject {subject}, or consume without --decode"
                    )));
                }
            }
        }
        Ok(())
    }

    pub fn is_off(&self) -> bool {
        self.codecs.iter().all(Option::is_none)
    }

    pub fn encodes(&self, part: Part) -> bool {
        self.codecs[part as usize].is_some()
    }

    /// `None` if that part has no subject. `number` counts the messages.
    pub fn encode(
        &self,
        part: Part,
        json: Option<&[u8]>,
        number: u64,
    ) -> Result<Option<Vec<u8>>, CliError> {
        let encoded = self.codecs[part as usize]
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
