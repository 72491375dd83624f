//! What a seed of `--crossed` switches on.

use crate::world::{Millis, Rng};

/// The shortest that the settings allow.
pub const FORGET_AFTER: Millis = 60_000;

#[derive(Debug, Clone, Copy)]
pub struct Switches {
    pub nodes: u64,
    /// The clients' pauses are this many times as long.
    pub slowness: u64,
    pub kafka: bool,
    /// A second topic is compacted.
    pub compaction: bool,
    /// The first topic is tiered.
    pub bucket: bool,
    /// Of a third topic.
    pub retention: Option<Millis>,
    pub queue: bool,
    pub groups: bool,
    pub schemas: bool,
    /// Topics are created, and deleted under their clients.
    pub passing_topics: bool,
    /// A second cluster mirrors the topics that last.
    pub link: bool,
    /// A new node takes the place of another.
    pub members: bool,
    /// Producers are evicted, and groups and transactional ids expire in a long pause.
    pub forgetting: bool,
    pub snapshot_after_entries: Option<u64>,
}

impl Switches {
    pub fn draw(rng: &Rng) -> Self {
        Self {
            nodes: rng.pick(&[1, 1, 1, 1, 3]),
            slowness: rng.pick(&[2, 3, 6]),
            kafka: !rng.one_in(3),
            compaction: rng.one_in(2),
            bucket: rng.one_in(3),
            retention: rng.one_in(4).then(|| rng.within(1000..4000)),
            queue: rng.one_in(4),
            groups: rng.one_in(3),
            schemas: rng.one_in(4),
            passing_topics: rng.one_in(3),
            link: rng.one_in(4),
            members: rng.one_in(8),
            forgetting: rng.one_in(20),
            snapshot_after_entries: rng.one_in(4).then(|| rng.within(10..60)),
        }
    }

    pub fn node_settings(&self) -> Vec<(&'static str, String)> {
        let mut settings = vec![("tier.timeout", "2s".to_owned())];
        if self.forgetting {
            let keys = ["groups.forget_after", "transactions.forget_after"];
            settings.extend(keys.map(|key| (key, format!("{FORGET_AFTER}ms"))));
            settings.push(("limits.max_producers", "4".to_owned()));
        }
        settings
    }
}
