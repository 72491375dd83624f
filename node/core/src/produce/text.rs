//! `SendText`: builds a batch from text messages, for gRPC command line tools.

use super::Produce;
use bytes::Bytes;
use imprint_client::KEY_HEADER;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_proto::{
    batch::{
        BatchBuilder, BuildError, Message,
        user_headers::{HeaderValue, UserHeader},
    },
    kafka::{EXTRA_HEADER, ExtraBuilder},
    v1,
};
use std::collections::HashMap;

/// A message that the node puts into a batch for its client.
#[derive(Clone, Copy)]
pub struct Draft<'a> {
    pub key: Option<&'a [u8]>,
    pub payload: &'a [u8],
    pub headers: &'a HashMap<String, String>,
    pub tombstone: bool,
}

impl Produce {
    /// Appends messages given as text, as one batch, to the partition that the request names.
    pub async fn send_text(
        &self,
        request: v1::SendTextRequest,
        context: &CallContext,
    ) -> Result<v1::SendResponse, Failure> {
        let batch = self.build(request.messages.iter().map(|message| Draft {
            key: Some(message.key.as_bytes()).filter(|key| !key.is_empty()),
            payload: message.text.as_bytes(),
            headers: &message.headers,
            tombstone: message.tombstone,
        }))?;
        let partition = request.partition;
        let request = v1::SendRequest {
            topic: request.topic,
            partition,
            batch,
            expected_offset: None,
            topic_id: 0,
        };
        let mut response = self.send(request, context).await?;
        response.partition = Some(partition);
        Ok(response)
    }

    pub(crate) fn build<'a>(
        &self,
        messages: impl IntoIterator<Item = Draft<'a>>,
    ) -> Result<Bytes, Failure> {
        let mut builder = BatchBuilder::new(self.node.batch_limits());
        let now = self.clock.now_micros();
        for message in messages {
            let mut id = [0; 16];
            self.entropy.fill(&mut id);
            let mut headers: Vec<UserHeader<'_>> = message
                .headers
                .iter()
                .map(|(key, value)| UserHeader::text(key, value))
                .collect();
            headers.sort_by_key(|header| match header.key {
                HeaderValue::String(key) => key,
                _ => "",
            });
            let mut extra = ExtraBuilder::default();
            if message.tombstone {
                if !message.payload.is_empty() {
                    return Err(Failure::invalid(
                        "messages",
                        "a tombstone cannot have a text",
                    ));
                }
                extra.null_value();
            }
            if message.key == Some(&[]) {
                extra.empty_key();
            }
            let extra = extra.build();
            for (name, value) in [(EXTRA_HEADER, extra.as_deref()), (KEY_HEADER, message.key)] {
                if let Some(value @ [_, ..]) = value {
                    headers.insert(0, UserHeader::new(name, HeaderValue::Raw(value)));
                }
            }
            let message = Message {
                id: u128::from_le_bytes(id),
                origin_timestamp_us: now,
                payload: message.payload,
                headers: &headers,
            };
            builder.push(message).map_err(|e| build_failure(&e))?;
        }
        let batch = builder.build().map_err(|e| build_failure(&e))?;
        Ok(batch.into_bytes())
    }
}

fn build_failure(error: &BuildError) -> Failure {
    let reason = match error {
        BuildError::BatchFull { .. } | BuildError::TooManyMessages { .. } => Reason::BatchTooLarge,
        _ => Reason::InvalidArgument,
    };
    let problem = match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None if matches!(error, BuildError::BatchFull { .. }) => {
            format!("{error} (limits.max_batch_bytes)")
        }
        None => error.to_string(),
    };
    Failure::field(reason, "messages", problem)
}
