//! Fetches a history file from other replicas. Only its hash decides whether the result is kept.
//!
//! Each replica is tried in turn. If every reachable copy is damaged, the file is pieced together from them: a `.seg` from
//! the batches or blocks that are valid in some copy, an `.idx` from the bytes on which most copies agree.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use imprint_proto::batch::{HEADER_LEN, StampedBatch, peek_length, split_batches};
use imprint_proto::ids::NodeId;

use super::copier::CopyError;
use super::directory::{Directory, find_file};
use super::rpc::{MAX_READ_BYTES, Purpose, ReadFileError};
use super::{History, Scratch};
use crate::disk::{DiskFile, OpenMode, SpaceLevel};
use crate::journal::history::{BLOCK_HEADER_LEN, FileHash, FileHasher, FileRef, StoredBlock};

/// Fetches `file` and installs it as `name`.
pub(super) async fn download(
    history: History<'_>,
    name: &str,
    file: FileRef,
) -> Result<(), CopyError> {
    let download = Download {
        history,
        name,
        file,
    };
    download.check_wanted()?;
    let is_repair = download.directory().is_damaged(file.hash);
    let scratch = download.fetch().await?;
    let name = name.to_owned();
    let install =
        move |directory: &Directory| directory.install(&scratch.segment_path(), &name, file.hash);
    download.directory().run(install).await?;
    if is_repair {
        history.state.node.stats.record_repair(file.bytes);
        tracing::info!(group = history.group, file = %file.hash, "a damaged history file was repaired from other replicas");
    }
    Ok(())
}

struct Download<'a> {
    history: History<'a>,
    name: &'a str,
    file: FileRef,
}

/// Where a damaged copy is: on another node, or with `None` here.
type Holder = Option<NodeId>;

impl Download<'_> {
    fn directory(&self) -> &Arc<Directory> {
        &self.history.state.directory
    }

    /// Fails if the file is no longer needed, or must not use the remaining disk space.
    fn check_wanted(&self) -> Result<(), CopyError> {
        if find_file(&self.history.journal.manifest(), self.file.hash).is_none() {
            return Err(CopyError::Obsolete);
        }
        match self.history.journal.io().space.level() {
            SpaceLevel::Full => Err(CopyError::DiskFull),
            // As with its log, a move pauses before it harms the node's other replicas.
            SpaceLevel::Low if !self.history.raft.is_voter(self.history.replica) => {
                Err(CopyError::DiskLow)
            }
            _ => Ok(()),
        }
    }

    /// Returns the hashed and synced file, at [`Scratch::segment_path`].
    async fn fetch(&self) -> Result<Scratch, CopyError> {
        let is_damaged_here = self.directory().is_damaged(self.file.hash);
        let mut damaged: Vec<Holder> = Vec::from_iter(is_damaged_here.then_some(None));
        let (mut failures, mut absent) = (Vec::new(), 0);
        // Kept when a replica fails, so that the next one continues at the same position.
        let mut output = None;
        for node in self.history.raft.other_nodes() {
            match self.fetch_from(node, &mut output).await? {
                Ok(scratch) => return Ok(scratch),
                Err(ReadFileError::Damaged) => damaged.push(Some(node)),
                Err(error) => {
                    absent += usize::from(matches!(error, ReadFileError::Absent));
                    failures.push(format!("node {node}: {error}"));
                }
            }
        }
        drop(output);
        if damaged.len() > 1
            && let Some(scratch) = self.piece_together(&damaged).await?
        {
            return Ok(scratch);
        }
        if failures.len() == absent {
            return Err(CopyError::Lost {
                name: self.name.to_owned(),
                file: self.file.hash,
                is_damaged_everywhere: absent == 0 && !damaged.is_empty(),
            });
        }
        failures.insert(0, format!("no replica gave {}", self.name));
        Err(CopyError::Unavailable(failures.join("; ")))
    }

    /// Appends the rest of the file from `node` to `output`. The inner error is the other replica's.
    async fn fetch_from(
        &self,
        node: NodeId,
        output: &mut Option<Output>,
    ) -> Result<Result<Scratch, ReadFileError>, CopyError> {
        let (history, FileRef { hash, bytes }) = (self.history, self.file);
        loop {
            self.check_wanted()?;
            let at = output.as_ref().map_or(0, |output| output.len);
            let chunk = match history
                .read_chunk(node, hash, at..bytes, Purpose::Copy)
                .await
            {
                Ok(chunk) => chunk,
                Err(ReadFileError::Busy) => continue,
                Err(error) => return Ok(Err(error)),
            };
            let before = match output.take() {
                Some(before) => before,
                None => Output::create(history).await?,
            };
            let after = before.append(self.directory(), chunk).await?;
            if after.len < bytes {
                *output = Some(after);
            } else if let Some(scratch) = after.finish(self.directory(), hash).await? {
                return Ok(Ok(scratch));
            } else {
                // If this request is lost, that replica's scrub finds the damage later.
                let _ = history.read_chunk(node, hash, 0..1, Purpose::Check).await;
                return Ok(Err(ReadFileError::Damaged));
            }
        }
    }

    async fn piece_together(&self, holders: &[Holder]) -> Result<Option<Scratch>, CopyError> {
        let mut output = Output::create(self.history).await?;
        let is_compressed = self
            .history
            .journal
            .catalog()
            .expansion(self.file.hash)
            .is_some();
        while output.len < self.file.bytes {
            self.check_wanted()?;
            let piece = match self.name.ends_with(".seg") {
                true if is_compressed => self.valid_block(holders, output.len).await,
                true => self.valid_batches(holders, output.len).await,
                false => self.majority_bytes(holders, output.len).await,
            };
            let Some(piece) = piece else { return Ok(None) };
            output = output.append(self.directory(), piece).await?;
        }
        Ok(output.finish(self.directory(), self.file.hash).await?)
    }

    /// One or more batches from position `at`, from the first copy in which the batch at `at` is valid.
    async fn valid_batches(&self, holders: &[Holder], at: u64) -> Option<Bytes> {
        for holder in holders {
            let header = self.read(*holder, at..at + HEADER_LEN as u64).await;
            let Some(first) = header.and_then(|header| peek_length(&header).ok()) else {
                continue;
            };
            // The second read stays clear of a later sector that can't be read.
            for len in [first.max(MAX_READ_BYTES), first] {
                let window = self.read(*holder, at..at.saturating_add(len)).await;
                let Some(window) = window else { continue };
                let verify = |batch| StampedBatch::verify(batch, self.history.group).ok();
                let batches = split_batches(window.clone()).map_while(|batch| verify(batch.ok()?));
                let valid: u64 = batches.map(|batch| batch.len()).sum();
                if valid > 0 {
                    return Some(window.slice(..usize::try_from(valid).ok()?));
                }
            }
        }
        None
    }

    /// The block at position `at`, from the first copy in which it is valid.
    async fn valid_block(&self, holders: &[Holder], at: u64) -> Option<Bytes> {
        for holder in holders {
            let header = self.read(*holder, at..at + BLOCK_HEADER_LEN as u64).await;
            let Some(length) = header.and_then(|header| StoredBlock::length_in(&header).ok())
            else {
                continue;
            };
            let block = self.read(*holder, at..at + length).await;
            if let Some(block) = block.filter(|block| StoredBlock::take(&mut &block[..]).is_ok()) {
                return Some(block);
            }
        }
        None
    }

    /// Bytes from position `at`, each with the value that most copies have.
    async fn majority_bytes(&self, holders: &[Holder], at: u64) -> Option<Bytes> {
        let mut copies: Vec<Bytes> = Vec::new();
        for holder in holders {
            copies.extend(self.read(*holder, at..at + MAX_READ_BYTES).await);
        }
        let most_common = |n: usize| {
            let bytes = || copies.iter().map(move |copy| copy[n]);
            bytes().max_by_key(|byte| bytes().filter(|other| other == byte).count())
        };
        (0..copies.first()?.len()).map(most_common).collect()
    }

    /// All of `range` that lies within the file, from a damaged copy.
    async fn read(&self, holder: Holder, range: Range<u64>) -> Option<Bytes> {
        let range = range.start..range.end.min(self.file.bytes);
        if let Some(node) = holder {
            let (history, hash) = (self.history, self.file.hash);
            let read = history.read_range(node, hash, range, Purpose::Salvage);
            return read.await.ok();
        }
        let (name, len) = (self.name.to_owned(), range.end - range.start);
        let len = usize::try_from(len).ok()?;
        let read = move |directory: &Directory| {
            let path = directory.path_of(&name);
            let file = directory.disk().open(&path, OpenMode::Read)?;
            file.read_to_vec(len, range.start)
        };
        let bytes = self.directory().run(read).await.ok()?;
        (bytes.len() == len).then(|| bytes.into())
    }
}

/// A temporary file that is being written and hashed.
struct Output {
    scratch: Scratch,
    file: Arc<dyn DiskFile>,
    hasher: FileHasher,
    len: u64,
}

impl Output {
    async fn create(history: History<'_>) -> io::Result<Self> {
        let scratch = history.scratch().await?;
        let create = move |directory: &Directory| {
            Ok(Self {
                file: directory.create(&scratch.segment_path())?,
                scratch,
                hasher: FileHasher::new(),
                len: 0,
            })
        };
        history.state.directory.run(create).await
    }

    async fn append(mut self, directory: &Arc<Directory>, bytes: Bytes) -> io::Result<Self> {
        let append = move |directory: &Directory| {
            directory.write(self.file.as_ref(), &bytes, self.len)?;
            self.hasher.update(&bytes);
            self.len += bytes.len() as u64;
            Ok(self)
        };
        directory.run(append).await
    }

    /// Syncs the file. `None` if its hash is not `hash`.
    async fn finish(
        self,
        directory: &Arc<Directory>,
        hash: FileHash,
    ) -> io::Result<Option<Scratch>> {
        if self.hasher.finish() != hash {
            return Ok(None);
        }
        let file = self.file;
        directory.run(move |_| file.sync_all()).await?;
        Ok(Some(self.scratch))
    }
}
