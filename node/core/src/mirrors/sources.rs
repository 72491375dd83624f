//! This node's client for each link's source. A source file is read again as it is used, so that renewed secrets need no restart.

use super::Mirrors;
use crate::local::LocalNode;
use async_trait::async_trait;
use imprint_mirror::{
    Reader, Source, SourceConfig, SourceError, SourceKind, SourcePartition, Token, TokenFetcher,
    TokenSource,
};
pub(super) use imprint_node_base::failure::source::unavailable;
use imprint_node_base::{
    access::rate::{Bucket, Rate},
    config::keys,
    failure::Failure,
    oidc::client_credentials::TokenRequest,
    support::text_file,
};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::{LinkSpec, MirrorRecord, SourceRecord, refused},
};
use imprint_proto::v1::link_source::Kind;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

const READ_FILE_EVERY: Duration = Duration::from_secs(5);
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The cached clients, by link name.
#[derive(Default)]
pub(super) struct Sources(Mutex<BTreeMap<String, Cached>>);

#[derive(Clone)]
struct Cached {
    record: SourceRecord,
    read_at: Instant,
    client: Arc<SourceClient>,
}

pub(super) struct SourceClient {
    config: SourceConfig,
    pub source: Arc<dyn Source>,
    fetched: Mutex<Bucket>,
    pub erasures: super::erasures::Cache,
}

impl SourceClient {
    pub fn kind(&self) -> SourceKind {
        self.config.kind()
    }

    pub fn reader(
        &self,
        spec: &LinkSpec,
        mirror: &MirrorRecord,
        topic: &str,
        index: u32,
    ) -> Box<dyn Reader> {
        self.source.reader(SourcePartition {
            cluster_id: spec.cluster_id.clone(),
            topic: topic.to_owned(),
            topic_id: mirror.source_id.clone(),
            index,
        })
    }

    /// Counts fetched bytes, and returns how long to wait before the next fetch.
    pub fn throttle(&self, spec: &LinkSpec, bytes: u64) -> Option<Duration> {
        let per_second = Some(spec.bytes_per_second).filter(|rate| *rate > 0)?;
        let (rate, now, mut fetched) = (
            Rate {
                per_second,
                burst: per_second,
            },
            Instant::now(),
            self.fetched.lock(),
        );
        fetched.charge(bytes, rate, now);
        fetched.delay(rate, now)
    }
}

fn read_text(path: &Path) -> io::Result<String> {
    text_file::read(std::fs::File::open(path)?, MAX_FILE_BYTES)
}

struct Tokens(Arc<LocalNode>);

impl Tokens {
    async fn get(&self, source: TokenSource) -> Result<Token, String> {
        let message = |failure: Failure| failure.message;
        match source {
            TokenSource::File(path) => {
                let directory = self.0.settings.get(keys::MIRROR_SOURCES_DIR);
                let path = PathBuf::from(directory.unwrap_or_default()).join(path);
                let text = self.0.compute(u64::MAX, move || read_text(&path)).await;
                // The error leaves out the path, which could be a token that was put there by mistake.
                let value = text
                    .map_err(message)?
                    .map_err(|error| format!("can't read token_file: {error}"))?;
                Ok(Token {
                    value,
                    lifetime: None,
                })
            }
            TokenSource::Provider(credentials) => {
                let request = self.0.compute(u64::MAX, || TokenRequest::new(credentials));
                request.await.map_err(message)??.send().await
            }
        }
    }
}

#[async_trait]
impl TokenFetcher for Tokens {
    async fn fetch(&self, source: &TokenSource) -> Result<Token, SourceError> {
        let (token, node) = (self.get(source.clone()).await, self.0.node_id());
        token.map_err(|problem| SourceError(format!("node {node}: {problem}")))
    }
}

impl Sources {
    pub fn retain(&self, state: &ControllerState) {
        self.0
            .lock()
            .retain(|link, _| state.sections.mirrors.links.contains_key(link));
    }
}

impl Mirrors {
    /// Returns the same client for as long as the link's source and its file stay the same.
    pub(super) async fn client_of(
        &self,
        link: &str,
        record: &SourceRecord,
    ) -> Result<Arc<SourceClient>, Failure> {
        let cached = || {
            self.sources
                .0
                .lock()
                .get(link)
                .filter(|cached| cached.record == *record)
                .cloned()
        };
        if let Some(cached) = cached()
            .filter(|cached| record.file.is_empty() || cached.read_at.elapsed() < READ_FILE_EVERY)
        {
            return Ok(cached.client);
        }
        let config = self.config_of(record).await?;
        let client = match cached().filter(|cached| cached.client.config == config) {
            Some(cached) => cached.client,
            None => self.connect(config)?,
        };
        let cached = Cached {
            record: record.clone(),
            read_at: Instant::now(),
            client: Arc::clone(&client),
        };
        self.sources.0.lock().insert(link.to_owned(), cached);
        Ok(client)
    }

    /// An uncached client, for a source that no link has yet.
    pub(super) async fn new_client(
        &self,
        record: &SourceRecord,
    ) -> Result<Arc<SourceClient>, Failure> {
        self.connect(self.config_of(record).await?)
    }

    fn connect(&self, config: SourceConfig) -> Result<Arc<SourceClient>, Failure> {
        let seams = self
            .seams
            .get()
            .ok_or_else(|| unavailable("this core has no network"))?;
        let source = config
            .connect(seams, Arc::new(Tokens(Arc::clone(&self.node))))
            .map_err(|error| Failure::invalid("source", error.0))?;
        Ok(Arc::new(SourceClient {
            config,
            source,
            erasures: Default::default(),
            fetched: Mutex::default(),
        }))
    }

    async fn config_of(&self, record: &SourceRecord) -> Result<SourceConfig, Failure> {
        let config = match record.to_wire().kind {
            Some(Kind::Kafka(servers)) => {
                SourceConfig::open(SourceKind::Kafka, &servers).map_err(|error| error.0)
            }
            Some(Kind::Imprint(servers)) => {
                SourceConfig::open(SourceKind::Imprint, &servers).map_err(|error| error.0)
            }
            _ => self.read_source_file(&record.file).await?,
        };
        let config = config.map_err(|problem| Failure::invalid("source", problem))?;
        if config.has_credentials() && !self.node.is_closed() && !record.allow_open {
            return Err(refused(
                "the source needs a login, but anyone could read its copy here: set auth.required, or pass --allow-open",
            ));
        }
        Ok(config)
    }

    async fn read_source_file(&self, name: &str) -> Result<Result<SourceConfig, String>, Failure> {
        let node = self.node.node_id();
        let Some(directory) = self
            .node
            .settings
            .get(keys::MIRROR_SOURCES_DIR)
            .map(PathBuf::from)
        else {
            return Ok(Err(format!("node {node} has no mirror.sources_dir")));
        };
        let file = format!("{}.toml", name.strip_suffix(".toml").unwrap_or(name));
        self.node
            .compute(u64::MAX, move || {
                let read = |path: &str| read_text(&directory.join(path));
                let config = read(&file)
                    .map_err(|error| error.to_string())
                    .and_then(|text| SourceConfig::parse(&text, &read).map_err(|error| error.0));
                config.map_err(|problem| {
                    format!(
                        "{} on node {node}: {problem}",
                        directory.join(&file).display()
                    )
                })
            })
            .await
    }
}
