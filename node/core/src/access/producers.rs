//! Remembers which users a transaction coordinator has allowed to write as which producers, to spare each batch a round trip.

use super::Access;
use imprint_node_base::request::CallContext;
use parking_lot::Mutex;
use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};
use tokio::time::Instant;

/// A change of rights outdates every entry at once. This covers a coordinator that applied the change later than this node.
const VALID_FOR: Duration = Duration::from_secs(30);
/// Under 20 MiB with the longest distinguished names. A forgotten entry costs one question to the coordinator.
const MAX_ENTRIES: usize = 16_384;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProducerUse {
    users_revision: u64,
    producer_id: u64,
    user: Arc<str>,
    subject: Option<Arc<str>>,
    host: Option<IpAddr>,
}

#[derive(Default)]
pub(crate) struct AuthorizedProducers(Mutex<BTreeMap<ProducerUse, Instant>>);

impl AuthorizedProducers {
    /// `Some` if the coordinator has to be asked about this caller. Insert it once the coordinator agrees.
    pub fn missing(
        &self,
        access: &Access,
        context: &CallContext,
        producer_id: u64,
    ) -> Option<ProducerUse> {
        let client = access.client(context)?;
        let login = client.login.as_ref()?;
        let key = ProducerUse {
            user: Arc::clone(&login.user),
            subject: login.subject.clone(),
            host: client.host,
            users_revision: access.users().revision,
            producer_id,
        };
        let at = self.0.lock().get(&key).copied();
        at.is_none_or(|at| at.elapsed() > VALID_FOR).then_some(key)
    }

    pub fn insert(&self, key: ProducerUse) {
        let mut entries = self.0.lock();
        if entries.len() >= MAX_ENTRIES {
            entries.clear();
        }
        entries.insert(key, Instant::now());
    }
}
