//! The open-file limit: raised to the hard limit, and divided between storage, peers, probes and clients.
//!
//! A node keeps one file open per replica (the active segment) and a fixed number of recently read segments; the rest are
//! connections. Running out of descriptors fails an append, which stops the node. So a node refuses to start if it cannot open
//! its logs, and clients get only the descriptors that nothing else needs.

use std::path::Path;

use imprint_raft::disk::{DEFAULT_WARM_FILES, Disk};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Listeners, pipes, the meta store, both copies of the state log, and files that are open for a moment.
const OWN: u64 = 64;
/// Connections with which a node can still be run: a few clients and two per peer.
const FEWEST_CONNECTIONS: u64 = 32;
/// Connections to the HTTP port; one more closes the oldest.
pub const HTTP_CONNECTIONS: usize = 32;
/// Connections to and from peers, those in their handshake included.
const PEER_CONNECTIONS: u64 = 96;
/// Client connections that are allowed however low the limit is.
const FEWEST_CLIENTS: u64 = 16;
/// The default of `limits.max_connections`.
const DEFAULT_CLIENTS: usize = 10_000;
/// A limit that allows this many connections is not called low, though the default is higher.
const ENOUGH_CLIENTS: usize = 1024;

/// What a node needs, in files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Need {
    pub replicas: u64,
    pub connections: u64,
}

impl Need {
    /// By what the data directory holds now; none of it has to be there.
    pub fn of(disk: &dyn Disk, data: &Path, connections: usize) -> Self {
        let groups = disk.list(&data.join("groups"));
        Self {
            replicas: groups.map_or(0, |names| names.len() as u64),
            connections: connections as u64,
        }
    }

    /// Without these the node can't open its logs.
    fn least(&self) -> u64 {
        OWN + FEWEST_CONNECTIONS + self.replicas
    }

    /// With these it never runs out.
    fn full(&self) -> u64 {
        OWN + DEFAULT_WARM_FILES as u64 + self.connections + self.replicas
    }
}

/// Fewer files may be open than the node has to open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "at most {limit} files may be open, and {least} are needed: {replicas} for replicas, {rest} for the rest; raise the \
     limit (`ulimit -n`, LimitNOFILE= of a service, `ulimits` of a container) to {full} or more"
)]
pub struct TooFew {
    pub limit: u64,
    pub least: u64,
    pub replicas: u64,
    pub rest: u64,
    pub full: u64,
}

/// How many files this process may open, after raising the soft limit to the hard one. `None`: no limit.
pub fn raise() -> Option<u64> {
    let found = getrlimit(Resource::Nofile);
    if found.current == found.maximum {
        return found.current;
    }
    let wanted = Rlimit {
        current: found.maximum,
        maximum: found.maximum,
    };
    match setrlimit(Resource::Nofile, wanted) {
        Ok(()) => found.maximum,
        Err(error) => {
            tracing::warn!(%error, "can't raise the open-file limit");
            found.current
        }
    }
}

/// Fails if the node cannot open its logs within the limit, and warns if it leaves little for connections.
pub fn check(limit: Option<u64>, need: Need) -> Result<(), TooFew> {
    check_at_least(need.least(), limit, need)
}

fn check_at_least(least: u64, limit: Option<u64>, need: Need) -> Result<(), TooFew> {
    let Some(limit) = limit else { return Ok(()) };
    let full = need.full();
    if limit < least {
        return Err(TooFew {
            limit,
            least,
            replicas: need.replicas,
            rest: least - need.replicas,
            full,
        });
    }
    let surplus = need.connections.saturating_sub(ENOUGH_CLIENTS as u64);
    if limit < full - surplus {
        tracing::warn!(
            limit,
            needed_under_full_load = full,
            replicas = need.replicas,
            connections = need.connections,
            "the open-file limit is low: raise it (`ulimit -n`, LimitNOFILE=, `ulimits`)"
        );
    }
    Ok(())
}

/// As [`check`], for a running node that is about to have this many replicas.
pub fn check_replicas(replicas: u64) -> Result<(), TooFew> {
    let need = Need {
        replicas,
        connections: ENOUGH_CLIENTS as u64,
    };
    let least = reserved(replicas) + FEWEST_CLIENTS;
    check_at_least(least, getrlimit(Resource::Nofile).current, need)
}

/// The files that a running node keeps from its clients.
fn reserved(replicas: u64) -> u64 {
    OWN + PEER_CONNECTIONS + (DEFAULT_WARM_FILES + HTTP_CONNECTIONS) as u64 + replicas
}

/// How many of the `configured` client connections fit within the limit. A quarter of the spare descriptors stays reserved for
/// replicas that are created later.
pub fn client_connections(limit: Option<u64>, replicas: u64, configured: usize) -> usize {
    let Some(limit) = limit else {
        return configured;
    };
    let spare = limit.saturating_sub(reserved(replicas));
    let allowed = usize::try_from((spare - spare / 4).max(FEWEST_CLIENTS)).unwrap_or(usize::MAX);
    if configured == DEFAULT_CLIENTS && (ENOUGH_CLIENTS..configured).contains(&allowed) {
        tracing::info!(
            limit,
            allowed,
            "the open-file limit bounds the client connections"
        );
    } else if allowed < configured {
        tracing::warn!(
            limit,
            configured,
            allowed,
            "limits.max_connections is lowered to fit the open-file limit"
        );
    }
    allowed.min(configured)
}

#[cfg(test)]
mod tests {
    use imprint_raft::disk::sim::SimDisk;

    use super::*;

    #[test]
    fn the_limit_is_held_against_what_there_is() {
        let need = Need {
            replicas: 500,
            connections: 1000,
        };
        assert_eq!(check(None, need), Ok(()));
        assert_eq!(check(Some(596), need), Ok(()));
        let refused = check(Some(595), need).unwrap_err();
        assert_eq!((refused.least, refused.rest), (596, 96));
        let text = refused.to_string();
        assert!(
            text.contains("at most 595") && text.contains("to 1692"),
            "{text}"
        );
    }

    #[test]
    fn clients_get_only_spare_descriptors() {
        let default =
            crate::config::Settings::default().get(crate::config::keys::LIMITS_MAX_CONNECTIONS);
        assert_eq!(default, DEFAULT_CLIENTS as u64);
        assert_eq!(client_connections(Some(14_000), 4, 10_000), 10_000);
        assert_eq!(client_connections(Some(4096), 4, 10_000), 2829);
        assert_eq!(client_connections(None, 4, 1024), 1024);
        assert_eq!(client_connections(Some(2048), 4, 1024), 1024);
        assert_eq!(client_connections(Some(1024), 4, 1024), 525);
        assert_eq!(client_connections(Some(1024), 604, 1024), 75);
        assert_eq!(client_connections(Some(256), 4, 1024), 16);
    }

    #[test]
    fn what_a_directory_holds_counts() {
        let (disk, data) = (SimDisk::new(), Path::new("/data"));
        assert_eq!(Need::of(&disk, data, 7).replicas, 0);
        for group in 0..3 {
            let dir = data.join(format!("groups/{group:020}"));
            disk.create_dir_all(&dir).unwrap();
        }
        assert_eq!(Need::of(&disk, data, 7).replicas, 3);
    }

    #[test]
    fn the_soft_limit_is_raised() {
        assert_eq!(raise(), getrlimit(Resource::Nofile).current);
    }
}
