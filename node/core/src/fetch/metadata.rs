//! What a poll does about this node's metadata, which may lack the deletion and re-creation of a topic.

use super::Fetch;
use crate::{
    CONTROLLER,
    local::LocalNode,
    routing::lookup::{Found, partition_by_id},
};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::controller::ControllerState;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Longer than an election of the controller, plus the time between two polls of an idle reader.
const STALE_AFTER: Duration = Duration::from_secs(10);
/// Polls share one verdict for this long.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Tells whether this node's metadata may be stale, without a call to another node.
#[derive(Default)]
pub(super) struct Freshness(Mutex<Checked>);

#[derive(Default)]
struct Checked {
    at: Option<Instant>,
    /// When this node's replica of the controller was last known to be up to date. It cannot tell during an election.
    up_to_date_at: Option<Instant>,
    may_be_stale: bool,
}

impl Freshness {
    pub fn may_be_stale(&self, node: &LocalNode) -> bool {
        let (now, mut checked) = (Instant::now(), self.0.lock());
        if checked.at.is_none_or(|at| now - at >= CHECK_EVERY) {
            let age = node.replica(CONTROLLER).and_then(|it| it.staleness());
            let known = age.and_then(|age| now.checked_sub(age));
            let up_to_date_at = checked.up_to_date_at.max(known);
            let is_old = up_to_date_at.is_none_or(|at| now - at > STALE_AFTER);
            *checked = Checked {
                at: Some(now),
                up_to_date_at,
                may_be_stale: is_old || node.is_in_minority(),
            };
        }
        checked.may_be_stale
    }
}

impl Fetch {
    /// A partition of the topic with this name and id; the id 0 stands for any. A node that knows another topic of that name
    /// catches up before it refuses.
    pub(super) async fn find(
        &self,
        topic: (&str, u64),
        partition: u32,
        context: &CallContext,
    ) -> Result<Found, Failure> {
        let look = |state: &ControllerState| partition_by_id(state, topic, partition);
        self.router.look_up(context, look).await
    }
}
