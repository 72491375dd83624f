//! `auth.max_staleness`: a bound on how long a node that is cut off from the controller acts on its last known users and rights.

use super::{Access, Logins};
use crate::{
    config::{Settings, keys},
    failure::{Failure, Reason},
};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

const RETRY_AFTER: Duration = Duration::from_millis(200);

pub(super) struct Staleness {
    limit: Duration,
    /// The node has every change that was committed before this. It starts at the node's start, since no stored user logs in before
    /// the first catch-up.
    confirmed: Mutex<Instant>,
}

impl Staleness {
    /// `None` if the setting is off.
    pub fn of(settings: &Settings) -> Option<Self> {
        let limit = settings.get(keys::AUTH_MAX_STALENESS);
        (settings.get(keys::AUTH_REQUIRED) && !limit.is_zero()).then(|| Self {
            limit,
            confirmed: Mutex::new(Instant::now()),
        })
    }
}

impl Access {
    /// Fails with a retriable error while the stored users may be too old to go by.
    pub(super) fn check_fresh(&self) -> Result<(), Failure> {
        match &self.staleness {
            Some(Staleness { limit, confirmed }) if confirmed.lock().elapsed() > *limit => {
                let message = format!(
                    "this node has not reached the controller for over {limit:?} ({}), so it can't check users",
                    keys::AUTH_MAX_STALENESS
                );
                Err(Failure::new(Reason::NotReady, message))
            }
            _ => Ok(()),
        }
    }
}

impl Logins {
    /// Catches up with the controller several times within the limit, for as long as the node runs.
    pub(crate) async fn keep_users_fresh(self: Arc<Self>) {
        let Some(staleness) = &self.node.access.staleness else {
            return;
        };
        loop {
            let asked = Instant::now();
            let pause = match Box::pin(self.catch_up_with_users()).await {
                Ok(()) => {
                    *staleness.confirmed.lock() = asked;
                    staleness.limit / 4
                }
                Err(_) => RETRY_AFTER,
            };
            tokio::time::sleep(pause).await;
        }
    }
}
