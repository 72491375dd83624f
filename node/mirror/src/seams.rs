//! Gives the clients the node's network, clock and randomness.

use futures_util::future::BoxFuture;
use imprint_client::{Ambient, BoxStream, ClientOptions, Dial};
use imprint_raft::seams::{Clock, Entropy, Net};
use rustls::{pki_types::UnixTime, time_provider::TimeProvider};
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// Allows for a source on another continent.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Seams {
    pub net: Arc<dyn Net>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
}

impl Seams {
    pub(crate) fn options(&self) -> ClientOptions {
        ClientOptions {
            connect_timeout: CONNECT_TIMEOUT,
            attempt_timeout: Duration::from_secs(10),
            deadline: Duration::from_secs(15),
            ambient: Arc::new(self.clone()),
            ..ClientOptions::default()
        }
    }

    pub(crate) fn dial(&self) -> Arc<CountingDial> {
        Arc::new(CountingDial {
            net: Arc::clone(&self.net),
            opened: Arc::default(),
        })
    }
}

impl Ambient for Seams {
    fn random_u64(&self) -> u64 {
        self.entropy.next_u64()
    }

    fn wall_micros(&self) -> u64 {
        self.clock.now_micros()
    }
}

impl TimeProvider for Seams {
    fn current_time(&self) -> Option<UnixTime> {
        let now = Duration::from_micros(self.clock.now_micros());
        Some(UnixTime::since_unix_epoch(now))
    }
}

#[derive(Debug)]
pub(crate) struct CountingDial {
    net: Arc<dyn Net>,
    opened: Arc<AtomicU64>,
}

impl CountingDial {
    pub fn opened(&self) -> u64 {
        self.opened.load(Ordering::Acquire)
    }
}

impl Dial for CountingDial {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<BoxStream>> {
        let (net, opened, address) = (
            Arc::clone(&self.net),
            Arc::clone(&self.opened),
            address.to_owned(),
        );
        Box::pin(async move {
            let late = |_| {
                io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("no connection within {CONNECT_TIMEOUT:?}"),
                )
            };
            let stream = tokio::time::timeout(CONNECT_TIMEOUT, net.dial(&address))
                .await
                .map_err(late)??;
            opened.fetch_add(1, Ordering::AcqRel);
            Ok(Box::new(stream) as BoxStream)
        })
    }
}
