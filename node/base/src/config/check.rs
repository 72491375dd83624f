//! From what was written to what may be used. Collects every problem instead of stopping at the
//! first; where a value is bad, a default stands in so that the other checks still say something
//! useful, and the result is thrown away by the caller.

use super::{
    ConfigError, DEFAULT_LISTENER, HostPort, Limits, Listener, LogConfig, LogFormat, LogLevel,
    NodeConfig, Origin, RaftConfig, Settings, StorageConfig, Written,
    keys::{self, Key, Kind, Typed},
    written::Text,
};
use crate::support::http_client::{http_url, is_loopback};
use crate::support::units;
use imprint_proto::ids::NodeId;
use std::{fmt::Display, path::PathBuf, sync::Arc};

const CLIENT_PORT: u16 = 7460;
const PEER_PORT: u16 = 7461;
const HTTP_PORT: u16 = 7462;

pub(super) fn check(written: &Written, problems: &mut Vec<ConfigError>) -> NodeConfig {
    let mut reader = Reader {
        written,
        valid: Settings::of(written),
        problems,
    };
    reader.kinds();
    let listeners = reader.listeners();
    let peer = reader.listener("peer", keys::LISTEN_PEER, keys::ADVERTISE_PEER, PEER_PORT);
    let http = reader
        .get(keys::LISTEN_HTTP)
        .unwrap_or_else(|| HostPort::new(listeners[0].listen.host.clone(), HTTP_PORT));
    let seeds = reader.seeds(&peer);
    let is_unset = |key| reader.get::<Option<HostPort>>(key).is_none();
    let defaulted = [
        is_unset(keys::LISTEN_CLIENT).then(|| listeners[0].listen.clone()),
        is_unset(keys::LISTEN_PEER).then(|| peer.listen.clone()),
        (is_unset(keys::LISTEN_CLIENT) && is_unset(keys::LISTEN_HTTP)).then(|| http.clone()),
    ];
    let config = NodeConfig {
        settings: Settings::of(written),
        node_id: NodeId(reader.get(keys::NODE_ID)),
        data_dir: reader.data_dir(),
        seeds,
        listeners,
        peer,
        http,
        defaulted: defaulted.into_iter().flatten().collect(),
        log: reader.log(),
        raft: reader.raft(),
        storage: StorageConfig {
            segment_bytes: reader.get(keys::STORAGE_SEGMENT_BYTES),
            tail_cache_bytes: reader.get(keys::STORAGE_TAIL_CACHE_BYTES),
            retention_check: reader.get(keys::STORAGE_RETENTION_CHECK),
            disk_reserve: reader.get(keys::STORAGE_DISK_RESERVE),
            disk_soft_floor: reader.get(keys::STORAGE_DISK_SOFT_FLOOR),
            disk_hard_floor: reader.get(keys::STORAGE_DISK_HARD_FLOOR),
            slow_sync: reader.get(keys::STORAGE_SLOW_SYNC),
            stuck_sync: reader.get(keys::STORAGE_STUCK_SYNC),
            scrub_bytes_per_second: reader.get(keys::STORAGE_SCRUB_BYTES_PER_SECOND),
            scrub_interval: reader.get(keys::STORAGE_SCRUB_INTERVAL),
            catch_up_bytes_per_second: reader.get(keys::STORAGE_CATCH_UP_BYTES_PER_SECOND),
        },
        limits: reader.limits(),
        max_version: match u32::try_from(reader.get(keys::CLUSTER_MAX_VERSION)) {
            Ok(0) | Err(_) => crate::version::LATEST,
            Ok(version) => version.min(crate::version::LATEST),
        },
        shutdown_grace: reader.get(keys::SHUTDOWN_GRACE),
        forget_groups_after: reader.get(keys::GROUPS_FORGET_AFTER),
    };
    reader.contradictions(&config);
    reader.rack();
    reader.kafka();
    reader.tls();
    reader.users();
    reader.oidc();
    reader.outside_registry();
    reader.bucket_endpoints();
    config
}

/// Checks a value against its key's kind. The error completes a sentence about the value.
fn check_kind(key: &Key, text: &Text) -> Result<(), String> {
    let text = match text {
        Text::One(text) => text,
        Text::Many(_) if key.kind == Kind::AddressList => return Ok(()),
        Text::Many(_) => return Err("is a list where one value is expected".into()),
    };
    let is = |error: &dyn Display| format!("is {error}");
    let (number, range) = match key.kind {
        Kind::Integer { min, max } => {
            let number = text.parse::<u64>().map_err(|_| "is not a whole number")?;
            (number, min..=max)
        }
        Kind::Size { min, max } if text.eq_ignore_ascii_case("none") => (0, min..=max),
        Kind::Size { min, max } => (units::parse_size(text).map_err(|e| is(&e))?, min..=max),
        Kind::Duration { min, max } => {
            let micros = units::parse_duration(text).map_err(|e| is(&e))?.as_micros();
            (u64::try_from(micros).unwrap_or(u64::MAX), min..=max)
        }
        Kind::Address => return text.parse::<HostPort>().map(drop).map_err(|e| is(&e)),
        Kind::Choice(of) if !of.iter().any(|choice| choice.eq_ignore_ascii_case(text)) => {
            return Err("is not a valid choice".into());
        }
        Kind::Choice(_) | Kind::Text | Kind::AddressList => return Ok(()),
    };
    match range.contains(&number) {
        true => Ok(()),
        false => Err("is out of range".into()),
    }
}

/// Checks a value of one of the cluster's keys that a command gives, and returns its canonical form. `none` is no value, where
/// that is the default.
pub fn check_shared(key: &Key, text: &str) -> Result<String, String> {
    const MAX_BYTES: usize = 16 << 10;
    let text = text.trim();
    if text.len() > MAX_BYTES {
        return Err(format!("has {} bytes; allowed: {MAX_BYTES}", text.len()));
    }
    if key.default.is_empty() && (text.is_empty() || text.eq_ignore_ascii_case("none")) {
        return Ok(String::new());
    }
    let checked = check_kind(key, &Text::One(text.to_owned()));
    checked.map_err(|problem| format!("{text:?} {problem}; allowed: {}", key.range()))?;
    check_names(key.path, text).map_err(|problem| format!("{text:?} {problem}"))?;
    Ok(key.canonical(text))
}

/// The lists of users and addresses. Kafka's `super.users` syntax would be one name that nobody has.
fn check_names(path: &str, list: &str) -> Result<(), String> {
    let is_kafkas = |name: &str| name.contains(';') || name.starts_with("User:");
    if path == keys::AUTH_ADMINS.path && keys::items(list).any(is_kafkas) {
        let names = list.replace("User:", "").replace(';', ",");
        return Err(format!(
            "has Kafka's super.users syntax: write user names with commas between, as in {names:?}"
        ));
    }
    let is_unmatchable = |name: &str| name.matches('*').count() > 1 || name.starts_with("oidc:");
    if path == keys::AUTH_OIDC_USERS.path && keys::items(list).any(is_unmatchable) {
        return Err("needs the claim's values without oidc:, each with at most one *".to_owned());
    }
    super::connection_limits::check(path, list)
}

struct Reader<'a> {
    written: &'a Written,
    /// What was written, less the values that do not fit their key's kind.
    valid: Settings,
    problems: &'a mut Vec<ConfigError>,
}

impl Reader<'_> {
    fn get<T>(&self, key: Typed<T>) -> T {
        self.valid.get(key)
    }

    fn refuse(&mut self, path: &str, problem: impl Into<String>) {
        let (key, entry) = (keys::find(path), self.written.entries.get(path));
        let value = match entry.map(|entry| &entry.text) {
            Some(Text::One(text)) => super::without_credentials(text),
            Some(Text::Many(items)) => items.join(","),
            None => key.map_or("", |key| key.default).to_owned(),
        };
        self.problems.push(ConfigError::Value {
            key: path.to_string(),
            value,
            allowed: key.map(Key::range).unwrap_or_default(),
            problem: problem.into(),
            origin: entry.map_or(Origin::Default, |entry| entry.origin.clone()),
        });
    }

    /// Checks every written value against its key's kind, which [`Settings`] relies on.
    fn kinds(&mut self) {
        for key in keys::KEYS {
            if let Some(entry) = self.written.entries.get(key.path)
                && let Err(problem) = check_kind(key, &entry.text)
            {
                self.refuse(key.path, problem);
                Arc::make_mut(&mut self.valid.entries).remove(key.path);
            }
        }
    }

    /// Incomplete TLS settings must not leave the node in plaintext.
    fn tls(&mut self) {
        let settings = Settings::of(self.written);
        let asks_for_tls = |key: &&str| {
            key.starts_with("tls.") && settings.text(key).is_some() && !settings.is(key, "off")
        };
        let Some(asking) = keys::KEYS.iter().map(|key| key.path).find(asks_for_tls) else {
            return;
        };
        self.require(keys::TLS_CERT, asking);
        self.require(keys::TLS_KEY, asking);
        if self.get(keys::TLS_PEER_CA).is_none() {
            self.require(keys::TLS_CA, asking);
        } else {
            self.require_with(keys::TLS_CA, keys::TLS_CRL);
        }
        self.require_with(keys::TLS_PEER_KEY, keys::TLS_PEER_CERT);
        self.require_with(keys::TLS_PEER_CERT, keys::TLS_PEER_KEY);
    }

    fn oidc(&mut self) {
        let (issuer, key_set) = (keys::AUTH_OIDC_ISSUER, keys::AUTH_OIDC_JWKS_URL);
        let key_file = keys::AUTH_OIDC_JWKS_FILE;
        self.require_with(keys::AUTH_OIDC_AUDIENCE, issuer);
        let others = [
            keys::AUTH_OIDC_AUDIENCE,
            key_set,
            key_file,
            keys::AUTH_OIDC_CA,
            keys::AUTH_OIDC_BEARER_FILE,
        ];
        if let Some(asking) = others.into_iter().find(|key| self.get(*key).is_some()) {
            self.require(issuer, asking.path);
        }
        let is_safe = |url: reqwest::Url| url.scheme() == "https" || is_loopback(&url);
        match (self.get(issuer), self.get(key_set)) {
            (_, Some(_)) if self.get(key_file).is_some() => {
                self.refuse(
                    key_file.path,
                    format!("cannot be set together with {key_set}"),
                );
            }
            (_, None) if self.get(key_file).is_some() => {}
            (_, Some(url)) if http_url(&url).is_none() => {
                self.refuse(key_set.path, "is not an http:// or https:// URL");
            }
            (Some(url), None) if !http_url(&url).is_some_and(is_safe) => {
                let problem = format!(
                    "is not an https:// URL; to fetch keys without TLS, name them in {key_set}"
                );
                self.refuse(issuer.path, problem);
            }
            _ => {}
        }
    }

    fn outside_registry(&mut self) {
        let (key, credentials) = (
            keys::CONSOLE_REGISTRY_URL,
            keys::CONSOLE_REGISTRY_CREDENTIALS_FILE,
        );
        self.require_with(key, credentials);
        self.require_with(key, keys::CONSOLE_REGISTRY_CA);
        match self.get(key).map(|url| http_url(&url)) {
            Some(None) => self.refuse(key.path, "is not an http:// or https:// URL"),
            Some(Some(url)) if !url.username().is_empty() || url.password().is_some() => {
                self.refuse(
                    key.path,
                    format!("has credentials; put them into the file of {credentials}"),
                );
            }
            _ => {}
        }
    }

    fn require(&mut self, key: keys::Typed<Option<String>>, since: &str) {
        if self.get(key).is_none() {
            self.refuse(key.path, format!("must be set, since {since} is"));
        }
    }

    fn require_with(
        &mut self,
        key: keys::Typed<Option<String>>,
        other: keys::Typed<Option<String>>,
    ) {
        if self.get(other).is_some() {
            self.require(key, other.path);
        }
    }

    fn users(&mut self) {
        for key in [
            keys::AUTH_ADMINS,
            keys::AUTH_OIDC_USERS,
            keys::LIMITS_USER_CONNECTIONS,
            keys::LIMITS_ADDRESS_CONNECTIONS,
        ] {
            if let Err(problem) = check_names(key.path, &self.get(key).unwrap_or_default()) {
                self.refuse(key.path, problem);
            }
        }
    }

    fn bucket_endpoints(&mut self) {
        for key in [
            keys::TIER_S3_ENDPOINT,
            keys::TIER_AZURE_ENDPOINT,
            keys::TIER_GCS_ENDPOINT,
        ] {
            if let Some(endpoint) = self.get(key) {
                self.bucket_endpoint(key.path, &endpoint);
            }
        }
    }

    fn bucket_endpoint(&mut self, path: &'static str, endpoint: &str) {
        let has_token = path == keys::TIER_AZURE_ENDPOINT.path && endpoint.contains('?');
        if has_token || endpoint.contains('@') {
            let file = path.replace("endpoint", "credentials_file");
            self.refuse(
                path,
                format!("has a user, password or token; those belong in {file}"),
            );
            if let Some(ConfigError::Value { value, .. }) = self.problems.last_mut() {
                "(hidden)".clone_into(value);
            }
        } else if http_url(endpoint).is_none() {
            self.refuse(path, "is not an http:// or https:// URL");
        }
    }

    fn kafka(&mut self) {
        let text = self.get(keys::KAFKA_LISTENERS).unwrap_or_default();
        if let Err(problem) = super::kafka_listeners(&text) {
            self.refuse(keys::KAFKA_LISTENERS.path, problem);
        }
    }

    fn rack(&mut self) {
        if let Some(rack) = self.get(keys::RACK)
            && (rack.len() > 255 || rack.contains(char::is_control))
        {
            self.refuse(
                keys::RACK.path,
                "must be at most 255 bytes without control characters",
            );
        }
    }

    fn data_dir(&mut self) -> PathBuf {
        let text = self.get(keys::DATA_DIR).unwrap_or_default();
        if text.is_empty() {
            self.refuse(keys::DATA_DIR.path, "is empty");
        }
        PathBuf::from(text)
    }

    /// Listen and advertise of one purpose, with the defaults that `keys` documents.
    fn listener(
        &mut self,
        name: &str,
        listen: Typed<Option<HostPort>>,
        advertise: Typed<Option<HostPort>>,
        port: u16,
    ) -> Listener {
        let advertised = self.get(advertise);
        let listening = self.get(listen).unwrap_or_else(|| match &advertised {
            Some(address) => address.default_listen(port),
            None => HostPort::new("127.0.0.1", port),
        });
        if let Some(address) = &advertised {
            if address.is_wildcard() {
                self.refuse(
                    advertise.path,
                    "is a wildcard, which cannot be connected to",
                );
            } else if address.port == 0 {
                self.refuse(advertise.path, "has port 0, which cannot be connected to");
            }
        } else if listening.is_wildcard() {
            let problem = format!("must be set, since {listen} is the wildcard {listening}");
            self.refuse(advertise.path, problem);
        }
        Listener {
            name: name.to_string(),
            advertise: advertised.unwrap_or_else(|| listening.clone()),
            listen: listening,
        }
    }

    fn listeners(&mut self) -> Vec<Listener> {
        let first = self.listener(
            DEFAULT_LISTENER,
            keys::LISTEN_CLIENT,
            keys::ADVERTISE_CLIENT,
            CLIENT_PORT,
        );
        let mut listeners = vec![first];
        for written in &self.written.listeners {
            let mut refuse = |field: &str, value: &str, problem: String, allowed: &str| {
                self.problems.push(ConfigError::Value {
                    key: format!("listener.{field}"),
                    value: value.to_string(),
                    allowed: allowed.to_string(),
                    problem,
                    origin: written.origin.clone(),
                });
            };
            let name = written.name.as_str();
            let plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
            if name.is_empty() || !name.chars().all(plain) {
                let problem = "is not a listener name".to_string();
                refuse("name", name, problem, "letters, digits, '-' and '_'");
            }
            if listeners.iter().any(|l| l.name == name) {
                let problem = "names two listeners".to_string();
                refuse(
                    "name",
                    name,
                    problem,
                    "each name once, \"default\" is taken",
                );
            }
            let mut parse = |field: &str, text: &str| -> HostPort {
                let fallback = HostPort::new("127.0.0.1", 0);
                match text.parse::<HostPort>() {
                    Ok(a) if field == "advertise" && (a.is_wildcard() || a.port == 0) => {
                        let problem = "is an address that cannot be connected to".to_string();
                        refuse(
                            field,
                            text,
                            problem,
                            "host:port, neither 0.0.0.0 nor port 0",
                        );
                        a
                    }
                    Ok(address) => address,
                    Err(error) => {
                        refuse(field, text, format!("is {error}"), "host:port");
                        fallback
                    }
                }
            };
            listeners.push(Listener {
                name: name.to_string(),
                listen: parse("listen", &written.listen),
                advertise: parse("advertise", &written.advertise),
            });
        }
        listeners
    }

    fn seeds(&mut self, peer: &Listener) -> Vec<HostPort> {
        let items = self.get(keys::SEEDS);
        if items.is_empty() {
            return vec![peer.advertise.clone()];
        }
        let mut seeds: Vec<HostPort> = Vec::new();
        for item in items {
            match item.parse::<HostPort>() {
                Ok(seed) if seed.is_wildcard() || seed.port == 0 => {
                    self.refuse(
                        keys::SEEDS.path,
                        format!("has {item:?}, which cannot be connected to"),
                    );
                }
                Ok(seed) if seeds.contains(&seed) => {
                    self.refuse(keys::SEEDS.path, format!("has {item:?} twice"));
                }
                Ok(seed) => seeds.push(seed),
                Err(error) => {
                    self.refuse(keys::SEEDS.path, format!("has {item:?}, which is {error}"))
                }
            }
        }
        seeds
    }

    fn log(&mut self) -> LogConfig {
        let format = match self.get(keys::LOG_FORMAT).as_deref() {
            Some("json") => LogFormat::Json,
            _ => LogFormat::Text,
        };
        let level = self.get(keys::LOG_LEVEL).unwrap_or_default();
        if let Err(error) =
            tracing_subscriber::EnvFilter::try_new(LogLevel::parse(&level).directives)
        {
            self.refuse(keys::LOG_LEVEL.path, format!("is not a level: {error}"));
        }
        LogConfig { format, level }
    }

    fn raft(&self) -> RaftConfig {
        RaftConfig {
            heartbeat_interval: self.get(keys::RAFT_HEARTBEAT_INTERVAL),
            election_timeout_min: self.get(keys::RAFT_ELECTION_TIMEOUT_MIN),
            election_timeout_max: self.get(keys::RAFT_ELECTION_TIMEOUT_MAX),
            ping_interval: self.get(keys::PEER_PING_INTERVAL),
        }
    }

    fn limits(&self) -> Limits {
        let count = |key: Typed<u64>| usize::try_from(self.get(key)).unwrap_or(usize::MAX);
        Limits {
            max_batch_bytes: self.get(keys::LIMITS_MAX_BATCH_BYTES),
            max_poll_bytes: self.get(keys::LIMITS_MAX_POLL_BYTES),
            default_poll_bytes: self.get(keys::LIMITS_DEFAULT_POLL_BYTES),
            max_wait: self.get(keys::LIMITS_MAX_WAIT),
            default_deadline: self.get(keys::LIMITS_DEFAULT_DEADLINE),
            max_deadline: self.get(keys::LIMITS_MAX_DEADLINE),
            node_bytes: self.get(keys::LIMITS_NODE_BYTES),
            partition_bytes: self.get(keys::LIMITS_PARTITION_BYTES),
            connection_bytes: self.get(keys::LIMITS_CONNECTION_BYTES),
            stream_window: self.get(keys::LIMITS_STREAM_WINDOW),
            read_bytes: self.get(keys::LIMITS_READ_BYTES),
            max_connections: count(keys::LIMITS_MAX_CONNECTIONS),
            max_streams: u32::try_from(self.get(keys::LIMITS_MAX_STREAMS)).unwrap_or(u32::MAX),
            max_calls: count(keys::LIMITS_MAX_CALLS),
            send_streams: count(keys::LIMITS_SEND_STREAMS),
            read_streams: count(keys::LIMITS_READ_STREAMS),
            slow_reader: self.get(keys::LIMITS_SLOW_READER),
        }
    }

    /// Values that are fine alone and not together.
    fn contradictions(&mut self, config: &NodeConfig) {
        let least = crate::version::SERVED_FROM;
        if config.max_version < least {
            let problem = format!(
                "is below {least}, the oldest logical version that this release serves: remove it, or run 0.1.8"
            );
            self.refuse(keys::CLUSTER_MAX_VERSION.path, problem);
        }
        let raft = &config.raft;
        if raft.election_timeout_max <= raft.election_timeout_min {
            let than = units::format_duration(raft.election_timeout_min);
            let problem = format!("is not above raft.election_timeout_min ({than})");
            self.refuse(keys::RAFT_ELECTION_TIMEOUT_MAX.path, problem);
        }
        if raft.election_timeout_min < raft.heartbeat_interval * 2 {
            let than = units::format_duration(raft.heartbeat_interval);
            let problem = format!("is less than twice raft.heartbeat_interval ({than})");
            self.refuse(keys::RAFT_ELECTION_TIMEOUT_MIN.path, problem);
        }
        let limits = &config.limits;
        for (key, other) in [
            (keys::LIMITS_PARTITION_BYTES, keys::LIMITS_MAX_BATCH_BYTES),
            (keys::LIMITS_NODE_BYTES, keys::LIMITS_PARTITION_BYTES),
            (keys::LIMITS_MAX_POLL_BYTES, keys::LIMITS_DEFAULT_POLL_BYTES),
            (keys::LIMITS_READ_BYTES, keys::LIMITS_MAX_POLL_BYTES),
        ] {
            if self.get(key) < self.get(other) {
                let least = units::format_size(self.get(other));
                self.refuse(key.path, format!("is below {other} ({least})"));
            }
        }
        if limits.max_deadline < limits.default_deadline {
            let than = units::format_duration(limits.default_deadline);
            self.refuse(
                keys::LIMITS_MAX_DEADLINE.path,
                format!("is below limits.default_deadline ({than})"),
            );
        }
        self.disk_contradictions(&config.storage);
        self.port_clashes(config);
    }

    fn disk_contradictions(&mut self, storage: &StorageConfig) {
        if let (Some(soft), Some(hard)) = (storage.disk_soft_floor, storage.disk_hard_floor)
            && soft <= hard
        {
            let than = units::format_size(hard);
            let problem = format!("is not above storage.disk_hard_floor ({than})");
            self.refuse(keys::STORAGE_DISK_SOFT_FLOOR.path, problem);
        }
        if storage.stuck_sync <= storage.slow_sync {
            let than = units::format_duration(storage.slow_sync);
            let problem = format!("is not above storage.slow_sync ({than})");
            self.refuse(keys::STORAGE_STUCK_SYNC.path, problem);
        }
    }

    fn port_clashes(&mut self, config: &NodeConfig) {
        let mut seen: Vec<(&HostPort, &str)> = Vec::new();
        let clients = config
            .listeners
            .iter()
            .map(|l| (&l.listen, l.name.as_str()));
        let others = [
            (&config.peer.listen, "listen.peer"),
            (&config.http, "listen.http"),
        ];
        for (address, purpose) in clients.chain(others) {
            let clash = seen
                .iter()
                .find(|(other, _)| address.port != 0 && *other == address);
            if let Some((_, other)) = clash {
                let other = match *other {
                    DEFAULT_LISTENER => "listen.client",
                    other => other,
                };
                let key = if purpose.starts_with("listen.") {
                    purpose
                } else {
                    "listen.client"
                };
                self.refuse(key, format!("({address}) is also used by {other}"));
            }
            seen.push((address, purpose));
        }
    }
}
