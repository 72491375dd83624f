//! Damage to the batches of all replicas of a partition at once. Every batch keeps an intact copy, so nothing may be lost (I51).

use std::collections::BTreeSet;
use std::ops::Range;

use imprint_proto::batch::StampedBatch;

use crate::check::Invariant::IntactIsReadable;
use crate::check::{Log, Model, StoredBatch};
use crate::history::{note, require};
use crate::world::{Host, Rng, World};

const HEADER_BYTES: usize = 256;
/// The part of a header that is not zero.
const FIELD_BYTES: usize = 52;
/// How often a harm is drawn before a replica is spared.
const ATTEMPTS: usize = 10;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Segments {
    Active,
    /// The same one on all replicas, or the active one while there is no other.
    OneClosed,
    All,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Damage {
    pub(crate) segments: Segments,
    pub(crate) per_replica: u64,
    /// Whether a batch may be damaged on several replicas.
    pub(crate) overlaps: bool,
    /// Whether the partition's last batch is spared, and watched: no repair may change it. That needs a plan without trims or more damage.
    pub(crate) spares_last: bool,
}

/// One damaged copy of a batch.
pub(crate) struct Hit {
    raft_group: u64,
    host: Host,
    batch: StampedBatch,
    pub(crate) is_zeroed: bool,
    pub(crate) is_in_header: bool,
    pub(crate) is_in_active: bool,
}

#[derive(Default)]
pub(crate) struct Hits {
    pub(crate) all: Vec<Hit>,
    /// How often every replica of a partition was hit at once.
    pub(crate) on_every_replica: usize,
    /// Its volume is going to be lost, so no batch may depend on it.
    pub(crate) doomed: Option<Host>,
    /// The copies of a last batch that was spared.
    spared: Vec<(Host, StoredBatch)>,
}

/// Bytes to change, counted from the start of a batch. A run of zeros may reach into the next batch.
pub(crate) struct Harm {
    bytes: Range<usize>,
    /// `None` zeroes them.
    flipped_bit: Option<usize>,
}

impl Harm {
    /// For a batch of `len` bytes. No more than `room` bytes may change.
    pub(crate) fn draw(len: usize, room: usize, rng: &Rng) -> Self {
        let in_frames = HEADER_BYTES + rng.index(len - HEADER_BYTES);
        let start = rng.pick(&[
            0,
            rng.index(FIELD_BYTES),
            rng.index(HEADER_BYTES),
            in_frames,
            in_frames,
            len - 1,
        ]);
        let flipped_bit = rng.one_in(2).then(|| rng.index(8));
        let run = match flipped_bit {
            Some(_) => 1,
            None => rng.pick(&[8, HEADER_BYTES, 512, 4096, len - start]),
        };
        Self {
            bytes: start..room.min(start + run),
            flipped_bit,
        }
    }

    /// Whether it changes these bytes, which begin at `at`.
    pub(crate) fn changes(&self, bytes: &[u8], at: usize) -> bool {
        let hit = (at..).zip(bytes).filter(|(at, _)| self.bytes.contains(at));
        let mut hit = hit.map(|(_, byte)| *byte);
        hit.any(|byte| byte != 0 || self.flipped_bit.is_some())
    }

    pub(crate) fn apply(&self, log: &Log, host: Host, stored: &StoredBatch) {
        let bytes = stored.position + self.bytes.start..stored.position + self.bytes.end;
        let change = |file: &mut Vec<u8>| {
            for byte in file.iter_mut().take(bytes.end).skip(bytes.start) {
                *byte = self.flipped_bit.map_or(0, |bit| *byte ^ (1 << bit));
            }
        };
        let changed = log.voters[&host].rewrite(&stored.file, change);
        changed.expect("the file has just been read");
        let what = self.flipped_bit.map_or("zero", |_| "flip a bit in");
        note!(
            "{what} bytes {bytes:?} of {} on {host}",
            stored.file.display()
        );
    }
}

/// Damages up to three batches of a partition's only replica, often its last. Returns their offsets.
pub(crate) fn destroy_some(log: &Log, host: Host, rng: &Rng) -> BTreeSet<u64> {
    let kept = log
        .batches
        .iter()
        .filter(|it| log.must_keep(it.base_offset()));
    let (kept, mut lost) = (Vec::from_iter(kept), BTreeSet::new());
    for _ in 0..kept.len().min(1 + rng.index(3)) {
        let among_last = rng.pick(&[1, 8, kept.len(), kept.len()]).min(kept.len());
        let batch = kept[kept.len() - 1 - rng.index(among_last)];
        // A start would take a batch from the write-ahead log.
        let Some(stored) = log.intact_copy(host, batch).filter(|it| !it.in_wal) else {
            continue;
        };
        let harm = Harm::draw(stored.bytes.len(), stored.bytes.len(), rng);
        if harm.changes(&stored.bytes, 0) {
            harm.apply(log, host, &stored);
            lost.extend(batch.base_offset()..batch.next_offset());
        }
    }
    lost
}

/// The base offsets of the segments that any replica has.
fn segment_bases(log: &Log) -> Vec<u64> {
    let files = log.voters.values().flat_map(|disk| disk.files());
    let dir = crate::world::drive::group_dir(log.partition.id);
    let mut bases = Vec::from_iter(files.filter_map(|path| {
        let name = path.strip_prefix(&dir).ok()?.to_str()?;
        name.strip_suffix(".seg")?
            .split_once('-')?
            .0
            .parse::<u64>()
            .ok()
    }));
    bases.sort_unstable();
    bases.dedup();
    bases
}

impl Damage {
    /// Hits each partition that has several replicas.
    pub(crate) fn inject(self, model: &mut Model, rng: &Rng) {
        for log in model.logs.values().filter(|log| log.voters.len() > 1) {
            note!("damage to {}: {self:?}", log.partition);
            self.hit_partition(log, &mut model.hits, rng);
        }
    }

    fn hit_partition(self, log: &Log, hits: &mut Hits, rng: &Rng) {
        let bases = segment_bases(log);
        let (Some(&first), Some(&active)) = (bases.first(), bases.last()) else {
            return;
        };
        let offsets = match self.segments {
            Segments::OneClosed if bases.len() > 1 => {
                let index = rng.index(bases.len() - 1);
                bases[index]..bases[index + 1]
            }
            Segments::Active | Segments::OneClosed => active..u64::MAX,
            Segments::All => first..u64::MAX,
        };
        let last = log.end().saturating_sub(u64::from(self.spares_last));
        let index_of = |offset| log.batches.partition_point(|it| it.next_offset() <= offset);
        let before = hits.all.len();
        for &host in log.voters.keys() {
            let spared = log.batches.last().filter(|_| self.spares_last);
            let spared = spared.and_then(|batch| log.intact_copy(host, batch));
            hits.spared.extend(spared.map(|stored| (host, stored)));
            let end = offsets.end.min(last).min(log.recorded_offset(host));
            let batches = log.batches.get(index_of(offsets.start)..index_of(end));
            let Some(batches) = batches.filter(|batches| !batches.is_empty()) else {
                continue;
            };
            for _ in 0..self.per_replica {
                let mut attempts = (0..ATTEMPTS).map(|_| &batches[rng.index(batches.len())..]);
                let found = attempts.find_map(|from| self.try_harm(log, host, from, hits, rng));
                hits.all.extend(found.into_iter().flatten().map(|hit| Hit {
                    is_in_active: hit.batch.base_offset() >= active,
                    ..hit
                }));
            }
        }
        let was_hit = |host: &Host| hits.all[before..].iter().any(|hit| hit.host == *host);
        hits.on_every_replica += usize::from(log.voters.keys().all(was_hit));
    }

    /// Damages the first of `batches` on `host`, and perhaps the second, unless that would destroy a copy that is needed.
    fn try_harm(
        self,
        log: &Log,
        host: Host,
        batches: &[StampedBatch],
        hits: &Hits,
        rng: &Rng,
    ) -> Option<Vec<Hit>> {
        let stored = log.intact_copy(host, &batches[0])?;
        let next = batches.get(1).and_then(|next| log.intact_copy(host, next));
        let next = next.filter(|next| next.file == stored.file);
        let len = stored.bytes.len();
        let room = len + next.as_ref().map_or(0, |next| next.bytes.len());
        let harm = Harm::draw(len, room, rng);
        let changed = [
            harm.changes(&stored.bytes, 0),
            next.is_some_and(|next| harm.changes(&next.bytes, len)),
        ];
        let mut found = Vec::new();
        for (index, batch) in batches.iter().enumerate().take(2) {
            if !changed[index] {
                continue;
            }
            self.can_spare(log, host, batch, hits.doomed)
                .then_some(())?;
            found.push(Hit {
                raft_group: log.partition.id,
                host,
                batch: batch.clone(),
                is_zeroed: harm.flipped_bit.is_none(),
                is_in_header: index > 0 || harm.bytes.start < HEADER_BYTES,
                is_in_active: false,
            });
        }
        let offsets = Vec::from_iter(found.iter().map(|hit| hit.batch.base_offset()));
        (!offsets.is_empty()).then(|| {
            note!(
                "{} is damaged on {host} at offsets {offsets:?}",
                log.partition
            );
            harm.apply(log, host, &stored);
            found
        })
    }

    fn can_spare(self, log: &Log, host: Host, batch: &StampedBatch, doomed: Option<Host>) -> bool {
        let mut others = log.voters.keys().filter(|other| **other != host);
        let has_copy = |other: &Host| log.intact_copy(*other, batch).is_some();
        match self.overlaps {
            true => others.any(|other| Some(*other) != doomed && has_copy(other)),
            false => others.all(has_copy),
        }
    }
}

impl Hits {
    /// Call it after every step: the next open restores the zeros at the end of a batch, and would hide their loss.
    pub(crate) fn check_spared(&self, world: &World) {
        for (host, stored) in &self.spared {
            let file = world.machine_of(*host).drive.disk.contents(&stored.file);
            let file = file.unwrap_or_default();
            let rest = file.get(stored.position..).unwrap_or_default();
            require!(
                IntactIsReadable,
                rest.starts_with(&stored.bytes),
                "{host} has destroyed the intact batch at byte {} of {}",
                stored.position,
                stored.file.display()
            );
        }
    }

    /// Every damaged copy that is not trimmed is intact again.
    pub(crate) fn unmet_repairs(model: &Model) -> Option<String> {
        model.hits.all.iter().find_map(|hit| {
            let (log, offset) = (&model.logs[&hit.raft_group], hit.batch.base_offset());
            let is_damaged =
                log.must_keep(offset) && log.intact_copy(hit.host, &hit.batch).is_none();
            is_damaged.then(|| {
                format!(
                    "{}: offset {offset} is not repaired on {}",
                    log.partition, hit.host
                )
            })
        })
    }
}
