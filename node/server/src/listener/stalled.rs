//! How long a client may leave a response unread.

use crate::permits::Budget;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

/// Completes `slow_reader` after the client last took something, or after a tenth of that once other readers wait for memory.
pub(super) async fn time_is_up(since: Instant, slow_reader: Duration, read_budget: &Budget) {
    sleep_until(since + slow_reader / 10).await;
    _ = timeout_at(since + slow_reader, read_budget.until_exhausted()).await;
}
