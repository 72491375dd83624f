//! An open file of the simulated disk.

use std::io;

use super::changes::{ContentChange, apply_change};
use super::{Call, Inode, SimDisk};
use crate::disk::{DiskFile, FileId};

#[derive(Debug)]
pub(super) struct SimFile {
    pub disk: SimDisk,
    pub inode: u64,
    pub opened_in_boot: u64,
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        state.open_files = state.open_files.saturating_sub(1);
    }
}

impl SimFile {
    fn with_inode<T>(&self, call: Call, act: impl FnOnce(&mut Inode) -> T) -> io::Result<T> {
        let path = {
            let mut state = self.disk.state.lock();
            if state.boot_count != self.opened_in_boot {
                return Err(io::Error::other("opened before the power cut"));
            }
            state.inode_mut(self.inode)?.path.clone()
        };
        let mut state = self.disk.begin(call, &path)?;
        if call == Call::Sync {
            *state.sync_counts.entry(path).or_default() += 1;
        }
        Ok(act(state.inode_mut(self.inode)?))
    }

    fn sync(&self) -> io::Result<()> {
        let lies = self.disk.state.lock().ignores_syncs;
        self.with_inode(Call::Sync, |node| {
            if lies {
                return;
            }
            for change in node.unsynced_changes.drain(..) {
                apply_change(&mut node.durable_contents, &change);
            }
        })
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        let pos = usize::try_from(pos).map_err(io::Error::other)?;
        self.with_inode(Call::Read, |node| {
            let there = node.contents.get(pos..).unwrap_or_default();
            let n = there.len().min(buf.len());
            buf[..n].copy_from_slice(&there[..n]);
            n
        })
    }

    fn write_all_at(&self, parts: &[&[u8]], pos: u64) -> io::Result<()> {
        let pos = usize::try_from(pos).map_err(io::Error::other)?;
        let change = ContentChange::Write {
            pos,
            bytes: parts.concat(),
        };
        self.with_inode(Call::Write, |node| {
            apply_change(&mut node.contents, &change);
            node.unsynced_changes.push(change);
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
        self.with_inode(Call::SetLen, |node| {
            apply_change(&mut node.contents, &ContentChange::SetLen(len));
            node.unsynced_changes.push(ContentChange::SetLen(len));
        })
    }

    fn id(&self) -> io::Result<FileId> {
        Ok(FileId {
            device: 0,
            inode: self.inode,
        })
    }

    fn len(&self) -> io::Result<u64> {
        self.with_inode(Call::Read, |node| {
            node.allocated_len.max(node.contents.len() as u64)
        })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.with_inode(Call::SetLen, |node| node.allocated_len = len)
    }
}
