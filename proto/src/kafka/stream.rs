//! A batch's records, decompressed one at a time.

use super::{RecordError, wire::Reader};
use crate::batch::Codec;
use crate::batch::packed::{InflateError, Inflater};
use bytes::Bytes;

const MAX_VARINT_LEN: usize = 10;

pub(super) struct RecordStream {
    source: Source,
    /// The position of the next record.
    at: usize,
    max_record_bytes: u64,
}

enum Source {
    Uncompressed(Bytes),
    /// The decompressor, and its output that is not consumed yet.
    Compressed(Inflater, Vec<u8>),
}

impl From<InflateError> for RecordError {
    fn from(error: InflateError) -> Self {
        match error {
            InflateError::TooLarge { limit } => Self::Inflated { limit },
            InflateError::Corrupt(why) => Self::Decompression(why),
        }
    }
}

impl RecordStream {
    pub fn new(
        codec: Option<Codec>,
        records: Bytes,
        max_inflated_bytes: u64,
        max_record_bytes: u64,
    ) -> Result<Self, RecordError> {
        let source = match codec {
            None => Source::Uncompressed(records),
            Some(codec) => {
                let inflater = Inflater::new(codec, records, max_inflated_bytes)?;
                Source::Compressed(inflater, Vec::new())
            }
        };
        Ok(Self {
            source,
            at: 0,
            max_record_bytes,
        })
    }

    /// Bytes that begin with the next record. They hold all of it, unless it is truncated or its length is malformed.
    #[inline]
    pub fn peek(&mut self) -> Result<&[u8], RecordError> {
        match &mut self.source {
            Source::Uncompressed(records) => Ok(&records[self.at..]),
            Source::Compressed(inflater, buffer) => {
                while lacks_bytes(&buffer[self.at..]) {
                    buffer.drain(..std::mem::take(&mut self.at));
                    let limit = self.max_record_bytes;
                    if buffer.len() as u64 > limit {
                        return Err(RecordError::TooLarge { limit });
                    }
                    if !inflater.read(buffer)? {
                        break;
                    }
                }
                Ok(&buffer[self.at..])
            }
        }
    }

    #[inline]
    pub fn advance(&mut self, bytes: usize) {
        self.at += bytes;
    }

    pub fn is_at_end(&mut self) -> Result<bool, RecordError> {
        Ok(match &mut self.source {
            Source::Uncompressed(records) => self.at == records.len(),
            Source::Compressed(inflater, buffer) => {
                self.at == buffer.len() && !inflater.read(buffer)?
            }
        })
    }

    /// As [`Inflater::is_regular`].
    #[inline]
    pub fn is_regular(&self) -> bool {
        match &self.source {
            Source::Uncompressed(_) => true,
            Source::Compressed(inflater, _) => inflater.is_regular(),
        }
    }
}

#[inline]
fn lacks_bytes(unread: &[u8]) -> bool {
    let mut record = Reader(unread);
    match record.varint() {
        Some(len) => len > record.0.len() as i64,
        None => unread.len() < MAX_VARINT_LEN,
    }
}
