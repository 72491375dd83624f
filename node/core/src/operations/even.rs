//! Evens out what nodes hold of partitions: their replicas, or their leadership.
//!
//! A step replaces one holder of one partition. It is taken only if it improves, in this order, the partition's spread over racks,
//! the topic's spread over nodes, or the spread of the totals. So the search ends, and an even cluster is left alone.

use imprint_node_state::controller::placement::rack_mates;
use std::collections::{BTreeMap, BTreeSet};

/// What a step improves: the spread over racks, the topic's spread, and that of the totals.
type Gain = (i64, i64, i64);

const ANY_GAIN: Gain = (0, 0, 0);
const WITHIN_TOPICS: Gain = (0, 0, i64::MAX);
/// A node may lead this many partitions fewer than the busiest, or a quarter fewer if that is more.
const TOLERATED_LEADERS: i64 = 2;

/// One partition.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Item {
    pub topic: u64,
    pub holders: Vec<u64>,
    /// The nodes that may gain or lose it.
    pub candidates: Vec<u64>,
}

#[derive(Default)]
struct Counts {
    /// By topic and node.
    of_topic: BTreeMap<(u64, u64), i64>,
    total: BTreeMap<u64, i64>,
}

impl Counts {
    fn of(items: &[Item]) -> Self {
        let mut counts = Self::default();
        for item in items {
            for node in &item.holders {
                counts.add(item.topic, *node, 1);
            }
        }
        counts
    }

    fn add(&mut self, topic: u64, node: u64, change: i64) {
        *self.of_topic.entry((topic, node)).or_default() += change;
        *self.total.entry(node).or_default() += change;
    }

    /// What a node holds of the topic, and in total.
    fn get(&self, topic: u64, node: u64) -> (i64, i64) {
        let of_topic = self.of_topic.get(&(topic, node)).copied().unwrap_or(0);
        (of_topic, self.total.get(&node).copied().unwrap_or(0))
    }

    fn replace(&mut self, item: &mut Item, slot: usize, to: u64) {
        self.add(item.topic, item.holders[slot], -1);
        self.add(item.topic, to, 1);
        item.holders[slot] = to;
    }
}

/// Gives whatever `node` holds to the least loaded candidates.
pub(super) fn evict(items: &mut [Item], node: u64) {
    let mut counts = Counts::of(items);
    for item in items {
        let free = item
            .candidates
            .iter()
            .copied()
            .filter(|to| !item.holders.contains(to));
        let to = free.min_by_key(|to| counts.get(item.topic, *to));
        if let (Some(slot), Some(to)) = (item.holders.iter().position(|at| *at == node), to) {
            counts.replace(item, slot, to);
        }
    }
}

/// As [`even_out`], but leaves a small imbalance across topics alone: every transfer disturbs the partition's clients, and deleting a
/// topic should not disturb those of another.
pub(super) fn even_out_leaders(items: &mut [Item]) {
    let (racks, mut by_topic) = (BTreeMap::new(), items.to_vec());
    improve(&mut by_topic, &racks, WITHIN_TOPICS);
    let counts = Counts::of(&by_topic);
    let total = |node| counts.total.get(&node).copied().unwrap_or(0);
    let totals: Vec<i64> = candidates(items).into_iter().map(total).collect();
    let most = totals.iter().copied().max().unwrap_or(0);
    let tolerated = TOLERATED_LEADERS.max(most / 4);
    if totals.iter().all(|total| most - total <= tolerated) {
        items.clone_from_slice(&by_topic);
    } else {
        even_out(items, &racks);
    }
}

pub(super) fn even_out(items: &mut [Item], racks: &BTreeMap<u64, String>) {
    improve(items, racks, ANY_GAIN);
}

fn candidates(items: &[Item]) -> BTreeSet<u64> {
    let all = items.iter().flat_map(|item| &item.candidates);
    all.copied().collect()
}

/// Takes every step that gains more than `threshold`.
fn improve(items: &mut [Item], racks: &BTreeMap<u64, String>, threshold: Gain) {
    let (mut counts, nodes) = (Counts::of(items), candidates(items));
    // At first only from the fullest nodes, which avoids detours through a node that already holds the right amount.
    for fullest_only in [true, false] {
        let mut changed = true;
        while std::mem::take(&mut changed) {
            for item in items.iter_mut() {
                let fullest = nodes.iter().map(|node| counts.get(item.topic, *node)).max();
                if let Some((slot, to)) = best_step(item, &counts, racks, threshold)
                    && (!fullest_only
                        || Some(counts.get(item.topic, item.holders[slot])) == fullest)
                {
                    counts.replace(item, slot, to);
                    changed = true;
                }
            }
        }
    }
}

/// The index of the holder to replace, and the node to replace it with.
fn best_step(
    item: &Item,
    counts: &Counts,
    racks: &BTreeMap<u64, String>,
    threshold: Gain,
) -> Option<(usize, u64)> {
    let (mut best, mut best_gain) = (None, threshold);
    for (slot, from) in item.holders.iter().enumerate() {
        if !item.candidates.contains(from) {
            continue;
        }
        let mut others = item.holders.clone();
        others.remove(slot);
        let mates = |node: u64| rack_mates(racks, node, &others) as i64;
        for to in item
            .candidates
            .iter()
            .filter(|to| !item.holders.contains(to))
        {
            let (more, fewer) = (counts.get(item.topic, *from), counts.get(item.topic, *to));
            // With a difference of one, the two nodes would only swap places.
            let gain = (
                mates(*from) - mates(*to),
                more.0 - fewer.0 - 1,
                more.1 - fewer.1 - 1,
            );
            if gain > best_gain {
                (best, best_gain) = (Some((slot, *to)), gain);
            }
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(topic: u64, holders: &[u64], nodes: u64) -> Item {
        Item {
            topic,
            holders: holders.to_vec(),
            candidates: (1..=nodes).collect(),
        }
    }

    /// The totals by node, and the number of holders that are new.
    fn evened(before: &[Item], racks: &[&str]) -> (Vec<i64>, usize) {
        let racks = (1..)
            .zip(racks.iter().map(|rack| rack.to_string()))
            .collect();
        let mut after = before.to_vec();
        even_out(&mut after, &racks);
        let mut again = after.clone();
        even_out(&mut again, &racks);
        assert_eq!(again, after, "the result is stable");
        let new = before.iter().zip(&after).map(|(old, new)| {
            new.holders
                .iter()
                .filter(|node| !old.holders.contains(node))
                .count()
        });
        (Counts::of(&after).total.into_values().collect(), new.sum())
    }

    #[test]
    fn leaders_even_out_with_the_fewest_transfers() {
        let items = [vec![item(1, &[2], 3); 4], vec![item(1, &[1], 3); 8]].concat();
        assert_eq!(evened(&items, &[]), (vec![4, 4, 4], 4));
        let topics: Vec<Item> = (0..6).map(|topic| item(topic, &[1], 3)).collect();
        assert_eq!(evened(&topics, &[]), (vec![2, 2, 2], 4));
        assert_eq!(evened(&[item(1, &[3], 3)], &[]).1, 0);
    }

    #[test]
    fn only_a_large_imbalance_across_topics_moves_leaders() {
        let totals = |topics: &[&[u64]]| {
            let led = (0..).zip(topics).flat_map(|(topic, leaders)| {
                leaders.iter().map(move |leader| item(topic, &[*leader], 3))
            });
            let mut items: Vec<Item> = led.collect();
            even_out_leaders(&mut items);
            Vec::from_iter(Counts::of(&items).total.into_values())
        };
        assert_eq!(totals(&[&[1, 2, 3, 1], &[1, 2, 3, 1]]), [4, 2, 2]);
        assert_eq!(
            totals(&[&[1, 2, 3, 1, 2, 3, 1, 2, 3, 1][..]; 4]),
            [16, 12, 12]
        );
        assert_eq!(totals(&[&[1, 1, 2]]), [1, 1, 1], "within a topic");
        assert_eq!(totals(&[&[1][..]; 6]), [2, 2, 2], "after a rolling restart");
        assert!(totals(&[]).is_empty());
    }

    #[test]
    fn new_nodes_get_their_part_of_the_replicas() {
        assert_eq!(
            evened(&vec![item(1, &[1, 2, 3], 5); 10], &[]),
            (vec![6; 5], 12)
        );
    }

    #[test]
    fn racks_come_before_counts() {
        let (totals, _) = evened(&vec![item(1, &[1, 2], 4); 6], &["a", "a", "a", "b"]);
        assert_eq!(totals, [2, 2, 2, 6]);
    }

    #[test]
    fn a_node_that_is_no_candidate_loses_only_by_eviction() {
        let mut items = vec![item(1, &[3], 2); 4];
        assert_eq!(evened(&items, &[]).1, 0);
        evict(&mut items, 3);
        assert_eq!(evened(&items, &[]), (vec![2, 2], 0));
    }
}
