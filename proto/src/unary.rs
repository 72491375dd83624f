//! Unary gRPC calls on encoded messages.
//!
//! The generated clients and servers compile tonic's whole call path once for each method. With these items it is compiled once.

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The metadata key with the codes of the risks that a call accepts, separated by commas.
pub const ACCEPT_KEY: &str = "imprint-accept";

/// The request of a unary method of [`v1`](crate::v1). No two methods share a request type.
pub trait Method: Message + Default + 'static {
    /// The method's HTTP path, such as `/imprint.v1.AdminService/GetTopic`.
    const PATH: &'static str;
    type Response: Message + Default + 'static;
}

include!(concat!(env!("OUT_DIR"), "/unary.rs"));

/// Decodes a message, and fails with the status that the generated code would return.
pub fn decode<T: Message + Default>(message: Bytes) -> Result<T, Status> {
    T::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// The codec of messages that are already encoded.
#[derive(Debug, Clone, Copy)]
pub struct Encoded;

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
