//! The data directory's version marker: checked at startup before anything is written, and raised during an upgrade.

use super::VersionBoard;
use imprint_raft::datadir::version_mark::{self, FILE_NAME, Mark};
use imprint_raft::disk::{Io, offloaded};
use std::path::{Path, PathBuf};

/// Why a node can't run in a directory.
#[derive(Debug, thiserror::Error)]
#[error(
    "{}: the directory is of logical version {version}, this node runs {latest} at most: start it with a newer binary{}",
    path.display(), if *configured { ", or with a higher cluster.max_version" } else { "" }
)]
pub struct StartError {
    path: PathBuf,
    version: u32,
    latest: u32,
    /// The node's configuration keeps it below what the binary could.
    configured: bool,
}

/// Whether a node that runs versions up to `latest` may start in a directory; `of_binary` is its binary's own latest one.
pub fn check(mark: Mark, data: &Path, latest: u32, of_binary: u32) -> Result<(), StartError> {
    let path = data.join(FILE_NAME);
    if mark.noted > latest {
        return Err(StartError {
            path,
            version: mark.noted,
            latest,
            configured: latest < of_binary && mark.noted <= of_binary,
        });
    }
    Ok(())
}

/// Notes that `active` is in force and that the node takes part in everything up to `noted`; durable when it returns. Neither
/// falls. A write that fails is final for the process, as any other.
///
/// # Errors
/// The node does not run that version, or there was no room to write.
pub async fn note(
    io: &Io,
    data: &Path,
    board: &VersionBoard,
    active: u32,
    noted: u32,
) -> Result<(), String> {
    let _one_at_a_time = board.noting.lock().await;
    let own = board.own();
    let known = Mark {
        active: board.active(),
        noted: own.noted,
    };
    let next = Mark {
        active: active.max(known.active),
        noted: noted.max(active).max(known.noted),
    };
    if next == known {
        return Ok(());
    }
    if next.noted > own.latest {
        let (version, latest) = (next.noted, own.latest);
        return Err(format!(
            "the cluster runs logical version {version}, this node runs {latest} at most"
        ));
    }
    let (disk, path) = (io.clone(), data.join(FILE_NAME));
    let bytes = version_mark::encode(next);
    let written = offloaded(io, move || disk.replace_file(None, &path, &[&bytes])).await;
    let written = written.and_then(|written| written);
    written.map_err(|error| format!("{FILE_NAME}: {error}"))?;
    let Mark { active, noted } = next;
    tracing::info!(active, noted, "persisted the logical version");
    board.noted(next);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_binary_is_refused_from_the_moment_that_a_version_is_prepared() {
        let data = Path::new("/data");
        let prepared = Mark {
            active: 1,
            noted: 2,
        };
        check(prepared, data, 2, 2).unwrap();
        let old = check(prepared, data, 1, 1).unwrap_err().to_string();
        assert!(
            old.contains("version 2") && old.contains("newer binary"),
            "{old}"
        );
        assert!(!old.contains("max_version"), "{old}");
        let held = check(prepared, data, 1, 2).unwrap_err().to_string();
        assert!(held.contains("cluster.max_version"), "{held}");
    }
}
