//! Every configuration key, declared once: name, kind with its range, default and meaning.
//!
//! The environment variable and the flag follow from the name (`listen.client` is
//! `IMPRINT_LISTEN_CLIENT` and `--listen-client`), and the reference page is generated from this
//! table, so neither can drift.

/// What a key's value looks like, with the range that is allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Integer {
        min: u64,
        max: u64,
    },
    /// In bytes.
    Size {
        min: u64,
        max: u64,
    },
    /// In microseconds.
    Duration {
        min: u64,
        max: u64,
    },
    Text,
    Choice(&'static [&'static str]),
    Address,
    AddressList,
}

/// One key.
#[derive(Debug)]
pub struct Key {
    pub path: &'static str,
    pub kind: Kind,
    /// As it would be written; empty: none, or derived from other keys as `doc` says.
    pub default: &'static str,
    pub doc: &'static str,
}

impl Key {
    /// The environment variable that sets this key.
    pub fn env(&self) -> String {
        format!("IMPRINT_{}", self.path.replace('.', "_").to_uppercase())
    }

    /// The flag that sets this key; keys without a flag of their own are set by `--set key=value`.
    pub fn flag(&self) -> String {
        format!("--{}", self.path.replace(['.', '_'], "-"))
    }

    /// The allowed range in words.
    pub fn range(&self) -> String {
        use super::units::{format_duration, format_size};
        use std::time::Duration;
        match self.kind {
            Kind::Integer { min, max } => format!("a whole number from {min} to {max}"),
            Kind::Size { min, max } => {
                format!("a size from {} to {}", format_size(min), format_size(max))
            }
            Kind::Duration { min, max } => format!(
                "a duration from {} to {}",
                format_duration(Duration::from_micros(min)),
                format_duration(Duration::from_micros(max))
            ),
            Kind::Text => "text".into(),
            Kind::Choice(of) => format!("one of {}", of.join(", ")),
            Kind::Address => "host:port".into(),
            Kind::AddressList => "a list of host:port".into(),
        }
    }
}

/// The reference page: every key with its variable, range, default and meaning.
pub fn reference() -> String {
    let mut page = String::from(
        "# Configuration\n\n\
         Generated from the table in `node/src/config/keys.rs`. Flags override environment variables, which override the \
         TOML file (`--config`). `--set KEY=VALUE` sets any key. `imprint serve --print-config` shows each effective value and its \
         source. An unknown key or `IMPRINT_*` variable is an error, except for the service variables that Kubernetes injects.\n\n\
         ## Sizes and durations\n\n\
         Flags, node settings and topic settings share one syntax. Units ignore case, and fractions take a decimal point.\n\n\
         | type | units | examples | a bare number |\n|---|---|---|---|\n\
         | size | `k` `M` `G` `T` (powers of 1000), `Ki` `Mi` `Gi` `Ti` (powers of 1024), with an optional `B` | `64M`, `1.5GiB` | bytes |\n\
         | duration | `us` `ms` `s` `m` `h` `d` `w`, largest first | `1.5s`, `1h30m`, `7d` | rejected in node settings; milliseconds in \
         topic settings and `--linger-ms`; seconds in other flags |\n\n\
         The duration `6M` is rejected, because it could mean months. In a node's size settings, `none` means 0.\n\n\
         ## Topic settings\n\n\
         `imprint topic options` lists them; `topic create --set` and `topic alter` change them. Kafka's names (`retention.ms`, \
         `max.message.bytes`) are aliases, and `none` or `-1` removes a limit.\n\n\
         ## Additional listeners\n\n\
         Add named client listeners with `[[listener]]` tables (`name`, `listen`, `advertise`), with \
         `IMPRINT_LISTENERS=NAME=LISTEN@ADVERTISE,...` or with `--listener`. \
         Leader hints use the advertised addresses of the listener that the client connected to.\n\n\
         ## Node settings\n\n\
         | key | environment | allowed | default | meaning |\n|---|---|---|---|---|\n",
    );
    for key in KEYS {
        let default = match key.default {
            "" => String::new(),
            default => format!("`{default}`"),
        };
        let row = [
            format!("`{}`", key.path),
            format!("`{}`", key.env()),
            key.range(),
            default,
            key.doc.to_string(),
        ];
        page.push_str(&format!("| {} |\n", row.join(" | ")));
    }
    page
}

/// The declared key of that name.
pub fn find(path: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.path == path)
}

/// The declared name that is nearest to an unknown one, for the error message.
pub fn nearest(path: &str) -> Option<&'static str> {
    KEYS.iter()
        .map(|key| (edit_distance(key.path, path), key.path))
        .min()
        .filter(|(distance, _)| *distance <= 3)
        .map(|(_, path)| path)
}

fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, from) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, to) in b.iter().enumerate() {
            let substitute = diagonal + usize::from(from != *to);
            diagonal = row[j + 1];
            row[j + 1] = substitute.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const MS: u64 = 1_000;
const SECOND: u64 = 1_000_000;

const TLS_MODE: Kind = Kind::Choice(&["off", "optional", "required"]);
const BOOLEAN: Kind = Kind::Choice(&["true", "false"]);

const fn size(min: u64, max: u64) -> Kind {
    Kind::Size { min, max }
}

const fn duration(min: u64, max: u64) -> Kind {
    Kind::Duration { min, max }
}

const fn key(path: &'static str, kind: Kind, default: &'static str, doc: &'static str) -> Key {
    Key {
        path,
        kind,
        default,
        doc,
    }
}

/// All keys but the `[[listener]]` tables, which `written` reads.
pub const KEYS: &[Key] = &[
    // Replica ids given out by the controller start at 1024; below are its own, one a node.
    key(
        "node_id",
        Kind::Integer { min: 1, max: 1023 },
        "1",
        "ID of this node: unique in the cluster, and permanent.",
    ),
    key(
        "data_dir",
        Kind::Text,
        "./imprint-data",
        "Data directory; created if missing, and locked by one process. ~ and variables are not expanded.",
    ),
    key(
        "seeds",
        Kind::AddressList,
        "",
        "Peer addresses of the nodes that form the cluster, the same list on each. For a node that joins after `imprint member add`: of any members. Default: this node's advertise.peer, which makes a cluster of one.",
    ),
    key(
        "rack",
        Kind::Text,
        "",
        "Rack or availability zone of this node, at most 64 letters, digits, '.', '_' or '-'. The replicas of a partition are spread over racks.",
    ),
    key(
        "worker_threads",
        Kind::Integer { min: 0, max: 1024 },
        "0",
        "Threads of `imprint serve` for requests and replication; disk I/O has its own. 0: half of the available cores.",
    ),
    key(
        "log_format",
        Kind::Choice(&["text", "json"]),
        "text",
        "Format of the log on standard error.",
    ),
    key(
        "log_level",
        Kind::Text,
        "info",
        "error, warn, info, debug or trace, or directives such as info,imprint_raft=debug. Aliases such as warning and verbose work; an unknown level gives a warning and info.",
    ),
    key(
        "listen.client",
        Kind::Address,
        "",
        "Listen address for gRPC clients. Default: port 7460 on 0.0.0.0 if advertise.client is not a loopback address, otherwise on 127.0.0.1.",
    ),
    key(
        "listen.peer",
        Kind::Address,
        "",
        "Listen address for other nodes. Default: port 7461 on 0.0.0.0 if advertise.peer is not a loopback address, otherwise on 127.0.0.1.",
    ),
    key(
        "listen.http",
        Kind::Address,
        "",
        "Listen address for the console, /metrics, /livez and /readyz. Default: port 7462 on the host of listen.client. Port 0 chooses a free one.",
    ),
    key(
        "advertise.client",
        Kind::Address,
        "",
        "Address advertised to clients. Default: listen.client; a wildcard such as 0.0.0.0 is refused.",
    ),
    key(
        "advertise.peer",
        Kind::Address,
        "",
        "Address advertised to other nodes. Default: listen.peer; a wildcard is refused.",
    ),
    key(
        "raft.heartbeat_interval",
        duration(10 * MS, 10 * SECOND),
        "100ms",
        "Interval between a leader's heartbeats.",
    ),
    key(
        "raft.election_timeout_min",
        duration(50 * MS, 60 * SECOND),
        "500ms",
        "Minimum time without a heartbeat before a follower starts an election, and the timeout of heartbeats and votes. Use at least 2.5 times the round trip between nodes.",
    ),
    key(
        "raft.election_timeout_max",
        duration(50 * MS, 120 * SECOND),
        "1000ms",
        "Maximum election timeout; the random spread avoids split votes. Also the leader lease and, from 1s, the timeout of pings.",
    ),
    key(
        "peer.ping_interval",
        duration(10 * MS, 10 * SECOND),
        "100ms",
        "Interval between liveness pings to each peer.",
    ),
    key(
        "storage.segment_bytes",
        size(64 * KIB, 16 * GIB),
        "128MiB",
        "Default size at which a partition rolls to a new segment; a topic may set its own. Copied into a topic at creation, so a change does not affect existing topics.",
    ),
    key(
        "storage.retention_check",
        duration(100 * MS, 3600 * SECOND),
        "30s",
        "Interval between retention checks of the partitions that this node leads. A new segment triggers a check within a second, a settings change immediately.",
    ),
    key(
        "storage.tail_cache_bytes",
        size(64 * KIB, GIB),
        "4MiB",
        "Newest bytes of each partition kept in memory for followers and tailing readers.",
    ),
    key(
        "storage.tail_cache_total_bytes",
        size(64 * KIB, 1024 * GIB),
        "256MiB",
        "Memory for the tail caches of all partitions together; idle partitions are evicted first. Raised to storage.tail_cache_bytes if that is larger.",
    ),
    key(
        "storage.wal_bytes",
        size(0, 256 * MIB),
        "16MiB",
        "Size of the write-ahead log, through which small batches of different partitions share syncs. Less than 16 KiB turns it off.",
    ),
    key(
        "storage.disk_reserve",
        size(0, 1024 * GIB),
        "",
        "Size of a reserve file that is released when the disk is full; 0 for none. Default: 1% of the disk, at most 256 MiB.",
    ),
    key(
        "storage.disk_soft_floor",
        size(0, 16 * 1024 * GIB),
        "",
        "Free disk space below which this node transfers leadership; if too few replicas are above their floor, writes are refused with DISK_LOW. Clears 10% above the floor. Default: 5% of the disk, between 64 MiB and 2 GiB, at most a quarter of the disk.",
    ),
    key(
        "storage.disk_hard_floor",
        size(0, 16 * 1024 * GIB),
        "",
        "Free disk space below which this node appends no new messages; reads, consumer groups, trims and deletes continue. Must be below storage.disk_soft_floor. Clears 10% above the floor. Default: 2% of the disk, between 32 MiB and 1 GiB, at most an eighth of the disk.",
    ),
    key(
        "storage.slow_sync",
        duration(100 * MS, 60 * SECOND),
        "1s",
        "A write or sync that takes this long makes the node transfer leadership.",
    ),
    key(
        "storage.stuck_sync",
        duration(SECOND, 3600 * SECOND),
        "20s",
        "A write or sync that takes this long ends the process with exit code 13.",
    ),
    key(
        "storage.scrub_bytes_per_second",
        size(0, 10 * GIB),
        "16MiB",
        "Read rate limit of the background scrub, which checks sealed segments for corruption; 0 disables the scrub.",
    ),
    key(
        "storage.catch_up_bytes_per_second",
        size(0, 100 * GIB),
        "64MiB",
        "Disk read rate limit for followers that lag by more than 16 times the tail cache, which protects other traffic; 0 sets no limit. It is lifted while the quorum needs that follower.",
    ),
    key(
        "storage.scrub_interval",
        duration(SECOND, 90 * 24 * 3600 * SECOND),
        "7d",
        "Every sealed segment is scrubbed within this interval, if the rate limit allows.",
    ),
    key(
        "limits.max_batch_bytes",
        size(256, 64 * MIB),
        "4190208",
        "Largest batch of a topic that sets no max_batch_bytes. The default is 4 MiB less 4 KiB, so that a batch and its envelope fit gRPC's default message limit.",
    ),
    key(
        "limits.max_topic_batch_bytes",
        size(256, 64 * MIB),
        "",
        "Largest batch that a topic's max_batch_bytes can allow; never below limits.max_batch_bytes. Default: 16MiB, or limits.max_batch_bytes if that was changed.",
    ),
    key(
        "limits.max_poll_bytes",
        size(64 * KIB, 64 * MIB),
        "16MiB",
        "Maximum bytes of batches in one poll reply; a larger max_bytes is clamped to it.",
    ),
    key(
        "limits.default_poll_bytes",
        size(KIB, 64 * MIB),
        "1MiB",
        "Bytes of batches in a poll reply when the request sets no limit.",
    ),
    key(
        "limits.max_wait",
        duration(0, 300 * SECOND),
        "30s",
        "Longest wait of a long poll; a longer one is clamped to it.",
    ),
    key(
        "limits.default_deadline",
        duration(100 * MS, 300 * SECOND),
        "5s",
        "Deadline of a call that sets none, except long polls.",
    ),
    key(
        "limits.max_deadline",
        duration(100 * MS, 600 * SECOND),
        "30s",
        "Maximum deadline of a call, except long polls; a longer one is clamped to it.",
    ),
    key(
        "limits.node_bytes",
        size(MIB, 64 * GIB),
        "128MiB",
        "Produce bytes in flight through this node; above it, sends are refused with RESOURCE_EXHAUSTED.",
    ),
    key(
        "limits.partition_bytes",
        size(MIB, 16 * GIB),
        "16MiB",
        "Produce bytes in flight to one partition through this node.",
    ),
    key(
        "limits.connection_bytes",
        size(MIB, 16 * GIB),
        "32MiB",
        "Produce bytes in flight on one client connection.",
    ),
    key(
        "limits.stream_window",
        size(64 * KIB, GIB),
        "8MiB",
        "Produce bytes in flight on one SendStream; at the limit the node stops reading the stream.",
    ),
    key(
        "limits.read_bytes",
        size(MIB, 64 * GIB),
        "128MiB",
        "Memory for poll replies that are being built.",
    ),
    key(
        "limits.max_connections",
        Kind::Integer {
            min: 1,
            max: 1_000_000,
        },
        "10000",
        "Client connections on all listeners; more are closed at once. Lowered at start-up if the open-file limit is too small.",
    ),
    key(
        "limits.max_producers",
        Kind::Integer {
            min: 2,
            max: 170_000,
        },
        "100000",
        "Idempotent producers that a partition remembers, in at most 48 MiB; beyond that the longest idle are evicted. A leader writes its value to the partition's log, so use the same on every node.",
    ),
    key(
        "limits.max_streams",
        Kind::Integer {
            min: 1,
            max: 100_000,
        },
        "3072",
        "Concurrent calls on one client connection. Keep it above limits.send_streams plus limits.read_streams, so that open streams cannot block other calls.",
    ),
    key(
        "limits.max_calls",
        Kind::Integer {
            min: 1,
            max: 1_000_000,
        },
        "4096",
        "Concurrent calls on this node; more are refused with RESOURCE_EXHAUSTED.",
    ),
    key(
        "limits.send_streams",
        Kind::Integer {
            min: 1,
            max: 1_000_000,
        },
        "1024",
        "Open SendStreams on this node; more are refused with RESOURCE_EXHAUSTED.",
    ),
    key(
        "limits.read_streams",
        Kind::Integer {
            min: 1,
            max: 1_000_000,
        },
        "1024",
        "Open Subscribe and PollStream calls on this node; more are refused with RESOURCE_EXHAUSTED.",
    ),
    key(
        "limits.slow_reader",
        duration(100 * MS, 3600 * SECOND),
        "10s",
        "A Subscribe or PollStream whose client reads nothing for this long is ended with SLOW_CONSUMER. A Kafka connection is closed then, if over half of limits.read_bytes is in use.",
    ),
    key(
        "kafka.listeners",
        Kind::Text,
        "",
        "Listeners for Kafka clients, separated by commas, each `[NAME=]LISTEN[@ADVERTISE]`, for example `0.0.0.0:9092@node-1:9092`. Use the same names on every node. Default: none.",
    ),
    key(
        "kafka.auto_create_topics",
        BOOLEAN,
        "false",
        "Whether a Kafka client creates a topic by asking for its metadata.",
    ),
    key(
        "kafka.default_partitions",
        Kind::Integer { min: 1, max: 1000 },
        "1",
        "Partitions of a topic that a Kafka client creates without giving a count.",
    ),
    key(
        "kafka.max_request_bytes",
        size(MIB, 256 * MIB),
        "16MiB",
        "Largest Kafka request; a larger one closes the connection. Raised to limits.max_batch_bytes or limits.max_topic_batch_bytes if one is set higher.",
    ),
    key(
        "kafka.initial_rebalance_delay",
        duration(0, 60 * SECOND),
        "0s",
        "How long an empty Kafka consumer group waits for more members before its first assignment; at most half the first member's session and rebalance timeouts.",
    ),
    key(
        "kafka.idle_timeout",
        duration(100 * MS, 24 * 3600 * SECOND),
        "600s",
        "A Kafka connection without a request for this long is closed.",
    ),
    key(
        "groups.forget_after",
        duration(60 * SECOND, 3650 * 24 * 3600 * SECOND),
        "7d",
        "A consumer group that has had no member and no commit for this long is deleted with its offsets.",
    ),
    key(
        "groups.max_state_bytes",
        size(64 * KIB, 48 * MIB),
        "32MiB",
        "Size of each of the 8 partitions of @groups above which new consumer groups are refused; existing ones continue. A coordinator writes this and the next two settings to its log, so use the same on every node.",
    ),
    key(
        "groups.max_members",
        Kind::Integer {
            min: 1,
            max: 10_000,
        },
        "1000",
        "Members of one consumer group.",
    ),
    key(
        "groups.max_partitions",
        Kind::Integer {
            min: 10_000,
            max: 100_000,
        },
        "10000",
        "Partitions in the topics of one consumer group, and subscriptions summed over its native members.",
    ),
    key(
        "groups.max_series",
        Kind::Integer {
            min: 0,
            max: 1_000_000,
        },
        "10000",
        "Series of each consumer group metric, per partition of @groups. Groups with members come first, then the most recently active.",
    ),
    key(
        "transactions.max_timeout",
        duration(60 * SECOND, 7 * 24 * 3600 * SECOND),
        "1h",
        "Longest transaction timeout that a producer may ask for.",
    ),
    key(
        "transactions.forget_after",
        duration(60 * SECOND, 3650 * 24 * 3600 * SECOND),
        "7d",
        "A transactional id that has not been used for this long is deleted.",
    ),
    key(
        "transactions.max_state_bytes",
        size(4 * KIB, 48 * MIB),
        "24MiB",
        "Size of each of the 8 partitions of @transactions above which a new transactional id evicts finished single-use ids, or is refused if there are none. A coordinator writes its value to its log, so use the same on every node.",
    ),
    key(
        "cluster.max_version",
        Kind::Integer {
            min: 0,
            max: 1_000_000,
        },
        "0",
        "Highest logical version that this node accepts; 0 is the newest that its binary supports. The cluster stays at the lowest limit of its nodes, which keeps a rollback possible.",
    ),
    key(
        "topics.raise_two_replicas",
        BOOLEAN,
        "false",
        "Whether a new topic that asks for two replicas, which survive no failure, gets three if the cluster has three nodes. Set it on every node.",
    ),
    key(
        "balance.leaders",
        BOOLEAN,
        "true",
        "Whether this node transfers leadership to even out the number of partitions that each node leads.",
    ),
    key(
        "balance.interval",
        duration(100 * MS, 3600 * SECOND),
        "10s",
        "Interval between leader balance checks. A node receives leaders once it has been healthy for two checks in a row.",
    ),
    key(
        "tls.cert",
        Kind::Text,
        "",
        "PEM file with this node's certificate, followed by any intermediates. Turns TLS on. The three TLS files are reloaded when they change.",
    ),
    key(
        "tls.key",
        Kind::Text,
        "",
        "PEM file with the unencrypted private key of tls.cert.",
    ),
    key(
        "tls.ca",
        Kind::Text,
        "",
        "PEM file with the CA certificates that sign those of nodes and clients.",
    ),
    key(
        "tls.mode",
        TLS_MODE,
        "",
        "TLS on all ports; optional accepts plaintext too, for a rolling move. Default: required if tls.cert is set.",
    ),
    key(
        "tls.client",
        TLS_MODE,
        "",
        "Overrides tls.mode for the gRPC listeners.",
    ),
    key(
        "tls.kafka",
        TLS_MODE,
        "",
        "Overrides tls.mode for the Kafka listeners.",
    ),
    key(
        "tls.http",
        TLS_MODE,
        "",
        "Overrides tls.mode for the console, metrics and health checks.",
    ),
    key(
        "tls.peer",
        TLS_MODE,
        "",
        "Overrides tls.mode between nodes.",
    ),
    key(
        "auth.required",
        BOOLEAN,
        "false",
        "Whether clients must authenticate. Rights, quotas and the audit log apply only then.",
    ),
    key(
        "auth.admins",
        Kind::Text,
        "admin",
        "Comma-separated users who have every right and need no user record. Use the same list on every node.",
    ),
    key(
        "auth.admin_password_file",
        Kind::Text,
        "",
        "File with the password of the first of auth.admins, read at start. Not needed if that user has a client certificate.",
    ),
    key(
        "auth.max_staleness",
        duration(2 * SECOND, 86_400 * SECOND),
        "",
        "How long a node that can't reach the controller goes on serving stored users, whose rights may have been revoked. Default: without limit.",
    ),
    key(
        "console.enabled",
        BOOLEAN,
        "true",
        "Whether the HTTP port serves the web console.",
    ),
    key(
        "console.messages",
        BOOLEAN,
        "false",
        "Whether the console shows messages. Without auth.required, anyone who reaches the HTTP port can then read them.",
    ),
    key(
        "console.hosts",
        Kind::Text,
        "",
        "Comma-separated host names, without ports, at which the console answers besides localhost and IP addresses. Guards against DNS rebinding; ignored with auth.required.",
    ),
    key(
        "shutdown.grace",
        duration(0, 600 * SECOND),
        "10s",
        "How long calls in flight may take to finish at shutdown.",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_variables_are_unique() {
        let mut seen = std::collections::BTreeSet::new();
        for key in KEYS {
            assert!(seen.insert(key.env()), "{} is declared twice", key.path);
            assert!(
                !key.doc.is_empty() && key.doc.ends_with('.'),
                "{}",
                key.path
            );
        }
    }

    /// With UPDATE_DOCS set, the page is written instead of compared.
    #[test]
    fn the_reference_page_is_current() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/configuration.md");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, reference()).expect("written");
        }
        let page = std::fs::read_to_string(path).expect("docs/configuration.md");
        assert!(page == reference(), "run the tests once with UPDATE_DOCS=1");
    }

    #[test]
    fn a_typo_finds_its_key() {
        assert_eq!(nearest("node-id"), Some("node_id"));
        assert_eq!(nearest("listen.clients"), Some("listen.client"));
        assert_eq!(nearest("something.else"), None);
    }
}
