//! The effective configuration as TOML that can be used again, each value with its origin.

use super::{
    NodeConfig, Origin, Settings, Written,
    keys::{self, KEYS},
};
use crate::config::LogFormat;
use crate::support::units::{format_duration, format_size};
use imprint_proto::v1;
use std::{collections::BTreeMap, fmt::Write as _};

/// Writes `config` as a TOML file; comments say where each value came from.
///
/// A default is itself a comment. Written out, it would count as a choice: it would open ports, and no longer follow the load, the
/// memory limit or the binary.
pub fn print(config: &NodeConfig, written: &Written) -> String {
    let mut out = String::new();
    let (mut held, settings) = (held(config), Settings::of(written));
    // A limit above this binary's version must still hold for a later one.
    held.remove(keys::CLUSTER_MAX_VERSION.path);
    let mut section = "";
    for key in KEYS {
        let (table, name) = key.path.rsplit_once('.').unwrap_or(("", key.path));
        if table != section {
            let _ = writeln!(out, "\n[{table}]");
            section = table;
        }
        let origin = written
            .entries
            .get(key.path)
            .map_or(Origin::Default, |entry| entry.origin.clone());
        let lead = if origin == Origin::Default { "# " } else { "" };
        let _ = match (held.get(key.path), settings.text(key.path)) {
            (Some(Some(value)), _) => writeln!(out, "{lead}{name} = {value} # {origin}"),
            (Some(None), _) => writeln!(out, "# {name} follows from the size of the disk"),
            (None, None) if origin == Origin::Default => writeln!(out, "# {name} is not set"),
            (None, text) => {
                let value = quoted(text.unwrap_or_default());
                writeln!(out, "{lead}{name} = {value} # {origin}")
            }
        };
    }
    for (listener, from) in config.listeners.iter().skip(1).zip(&written.listeners) {
        let _ = writeln!(
            out,
            "\n[[listener]] # {}\nname = {:?}\nlisten = \"{}\"\nadvertise = \"{}\"",
            from.origin, listener.name, listener.listen, listener.advertise
        );
    }
    out
}

/// Every setting as plain text, for the console and support bundles.
pub fn effective(config: &NodeConfig, settings: &Settings) -> Vec<v1::NodeSetting> {
    let mut held = held(config);
    let keys = KEYS.iter().map(|key| {
        let value = match held.remove(key.path) {
            Some(value) => value.map(unquoted),
            None => settings.text(key.path).map(without_credentials),
        };
        let origin = match settings.entries.get(key.path).map(|entry| &entry.origin) {
            None | Some(Origin::Default) => String::new(),
            // The rest of `--set` repeats the value, credentials included.
            Some(Origin::Flag(flag)) => {
                format!("flag {}", flag.split([' ', '=']).next().unwrap_or_default())
            }
            Some(origin) => origin.to_string(),
        };
        v1::NodeSetting {
            name: key.path.to_owned(),
            value: value.unwrap_or_default(),
            origin,
        }
    });
    let listeners = config.listeners.iter().skip(1).map(|one| v1::NodeSetting {
        name: format!("listener.{}", one.name),
        value: format!("{}@{}", one.listen, one.advertise),
        origin: "[[listener]]".to_owned(),
    });
    keys.chain(listeners).collect()
}

/// Drops the user info and the query of a URL, either of which may be a secret.
pub fn without_credentials(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else {
        return text.to_owned();
    };
    let rest = rest.split(['?', '#']).next().unwrap_or_default();
    format!("{scheme}://{}", rest.rsplit('@').next().unwrap_or_default())
}

fn unquoted(value: String) -> String {
    match value.parse() {
        Ok(toml::Value::String(text)) => text,
        _ => value,
    }
}

/// The TOML values of the keys that `config` holds; `None` where a value follows from the size of the disk.
fn held(config: &NodeConfig) -> BTreeMap<&'static str, Option<String>> {
    let (limits, storage, raft) = (&config.limits, &config.storage, &config.raft);
    let sizes = [
        (keys::STORAGE_SEGMENT_BYTES, storage.segment_bytes),
        (keys::STORAGE_TAIL_CACHE_BYTES, storage.tail_cache_bytes),
        (
            keys::STORAGE_SCRUB_BYTES_PER_SECOND,
            storage.scrub_bytes_per_second,
        ),
        (
            keys::STORAGE_CATCH_UP_BYTES_PER_SECOND,
            storage.catch_up_bytes_per_second,
        ),
        (keys::LIMITS_MAX_BATCH_BYTES, limits.max_batch_bytes),
        (keys::LIMITS_MAX_POLL_BYTES, limits.max_poll_bytes),
        (keys::LIMITS_DEFAULT_POLL_BYTES, limits.default_poll_bytes),
        (keys::LIMITS_NODE_BYTES, limits.node_bytes),
        (keys::LIMITS_PARTITION_BYTES, limits.partition_bytes),
        (keys::LIMITS_CONNECTION_BYTES, limits.connection_bytes),
        (keys::LIMITS_STREAM_WINDOW, limits.stream_window),
        (keys::LIMITS_READ_BYTES, limits.read_bytes),
    ];
    let durations = [
        (keys::RAFT_HEARTBEAT_INTERVAL, raft.heartbeat_interval),
        (keys::RAFT_ELECTION_TIMEOUT_MIN, raft.election_timeout_min),
        (keys::RAFT_ELECTION_TIMEOUT_MAX, raft.election_timeout_max),
        (keys::PEER_PING_INTERVAL, raft.ping_interval),
        (keys::STORAGE_RETENTION_CHECK, storage.retention_check),
        (keys::STORAGE_SLOW_SYNC, storage.slow_sync),
        (keys::STORAGE_STUCK_SYNC, storage.stuck_sync),
        (keys::STORAGE_SCRUB_INTERVAL, storage.scrub_interval),
        (keys::LIMITS_MAX_WAIT, limits.max_wait),
        (keys::LIMITS_DEFAULT_DEADLINE, limits.default_deadline),
        (keys::LIMITS_MAX_DEADLINE, limits.max_deadline),
        (keys::LIMITS_SLOW_READER, limits.slow_reader),
        (keys::SHUTDOWN_GRACE, config.shutdown_grace),
    ];
    let disk = [
        (keys::STORAGE_DISK_RESERVE, storage.disk_reserve),
        (keys::STORAGE_DISK_SOFT_FLOOR, storage.disk_soft_floor),
        (keys::STORAGE_DISK_HARD_FLOOR, storage.disk_hard_floor),
    ];
    let addresses = [
        (keys::LISTEN_CLIENT, &config.listeners[0].listen),
        (keys::ADVERTISE_CLIENT, &config.listeners[0].advertise),
        (keys::LISTEN_PEER, &config.peer.listen),
        (keys::ADVERTISE_PEER, &config.peer.advertise),
        (keys::LISTEN_HTTP, &config.http),
    ];
    let log_format = match config.log.format {
        LogFormat::Text => "text",
        LogFormat::Json => "json",
    };
    let seeds: Vec<String> = config.seeds.iter().map(ToString::to_string).collect();
    let others = [
        (keys::NODE_ID.path, config.node_id.0.to_string()),
        (keys::SEEDS.path, format!("{seeds:?}")),
        (keys::DATA_DIR.path, quoted(config.data_dir.display())),
        (keys::LOG_FORMAT.path, quoted(log_format)),
        (keys::LOG_LEVEL.path, quoted(&config.log.level)),
        (keys::CLUSTER_MAX_VERSION.path, quoted(config.max_version)),
    ];
    let counts = [
        (keys::LIMITS_MAX_CONNECTIONS, limits.max_connections),
        (keys::LIMITS_MAX_STREAMS, limits.max_streams as usize),
        (keys::LIMITS_MAX_CALLS, limits.max_calls),
        (keys::LIMITS_SEND_STREAMS, limits.send_streams),
        (keys::LIMITS_READ_STREAMS, limits.read_streams),
    ];
    others
        .into_iter()
        .chain(counts.map(|(key, count)| (key.path, count.to_string())))
        .chain(addresses.map(|(key, address)| (key.path, quoted(address))))
        .chain(sizes.map(|(key, bytes)| (key.path, quoted(format_size(bytes)))))
        .chain(durations.map(|(key, time)| (key.path, quoted(format_duration(time)))))
        .map(|(path, value)| (path, Some(value)))
        .chain(disk.map(|(key, bytes)| (key.path, bytes.map(format_size).map(quoted))))
        .collect()
}

fn quoted(text: impl ToString) -> String {
    toml::Value::String(text.to_string()).to_string()
}
