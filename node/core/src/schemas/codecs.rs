//! The schemas with which the console decodes and encodes records: the registry's own, or those of `console.registry_url`.

use super::{Schemas, queue_name};
use imprint_node_base::{
    access::{Resource, Right},
    config::keys,
    failure::{Failure, Reason, Subreason},
    request::CallContext,
    tls::FileSetting,
};
use imprint_node_state::schema_codecs::{Codec, OutsideRegistry};
use imprint_proto::v1;
use parking_lot::Mutex;
use prost::Message;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, timeout_at};

const MAX_CACHE_BYTES: usize = 16 << 20;
const CACHE_TTL: Duration = Duration::from_secs(60);

/// An outside registry's responses to look-ups by id. The cache is emptied when it is full or has expired.
#[derive(Default)]
pub(super) struct ResponseCache(Mutex<Option<CachedResponses>>);

struct CachedResponses {
    expires_at: Instant,
    bytes: usize,
    by_request: BTreeMap<Vec<u8>, v1::GetSchemaResponse>,
}

impl ResponseCache {
    fn with<T>(&self, work: impl FnOnce(&mut CachedResponses) -> T) -> T {
        let mut cached = self.0.lock();
        cached
            .take_if(|cached| cached.bytes > MAX_CACHE_BYTES || cached.expires_at < Instant::now());
        work(cached.get_or_insert_with(|| CachedResponses {
            expires_at: Instant::now() + CACHE_TTL,
            bytes: 0,
            by_request: BTreeMap::new(),
        }))
    }
}

impl Schemas {
    /// A schema that the caller may read, parsed.
    pub async fn codec(
        &self,
        request: v1::GetSchemaRequest,
        context: &CallContext,
    ) -> Result<Codec, Failure> {
        let response = match self.node.settings.get(keys::CONSOLE_REGISTRY_URL) {
            Some(url) => Box::pin(self.get_outside(&url, request, context)).await?,
            None => Box::pin(self.get(request, context)).await?,
        };
        let name = queue_name(response.schema.as_ref().map_or(0, |schema| schema.id));
        self.parse(&name, response.encoded_len(), context, move || {
            Codec::parse(&response)
        })
        .await?
    }

    /// The node logs in to the outside registry as itself, so the caller's rights on the subjects are checked here.
    async fn get_outside(
        &self,
        url: &str,
        mut request: v1::GetSchemaRequest,
        context: &CallContext,
    ) -> Result<v1::GetSchemaResponse, Failure> {
        if !request.subject.is_empty() {
            // The other registry would resolve a context, which the rights do not see.
            imprint_node_state::schemas::check_subject(&request.subject)?;
            self.node.access.check(
                context,
                &[(Right::Read, Resource::Subject(&request.subject))],
            )?;
            return self.fetch(url, &request, context).await;
        }
        request.uses = !self
            .node
            .access
            .may(context, Right::Admin, Resource::Everything);
        let key = request.encode_to_vec();
        let response = match self
            .outside_cache
            .with(|cached| cached.by_request.get(&key).cloned())
        {
            Some(response) => response,
            None => {
                let response = self.fetch(url, &request, context).await?;
                self.outside_cache.with(|cached| {
                    cached.bytes += 256 + response.encoded_len();
                    cached.by_request.insert(key, response.clone());
                });
                response
            }
        };
        match !request.uses
            || response
                .uses
                .iter()
                .any(|one| self.may_read(context)(&one.subject))
        {
            true => Ok(response),
            false => Err(Subreason::PermissionDenied.failure(
                "the schema needs the read or write right on the topic of one of its subjects",
            )),
        }
    }

    async fn fetch(
        &self,
        url: &str,
        request: &v1::GetSchemaRequest,
        context: &CallContext,
    ) -> Result<v1::GetSchemaResponse, Failure> {
        let read = async |key| match (FileSetting::of(&self.node.settings, key), self.node.io()) {
            (Some(file), Some(io)) => file.read(io).await.map(Some).map_err(Failure::internal),
            _ => Ok(None),
        };
        let (ca, credentials) = (
            read(keys::CONSOLE_REGISTRY_CA).await?,
            read(keys::CONSOLE_REGISTRY_CREDENTIALS_FILE).await?,
        );
        let url = url.to_owned();
        let registry = self
            .node
            .compute(u64::MAX, move || {
                OutsideRegistry::new(&url, ca.as_deref(), credentials.as_deref())
            })
            .await??;
        let late = |_| {
            Failure::new(
                Reason::DeadlineExceeded,
                "the registry of console.registry_url did not answer in time",
            )
        };
        timeout_at(context.deadline, registry.get(request))
            .await
            .map_err(late)?
    }
}
