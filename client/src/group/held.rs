//! One partition that a member owns, as the consumer sees it.

use super::tries::{Note, Tries};
use crate::client::Position;
use tokio::time::Instant;

/// What happens in a partition now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Reading,
    /// A message failed, or reading did: again from then on.
    WaitsUntil(Instant),
    Paused,
}

/// A partition that a member owns.
#[derive(Debug)]
pub(super) struct Held {
    /// A topic that is re-created under the same name has another one.
    pub topic_id: u64,
    pub partition_id: u64,
    /// Where reading begins while `next` is not known.
    pub start: Position,
    /// The next message to hand out; `None` until the group's first start in the partition is found.
    pub next: Option<u64>,
    /// After the last message that was delivered and is not finished.
    pub handed: Option<u64>,
    pub state: State,
    pub tries: Tries,
    /// Why the message at `next` failed.
    pub why: Option<String>,
}

impl Held {
    /// `ids`: the topic's and the partition's.
    pub fn new(ids: (u64, u64), start: Position, next: Option<u64>, found: Note) -> Held {
        Held {
            topic_id: ids.0,
            partition_id: ids.1,
            start,
            next,
            handed: None,
            state: State::Reading,
            tries: Tries::taken_over(next.unwrap_or(0), found),
            why: None,
        }
    }

    /// When it is to be read again, if it waits for that.
    pub fn due(&self) -> Option<Instant> {
        match self.state {
            State::WaitsUntil(due) => Some(due),
            State::Reading | State::Paused => None,
        }
    }
}
