//! The shape of `imprint log`.

use super::super::units;
use clap::{Args, Subcommand};
use std::ops::Range;
use std::path::PathBuf;

/// `imprint log`.
#[derive(Debug, Args)]
#[command(after_help = "\
A data directory holds `identity` and `formation` (the node's identity), `state/a.log` and `state/b.log` (two copies of the state \
log: votes, control entries and synced offsets of all Raft groups), `groups/GROUP/*.seg` (the messages), `meta/` (the metadata store) and \
`quarantine/` (data set aside by repairs). docs/internals/on-disk.md specifies the formats.

These commands need no cluster and also work on a copy of a directory. Only `repair` without --dry-run writes.

Exit status: 0 no damage, 1 failed, 2 usage, 3 no such file, 5 damage was found.")]
pub struct LogArgs {
    #[command(subcommand)]
    pub command: LogCommand,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Show the contents of files, continuing after damage; exit status 5 if there is any
    Inspect(InspectArgs),
    /// Check a data directory or one Raft group; exit status 5 if anything is damaged
    Check(CheckArgs),
    /// Repair a data directory offline
    Repair(RepairArgs),
}

/// `imprint log inspect`.
#[derive(Debug, Args)]
#[command(after_help = "\
The file may be a segment (.seg), a state log (a.log, b.log), identity, formation, a snapshot, producers, a .seg.digest, a .seg.damaged, \
a manifest, .seg or .idx in history/, or a file in quarantine/. The type follows from the name; segments and state logs are also recognized by their first bytes.

A segment is shown batch by batch, with every checksum verified. After damage, the listing resumes at the next valid batch that fits \
the sequence. The active segment may end in a torn write after a crash, or in zeros, and is shown with the batches that only the write-ahead log has yet. `imprint log check` uses the state \
log to tell these from damage.

For segments and state logs, `-o json` writes one object per line, each with a `type` field.

  imprint log inspect groups/00000000000000000003/*.seg
  imprint log inspect FILE --from-offset 5000 --limit 1 --frames
  imprint log inspect state/a.log -o json | grep '\"group\":3,'")]
pub struct InspectArgs {
    /// Files to show, in order
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Show each message of a batch, with the beginning of its payload
    #[arg(long)]
    pub frames: bool,
    /// Show whole payloads; implies --frames
    #[arg(long)]
    pub payload: bool,
    /// Begin at the batch that holds this offset (segments)
    #[arg(long, value_name = "N", conflicts_with = "at_byte")]
    pub from_offset: Option<u64>,
    /// Begin at or after this byte position, such as 4096 or 1MiB
    #[arg(long, value_name = "N", value_parser = units::bytes)]
    pub at_byte: Option<u64>,
    /// Stop after this many batches or records
    #[arg(long, short = 'n', value_name = "N")]
    pub limit: Option<u64>,
}

/// `imprint log check`.
#[derive(Debug, Args)]
#[command(after_help = "\
Cross-checks identity, formation, both copies of the state log, each Raft group's segments (checksums, offsets and indexes against \
the control entries, file names, the synced offset against the log end), digests, damage records, snapshots, history (both copies of the \
manifest, and each file's hash), quarantine/ and foreign files. Nothing is written.

Verdicts: `ok`; `note`, for information; `mends`, repaired automatically at the next start (a torn tail after a crash, one bad copy \
of the state log); `damaged`, synced data is missing or corrupt: the table gives the bytes, the offsets and what to do.

A single Raft group's directory (groups/GROUP) is checked against the state log of the enclosing data directory, if there is one.

  imprint log check /var/lib/imprint
  imprint log check COPY -o json | jq '.items[] | select(.verdict == \"damaged\")'")]
pub struct CheckArgs {
    /// A data directory, or groups/GROUP in it
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
    /// Check headers and names only; does not detect corrupt payloads
    #[arg(long)]
    pub quick: bool,
    /// Check even if a running node has locked the directory; logs being written may look torn
    #[arg(long)]
    pub while_running: bool,
    /// Also list intact segments
    #[arg(long, short = 'a')]
    pub all: bool,
}

/// `imprint log repair`.
#[derive(Debug, Args)]
#[command(after_help = "\
Checks DIR, then makes the safe repairs: restores one copy of the state log from the other, finishes interrupted truncations, \
truncates torn tails, rebuilds unreadable digests, removes damage records that a full check disproves, and sets aside foreign files and \
a metadata store that does not open. Log data is moved to quarantine/, never deleted. A second run changes nothing.

Damage to synced data is best left to a running node, which fetches the data from another replica. --from reads it from a copy of \
another replica's data directory instead. A segment is accepted only if it is entirely valid, its indexes and terms match the state \
logs of both directories, and it contains everything that is still intact here. A history file must have the hash in its name.

If no replica has the data, --give-up replaces the damaged batches by a gap, which readers pass. All other messages keep their \
offsets. The log of the controller or of an internal topic is truncated at the damage instead. --dry-run shows exactly what would be \
lost; repeat the offsets in --lose-offsets and confirm twice (without a terminal: --yes --yes). Start all other replicas first, so \
that any surviving data is fetched, and give up on one replica only.

  imprint log repair DIR --dry-run
  imprint log repair DIR --from /mnt/copy-of-node-2
  imprint log repair DIR --give-up 3 --dry-run")]
pub struct RepairArgs {
    /// A data directory
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
    /// Show the repairs without writing
    #[arg(long)]
    pub dry_run: bool,
    /// Copy of another replica's data directory to repair from
    #[arg(long, value_name = "OTHER_DIR", conflicts_with = "give_up")]
    pub from: Option<PathBuf>,
    /// Give up this Raft group's damaged batches, losing their messages
    #[arg(long, value_name = "GROUP")]
    pub give_up: Option<u64>,
    /// The offsets that --give-up loses, A to B-1; several ranges are separated by commas
    #[arg(long, value_name = "A..B", requires = "give_up", value_delimiter = ',', value_parser = units::offsets)]
    pub lose_offsets: Vec<Range<u64>>,
    /// Skip a confirmation; --give-up needs this twice
    #[arg(long, short = 'y', action = clap::ArgAction::Count)]
    pub yes: u8,
}
