//! Whether a member that loses its place in the group had kept its timeouts (I38).

use super::{REBALANCE_TIMEOUT_MS, SESSION_TIMEOUT_MS};
use crate::workload::kafka::Client;
use crate::world::{Millis, now};

/// The shorter of its timeouts, less a tick of the coordinator's clock.
const SAFE_FOR: Millis = REBALANCE_TIMEOUT_MS as Millis - 250;
const _: () = assert!(REBALANCE_TIMEOUT_MS <= SESSION_TIMEOUT_MS);
/// How long a deposed coordinator that is cut off still answers heartbeats.
const DEPOSED_FOR: Millis = 1000;

/// The time for which a consumer has one member id.
pub struct Tenure {
    /// From its first successful join until it asks to leave.
    pub is_member: bool,
    /// When it last sent a request to which the coordinator had nothing for it to do.
    settled: Millis,
    /// This stays, since a removal can be committed after later heartbeats have succeeded.
    was_late: bool,
    /// The client's count at the start.
    unanswered: u64,
}

impl Tenure {
    pub fn begin(client: &Client<'_>) -> Self {
        Self {
            is_member: false,
            settled: now(),
            was_late: false,
            unanswered: client.connections.unanswered,
        }
    }

    pub fn settle(&mut self, sent: Millis) {
        (self.was_late, self.settled) = (self.is_late(), sent);
    }

    fn is_late(&self) -> bool {
        self.was_late || now() >= self.settled + SAFE_FOR
    }

    /// Whether no coordinator had a reason to remove the member.
    pub fn is_safe(&self, client: &Client<'_>) -> bool {
        let errors = &client.actor.model().errors;
        self.is_member
            && !self.is_late()
            && client.connections.unanswered == self.unanswered
            && !errors.had_delays_since(self.settled.saturating_sub(DEPOSED_FOR))
    }
}
