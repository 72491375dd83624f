//! Which abandoned consumer groups give way when their partition of `@groups` runs short of space.
//!
//! Unless `groups.forget_after` is set, age alone deletes no offset. Even one at the end of its partition has messages after it as
//! soon as a producer writes, and one that retention has passed tells its consumer what it missed.
//!
//! The groups that retention has passed go first, since no consumer could resume them. Any other goes only once health has warned, and
//! only if it is part of a flood of generated names, such as `console-consumer-4711`. So a monthly job keeps its offsets, and if such
//! groups fill the state, new ones are refused.

use super::{Group, GroupsState};
use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

/// A group that has had neither a member nor a commit for this long may give way.
pub const ABANDONED_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);

/// Of the limit for new groups, as are the next two. Passed groups give way above it, before health warns.
const CROWDED_PERCENT: u64 = 75;
/// Floods give way above it. It lies between health's warning and its problem.
pub const FLOODED_PERCENT: u64 = 90;
/// The youngest abandoned groups of each shape may always take this much.
const KEPT_PERCENT: u64 = 1;

/// Log start offsets by topic id and partition, as far as they are known.
pub type LogStarts = BTreeMap<(u64, u32), u64>;

type Named<'a> = (&'a String, &'a Group);

impl GroupsState {
    /// By how many bytes the state exceeds the size from which abandoned groups give way.
    pub fn crowding(&self) -> u64 {
        self.bytes().saturating_sub(self.share(CROWDED_PERCENT))
    }

    /// The fewest of `abandoned` that make room, as far as they may.
    pub fn choose_evictions<'a>(
        &self,
        mut abandoned: Vec<Named<'a>>,
        starts: &LogStarts,
    ) -> Vec<Named<'a>> {
        if self.crowding() == 0 {
            return Vec::new();
        }
        abandoned.sort_by_key(|(_, group)| group.active_us);
        let (passed, others): (Vec<_>, Vec<_>) =
            (abandoned.into_iter()).partition(|(_, group)| group.is_passed(starts));
        let floods = floods(others, self.share(KEPT_PERCENT));
        let (mut chosen, mut left) = (Vec::new(), self.bytes());
        for (groups, percent) in [(passed, CROWDED_PERCENT), (floods, FLOODED_PERCENT)] {
            for one in groups {
                if left > self.share(percent) {
                    left = left.saturating_sub(bytes(one));
                    chosen.push(one);
                }
            }
        }
        chosen
    }

    fn share(&self, percent: u64) -> u64 {
        self.new_group_limit() * percent / 100
    }
}

impl Group {
    /// Whether the message at each offset of a packed group is known to be deleted, so that no consumer can resume there.
    fn is_passed(&self, starts: &LogStarts) -> bool {
        self.negative.is_empty()
            && self.packed.iter().all(|topic| {
                topic.slots.iter().all(|(partition, slot)| {
                    let start = starts.get(&(topic.topic_id, *partition));
                    let both = slot.committed.as_ref().zip(start);
                    both.is_some_and(|(committed, start)| committed.next_offset < *start)
                })
            })
    }
}

fn bytes((name, group): Named) -> u64 {
    name.len() as u64 + group.bytes()
}

/// The groups that have more than `kept_bytes` of younger ones of their shape, beginning with the oldest of the largest flood.
fn floods(oldest_first: Vec<Named>, kept_bytes: u64) -> Vec<Named> {
    let mut sizes = BTreeMap::<_, u64>::new();
    let mut ranked = Vec::new();
    for one in oldest_first.into_iter().rev() {
        let younger = sizes.entry(shape_of(one.0)).or_default();
        if *younger > kept_bytes {
            ranked.push((*younger, one));
        }
        *younger += bytes(one);
    }
    ranked.sort_by_key(|(younger, _)| Reverse(*younger));
    ranked.into_iter().map(|(_, one)| one).collect()
}

/// What the names of one generator share: the words before the generated part, their length, and whether they have a digit.
fn shape_of(name: &str) -> (&str, usize, bool) {
    let digit = name.find(|c: char| c.is_ascii_digit());
    let stem = name[..digit.unwrap_or(name.len())].trim_end_matches(char::is_alphabetic);
    (stem, name.len(), digit.is_some())
}
