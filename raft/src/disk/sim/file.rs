//! An open file of the simulated disk.

use std::io;

use super::changes::{Change, apply_change};
use super::{Call, Node, SimDisk};
use crate::disk::{DiskFile, FileId};

#[derive(Debug)]
pub(super) struct SimFile {
    pub disk: SimDisk,
    pub node: u64,
    pub boot: u64,
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        state.open_files = state.open_files.saturating_sub(1);
    }
}

impl SimFile {
    fn with<T>(&self, call: Call, act: impl FnOnce(&mut Node) -> T) -> io::Result<T> {
        let mut state = self.disk.state.lock();
        if state.boots != self.boot {
            return Err(io::Error::other("opened before the power cut"));
        }
        let path = state.node(self.node)?.path.clone();
        state.enter(call, &path)?;
        if call == Call::Sync {
            *state.syncs.entry(path).or_default() += 1;
        }
        Ok(act(state.node(self.node)?))
    }

    fn sync(&self) -> io::Result<()> {
        let lies = self.disk.state.lock().ignores_syncs;
        self.with(Call::Sync, |node| {
            if lies {
                return;
            }
            for change in node.pending.drain(..) {
                apply_change(&mut node.durable, &change);
            }
        })
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        let pos = usize::try_from(pos).map_err(io::Error::other)?;
        self.with(Call::Read, |node| {
            let there = node.now.get(pos..).unwrap_or_default();
            let n = there.len().min(buf.len());
            buf[..n].copy_from_slice(&there[..n]);
            n
        })
    }

    fn write_all_at(&self, parts: &[&[u8]], pos: u64) -> io::Result<()> {
        let pos = usize::try_from(pos).map_err(io::Error::other)?;
        let change = Change::Write {
            pos,
            bytes: parts.concat(),
        };
        self.with(Call::Write, |node| {
            apply_change(&mut node.now, &change);
            node.pending.push(change);
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let len = usize::try_from(len).map_err(io::Error::other)?;
        self.with(Call::SetLen, |node| {
            apply_change(&mut node.now, &Change::SetLen(len));
            node.pending.push(Change::SetLen(len));
        })
    }

    fn id(&self) -> io::Result<FileId> {
        Ok(FileId {
            device: 0,
            node: self.node,
        })
    }

    fn len(&self) -> io::Result<u64> {
        self.with(Call::Read, |node| node.allocated.max(node.now.len() as u64))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.with(Call::SetLen, |node| node.allocated = len)
    }
}
