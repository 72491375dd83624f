//! Unsynced changes of contents and names, and which of them survive a power loss.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::Loss;

#[derive(Clone)]
pub(super) enum ContentChange {
    Write { pos: usize, bytes: Vec<u8> },
    SetLen(usize),
}

#[derive(Clone)]
pub(super) enum NameChange {
    Link(PathBuf, u64),
    Rename(PathBuf, PathBuf),
    RenameTree(PathBuf, PathBuf),
    Remove(PathBuf),
    RemoveTree(PathBuf),
}

impl NameChange {
    pub fn touches(&self, dir: &Path) -> bool {
        match self {
            Self::Link(path, _) | Self::Remove(path) | Self::RemoveTree(path) => {
                path.parent() == Some(dir)
            }
            Self::Rename(from, to) | Self::RenameTree(from, to) => {
                from.parent() == Some(dir) || to.parent() == Some(dir)
            }
        }
    }

    pub fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            Self::Link(path, node) => drop(names.insert(path.clone(), *node)),
            Self::Remove(path) => drop(names.remove(path)),
            Self::RemoveTree(dir) => names.retain(|path, _| !path.starts_with(dir)),
            Self::Rename(from, to) => {
                if let Some(node) = names.remove(from) {
                    names.insert(to.clone(), node);
                }
            }
            Self::RenameTree(from, to) => {
                let moved = std::mem::take(names).into_iter().map(|(path, node)| {
                    let below = path.strip_prefix(from).map(|rest| to.join(rest));
                    (below.unwrap_or(path), node)
                });
                *names = moved.collect();
            }
        }
    }
}

const SECTOR_BYTES: usize = 512;

/// As `Vec::resize`, which fills byte by byte in an unoptimised build.
fn set_len(contents: &mut Vec<u8>, len: usize) {
    contents.truncate(len);
    contents.extend_from_slice(&vec![0; len - contents.len()]);
}

pub(super) fn apply_change(contents: &mut Vec<u8>, change: &ContentChange) {
    match change {
        ContentChange::SetLen(len) => set_len(contents, *len),
        ContentChange::Write { pos, bytes } => {
            let end = pos + bytes.len();
            if contents.len() < end {
                set_len(contents, end);
            }
            contents[*pos..end].copy_from_slice(bytes);
        }
    }
}

/// A local splitmix64 generator, so that a seed gives the same crash whatever the versions of dependencies.
pub(super) struct SplitMix(pub u64);

impl SplitMix {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    fn coin_flip(&mut self) -> bool {
        self.next() & 1 == 1
    }

    /// A random number below `bound`, which must not be zero.
    pub fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.next() % bound as u64).unwrap_or(0)
    }
}

pub(super) fn surviving_changes(
    pending: &[ContentChange],
    loss: Loss,
    draw: &mut SplitMix,
) -> Vec<ContentChange> {
    match loss {
        Loss::DropAll => Vec::new(),
        Loss::KeepAll => pending.to_vec(),
        Loss::KeepSome => pending
            .iter()
            .filter(|_| draw.coin_flip())
            .cloned()
            .collect(),
        Loss::Tear => pending
            .iter()
            .flat_map(|change| surviving_part(change, draw))
            .collect(),
    }
}

/// Picks the part of a change that survives a power cut: all, nothing, or some sectors of a write.
fn surviving_part(change: &ContentChange, draw: &mut SplitMix) -> Vec<ContentChange> {
    match (draw.below(3), change) {
        (0, _) => Vec::new(),
        (1, ContentChange::Write { pos, bytes }) => split_into_sectors(*pos, bytes)
            .into_iter()
            .filter(|_| draw.coin_flip())
            .collect(),
        (_, whole) => vec![whole.clone()],
    }
}

fn split_into_sectors(pos: usize, bytes: &[u8]) -> Vec<ContentChange> {
    let mut parts = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let end = bytes
            .len()
            .min(at + SECTOR_BYTES - (pos + at) % SECTOR_BYTES);
        parts.push(ContentChange::Write {
            pos: pos + at,
            bytes: bytes[at..end].to_vec(),
        });
        at = end;
    }
    parts
}
