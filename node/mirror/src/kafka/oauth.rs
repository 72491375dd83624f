//! The tokens for OAUTHBEARER (RFC 7628). All connections to a source share one, which is renewed when a login needs it.

use super::connection::failed;
use crate::source::SourceError;
use async_trait::async_trait;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::Instant};

pub(crate) const OAUTHBEARER: &str = "OAUTHBEARER";
const MAX_TOKEN_BYTES: usize = 64 << 10;
/// The least time between two requests to a provider, however many logins fail.
const PAUSE: Duration = Duration::from_secs(5);
/// A login waits this long for a new token while the old one is valid.
const EARLY_RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Assumed if the provider names no lifetime.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(300);

#[derive(Clone, PartialEq, Eq)]
pub enum TokenSource {
    /// The path of a file that another program keeps current.
    File(String),
    Provider(ClientCredentials),
}

/// The parameters of the client credentials grant (RFC 6749, section 4.4).
#[derive(Clone, PartialEq, Eq)]
pub struct ClientCredentials {
    pub url: String,
    /// The provider's CA certificates, as PEM.
    pub ca: Option<String>,
    pub id: String,
    pub secret: String,
    pub scope: Option<String>,
    pub audience: Option<String>,
}

pub struct Token {
    pub value: String,
    pub lifetime: Option<Duration>,
}

/// The node's access to files and HTTP. No error may quote a secret.
#[async_trait]
pub trait TokenFetcher: Send + Sync {
    async fn fetch(&self, source: &TokenSource) -> Result<Token, SourceError>;
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct OAuth {
    pub source: TokenSource,
    /// SASL extensions (KIP-342), without control characters.
    pub extensions: BTreeMap<String, String>,
}

pub(crate) struct Bearer {
    config: OAuth,
    fetcher: Arc<dyn TokenFetcher>,
    /// Held during a request to the provider.
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    token: Option<CachedToken>,
    /// When the last request to the provider ended, and its result.
    last: Option<(Instant, Result<String, SourceError>)>,
}

struct CachedToken {
    value: String,
    asked: Instant,
    lifetime: Duration,
}

impl Cache {
    /// The token, if it has used less than this share of its lifetime.
    fn younger_than(&self, percent: u32) -> Option<String> {
        let token = self.token.as_ref()?;
        (token.asked.elapsed() < token.lifetime / 100 * percent).then(|| token.value.clone())
    }
}

impl Bearer {
    pub fn new(config: OAuth, fetcher: Arc<dyn TokenFetcher>) -> Self {
        Self {
            config,
            fetcher,
            cache: Mutex::default(),
        }
    }

    /// The client's first SASL message.
    pub(super) async fn message(&self) -> Result<String, SourceError> {
        let token = match self.config.source {
            TokenSource::File(_) => self.fetch().await?.value,
            TokenSource::Provider(_) => self.cached().await?,
        };
        let extensions = self.config.extensions.iter();
        let extensions =
            String::from_iter(extensions.map(|(name, value)| format!("{name}={value}\x01")));
        Ok(format!("n,,\x01auth=Bearer {token}\x01{extensions}\x01"))
    }

    /// Drops a token that a broker has refused, since it may have been revoked.
    pub(super) async fn discard(&self) {
        self.cache.lock().await.token = None;
    }

    /// Renews the token before the sessions that end with it re-authenticate. While the provider fails, the token serves until it expires.
    async fn cached(&self) -> Result<String, SourceError> {
        let mut cache = self.cache.lock().await;
        if let Some(token) = cache.younger_than(70) {
            return Ok(token);
        }
        let result = match &cache.last {
            Some((ended, result)) if ended.elapsed() < PAUSE => result.clone(),
            _ => self.renew(&mut cache).await,
        };
        result.or_else(|error| cache.younger_than(100).ok_or(error))
    }

    async fn renew(&self, cache: &mut Cache) -> Result<String, SourceError> {
        let asked = Instant::now();
        let limit = cache
            .younger_than(100)
            .map_or(Duration::MAX, |_| EARLY_RENEWAL_TIMEOUT);
        let fetched = tokio::time::timeout(limit, self.fetch()).await;
        let fetched =
            fetched.unwrap_or_else(|_| Err(failed("the token provider is slow to answer")));
        let result = fetched.map(|token| {
            cache.token = Some(CachedToken {
                value: token.value.clone(),
                asked,
                lifetime: token.lifetime.unwrap_or(DEFAULT_LIFETIME),
            });
            token.value
        });
        cache.last = Some((Instant::now(), result.clone()));
        result
    }

    async fn fetch(&self) -> Result<Token, SourceError> {
        let token = self.fetcher.fetch(&self.config.source).await?;
        let value = token.value.trim().to_owned();
        if !(1..=MAX_TOKEN_BYTES).contains(&value.len()) {
            let bytes = value.len();
            return Err(failed(format_args!(
                "the token has {bytes} bytes; allowed: 1 to {MAX_TOKEN_BYTES}"
            )));
        }
        match value.bytes().all(|byte| byte.is_ascii_graphic()) {
            true => Ok(Token { value, ..token }),
            false => Err(failed("the token must be one word of printable ASCII")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gives these tokens of 100 s in turn. `None` is a failure.
    struct Scripted(Mutex<std::slice::Iter<'static, Option<&'static str>>>);

    #[async_trait]
    impl TokenFetcher for Scripted {
        async fn fetch(&self, _: &TokenSource) -> Result<Token, SourceError> {
            let next = self.0.lock().await.next().expect("no further request");
            if *next == Some("hangs") {
                std::future::pending::<()>().await;
            }
            Ok(Token {
                value: next.ok_or_else(|| failed("down"))?.to_owned(),
                lifetime: Some(Duration::from_secs(100)),
            })
        }
    }

    fn bearer(source: TokenSource, tokens: &'static [Option<&str>]) -> Bearer {
        let extensions = BTreeMap::from([("pool".to_owned(), "p-1".to_owned())]);
        Bearer::new(
            OAuth { source, extensions },
            Arc::new(Scripted(Mutex::new(tokens.iter()))),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_is_renewed_early_and_outlasts_a_failing_provider() {
        let provider = TokenSource::Provider(ClientCredentials {
            url: String::new(),
            ca: None,
            id: String::new(),
            secret: String::new(),
            scope: None,
            audience: None,
        });
        let bearer = bearer(
            provider,
            &[
                Some("a"),
                Some("b"),
                None,
                None,
                Some("c"),
                Some("d"),
                Some("hangs"),
            ],
        );
        let after = async |seconds| {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            bearer.cached().await.unwrap_or_else(|error| error.0)
        };
        for (seconds, expected) in [
            (0, "a"),
            (69, "a"),
            (1, "b"),
            (70, "b"),
            (30, "down"),
            (4, "down"),
            (1, "c"),
        ] {
            assert_eq!(after(seconds).await, expected);
        }
        bearer.discard().await;
        assert_eq!([after(4).await, after(1).await], ["c", "d"]);
        assert_eq!([after(70).await, after(1).await], ["d", "d"]);
    }

    #[tokio::test]
    async fn a_file_is_read_and_checked_for_each_login() {
        let bearer = bearer(
            TokenSource::File("jwt".into()),
            &[Some("a.b\r\n"), Some("\n"), Some("Bearer s3cret")],
        );
        assert_eq!(
            bearer.message().await.unwrap(),
            "n,,\x01auth=Bearer a.b\x01pool=p-1\x01\x01"
        );
        for says in ["0 bytes", "one word"] {
            let SourceError(problem) = bearer.message().await.unwrap_err();
            assert!(problem.contains(says) && !problem.contains("s3cret"));
        }
    }
}
