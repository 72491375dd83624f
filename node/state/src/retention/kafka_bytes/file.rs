//! `kafka-bytes`, in a replica's directory: checksummed counts of equal length. The last one of each segment is its newest.
//!
//! Appends are not synced. A record that is lost, damaged or another partition's is skipped, and its batches are counted again.

use super::KafkaCount;
use crate::backend::Replica;
use bytes::Bytes;
use imprint_proto::envelope;
use imprint_raft::{
    disk::{Disk, OpenMode, offloaded, read_if_file, replace_file},
    journal::{Journal, history::KAFKA_BYTES_FILE},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    time::Duration,
};
use tokio::time::timeout;

/// The file is written anew when it has this many records more than two for each segment.
const SPARE_RECORDS: u64 = 64;
/// A disk that hangs delays the retention of other partitions only this long.
const TIMEOUT: Duration = Duration::from_secs(5);

envelope! {
    /// A count, and its owner.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub struct KafkaCountRecord: version 0, compat 0 {
        cluster: u64,
        group: u64,
        count: KafkaCount,
    }
}

/// By base offset.
type Counts = BTreeMap<u64, KafkaCount>;

/// Empty if there is no file.
pub(super) async fn load(replica: &dyn Replica) -> io::Result<Counts> {
    run(replica, |file| file.load()).await
}

/// Stores those of `counts` that have `changed`.
pub(super) async fn save(
    replica: &dyn Replica,
    counts: Counts,
    changed: BTreeSet<u64>,
) -> io::Result<()> {
    run(replica, move |file| file.save(&counts, &changed)).await
}

/// Does nothing for a replica without files.
async fn run<T: Default + Send + 'static>(
    replica: &dyn Replica,
    job: impl FnOnce(CountFile<'_>) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let Some(journal) = replica.history().map(|history| history.local_journal()) else {
        return Ok(T::default());
    };
    let io = journal.io().clone();
    timeout(
        TIMEOUT,
        offloaded(&io, move || job(CountFile::of(&journal))),
    )
    .await??
}

/// All methods block.
struct CountFile<'a> {
    disk: &'a dyn Disk,
    path: PathBuf,
    cluster: u64,
    group: u64,
}

impl<'a> CountFile<'a> {
    fn of(journal: &'a Journal) -> Self {
        Self {
            disk: journal.io().disk.as_ref(),
            path: journal.dir().join(KAFKA_BYTES_FILE),
            cluster: journal.io().cluster().0,
            group: journal.group(),
        }
    }

    fn load(&self) -> io::Result<Counts> {
        let bytes = read_if_file(self.disk, &self.path)?.unwrap_or_default();
        let decode =
            |record| envelope::decode_checked::<KafkaCountRecord>(bytes.slice_ref(record)).ok();
        let records = bytes.chunks_exact(record_len()).filter_map(decode);
        let own = records.filter(|it| (it.cluster, it.group) == (self.cluster, self.group));
        let mut counts = Counts::new();
        counts.extend(own.map(|it| (it.count.base_offset, it.count)));
        Ok(counts)
    }

    fn save(&self, counts: &Counts, changed: &BTreeSet<u64>) -> io::Result<()> {
        if self.disk.is_file(&self.path)? {
            let (file, len) = (
                self.disk.open(&self.path, OpenMode::Write)?,
                record_len() as u64,
            );
            let records = file.len()? / len;
            if records < 2 * counts.len() as u64 + SPARE_RECORDS {
                let changed = self.encode(changed.iter().filter_map(|base| counts.get(base)));
                return file.write_all_at(&[&changed], records * len);
            }
        }
        replace_file(self.disk, &self.path, &[&self.encode(counts.values())])
    }

    fn encode<'c>(&self, counts: impl Iterator<Item = &'c KafkaCount>) -> Vec<u8> {
        let (cluster, group) = (self.cluster, self.group);
        let encode = |&count| {
            envelope::encode_checked(&KafkaCountRecord {
                cluster,
                group,
                count,
            })
        };
        counts.map(encode).collect::<Vec<Bytes>>().concat()
    }
}

fn record_len() -> usize {
    envelope::encode_checked(&KafkaCountRecord::default()).len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use imprint_raft::disk::SimDisk;

    fn file(disk: &SimDisk, cluster: u64, group: u64) -> CountFile<'_> {
        disk.create_dir_all("/data".as_ref()).unwrap();
        CountFile {
            disk,
            path: "/data/counts".into(),
            cluster,
            group,
        }
    }

    /// Saves a count of `bytes` for the segment at `base_offset`.
    fn count(file: &CountFile<'_>, counts: &mut Counts, base_offset: u64, bytes: u64) {
        counts.insert(
            base_offset,
            KafkaCount {
                base_offset,
                bytes,
                ..KafkaCount::default()
            },
        );
        file.save(counts, &[base_offset].into()).unwrap();
    }

    #[test]
    fn the_newest_counts_are_read_back_and_the_file_stays_small() {
        let (disk, mut counts) = (SimDisk::new(), Counts::new());
        let own = file(&disk, 1, 2);
        for n in 0..300 {
            count(&own, &mut counts, n % 3, n);
            assert_eq!(own.load().unwrap(), counts);
            assert!(disk.file_len(&own.path).unwrap() <= 70 * record_len() as u64);
        }
        for (cluster, group) in [(1, 3), (9, 2)] {
            assert_eq!(file(&disk, cluster, group).load().unwrap(), Counts::new());
        }
    }

    #[test]
    fn damage_costs_only_its_record_and_never_raises_a_count() {
        for at in 0..record_len() {
            let (disk, mut counts) = (SimDisk::new(), Counts::new());
            let own = file(&disk, 1, 2);
            for (base_offset, bytes) in [(0, 10), (0, 20), (5, 30)] {
                count(&own, &mut counts, base_offset, bytes);
            }
            let harm = |bytes: &mut Vec<u8>| {
                // The synced content has only the first record.
                if let Some(byte) = bytes.get_mut(record_len() + at) {
                    *byte ^= 0x40;
                }
                bytes.extend(vec![7; at]);
            };
            disk.rewrite(&own.path, harm).unwrap();
            count(&own, &mut counts, 9, 40);
            let found = Vec::from_iter(own.load().unwrap().values().map(|it| it.bytes));
            assert!(
                matches!(found[..], [10 | 20, 30, 40]),
                "byte {at}: {found:?}"
            );
        }
    }
}
