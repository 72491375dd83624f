//! The changes that are made to a partition's files, one at a time.

use crate::{
    lookups::Order,
    node::{Files, Topic},
};
use bytes::Bytes;
use imprint_proto::batch::{HEADER_LEN, split_batches};
use std::{
    fmt,
    ops::Range,
    path::{Path, PathBuf},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// The numbers that lookups use, in one file of batches, and one byte of each small file.
    Sample,
    Full,
}

/// Each field's name, position and length.
type Layout = &'static [(&'static str, usize, usize)];

/// The fields that lookups use come first.
const BATCH_HEADER: Layout = &[
    ("base_timestamp", 16, 8),
    ("base_offset", 8, 8),
    ("batch_length", 32, 8),
    ("message_count", 48, 4),
    ("offset_delta", HEADER_LEN + 24, 4),
    ("partition_id", 0, 8),
    ("origin_timestamp", 24, 8),
    ("batch_checksum", 40, 8),
    ("reserved", 52, 8),
    ("frame checksum", HEADER_LEN, 8),
    ("message id", HEADER_LEN + 8, 8),
    ("timestamp_delta", HEADER_LEN + 28, 4),
    ("user_headers_length", HEADER_LEN + 32, 4),
    ("payload_length", HEADER_LEN + 36, 4),
    ("frame reserved", HEADER_LEN + 40, 8),
    ("first data", HEADER_LEN + 48, 1),
];
const USED_BY_LOOKUPS: usize = 5;

const BLOCK_HEADER: Layout = &[
    ("frame length", 8, 4),
    ("plain length", 12, 4),
    ("checksum", 16, 8),
    ("magic", 0, 8),
    ("zstd frame", 24, 8),
];
const BLOCK_HEADER_LEN: usize = 24;

/// A change of one bit of a little-endian number.
#[derive(Debug, Clone, Copy)]
enum Flip {
    /// Clears the highest bit that is set, or sets the lowest.
    Lower,
    /// Sets the bit above the highest.
    Higher,
    Lowest,
}

#[derive(Debug, Clone)]
enum Change {
    Field(&'static str, Range<usize>, Flip),
    Halve,
    Double,
    Remove,
}

pub struct Harm {
    path: PathBuf,
    change: Change,
    pub order: Order,
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {:?}, ", self.path.display(), self.order)?;
        match &self.change {
            Change::Field(name, at, flip) => write!(f, "byte {}, {name} {flip:?}", at.start),
            whole => write!(f, "{whole:?}"),
        }
    }
}

fn number_in(field: &[u8]) -> u64 {
    let bytes = field.iter().rev();
    bytes.fold(0, |number, byte| number << 8 | u64::from(*byte))
}

impl Harm {
    pub fn apply(&self, files: &mut Files) {
        let mut bytes = files.remove(&self.path).expect("an intact file").to_vec();
        match &self.change {
            Change::Field(_, at, flip) => {
                let highest = number_in(&bytes[at.clone()]).checked_ilog2().unwrap_or(0) as usize;
                let bit = match flip {
                    Flip::Lower => highest,
                    Flip::Higher => (highest + 1).min(8 * at.len() - 1),
                    Flip::Lowest => 0,
                };
                bytes[at.start + bit / 8] ^= 1 << (bit % 8);
            }
            Change::Halve => bytes.truncate(bytes.len() / 2),
            Change::Double => bytes.extend_from_within(..),
            Change::Remove => return,
        }
        files.insert(self.path.clone(), bytes.into());
    }
}

/// Where the batches or compressed blocks of a file begin, and their layout.
fn headers_in(bytes: &Bytes) -> (Vec<usize>, Layout) {
    let (mut starts, mut pos) = (Vec::new(), 0);
    for batch in split_batches(bytes.clone()).map_while(Result::ok) {
        starts.push(pos);
        pos += batch.len();
    }
    if !starts.is_empty() {
        return (starts, BATCH_HEADER);
    }
    while pos < bytes.len() {
        starts.push(pos);
        pos += BLOCK_HEADER_LEN + number_in(&bytes[pos + 8..pos + 12]) as usize;
    }
    (starts, BLOCK_HEADER)
}

fn to_batches(bytes: &Bytes, depth: Depth) -> Vec<Change> {
    let (starts, layout) = headers_in(bytes);
    let mut changes = Vec::new();
    for (n, start) in starts.iter().enumerate() {
        for (rank, (name, pos, len)) in layout.iter().enumerate() {
            let flips: &[Flip] = match (depth, n, rank) {
                (Depth::Full, _, ..USED_BY_LOOKUPS) => &[Flip::Lower, Flip::Higher, Flip::Lowest],
                (Depth::Full, ..) => &[Flip::Lowest],
                (Depth::Sample, ..2, 0) => &[Flip::Lower, Flip::Higher],
                (Depth::Sample, 1, ..USED_BY_LOOKUPS) => &[Flip::Higher],
                (Depth::Sample, ..) => &[],
            };
            let at = start + pos..start + pos + len;
            changes.extend(flips.iter().map(|it| Change::Field(name, at.clone(), *it)));
        }
    }
    changes
}

/// Each byte, which covers each field of any layout.
fn to_small_file(len: usize, depth: Depth) -> Vec<Change> {
    let bytes = match depth {
        Depth::Sample => len / 2..len / 2 + 1,
        Depth::Full => 0..len,
    };
    Vec::from_iter(bytes.map(|at| Change::Field("a bit", at..at + 1, Flip::Lowest)))
}

/// The harms to the files that `topic` names.
pub fn to(files: &Files, topic: &Topic, group: u64, depth: Depth) -> Vec<Harm> {
    let dir = Path::new("/data/groups").join(format!("{group:020}"));
    let mut harms = Vec::new();
    for kind in topic.files {
        let (within, end) = match kind.strip_prefix("history/") {
            Some(end) => (dir.join("history"), end),
            None => (dir.clone(), *kind),
        };
        let is_of_kind = |path: &&PathBuf| {
            path.parent() == Some(&within) && path.to_string_lossy().ends_with(end)
        };
        let paths = Vec::from_iter(files.keys().filter(is_of_kind));
        assert!(!paths.is_empty(), "no {kind} in {:#?}", files.keys());
        for (n, path) in paths.iter().enumerate() {
            // A bisection looks at this one first.
            let (bytes, is_middle) = (&files[*path], n == (paths.len() - 1) / 2);
            let mut changes = match (end, depth, is_middle) {
                (_, Depth::Sample, false) => continue,
                (".seg", ..) => to_batches(bytes, depth),
                (.., true) => to_small_file(bytes.len(), depth),
                (.., false) => to_small_file(bytes.len(), Depth::Sample),
            };
            match depth {
                Depth::Full => changes.extend([Change::Double, Change::Halve, Change::Remove]),
                Depth::Sample if end == ".seg" => changes.push(Change::Double),
                Depth::Sample => {}
            }
            for change in changes {
                // The first lookup that meets the damage hides it from the others.
                let orders: &[Order] = match (&change, depth) {
                    (Change::Field(.., Flip::Lowest), _) | (_, Depth::Sample) => &[Order::Forward],
                    _ => &[Order::Forward, Order::Backward],
                };
                harms.extend(orders.iter().map(|order| Harm {
                    path: PathBuf::clone(path),
                    change: change.clone(),
                    order: *order,
                }));
            }
        }
    }
    harms
}
