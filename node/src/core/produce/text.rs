//! `SendText`: builds a batch from text messages, for gRPC command line tools.

use super::Produce;
use crate::{
    core::batch_limits,
    failure::{Failure, Reason},
    request::CallContext,
};
use bytes::Bytes;
use imprint_proto::{
    batch::{
        BatchBuilder, BuildError, Message,
        user_headers::{HeaderValue, UserHeader},
    },
    v1,
};

impl Produce {
    /// Appends messages given as text, as one batch.
    pub async fn send_text(
        &self,
        request: v1::SendTextRequest,
        context: &CallContext,
    ) -> Result<v1::SendResponse, Failure> {
        let batch = self.build(&request.messages)?;
        let request = v1::SendRequest {
            topic: request.topic,
            partition: request.partition,
            batch,
            expected_offset: None,
        };
        self.send(request, context).await
    }

    fn build(&self, messages: &[v1::TextMessage]) -> Result<Bytes, Failure> {
        let mut builder = BatchBuilder::new(batch_limits(self.node.limits()));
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
            let message = Message {
                id: u128::from_le_bytes(id),
                origin_timestamp_us: now,
                payload: message.text.as_bytes(),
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
        None => error.to_string(),
    };
    Failure::field(reason, "messages", problem)
}
