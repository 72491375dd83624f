//! Version 2 of ShareFetch and ShareAcknowledge, which `kafka-protocol` lacks.
//!
//! It adds a few bytes at one place of each message. [`V2`] splices them in and out, and leaves the rest to the library's version 1.

use super::wire::Reader;
use anyhow::{Context, Result};
use bytes::{Buf, Bytes};
use kafka_protocol::{
    messages::{
        ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
    },
    protocol::{
        Decodable, Encodable, HeaderVersion, Message, Request, VersionRange,
        buf::{ByteBuf, ByteBufMut},
    },
};

/// A message of version 1 or 2.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct V2<M> {
    pub v1: M,
    /// The bytes that version 2 adds, as a big-endian number. 0 in version 1.
    pub added: u32,
}

impl<M> V2<M> {
    pub fn new(v1: M, added: u32) -> Self {
        Self { v1, added }
    }
}

impl V2<ShareFetchRequest> {
    pub fn acquire_mode(&self) -> u8 {
        (self.added >> 8) as u8
    }

    pub fn is_renew_ack(&self) -> bool {
        self.added as u8 != 0
    }
}

impl V2<ShareAcknowledgeRequest> {
    pub fn is_renew_ack(&self) -> bool {
        self.added != 0
    }
}

/// Where version 2 adds its bytes, and how many: after fields of fixed size, strings, and more fields of fixed size.
pub struct Addition {
    after: (usize, usize, usize),
    len: usize,
}

/// A message that [`V2`] can wrap.
pub trait Extended {
    const ADDITION: Addition;
}

macro_rules! additions {
    ($($message:ty: $len:literal after $after:expr;)*) => {$(
        impl Extended for $message {
            const ADDITION: Addition = Addition { after: $after, len: $len };
        }
    )*};
}

additions! {
    // ShareAcquireMode and IsRenewAck.
    ShareFetchRequest: 2 after (0, 2, 24);
    ShareFetchResponse: 0 after (0, 0, 0);
    // IsRenewAck.
    ShareAcknowledgeRequest: 1 after (0, 2, 4);
    // AcquisitionLockTimeoutMs.
    ShareAcknowledgeResponse: 4 after (6, 1, 0);
}

impl Addition {
    fn len_in(&self, version: i16) -> usize {
        if version >= 2 { self.len } else { 0 }
    }

    /// Splits `message` into the bytes before the addition, the addition's `len` bytes, and the rest.
    fn split<'a>(&self, message: &'a [u8], len: usize) -> Option<[&'a [u8]; 3]> {
        let ((first, strings, last), mut rest) = (self.after, Reader(message));
        rest.take(first)?;
        for _ in 0..strings {
            let len = rest.unsigned_varint()?.saturating_sub(1);
            rest.take(len as usize)?;
        }
        rest.take(last)?;
        let head = &message[..message.len() - rest.0.len()];
        Some([head, rest.take(len)?, rest.0])
    }
}

impl<M: Extended + Decodable> Decodable for V2<M> {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        let whole = buf.peek_bytes(0..buf.remaining());
        let parts = M::ADDITION.split(&whole, M::ADDITION.len_in(version));
        let [head, added, tail] = parts.context("the message is truncated")?;
        let mut rest = Bytes::from([head, tail].concat());
        let v1 = M::decode(&mut rest, 1)?;
        buf.advance(whole.len() - rest.remaining());
        let added = added
            .iter()
            .fold(0, |all, byte| (all << 8) | u32::from(*byte));
        Ok(Self { v1, added })
    }
}

impl<M: Extended + Encodable> Encodable for V2<M> {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        let mut v1 = Vec::new();
        self.v1.encode(&mut v1, 1)?;
        let [head, _, tail] = M::ADDITION.split(&v1, 0).context("another layout")?;
        buf.put_slice(head);
        buf.put_slice(&self.added.to_be_bytes()[4 - M::ADDITION.len_in(version)..]);
        buf.put_slice(tail);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        Ok(self.v1.compute_size(1)? + M::ADDITION.len_in(version))
    }
}

impl<M: HeaderVersion> HeaderVersion for V2<M> {
    fn header_version(_: i16) -> i16 {
        M::header_version(1)
    }
}

impl<M> Message for V2<M> {
    const VERSIONS: VersionRange = VersionRange { min: 1, max: 2 };
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}

impl<M: Extended + Request<Response: Extended>> Request for V2<M> {
    const KEY: i16 = M::KEY;
    type Response = V2<M::Response>;
}
