//! Single sign-on: verifies the JWTs of an OpenID Connect provider.
//!
//! One task fetches the provider's keys, and logins only read what it got last. So a provider that fails or hangs holds up nothing
//! but the tokens that no known key verifies. Such a token asks the task to fetch again and waits briefly, which is how a new key
//! is accepted at once. However many ask, the task pauses between fetches.

pub mod client_credentials;
mod fetch;
mod signature;
mod token;

pub use token::{MAX_TOKEN_BYTES, Refusal, Verified};

use crate::{
    config::{Settings, keys},
    metrics::scrape::single,
};
use fetch::Fetcher;
use imprint_raft::{disk::Io, rpc::Notices, seams::Clock};
use prometheus_client::{
    collector::Collector, encoding::DescriptorEncoder, metrics::gauge::ConstGauge,
};
use std::{fmt, sync::Arc, time::Duration};
use token::{Expected, Key};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

/// The least time between two fetches.
const PAUSE: Duration = Duration::from_secs(2);
/// How long a login waits for a fetch.
const WAIT: Duration = Duration::from_secs(5);

/// The outcome of the fetches so far.
#[derive(Default)]
struct Known {
    /// From the last fetch that succeeded.
    keys: Arc<[Key]>,
    /// When that one began.
    as_of: Option<Instant>,
    /// Whether the last fetch failed.
    failing: bool,
}

pub struct Provider {
    expected: Expected,
    fetcher: Fetcher,
    refresh: Duration,
    known: watch::Sender<Known>,
    wanted: Notify,
}

impl Provider {
    /// `None` if single sign-on is off.
    pub fn of(settings: &Settings) -> Option<Arc<Self>> {
        let issuer = settings.get(keys::AUTH_OIDC_ISSUER)?;
        let audiences = settings.get(keys::AUTH_OIDC_AUDIENCE)?;
        let audiences = audiences
            .split(',')
            .map(str::trim)
            .filter(|one| !one.is_empty());
        signature::install();
        Some(Arc::new(Self {
            fetcher: Fetcher::new(&issuer, settings),
            expected: Expected {
                issuer,
                audiences: audiences.map(str::to_owned).collect(),
                audience_claim: settings
                    .get(keys::AUTH_OIDC_AUDIENCE_CLAIM)
                    .unwrap_or_default(),
                user_claim: settings.get(keys::AUTH_OIDC_USER_CLAIM).unwrap_or_default(),
            },
            refresh: settings.get(keys::AUTH_OIDC_REFRESH),
            known: watch::Sender::default(),
            wanted: Notify::new(),
        }))
    }

    pub async fn verify(&self, token: &str, clock: &dyn Clock) -> Result<Verified, Refusal> {
        let attempt = || {
            let keys = Arc::clone(&self.known.borrow().keys);
            self.expected.verify(token, &keys, clock.now_micros())
        };
        match attempt() {
            // A provider may also give a new key the id of the old one.
            Err(Refusal::UnknownKey | Refusal::Signature) if self.fetch_again().await => attempt(),
            Err(Refusal::UnknownKey) => Err(Refusal::Unavailable),
            decided => decided,
        }
    }

    /// Returns whether the keys are now newer than this call.
    async fn fetch_again(&self) -> bool {
        let (asked, mut known) = (Instant::now(), self.known.subscribe());
        self.wanted.notify_one();
        let settled = known.wait_for(|known| known.failing || known.as_of >= Some(asked));
        let settled = timeout(WAIT, settled).await;
        matches!(settled, Ok(Ok(known)) if !known.failing)
    }

    fn is_failing(&self) -> bool {
        self.known.borrow().failing
    }

    /// What health says, after the node's name.
    pub fn problem(&self) -> Option<&'static str> {
        let known = self.known.borrow();
        if known.failing {
            return Some("can't fetch the OpenID Connect provider's keys: its log says why");
        }
        let has_none = known.as_of.is_some() && known.keys.is_empty();
        has_none.then_some("accepts no token: the OpenID Connect provider publishes no signing key")
    }

    /// Keeps the keys current for as long as the node runs.
    pub async fn follow_keys(self: Arc<Self>, io: Io) {
        let mut notices = Notices::new(1);
        loop {
            let began = Instant::now();
            match self.fetcher.keys(&io).await {
                Ok(keys) => {
                    let count = keys.len();
                    let before = self.known.send_replace(Known {
                        keys: keys.into(),
                        as_of: Some(began),
                        failing: false,
                    });
                    if before.failing || before.as_of.is_none() {
                        tracing::info!(count, "fetched the OpenID Connect provider's keys");
                    }
                }
                Err(error) => {
                    self.known.send_modify(|known| known.failing = true);
                    if notices.due("failed").is_some() {
                        tracing::warn!(
                            error,
                            "can't fetch the OpenID Connect provider's keys; keeping the previous ones"
                        );
                    }
                }
            }
            sleep(PAUSE).await;
            if !self.is_failing() {
                let _ = timeout(self.refresh.saturating_sub(PAUSE), self.wanted.notified()).await;
            }
        }
    }

    /// The metrics are 0 without a provider.
    pub fn collector(provider: Option<&Self>) -> Box<dyn Collector> {
        let known = provider.map(|provider| provider.known.clone());
        Box::new(Metrics(known.unwrap_or_default().subscribe()))
    }
}

struct Metrics(watch::Receiver<Known>);

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let known = self.0.borrow();
        let help = "Signing keys of the OpenID Connect provider that the node knows";
        single(
            &mut encoder,
            "oidc_keys",
            help,
            &ConstGauge::new(known.keys.len() as i64),
        )?;
        let help =
            "1 while the provider's keys can't be fetched and the node keeps the previous ones";
        single(
            &mut encoder,
            "oidc_fetch_failed",
            help,
            &ConstGauge::new(i64::from(known.failing)),
        )
    }
}
