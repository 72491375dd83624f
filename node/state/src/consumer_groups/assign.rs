//! Sticky, balanced partition assignment.
//!
//! Every partition goes to a member that subscribes to its topic. Valid assignments stay; unassigned partitions go to
//! the least loaded member; then partitions move one at a time to a member with at least two fewer, until none can.
//! Members with the same subscriptions end up at most one partition apart. If all subscriptions are equal, no balanced
//! assignment moves fewer partitions.
//!
//! This is a pure function over member and topic numbers. Its result is replicated state, so changing it requires a new
//! feature.

use std::collections::BTreeMap;

/// One partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Piece {
    pub topic: usize,
    /// The member that has it now: moving it away costs something.
    pub owner: Option<usize>,
    /// The member that is to have it.
    pub next: Option<usize>,
}

/// Sets who is to have each piece. `readers` are the members that read each topic, `members` how many there are.
pub(super) fn share_out(readers: &[Vec<usize>], members: usize, pieces: &mut [Piece]) {
    let mut table = Table {
        readers,
        load: vec![0; members],
        held: vec![BTreeMap::new(); readers.len()],
        pieces,
    };
    for at in 0..table.pieces.len() {
        let Piece { topic, owner, next } = table.pieces[at];
        let reads = |member: &usize| readers[topic].binary_search(member).is_ok();
        if let Some(stays) = next.filter(reads).or(owner.filter(reads)) {
            table.give(at, stays);
        } else {
            table.pieces[at].next = None;
        }
    }
    for at in 0..table.pieces.len() {
        if table.pieces[at].next.is_none()
            && let Some(member) = table.poorest(table.pieces[at].topic)
        {
            table.give(at, member);
        }
    }
    while let Some(step) = table.best_step() {
        table.take(step);
    }
}

/// The pieces of one topic that one member is to have.
#[derive(Debug, Clone, Default)]
struct Held {
    /// It has them already.
    own: Vec<usize>,
    /// It would get them: to give them to somebody else costs nothing more.
    promised: Vec<usize>,
}

impl Held {
    fn len(&self) -> usize {
        self.own.len() + self.promised.len()
    }
}

struct Table<'a> {
    readers: &'a [Vec<usize>],
    /// Pieces by member.
    load: Vec<usize>,
    /// By topic, then member.
    held: Vec<BTreeMap<usize, Held>>,
    pieces: &'a mut [Piece],
}

/// One piece of a topic, from one member to another.
struct Step {
    topic: usize,
    from: usize,
    to: usize,
}

impl Table<'_> {
    fn give(&mut self, at: usize, member: usize) {
        let piece = &mut self.pieces[at];
        piece.next = Some(member);
        let held = self.held[piece.topic].entry(member).or_default();
        match piece.owner == Some(member) {
            true => held.own.push(at),
            false => held.promised.push(at),
        }
        self.load[member] += 1;
    }

    fn held(&self, topic: usize, member: usize) -> usize {
        self.held[topic].get(&member).map_or(0, Held::len)
    }

    /// The reader with the least; among equals the one with the least of this topic.
    fn poorest(&self, topic: usize) -> Option<usize> {
        let readers = self.readers[topic].iter().copied();
        readers.min_by_key(|member| (self.load[*member], self.held(topic, *member), *member))
    }

    /// The step that levels the most; among equals one that costs nothing, then one that spreads a topic.
    fn best_step(&self) -> Option<Step> {
        let steps = (0..self.readers.len()).filter_map(|topic| {
            let to = self.poorest(topic)?;
            let holders = self.held[topic].iter().filter(|(_, held)| held.len() > 0);
            let (from, held) = holders.max_by_key(|(member, held)| {
                let free = !held.promised.is_empty();
                (self.load[**member], free, held.len())
            })?;
            let gap = self.load[*from].saturating_sub(self.load[to]);
            let spread = held.len().saturating_sub(self.held(topic, to));
            let rank = (gap, !held.promised.is_empty(), spread);
            let step = Step {
                topic,
                from: *from,
                to,
            };
            (gap >= 2).then_some((rank, step))
        });
        // The last of several equals: it doesn't matter which, but it is always the same.
        let best = steps.max_by_key(|(rank, _)| *rank);
        best.map(|(_, step)| step)
    }

    fn take(&mut self, step: Step) {
        let Some(held) = self.held[step.topic].get_mut(&step.from) else {
            return;
        };
        let owner_is = |at: &usize| self.pieces[*at].owner == Some(step.to);
        let back = held.promised.iter().position(owner_is);
        let taken = match back {
            Some(place) => Some(held.promised.remove(place)),
            None => held.promised.pop().or_else(|| held.own.pop()),
        };
        if let Some(at) = taken {
            self.load[step.from] -= 1;
            self.give(at, step.to);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn settled(pieces: &[Piece]) -> Vec<Piece> {
        let now = pieces.iter().map(|piece| Piece {
            owner: piece.next,
            ..*piece
        });
        now.collect()
    }

    fn loads(members: usize, pieces: &[Piece]) -> Vec<usize> {
        let mut loads = vec![0; members];
        for piece in pieces {
            loads[piece.next.expect("somebody reads it")] += 1;
        }
        loads
    }

    /// The fewest moves that level the loads, from the definition: what is above the larger share has to go, and what is
    /// missing to the smaller one has to come.
    fn fewest_moves(loads: &[usize]) -> usize {
        let total: usize = loads.iter().sum();
        let (low, high) = (total / loads.len(), total.div_ceil(loads.len()));
        let above: usize = loads.iter().map(|load| load.saturating_sub(high)).sum();
        let below: usize = loads.iter().map(|load| low.saturating_sub(*load)).sum();
        above.max(below)
    }

    proptest! {
        #[test]
        fn members_that_read_the_same_get_equal_shares_with_the_fewest_moves(
            members in 1usize..8,
            topics in proptest::collection::vec(1usize..6, 1..4),
            owners in proptest::collection::vec(0usize..8, 24),
        ) {
            let mut owners = owners.into_iter().cycle();
            let mut pieces: Vec<Piece> = topics
                .iter()
                .enumerate()
                .flat_map(|(topic, count)| vec![topic; *count])
                .map(|topic| {
                    let owner = owners.next().filter(|owner| *owner < members);
                    Piece { topic, owner, next: owner }
                })
                .collect();
            let before = pieces.clone();
            let readers = vec![(0..members).collect(); topics.len()];
            share_out(&readers, members, &mut pieces);
            let after = loads(members, &pieces);
            let (most, least) = (after.iter().max(), after.iter().min());
            prop_assert!(most.expect("one") - least.expect("one") <= 1, "{:?}", after);
            let moved = before.iter().zip(&pieces);
            let moved = moved.filter(|(was, is)| was.owner.is_some() && was.owner != is.next).count();
            if before.iter().all(|piece| piece.owner.is_some()) {
                prop_assert_eq!(moved, fewest_moves(&loads(members, &before)));
            }
            let mut again = settled(&pieces);
            share_out(&readers, members, &mut again);
            prop_assert_eq!(again, settled(&pieces), "what is balanced stays");
        }

        #[test]
        fn members_with_equal_topics_differ_by_one_whatever_the_others_read(
            reads in proptest::collection::vec(1usize..8, 1..7),
            counts in proptest::collection::vec(1usize..7, 3),
        ) {
            let readers: Vec<Vec<usize>> = (0..3)
                .map(|topic| (0..reads.len()).filter(|m| reads[*m] >> topic & 1 == 1).collect())
                .collect();
            let topics = (0..3).flat_map(|topic| vec![topic; counts[topic]]);
            let mut pieces: Vec<Piece> = topics
                .map(|topic| Piece { topic, owner: None, next: None })
                .collect();
            share_out(&readers, reads.len(), &mut pieces);
            let mut loads = vec![0usize; reads.len()];
            for piece in &pieces {
                prop_assert_eq!(piece.next.is_none(), readers[piece.topic].is_empty());
                if let Some(member) = piece.next {
                    prop_assert!(readers[piece.topic].contains(&member));
                    loads[member] += 1;
                }
            }
            for (a, reads_a) in reads.iter().enumerate() {
                for (b, reads_b) in reads.iter().enumerate() {
                    prop_assert!(reads_a != reads_b || loads[a].abs_diff(loads[b]) <= 1, "{:?}", loads);
                }
            }
        }
    }

    #[test]
    fn what_is_on_its_way_is_sent_elsewhere_before_anything_else_moves() {
        // Member 0 has four; two of them are promised to 1 when 2 comes.
        let piece = |next| Piece {
            topic: 0,
            owner: Some(0),
            next: Some(next),
        };
        let mut pieces = [piece(0), piece(0), piece(1), piece(1)];
        share_out(&[vec![0, 1, 2]], 3, &mut pieces);
        let nexts: Vec<_> = pieces.iter().filter_map(|piece| piece.next).collect();
        assert_eq!(nexts, [0, 0, 1, 2]);
    }
}
