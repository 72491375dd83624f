//! An open file of the simulated disk.

use std::io;
use std::ops::Range;

use super::changes::{ContentChange, apply_change};
use super::{Call, Inode, SimDisk};
use crate::disk::{DiskFile, FileId, is_no_space};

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

impl Inode {
    fn has_reserved(&self, bytes: &Range<u64>) -> bool {
        self.reserved.start <= bytes.start && bytes.end <= self.reserved.end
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
        let bytes = parts.concat();
        let range = pos..pos + bytes.len() as u64;
        let pos = usize::try_from(pos).map_err(io::Error::other)?;
        let mut change = Some(ContentChange::Write { pos, bytes });
        let mut write = |node: &mut Inode| {
            let change = change.take().expect("it is written once");
            apply_change(&mut node.contents, &change);
            node.unsynced_changes.push(change);
        };
        self.with_inode(Call::Write, &mut write).or_else(|error| {
            let mut state = self.disk.state.lock();
            match state.inode_mut(self.inode) {
                Ok(node) if is_no_space(&error) && node.has_reserved(&range) => write(node),
                _ => return Err(error),
            }
            Ok(())
        })
    }

    fn keep_room(&self, pos: u64, bytes: u64) -> io::Result<()> {
        let is_honoured = {
            let mut state = self.disk.state.lock();
            let applies = state.reserves_for;
            let node = state.inode_mut(self.inode);
            applies.is_some_and(|applies| node.is_ok_and(|node| applies(&node.path)))
        };
        if !is_honoured {
            return Ok(());
        }
        self.with_inode(Call::Reserve, |node| {
            let is_adjoining = pos <= node.reserved.end.max(node.contents.len() as u64);
            let start = if is_adjoining {
                node.reserved.start
            } else {
                pos
            };
            node.reserved = start..node.reserved.end.max(pos + bytes);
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
            node.reserved = 0..0;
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
