//! `imprint log inspect`: which kind of file it is, and the small ones.

mod segment;
mod statelog;

use super::super::args::GlobalArgs;
use super::super::exit::{CliError, file_error};
use super::super::output;
use super::args::InspectArgs;
use super::show::{Out, lines, value_of};
use bytes::Bytes;
use imprint_proto::envelope::{self, EnvelopeError};
use imprint_raft::disk::{Disk, DiskFile, OpenMode, RealDisk};
use imprint_raft::offline::fields::hex;
use imprint_raft::offline::kind::FRONT_LEN;
use imprint_raft::offline::segment::{expanded, open_completed};
use imprint_raft::offline::{Field, Fields, FileKind, recognise, small};
use serde_json::{Value, json};
use std::io;
use std::path::Path;
use std::sync::Arc;

use imprint_node_state::formation::FormationRecord;

/// Shows the files; one with damage does not keep the next from being shown.
pub fn run(global: &GlobalArgs, args: &InspectArgs) -> Result<(), CliError> {
    let mut damaged = Vec::new();
    for path in &args.files {
        match one(global, args, path) {
            Err(CliError::Fault(found)) => damaged.push(found),
            other => other?,
        }
    }
    match damaged.is_empty() {
        true => Ok(()),
        false => Err(CliError::Fault(damaged.join("; "))),
    }
}

fn one(global: &GlobalArgs, args: &InspectArgs, path: &Path) -> Result<(), CliError> {
    let wrap = |error| file_error(path, error);
    if path.is_dir() {
        return Err(CliError::Usage(format!(
            "{}: is a directory; use `imprint log check`",
            path.display()
        )));
    }
    if let Some((name, decode)) = small::history_decoder(path) {
        let bytes = small::read_small(&RealDisk, path).map_err(wrap)?;
        return show_fields(global, path, name, decode(bytes));
    }
    let full = std::fs::canonicalize(path).map_err(wrap)?;
    let file = RealDisk.open(path, OpenMode::Read).map_err(wrap)?;
    let file = open_completed(&RealDisk, &full).unwrap_or_else(|error| {
        output::say(&format!(
            "warning: the write-ahead log may have further batches, but can't be read: {error}"
        ));
        file
    });
    let kind = kind_of(path, file.as_ref()).map_err(wrap)?;
    let Some(kind) = kind else {
        return Err(CliError::Usage(format!(
            "{}: not a file of a data directory: unknown name, and neither a segment nor a state log",
            path.display()
        )));
    };
    let expanded = match kind {
        FileKind::Segment(None) => expanded(&file).map_err(wrap)?,
        _ => None,
    };
    let compressed_bytes = expanded
        .as_ref()
        .map(|_| file.len())
        .transpose()
        .map_err(wrap)?;
    let file = expanded.unwrap_or(file);
    let subject = Subject {
        path,
        file,
        kind,
        compressed_bytes,
    };
    match kind {
        FileKind::Segment(_) | FileKind::SegmentTail { .. } => {
            segment::show(&subject, args, Out::streaming(global.output)?)
        }
        FileKind::StateLog => statelog::show(&subject, args, Out::streaming(global.output)?),
        _ => small_file(global, &subject),
    }
}

/// The file that is looked at.
struct Subject<'a> {
    path: &'a Path,
    file: Arc<dyn DiskFile>,
    kind: FileKind,
    /// The length of a compressed history file. Then `file` is what it expands to.
    compressed_bytes: Option<u64>,
}

impl Subject<'_> {
    fn error(&self, error: io::Error) -> CliError {
        file_error(self.path, error)
    }

    fn fault(&self, found: impl std::fmt::Display) -> CliError {
        fault(self.path, found)
    }
}

fn fault(path: &Path, found: impl std::fmt::Display) -> CliError {
    CliError::Fault(format!("{}: {found}", path.display()))
}

fn kind_of(path: &Path, file: &dyn DiskFile) -> io::Result<Option<FileKind>> {
    let mut front = [0; FRONT_LEN];
    let got = file.read_at(&mut front, 0)?;
    Ok(recognise(path, front.get(..got).unwrap_or_default()))
}

fn small_file(global: &GlobalArgs, subject: &Subject<'_>) -> Result<(), CliError> {
    let bytes = match subject.kind {
        // Nothing is in them.
        FileKind::Lock | FileKind::Reserve => Bytes::new(),
        _ => small::read_small(&RealDisk, subject.path).map_err(|e| subject.error(e))?,
    };
    let (name, decoded) = match subject.kind {
        FileKind::Identity => ("identity", small::identity(bytes)),
        FileKind::Formation => ("formation", formation(bytes)),
        FileKind::Snapshot => ("snapshot", small::snapshot(bytes)),
        FileKind::Digest => ("digest", small::digest(bytes)),
        FileKind::Producers => ("producers", small::producers(bytes)),
        FileKind::DamageMark => ("damaged", small::damage_mark(bytes)),
        FileKind::Suspect => ("suspect", small::suspect(bytes)),
        FileKind::Version => {
            let fields = small::version(bytes).map_err(|reason| subject.fault(reason))?;
            ("version", Ok(fields))
        }
        FileKind::Renewed => ("renewed", small::renewed(bytes)),
        FileKind::Reserve => ("reserve", length(subject)),
        _ => ("lock", length(subject)),
    };
    show_fields(global, subject.path, name, decoded)
}

fn show_fields(
    global: &GlobalArgs,
    path: &Path,
    name: &str,
    decoded: Result<Fields, EnvelopeError>,
) -> Result<(), CliError> {
    let fields = decoded.map_err(|error| fault(path, error))?;
    let mut value = json!({ "type": name, "file": path.display().to_string() });
    if let Value::Object(object) = &mut value {
        object.extend(value_of(&fields));
    }
    output::document(global.output, &value, || {
        format!("{}: {name}\n{}", path.display(), lines(&fields))
    })
}

fn length(subject: &Subject<'_>) -> Result<Fields, EnvelopeError> {
    let bytes = subject.file.len().ok();
    Ok(vec![("bytes", bytes.into())])
}

/// What a formation record says.
pub fn formation(bytes: Bytes) -> Result<Fields, EnvelopeError> {
    let record: FormationRecord = envelope::decode_checked(bytes)?;
    let members = record.members.iter().map(|member| -> Fields {
        vec![
            ("node_id", member.node_id.into()),
            ("address", member.address.as_str().into()),
            ("storage_id", hex(&member.storage_id).into()),
            ("replica_id", member.replica_id.into()),
        ]
    });
    Ok(vec![
        ("cluster_id", hex(&record.cluster_id).into()),
        ("members", Field::Many(members.collect())),
    ])
}
