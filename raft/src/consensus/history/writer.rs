//! Writes a new history file and its index under temporary names.

use std::io;
use std::sync::Arc;

use imprint_proto::batch::StampedBatch;

use super::Scratch;
use crate::disk::DiskFile;
use crate::journal::AbortedRange;
use crate::journal::history::{CompressedBuilder, FileBuilder, Row};

const WRITE_BYTES: usize = 1 << 20;

#[expect(clippy::large_enum_variant, reason = "there is one for each file")]
enum Builder {
    Plain(FileBuilder),
    Compressed(CompressedBuilder),
}

/// Turns batches into the output of a manifest change. All methods block.
pub struct FileWriter {
    scratch: Scratch,
    file: Arc<dyn DiskFile>,
    builder: Builder,
    written_bytes: u64,
    /// The end of the file, not yet written.
    buffer: Vec<u8>,
}

impl FileWriter {
    /// Starts a file of plain batches at offset `from`.
    pub fn plain(scratch: Scratch, from: u64) -> io::Result<Self> {
        let builder = FileBuilder::new(scratch.directory.journal().group(), from);
        Self::new(scratch, Builder::Plain(builder))
    }

    /// Starts a compressed file at offset `from`. Every node must support the feature `compressed-history`.
    pub fn compressed(scratch: Scratch, from: u64) -> io::Result<Self> {
        let builder = CompressedBuilder::new(scratch.directory.journal().group(), from)?;
        Self::new(scratch, Builder::Compressed(builder))
    }

    fn new(scratch: Scratch, builder: Builder) -> io::Result<Self> {
        Ok(Self {
            file: scratch.directory.create(&scratch.segment_path())?,
            scratch,
            builder,
            written_bytes: 0,
            buffer: Vec::new(),
        })
    }

    /// As [`FileBuilder::push`].
    pub fn push(&mut self, batch: &StampedBatch) -> io::Result<()> {
        match &mut self.builder {
            Builder::Compressed(builder) => builder.push(batch, &mut self.buffer)?,
            Builder::Plain(builder) => {
                builder.push(batch)?;
                self.buffer.extend_from_slice(batch.parts().0);
                self.buffer.extend_from_slice(batch.parts().1);
            }
        }
        if self.buffer.len() >= WRITE_BYTES {
            (self.scratch).write(self.file.as_ref(), &self.buffer, self.written_bytes)?;
            self.written_bytes += self.buffer.len() as u64;
            self.buffer.clear();
        }
        Ok(())
    }

    /// Completes the file and writes its index. `aborted` is as for [`FileBuilder::finish`].
    pub fn finish(mut self, aborted: &[AbortedRange]) -> io::Result<(Row, Scratch)> {
        let mut scratch = self.scratch;
        let built = match self.builder {
            Builder::Plain(builder) => builder.finish(aborted)?,
            Builder::Compressed(builder) => {
                let (built, plain) = builder.finish(aborted, &mut self.buffer)?;
                scratch.expansion = Some(plain);
                built
            }
        };
        scratch.write(self.file.as_ref(), &self.buffer, self.written_bytes)?;
        let index = scratch.directory.create(&scratch.index_path())?;
        scratch.write(index.as_ref(), &built.index, 0)?;
        Ok((built.row, scratch))
    }
}
