//! A partition with its local replica.

use super::{Found, routing::leader::confirm_leader};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::backend::Replica;
use std::{sync::Arc, time::Duration};

/// A replica that has been out of touch for this long sends its consumers elsewhere.
const MAX_STALENESS: Duration = Duration::from_secs(10);

/// A partition with its replica on this node.
pub struct Hosted {
    pub found: Found,
    pub replica: Arc<dyn Replica>,
}

impl Hosted {
    /// After this, the replica's commit point covers every acknowledged write.
    pub async fn confirm_leadership(&self, context: &CallContext) -> Result<(), Failure> {
        confirm_leader(self.replica.as_ref(), context.deadline).await
    }

    /// Whether the replica is current enough to serve consumers.
    pub async fn is_current(&self, context: &CallContext) -> bool {
        match self.replica.staleness() {
            Some(age) => age < MAX_STALENESS,
            // Its high watermark is not known yet, and a low one would look like the end of the log.
            None => self.replica.is_leader() && self.confirm_leadership(context).await.is_ok(),
        }
    }

    /// The term in which an offset was written, or the current one for the end of the log.
    pub fn term_at(&self, offset: u64) -> u64 {
        let (mut low, mut high) = (0, self.replica.epoch());
        while low < high {
            let middle = low.midpoint(high);
            match self.replica.end_of_epoch(middle).1 > offset {
                true => high = middle,
                false => low = middle + 1,
            }
        }
        low
    }
}
