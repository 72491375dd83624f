//! Version 1 of DescribeShareGroupOffsets, which `kafka-protocol` lacks.
//!
//! It adds a lag to each partition of the response. These types splice the lags in and out of the library's version 0.

use super::wire::Reader;
use anyhow::{Context, Result, ensure};
use bytes::{Buf, Bytes};
use kafka_protocol::{
    messages::{DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse},
    protocol::{
        Decodable, Encodable, HeaderVersion, Message, Request, VersionRange,
        buf::{ByteBuf, ByteBufMut},
    },
};

/// A request or a response of version 0 or 1.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct WithLags<M> {
    pub v0: M,
    /// One for each partition of a response, in order. Version 0 and requests have none.
    pub lags: Vec<i64>,
}

impl<M> WithLags<M> {
    pub fn new(v0: M, lags: Vec<i64>) -> Self {
        Self { v0, lags }
    }
}

/// A message that [`WithLags`] can wrap.
pub trait Lagged {
    /// Where the lags belong in an encoded message. `present` is the size of each one that is there already.
    fn positions(message: &[u8], present: usize) -> Option<Vec<usize>>;
}

impl Lagged for DescribeShareGroupOffsetsRequest {
    fn positions(_: &[u8], _: usize) -> Option<Vec<usize>> {
        Some(Vec::new())
    }
}

impl Lagged for DescribeShareGroupOffsetsResponse {
    fn positions(message: &[u8], present: usize) -> Option<Vec<usize>> {
        fn count(rest: &mut Reader<'_>) -> Option<usize> {
            Some(rest.unsigned_varint()?.saturating_sub(1) as usize)
        }
        fn string(rest: &mut Reader<'_>) -> Option<()> {
            let len = count(rest)?;
            rest.take(len).map(drop)
        }
        fn no_tags(rest: &mut Reader<'_>) -> Option<()> {
            (rest.u8()? == 0).then_some(())
        }
        fn error(rest: &mut Reader<'_>) -> Option<()> {
            rest.i16()?;
            string(rest)?;
            no_tags(rest)
        }
        let (rest, mut positions) = (&mut Reader(message), Vec::new());
        let _throttle_time = rest.i32()?;
        for _group in 0..count(rest)? {
            string(rest)?;
            for _topic in 0..count(rest)? {
                string(rest)?;
                let _topic_id = rest.take(16)?;
                for _partition in 0..count(rest)? {
                    let _index_offset_and_epoch = rest.take(4 + 8 + 4)?;
                    positions.push(message.len() - rest.0.len());
                    rest.take(present)?;
                    error(rest)?;
                }
                no_tags(rest)?;
            }
            error(rest)?;
        }
        Some(positions)
    }
}

impl<M: Lagged + Decodable> Decodable for WithLags<M> {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        let whole = buf.peek_bytes(0..buf.remaining());
        let (mut v0, mut lags, mut from) = (Vec::new(), Vec::new(), 0);
        if version > 0 {
            for at in M::positions(&whole, 8).context("the message is truncated")? {
                v0.extend(&whole[from..at]);
                lags.push((&whole[at..]).get_i64());
                from = at + 8;
            }
        }
        v0.extend(&whole[from..]);
        let mut rest = Bytes::from(v0);
        let v0 = M::decode(&mut rest, 0)?;
        buf.advance(whole.len() - rest.remaining());
        Ok(Self { v0, lags })
    }
}

impl<M: Lagged + Encodable> Encodable for WithLags<M> {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        let (mut v0, mut from) = (Vec::new(), 0);
        self.v0.encode(&mut v0, 0)?;
        if version > 0 {
            let positions = M::positions(&v0, 0).context("another layout")?;
            ensure!(positions.len() == self.lags.len(), "a lag per partition");
            for (at, lag) in positions.into_iter().zip(&self.lags) {
                buf.put_slice(&v0[from..at]);
                buf.put_i64(*lag);
                from = at;
            }
        }
        buf.put_slice(&v0[from..]);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        let lags = if version > 0 { self.lags.len() } else { 0 };
        Ok(self.v0.compute_size(0)? + 8 * lags)
    }
}

impl<M: HeaderVersion> HeaderVersion for WithLags<M> {
    fn header_version(_: i16) -> i16 {
        M::header_version(0)
    }
}

impl<M> Message for WithLags<M> {
    const VERSIONS: VersionRange = VersionRange { min: 0, max: 1 };
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}

// Generic, since a message is a `Request` only with the `client` feature of kafka-protocol.
impl<M: Lagged + Request<Response: Lagged>> Request for WithLags<M> {
    const KEY: i16 = M::KEY;
    type Response = WithLags<M::Response>;
}
