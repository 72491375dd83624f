//! The small files: checked envelopes that are read whole.

use std::io;
use std::path::Path;

use bytes::Bytes;
use imprint_proto::envelope::{self, EnvelopeError};

use super::fields::{Field, Fields, hex};
use super::kind::history_hash;
use crate::consensus::codec::LogIdWire;
use crate::consensus::snapshot::{SnapshotBody, SnapshotRecord};
use crate::consensus::volume_replacement::RenewedRecord;
use crate::datadir::identity::Identity;
use crate::datadir::suspect::SuspectRecord;
use crate::datadir::version_mark;
use crate::disk::{Disk, OpenMode, read_exact_at};
use crate::journal::history::index::FileIndex;
use crate::journal::history::{Catalog, Row, StoredManifest, is_manifest_file};
use crate::journal::integrity::damage::DamageRecord;
use crate::journal::integrity::digest::SealedDigest;
use crate::journal::producers::record::ProducerTableRecord;

/// The longest file that is read whole. No small file comes near.
const MAX_BYTES: u64 = 1 << 30;

/// Reads a small file, or says that it is too long to be one.
pub fn read_small(disk: &dyn Disk, path: &Path) -> io::Result<Bytes> {
    let file = disk.open(path, OpenMode::Read)?;
    let len = file.len()?;
    if len > MAX_BYTES {
        let what = format!("{len} bytes, a file of this kind has at most {MAX_BYTES}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }
    let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    read_exact_at(file.as_ref(), &mut bytes, 0)?;
    Ok(bytes.into())
}

/// What an identity file says.
pub fn identity(bytes: Bytes) -> Result<Fields, EnvelopeError> {
    let Identity {
        cluster_id,
        node_id,
        storage_id,
        incarnation,
        starts: _,
    } = envelope::decode_checked(bytes)?;
    Ok(vec![
        ("node_id", node_id.0.into()),
        ("cluster_id", cluster_id.map(|id| hex(&id)).into()),
        ("storage_id", hex(&storage_id.0).into()),
        ("incarnation", incarnation.into()),
    ])
}

/// What a snapshot file says. The state itself is its machine's and is only measured.
pub fn snapshot(bytes: Bytes) -> Result<Fields, EnvelopeError> {
    let record: SnapshotRecord = envelope::decode_checked(bytes)?;
    let at = |id: Option<LogIdWire>| -> Field {
        id.map(|id| format!("{}.{}", id.term, id.index)).into()
    };
    let body: SnapshotBody = envelope::decode(record.state)?;
    Ok(vec![
        (
            "group",
            Some(record.group).filter(|group| *group != u64::MAX).into(),
        ),
        ("last", at(record.last)),
        ("next_offset", body.next_offset.into()),
        ("last_stamp_us", body.last_stamp_us.into()),
        ("settings_at", at(body.settings_at)),
        ("membership_at", at(record.membership_at)),
        ("membership_bytes", (record.membership.len() as u64).into()),
        ("state_bytes", (body.machine.len() as u64).into()),
        ("producers_bytes", (body.producers.len() as u64).into()),
    ])
}

/// What a digest file says.
pub fn digest(bytes: Bytes) -> Result<Fields, EnvelopeError> {
    let SealedDigest {
        group,
        base_offset,
        bytes,
        end_offset,
        first_stamp_us,
        last_stamp_us,
        xxh3,
        cluster: _,
    } = envelope::decode_checked(bytes)?;
    Ok(vec![
        ("group", group.into()),
        ("base_offset", base_offset.into()),
        ("end_offset", end_offset.into()),
        ("bytes", bytes.into()),
        ("first_stamp_us", first_stamp_us.into()),
        ("last_stamp_us", last_stamp_us.into()),
        ("xxh3", format!("{xxh3:016x}").into()),
    ])
}

/// Decodes one kind of small file.
pub type Decode = fn(Bytes) -> Result<Fields, EnvelopeError>;

/// The kind and the decoder of a manifest or an index in `history/`, by its name.
pub fn history_decoder(path: &Path) -> Option<(&'static str, Decode)> {
    let name = path.file_name()?.to_str()?;
    if is_manifest_file(name) {
        return Some(("manifest", manifest as Decode));
    }
    let is_index = name.ends_with(".idx") && history_hash(name).is_some();
    is_index.then_some(("history_index", history_index as Decode))
}

fn manifest(bytes: Bytes) -> Result<Fields, EnvelopeError> {
    let stored = StoredManifest::decode(bytes)?;
    let (group, changes) = (stored.record.group, stored.changes.len() as u64);
    let manifest = stored.into_catalog()?;
    let rows =
        |rows: &[Row]| Field::Many(rows.iter().map(|it| row(group, it, &manifest)).collect());
    let pending = manifest.pending.as_ref();
    let outputs = pending.map(|pending| &pending.step.outputs[..]);
    Ok(vec![
        ("group", group.into()),
        ("last", manifest.last.into()),
        ("log_start", manifest.log_start.into()),
        ("end_offset", manifest.end().into()),
        ("clean_end", manifest.clean_end().into()),
        ("rows", rows(&manifest.rows)),
        ("pending", pending.map(|pending| pending.id).into()),
        ("pending_outputs", rows(outputs.unwrap_or_default())),
        ("appended_changes", changes.into()),
    ])
}

fn row(group: u64, row: &Row, catalog: &Catalog) -> Fields {
    let object = row.object_names(group).map(|[segment, _]| segment);
    vec![
        ("from_offset", row.from.into()),
        ("to_offset", row.to.into()),
        ("records", row.records.into()),
        ("bytes", row.segment.bytes.into()),
        ("plain_bytes", catalog.plain_bytes(row).into()),
        ("generation", row.generation.into()),
        ("segment", row.segment_name().into()),
        ("index", row.index_name().into()),
        ("object", object.into()),
    ]
}

fn history_index(bytes: Bytes) -> Result<Fields, EnvelopeError> {
    let index: FileIndex = envelope::decode_checked(bytes)?;
    let aborted = index.aborted.iter().map(|range| -> Fields {
        vec![
            ("producer_id", range.producer_id.into()),
            ("first_offset", range.first_offset.into()),
            ("marker_offset", range.marker_offset.into()),
        ]
    });
    Ok(vec![
        ("segment_sha256", index.segment.to_string().into()),
        ("blocks", (index.blocks.len() as u64).into()),
        ("aborted", Field::Many(aborted.collect())),
    ])
}

/// What a table of producers says.
pub fn producers(bytes: Bytes) -> Result<Fields, EnvelopeError> {
    let record: ProducerTableRecord = envelope::decode_checked(bytes)?;
    let rows = record.producers.iter().map(|row| -> Fields {
        let last = row.batches.last();
        vec![
            ("producer_id", row.producer_id.into()),
            ("epoch", u64::from(row.epoch).into()),
            ("batches", (row.batches.len() as u64).into()),
            ("last_offset", last.map(|batch| batch.base_offset).into()),
        ]
    });
    Ok(vec![
        ("group", record.group.into()),
        ("upto", format!("{}.{}", record.term, record.index).into()),
        ("last_stamp_us", record.stamp_us.into()),
        ("producers", Field::Many(rows.collect())),
    ])
}

/// What a damage mark says.
pub fn damage_mark(bytes: Bytes) -> Result<Fields, EnvelopeError> {
    let DamageRecord { group, ranges } = envelope::decode_checked(bytes)?;
    let ranges = ranges.into_iter().map(|range| -> Fields {
        vec![
            ("from_byte", range.from_byte.into()),
            ("to_byte", range.to_byte.into()),
            ("from_offset", range.from_offset.into()),
            ("to_offset", range.to_offset.into()),
            ("kind", range.kind().to_string().into()),
            ("found", range.found.into()),
        ]
    });
    Ok(vec![
        ("group", group.into()),
        ("ranges", Field::Many(ranges.collect())),
    ])
}

/// What the version mark says.
pub fn version(bytes: Bytes) -> Result<Fields, String> {
    let mark = version_mark::decode(bytes)?;
    Ok(vec![
        ("active", u64::from(mark.active).into()),
        ("noted", u64::from(mark.noted).into()),
    ])
}

/// What the marker of a volume says that took a lost one's place.
pub fn renewed(bytes: Bytes) -> Result<Fields, EnvelopeError> {
    let record: RenewedRecord = envelope::decode_checked(bytes)?;
    let begun = record.begun.into_iter().map(|group| -> Fields {
        vec![
            ("group", group.group.into()),
            ("voted_term", group.voted_term.into()),
        ]
    });
    Ok(vec![
        ("below", record.below.into()),
        ("begun", Field::Many(begun.collect())),
        ("done", (record.done.len() as u64).into()),
    ])
}

/// What the marker of a failed disk says.
pub fn suspect(bytes: Bytes) -> Result<Fields, EnvelopeError> {
    let SuspectRecord { failed, groups } = envelope::decode_checked(bytes)?;
    let groups = groups.into_iter().map(|tail| -> Fields {
        vec![
            ("group", tail.group.into()),
            ("end_offset", tail.end_offset.into()),
            (
                "end",
                format!("{}.{}", tail.end_term, tail.end_index).into(),
            ),
        ]
    });
    Ok(vec![
        ("failed", failed.into()),
        ("groups", Field::Many(groups.collect())),
    ])
}
