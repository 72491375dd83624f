//! `auth.max_staleness`: a bound on how long a node that is cut off from the controller acts on its last known users and rights.

use super::Access;
use imprint_node_base::{
    config::{Settings, keys},
    failure::{Failure, Reason},
};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

pub(crate) struct Staleness {
    pub limit: Duration,
    /// The node has every change that was committed before this. It starts at the node's start, since no stored user logs in before
    /// the first catch-up.
    pub confirmed: Mutex<Instant>,
}

impl Staleness {
    /// `None` if the setting is off.
    pub fn of(settings: &Settings) -> Option<Self> {
        let limit = settings.get(keys::AUTH_MAX_STALENESS);
        (!limit.is_zero()).then(|| Self {
            limit,
            confirmed: Mutex::new(Instant::now()),
        })
    }
}

impl Access {
    /// Fails with a retriable error while the stored users may be too old to go by.
    pub(crate) fn check_fresh(&self) -> Result<(), Failure> {
        match &self.staleness {
            Some(Staleness { limit, confirmed })
                if self.is_required() && confirmed.lock().elapsed() > *limit =>
            {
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
