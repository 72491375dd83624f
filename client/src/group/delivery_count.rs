//! Counts the deliveries of a partition's next message, even across crashes of its consumers.
//!
//! A member counts handler failures in memory. A message that crashes the process can only be counted *before* its delivery,
//! in the metadata of the committed offset ([`CommitMetadata`]). A commit per message would be too slow, so:
//!
//! 1. A member commits the flag `open` before its first delivery from a partition, and with every later commit. It clears the
//!    flag when it releases the partition cleanly.
//! 2. A new owner that finds `open` knows that its predecessor crashed within the next [`MAX_UNCOMMITTED_DELIVERIES`] messages, since members
//!    commit at least that often. It delivers those one at a time, committing each one's count first.
//! 3. A new owner that finds a count continues from it, and dead-letters the message at `max_deliveries`.
//!
//! So a message is never blamed for a crash that another caused. The first crash is not counted, since its cause is unknown.
//!
//! This module does no I/O; `commits` sends the metadata.

/// With a dead-letter topic, the maximum number of messages delivered beyond the committed offset.
pub(super) const MAX_UNCOMMITTED_DELIVERIES: u64 = 2000;

/// The metadata stored with a committed offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct CommitMetadata {
    /// A member was reading from this offset and has not released the partition cleanly.
    pub is_unreleased: bool,
    /// The delivery count of the message at the committed offset.
    pub delivery_count: u32,
}

impl CommitMetadata {
    /// Encodes as `open tries=2`, omitting either part if it is unset.
    pub fn encode(self) -> String {
        let open = if self.is_unreleased { "open" } else { "" };
        match (open, self.delivery_count) {
            (open, 0) => open.to_owned(),
            ("", tries) => format!("tries={tries}"),
            (open, tries) => format!("{open} tries={tries}"),
        }
    }

    /// Parses commit metadata. Unknown words, such as those of other clients, are ignored.
    pub fn parse(metadata: &str) -> CommitMetadata {
        let mut note = CommitMetadata::default();
        for word in metadata.split(' ') {
            if word == "open" {
                note.is_unreleased = true;
            } else if let Some(tries) = word.strip_prefix("tries=") {
                note.delivery_count = tries.parse().unwrap_or(0);
            }
        }
        note
    }
}

/// The delivery count of the current message in one owned partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DeliveryCounter {
    /// The offset of the message that `count` refers to.
    offset: u64,
    count: u32,
    /// Below this offset, each message's count is committed before it is delivered.
    commit_count_first_below: u64,
    /// Whether the `open` flag has been committed.
    unreleased_flag_committed: bool,
    /// Whether the message at `offset` was delivered and has not failed.
    being_handled: bool,
}

impl DeliveryCounter {
    /// The state for a partition taken over at offset `next`, whose commit metadata is `found`.
    pub fn taken_over(next: u64, found: CommitMetadata) -> DeliveryCounter {
        DeliveryCounter {
            offset: next,
            count: found.delivery_count,
            commit_count_first_below: if found.is_unreleased {
                next + MAX_UNCOMMITTED_DELIVERIES
            } else {
                0
            },
            unreleased_flag_committed: false,
            being_handled: false,
        }
    }

    /// The number of deliveries of the message at `offset` so far.
    pub fn count_of(&self, offset: u64) -> u32 {
        if self.offset == offset { self.count } else { 0 }
    }

    /// Whether the message at `offset` may have crashed the previous owner, and so must be delivered alone.
    pub fn must_deliver_alone(&self, offset: u64) -> bool {
        offset < self.commit_count_first_below
    }

    /// The metadata to commit before delivering the message at `offset`, if a commit is needed.
    pub fn metadata_before_delivery(&self, offset: u64) -> Option<CommitMetadata> {
        let tries = match self.must_deliver_alone(offset) {
            true => self.count_of(offset) + 1,
            false if self.unreleased_flag_committed => return None,
            false => self.count_of(offset),
        };
        Some(CommitMetadata {
            is_unreleased: true,
            delivery_count: tries,
        })
    }

    /// Counts a delivery of the message at `offset`, and returns the new count.
    pub fn record_delivery(&mut self, offset: u64) -> u32 {
        self.count = self.count_of(offset) + 1;
        self.offset = offset;
        (self.unreleased_flag_committed, self.being_handled) = (true, true);
        self.count
    }

    /// Records a handler failure. A message in the middle of a batch was not counted on delivery, so it counts as one now.
    pub fn record_failure(&mut self, offset: u64) {
        self.count = self.count_of(offset).max(1);
        (self.offset, self.being_handled) = (offset, false);
    }

    /// Takes back the delivery of the message at `offset`, if it was counted.
    pub fn undo_delivery(&mut self, offset: u64) {
        if self.offset == offset && self.being_handled {
            (self.count, self.being_handled) = (self.count - 1, false);
        }
    }

    /// The metadata for a commit at `next` while the member keeps the partition.
    pub fn metadata_while_owned(&self, next: u64) -> CommitMetadata {
        CommitMetadata {
            is_unreleased: true,
            delivery_count: self.count_of(next),
        }
    }

    /// The metadata for the final commit at `next`, on a clean release. A delivery that the release interrupts is not counted.
    pub fn metadata_on_release(&self, next: u64) -> CommitMetadata {
        CommitMetadata {
            // Stay `open` if the message that crashed an earlier owner may still lie ahead.
            is_unreleased: self.must_deliver_alone(next),
            delivery_count: self
                .count_of(next)
                .saturating_sub(u32::from(self.being_handled)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_written_and_read_back() {
        for (open, tries, text) in [
            (false, 0, ""),
            (true, 0, "open"),
            (false, 3, "tries=3"),
            (true, 3, "open tries=3"),
        ] {
            let note = CommitMetadata {
                is_unreleased: open,
                delivery_count: tries,
            };
            assert_eq!(note.encode(), text);
            assert_eq!(CommitMetadata::parse(text), note);
        }
        assert_eq!(
            CommitMetadata::parse("somebody else's"),
            CommitMetadata::default()
        );
        assert_eq!(
            CommitMetadata::parse("tries=many"),
            CommitMetadata::default()
        );
    }

    /// Members that die at `poison`, one after the other, committing every `every` messages. Gives how
    /// often each message was delivered until the poison is given up at `most` counted deliveries.
    fn die_until_given_up(poison: u64, every: u64, most: u32) -> Vec<u32> {
        let (mut committed, mut found) = (0, CommitMetadata::default());
        let mut handed = vec![0; poison as usize + 1];
        loop {
            let mut tries = DeliveryCounter::taken_over(committed, found);
            let from = committed;
            for offset in from..=poison {
                if tries.count_of(offset) >= most {
                    assert_eq!(offset, poison, "an innocent message was given up");
                    return handed;
                }
                if let Some(note) = tries.metadata_before_delivery(offset) {
                    (committed, found) = (offset, note);
                }
                tries.record_delivery(offset);
                handed[offset as usize] += 1;
                if offset == poison {
                    break;
                }
                if (offset + 1) % every == 0 {
                    (committed, found) = (offset + 1, tries.metadata_while_owned(offset + 1));
                }
            }
        }
    }

    #[test]
    fn only_the_message_that_kills_is_given_up() {
        for (poison, every) in [
            (0, 1000),
            (1, 1000),
            (999, 1000),
            (1000, 1000),
            (2700, 1000),
        ] {
            for most in 1..4 {
                let handed = die_until_given_up(poison, every, most);
                let last = handed[poison as usize];
                assert!(
                    (most..=most + 1).contains(&last),
                    "{poison} was handed out {last} times, {most} wanted"
                );
            }
        }
    }

    #[test]
    fn who_leaves_in_good_order_leaves_no_suspicion() {
        let mut tries = DeliveryCounter::taken_over(5, CommitMetadata::default());
        assert_eq!(
            tries.metadata_before_delivery(5),
            Some(CommitMetadata {
                is_unreleased: true,
                delivery_count: 0
            })
        );
        assert_eq!(tries.record_delivery(5), 1);
        assert_eq!(tries.metadata_on_release(5), CommitMetadata::default());
        assert_eq!(tries.metadata_before_delivery(6), None);
        assert_eq!(tries.metadata_on_release(6), CommitMetadata::default());
        tries.record_failure(7);
        assert_eq!(
            tries.metadata_on_release(7),
            CommitMetadata {
                is_unreleased: false,
                delivery_count: 1
            }
        );
        // Once more, and this time the member stops while it is at work on it.
        assert_eq!(tries.record_delivery(7), 2);
        assert_eq!(tries.metadata_on_release(7).delivery_count, 1);
    }
}
