//! Data directories that an earlier version left, and what must be in them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use imprint_client::v1;

use crate::cluster::Cluster;
use crate::disk;
use crate::ledger::Ledger;
use crate::tamper::{copy_dir, set_len};

pub mod assigned;
pub mod bindings;
pub mod clients;
pub mod compacted;
mod compressed;
pub mod configs;
pub mod consumer_protocol;
pub mod dead_letters;
pub mod delays;
pub mod expired;
pub mod kafka_group;
pub mod kafka_parity;
pub mod kafka_records;
pub mod mirrored;
pub mod moved;
pub mod ordered;
pub mod packed;
pub mod placement;
pub mod producers;
pub mod queues;
pub mod recreated;
pub mod restored;
pub mod restored_topic;
pub mod returned;
pub mod rights;
pub mod safeguards;
pub mod schemas;
pub mod standby;
pub mod tiered;
pub mod transactions;
pub mod users;

/// The topic in every fixture.
pub const TOPIC: &str = "kept";
/// Who sent what was there before, in a ledger.
const EARLIER: u64 = 0;

/// What a fixture holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expected {
    /// First kept offset.
    pub start: u64,
    /// Payload by offset.
    pub messages: BTreeMap<u64, String>,
}

impl Expected {
    /// What was acknowledged from `start` on.
    pub fn of(ledger: &Ledger, start: u64) -> Self {
        let kept = ledger.by_offset().range(start..);
        Expected {
            start,
            messages: kept.map(|(offset, text)| (*offset, text.clone())).collect(),
        }
    }

    /// Writes `expected.json` into the fixture.
    pub fn write(&self, fixture: &Path) {
        let messages: serde_json::Map<String, serde_json::Value> = self
            .messages
            .iter()
            .map(|(offset, text)| (offset.to_string(), text.as_str().into()))
            .collect();
        let json = serde_json::json!({ "start": self.start, "messages": messages });
        let text = serde_json::to_string_pretty(&json).expect("plain values");
        fs::write(fixture.join("expected.json"), text + "\n").expect("a writable directory");
    }

    /// Reads `expected.json` of a fixture.
    pub fn read(fixture: &Path) -> Self {
        let text = fs::read_to_string(fixture.join("expected.json")).expect("it has one");
        let json: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        let messages = json["messages"].as_object().expect("messages by offset");
        let message = |(offset, text): (&String, &serde_json::Value)| {
            let text = text.as_str().expect("a payload");
            (offset.parse().expect("an offset"), text.to_owned())
        };
        Expected {
            start: json["start"].as_u64().expect("an offset"),
            messages: messages.iter().map(message).collect(),
        }
    }

    /// Puts what was there before into a ledger.
    pub fn add_to(&self, ledger: &mut Ledger) {
        for (offset, text) in &self.messages {
            ledger.sent(EARLIER, text);
            ledger.acknowledged(*offset, text);
        }
        if self.start > 0 {
            ledger.allow_trims();
        }
    }
}

/// The data fixtures in the repository, in order.
pub fn all() -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    let entries = fs::read_dir(dir).expect("the fixtures are in the repository");
    let mut found: Vec<PathBuf> = entries
        .filter_map(|entry| entry.ok().map(|entry| entry.path()))
        .filter(|path| name_of(path).starts_with("data-"))
        .collect();
    found.sort();
    found
}

/// Copies a stopped node's directory, without the files that a start makes anew.
pub fn copy_data_dir(from: &Path, data_dir: &Path) {
    copy_dir(from, data_dir);
    for name in ["meta", "quarantine"] {
        let dir = data_dir.join(name);
        if dir.exists() {
            fs::remove_dir_all(dir).expect("a copy of ours");
        }
    }
    for name in ["lock", "reserve", "expiry-time"] {
        let _ = fs::remove_file(data_dir.join(name));
    }
    // Without a power loss the segments have all that is in the write-ahead log, which has a fixture of its own. Its headers stay.
    for path in ["state/a.wal", "state/b.wal"].map(|name| data_dir.join(name)) {
        if path.exists() {
            set_len(&path, 28);
        }
    }
    for entry in fs::read_dir(data_dir.join("groups")).expect("a data directory") {
        let name = entry.expect("a readable directory").file_name();
        let group = name.to_string_lossy().parse().expect("a Raft group id");
        for segment in disk::segments(data_dir, group).expect("sound segments") {
            set_len(&segment.path, segment.end());
        }
    }
}

fn name_of(fixture: &Path) -> &str {
    let name = fixture.file_name().and_then(|name| name.to_str());
    name.expect("a plain name")
}

/// What a cluster holds. Each has all of the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contents {
    Version1,
    Version2,
    Version3,
    /// Written during the development of 0.1.4.
    EarlyVersion4,
    Version4,
    Version5,
    Version6,
}

impl Contents {
    pub const LATEST: Self = Self::Version6;

    pub fn of(fixture: &Path) -> Self {
        match name_of(fixture) {
            "data-v1" => Self::Version1,
            "data-v2" => Self::Version2,
            "data-v3" => Self::Version3,
            "data-v4" => Self::EarlyVersion4,
            "data-v4-0.1.4" => Self::Version4,
            "data-v5" | "data-v5-0.1.5" => Self::Version5,
            other => panic!("the contents of {other} are unknown"),
        }
    }
}

/// Stores the state of every feature but [`moved`] and [`mirrored`], whose pending member and lost source keep a cluster from being healthy.
/// Returns [`TOPIC`], which
/// is empty. Needs an empty cluster with Kafka listeners and [`producers::LIMIT`]. It writes at least version 4.
pub async fn write_features(cluster: &mut Cluster, contents: Contents) -> v1::Topic {
    restored::write(cluster).await;
    // Before a node restarts with other settings.
    producers::write(cluster).await;
    recreated::write(cluster).await;
    placement::write(cluster).await;
    let topic = cluster.create_topic(TOPIC, &[("segment_ms", "1s")]).await;
    clients::write(cluster).await;
    kafka_group::write(cluster).await;
    expired::write(cluster).await;
    kafka_records::write(cluster).await;
    packed::write(cluster).await;
    configs::write(cluster).await;
    configs::set(cluster, configs::OF_BROKER);
    consumer_protocol::write(cluster).await;
    queues::write(cluster).await;
    dead_letters::write(cluster).await;
    if contents >= Contents::Version5 {
        safeguards::write(cluster).await;
        schemas::write(cluster);
    }
    assigned::write(cluster).await;
    assigned::pin_again(cluster);
    compacted::write(cluster).await;
    transactions::write(cluster).await;
    restored_topic::write(cluster);
    tiered::write(cluster).await;
    tiered::change_prefix(cluster).await;
    if contents >= Contents::Version5 {
        compressed::write(cluster).await;
        tiered::fail_to_move(cluster);
    }
    if contents >= Contents::Version6 {
        kafka_parity::create_topic(cluster);
        kafka_parity::write(cluster).await;
    }
    users::write(cluster).await;
    bindings::write(cluster).await;
    rights::write(cluster);
    topic
}

/// Checks what [`write_features`] stored, except for [`clients`] and [`users`]. It changes some of it, so it passes only once.
pub async fn check_features(cluster: &Cluster, contents: Contents) {
    if contents >= Contents::Version6 {
        kafka_parity::check(cluster).await;
    }
    if contents >= Contents::Version3 {
        expired::check(cluster).await;
        kafka_records::check(cluster).await;
        transactions::check(cluster).await;
        kafka_group::check(cluster).await;
        placement::check(cluster).await;
        restored::check(cluster).await;
    }
    if contents >= Contents::EarlyVersion4 {
        producers::check(cluster).await;
        recreated::check(cluster).await;
        packed::check(cluster).await;
        configs::check(cluster).await;
        consumer_protocol::check(cluster).await;
        queues::check(cluster).await;
        bindings::check(cluster).await;
        assigned::check(cluster).await;
        compacted::check(cluster);
        restored_topic::check(cluster);
        tiered::check(cluster);
    }
    if contents >= Contents::Version4 {
        configs::expect(cluster, configs::OF_BROKER).await;
        dead_letters::check(cluster).await;
        tiered::check_prefix(cluster).await;
        rights::check(cluster).await;
    }
    if contents >= Contents::Version5 {
        safeguards::check(cluster).await;
        // No id is used again. From logical version 9, ids skip ahead after the fixture's link.
        assert!(matches!(schemas::check(cluster), 5 | 1_000_005..));
        compressed::check(cluster).await;
        tiered::check_failed_move(cluster).await;
        tiered::check_claims(cluster).await;
    }
}
