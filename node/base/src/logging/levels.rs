//! Changes log levels while the process runs.

use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::OnceLock};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::{EnvFilter, Registry, reload};

/// Stands for every target that has no level of its own.
pub const ROOT: &str = "root";
/// The targets whose level can change. The audit log's cannot.
pub const LOGGERS: [&str; 5] = [
    "imprint_mirror",
    "imprint_node",
    "imprint_raft",
    "openraft",
    ROOT,
];

/// By logger; `None` is the configured level.
type Overrides = BTreeMap<&'static str, Option<LevelFilter>>;

/// One for the process, like the subscriber.
pub(super) static LEVELS: OnceLock<Levels> = OnceLock::new();

/// `None` if the subscriber is another program's.
pub fn of_process() -> Option<&'static Levels> {
    LEVELS.get()
}

pub struct Levels {
    configured: String,
    overrides: Mutex<Overrides>,
    filter: reload::Handle<EnvFilter, Registry>,
}

impl Levels {
    /// Also returns the layer that filters by these levels.
    pub(super) fn new(configured: String) -> (Self, reload::Layer<EnvFilter, Registry>) {
        let (layer, filter) = reload::Layer::new(parse(&configured));
        (
            Self {
                configured,
                overrides: Mutex::default(),
                filter,
            },
            layer,
        )
    }

    pub fn get(&self, logger: &str) -> LevelFilter {
        let directives = self.directives(&self.overrides.lock());
        let own = |logger: &str| {
            directives.rsplit(',').find_map(|item| {
                let (target, level) = item.split_once('=').unwrap_or((ROOT, item));
                level
                    .parse::<LevelFilter>()
                    .ok()
                    .filter(|_| target == logger)
            })
        };
        own(logger)
            .or_else(|| own(ROOT))
            .unwrap_or(LevelFilter::OFF)
    }

    pub fn change(&self, changes: Overrides) -> Result<(), reload::Error> {
        let mut overrides = self.overrides.lock();
        overrides.extend(changes);
        self.filter.reload(parse(&self.directives(&overrides)))
    }

    /// Of two directives for one target, the later counts.
    fn directives(&self, overrides: &Overrides) -> String {
        let added = overrides.iter().filter_map(|(logger, level)| {
            level.map(|level| match *logger {
                ROOT => format!(",{level}"),
                target => format!(",{target}={level}"),
            })
        });
        [self.configured.clone()].into_iter().chain(added).collect()
    }
}

/// The directives were checked with the configuration. Should they not parse, "info" is better than silence.
fn parse(directives: &str) -> EnvFilter {
    EnvFilter::try_new(directives).unwrap_or_else(|_| EnvFilter::new("info"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::{Level, enabled};
    use tracing_subscriber::layer::SubscriberExt;

    #[test]
    fn a_change_takes_effect_and_spares_the_audit_log() {
        let (levels, filter) = Levels::new("info,audit=info".to_owned());
        let _default = tracing::subscriber::set_default(Registry::default().with(filter));
        let changes = [
            (ROOT, Some(LevelFilter::ERROR)),
            ("imprint_raft", Some(LevelFilter::DEBUG)),
        ];
        levels.change(changes.into()).unwrap();
        assert!(enabled!(target: "imprint_raft::rpc", Level::DEBUG));
        assert!(enabled!(target: "audit", Level::INFO));
        assert!(!enabled!(target: "imprint_node", Level::WARN));
        assert_eq!(levels.get("imprint_raft"), LevelFilter::DEBUG);
        levels.change([("imprint_raft", None)].into()).unwrap();
        assert_eq!(levels.get("imprint_raft"), LevelFilter::ERROR);
    }
}
