//! The order in which abandoned consumer groups give way when their partition of `@groups` runs short of space.
//!
//! Unless `groups.forget_after` is set, age alone deletes no offset. Even one at the end of its partition has messages after it as
//! soon as a producer writes, and one that retention has passed tells its consumer what it missed.
//!
//! Most abandoned groups come in floods of generated names, such as `console-consumer-4711`. Taking the oldest group of the largest
//! prefix confines a flood to its own groups, so that a monthly job keeps its offsets.

use super::{Group, GroupsState};
use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

/// A group that has had neither a member nor a commit for this long may give way.
pub const ABANDONED_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);

/// Of the limit for new groups. It is below health's warning.
const CROWDED_PERCENT: u64 = 75;
/// Abandoned groups may always take this much. If the others crowd the partition by themselves, it needs a higher limit.
const RESERVED_PERCENT: u64 = 10;

/// Log start offsets by topic id and partition, as far as they are known.
pub type LogStarts = BTreeMap<(u64, u32), u64>;

impl GroupsState {
    /// By how many bytes the state exceeds the size from which abandoned groups give way.
    pub fn crowding(&self) -> u64 {
        let crowded = self.new_group_limit() * CROWDED_PERCENT / 100;
        self.bytes().saturating_sub(crowded)
    }

    /// The fewest of `abandoned` that end the crowding.
    pub fn choose_evictions<'a>(
        &self,
        mut abandoned: Vec<(&'a String, &'a Group)>,
        starts: &LogStarts,
    ) -> Vec<(&'a String, &'a Group)> {
        let bytes = |(name, group): &(&String, &Group)| name.len() as u64 + group.bytes();
        let reserved = self.new_group_limit() * RESERVED_PERCENT / 100;
        let unreserved = (abandoned.iter().map(bytes).sum::<u64>()).saturating_sub(reserved);
        let mut wanted = self.crowding().min(unreserved);
        if wanted == 0 {
            return Vec::new();
        }
        abandoned.sort_by_key(|(_, group)| Reverse(group.active_us));
        let mut counts = BTreeMap::<&str, usize>::new();
        let mut ranked = Vec::from_iter(abandoned.into_iter().map(|(name, group)| {
            let as_young = counts.entry(prefix_of(name)).or_default();
            *as_young += 1;
            let rank = (group.is_passed(starts), *as_young, Reverse(group.active_us));
            (rank, (name, group))
        }));
        ranked.sort_by_key(|(rank, _)| Reverse(*rank));
        let chosen = ranked.into_iter().map(|(_, one)| one).take_while(|one| {
            let is_needed = wanted > 0;
            wanted = wanted.saturating_sub(bytes(one));
            is_needed
        });
        chosen.collect()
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

/// A name up to its first digit, which also cuts off UUIDs and the suffixes of pods.
fn prefix_of(name: &str) -> &str {
    let end = name.find(|c: char| c.is_ascii_digit());
    &name[..end.unwrap_or(name.len())]
}
