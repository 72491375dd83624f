//! Reads requests from sockets, within one memory budget.
//!
//! A request is charged as its bytes arrive, so a false size costs nothing. When the budget is full, sockets are not read, with two
//! exceptions: small requests, so that heartbeats pass, and one large request at a time, so that partial ones cannot deadlock.

use super::connection::Closed;
use crate::{
    config::keys,
    permits::{Budget, Permit},
};
use bytes::{BufMut, Bytes};
use imprint_node_core::Core;
use std::{sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    sync::{Mutex, OwnedMutexGuard},
    time::{Instant, timeout_at},
};

const SMALL_REQUEST: usize = 8 << 10;
/// Holds the largest request of a client with default settings, so that the buffer never moves.
const FIRST_ALLOCATION: usize = 1088 << 10;
/// For a whole request to arrive, not counting waits for the budget. Clients time out by then too.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Inbox {
    max_request_bytes: u64,
    budget: Arc<Budget>,
    overdraft: Arc<Mutex<()>>,
}

/// A request's share of the budget.
pub(super) struct Charge {
    pub permit: Permit,
    overdraft: Option<OwnedMutexGuard<()>>,
}

impl Charge {
    /// Keeps only `bytes`, once the request's buffer is gone.
    pub fn shrink(&mut self, bytes: u64) {
        self.permit.settle(bytes);
        if bytes <= SMALL_REQUEST as u64 {
            self.overdraft = None;
        }
    }
}

impl Inbox {
    pub fn new(core: &Core) -> Self {
        let size = |key| core.node.settings.get::<u64>(key);
        let configured =
            size(keys::KAFKA_MAX_REQUEST_BYTES).max(size(keys::LIMITS_MAX_TOPIC_BATCH_BYTES));
        Self {
            max_request_bytes: configured.max(core.limits().max_batch_bytes),
            budget: Budget::new(core.limits().node_bytes),
            overdraft: Arc::default(),
        }
    }

    /// Reads one request, and returns it without its size prefix.
    pub async fn read(
        &self,
        socket: &mut (dyn AsyncRead + Send + Unpin),
        login_limit: Option<u64>,
    ) -> Result<(Bytes, Charge), Closed> {
        let mut deadline = Instant::now() + ARRIVAL_TIMEOUT;
        let (size, limit) = (
            timeout_at(deadline, socket.read_u32()).await??,
            self.max_request_bytes,
        );
        if u64::from(size) > limit {
            return Err(Closed::TooLarge { size, limit });
        }
        if let Some(limit) = login_limit.filter(|limit| u64::from(size) > *limit) {
            return Err(Closed::BeforeLogin { size, limit });
        }
        let size = size as usize;
        let mut request: Vec<u8> = Vec::with_capacity(size.min(FIRST_ALLOCATION));
        let mut charge = Charge {
            permit: self.budget.take_anyway(0),
            overdraft: None,
        };
        while request.len() < size {
            if size > SMALL_REQUEST
                && charge.overdraft.is_none()
                && self.budget.used() >= self.budget.limit()
            {
                let paused = Instant::now();
                charge.overdraft = self.wait_for_budget().await;
                deadline += paused.elapsed();
            }
            let missing = size - request.len();
            if request.len() == request.capacity() {
                request.reserve_exact(missing.min(request.len()));
            }
            let mut spare = (&mut request).limit(missing);
            if timeout_at(deadline, socket.read_buf(&mut spare)).await?? == 0 {
                return Err(Closed::ByClient);
            }
            charge.permit.settle(request.len() as u64);
        }
        Ok((request.into(), charge))
    }

    async fn wait_for_budget(&self) -> Option<OwnedMutexGuard<()>> {
        tokio::select! {
            biased;
            () = self.budget.wait_below_limit() => None,
            overdraft = Arc::clone(&self.overdraft).lock_owned() => Some(overdraft),
        }
    }
}
