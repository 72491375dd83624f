//! Keeps a member that asks one leader at a time from waiting at an idle one while another has messages for it.
//!
//! librdkafka goes round its partitions, and sends one fetch at a time to the next one's leader. So a node *invites* such a member
//! when it has messages for it, and the member neither fetches nor holds any there. The other nodes then answer its fetches without
//! waiting, until the member arrives and the invitation is withdrawn. Without messages to deliver, nothing is sent.
//!
//! # What if an invitation is wrong or lost?
//!
//! It only shortens a wait. One that the member does not follow fades within a few rounds, and one that it follows in vain is not
//! repeated before its fetch would have ended anyway. Without an invitation, the member waits as long as it asked to.

use super::{Dispatcher, Event, IDLE, Order};
use crate::{
    forwarded,
    queues::{Queues, calls::InviteMembers},
    routing::leader::Effect,
};
use imprint_node_base::request::CallContext;
use imprint_node_state::queues::QueueRules;
use imprint_proto::ids::NodeId;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

/// The rounds after which an invitation has faded. The first has no wait, and then it doubles from a millisecond.
const ROUNDS: usize = 10;
/// A node needs invitations for this long after a fetch has found nothing there.
const NEEDED_FOR: Duration = Duration::from_secs(2);
/// Between the calls to a node that needs none, or does not answer. So a queue that is busy everywhere sends few.
const UNNEEDED_PAUSE: Duration = Duration::from_millis(500);
const SEND_WITHIN: Duration = Duration::from_secs(1);

/// The members that ask one leader at a time, and have fetched here lately.
#[derive(Default)]
pub(super) struct Invitations {
    /// By holder.
    members: BTreeMap<u64, Member>,
    /// By holder, whether it is invited now. Not yet given to `peers`.
    changes: BTreeMap<u64, bool>,
    peers: BTreeMap<NodeId, Peer>,
    /// When a member last found nothing here.
    idle_at: Option<Instant>,
}

struct Member {
    state: State,
    /// Of its last fetch.
    partition_ids: Vec<u64>,
    min_bytes: u64,
    seen_at: Instant,
    /// It is not invited before then.
    quiet_until: Option<Instant>,
    /// The nodes that invite it, each with the empty answers that it has got here since.
    inviters: BTreeMap<NodeId, usize>,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Fetching,
    /// It would pass over this node until its acknowledgement is answered.
    Holding,
    Away,
    Invited,
}

/// It has one call in flight at a time, which keeps the changes in order.
#[derive(Default)]
struct Peer {
    unsent: BTreeMap<u64, bool>,
    is_busy: bool,
}

impl Member {
    /// A round has one fetch for each partition.
    fn round(&self, answers: usize) -> usize {
        answers / self.partition_ids.len().max(1)
    }
}

impl Invitations {
    /// A fetch has begun, and would wait until `wait_ends`.
    pub fn note_fetch(
        &mut self,
        holder: u64,
        partition_ids: Vec<u64>,
        min_bytes: usize,
        wait_ends: Instant,
        max_members: usize,
    ) {
        let before = self.members.remove(&holder);
        if before.is_none() && self.members.len() >= max_members {
            return;
        }
        let was_invited = before.as_ref().is_some_and(|it| it.state == State::Invited);
        if was_invited {
            self.changes.insert(holder, false);
        }
        let (quiet_until, inviters) = before
            .map(|it| (it.quiet_until, it.inviters))
            .unwrap_or_default();
        let member = Member {
            state: State::Fetching,
            partition_ids,
            min_bytes: min_bytes.max(1) as u64,
            seen_at: Instant::now(),
            quiet_until: was_invited.then_some(wait_ends).or(quiet_until),
            inviters,
        };
        self.members.insert(holder, member);
    }

    /// There is nothing to claim for a fetch so far.
    pub fn note_idle(&mut self, holder: u64, now: Instant) {
        if let Some(member) = self.members.get_mut(&holder) {
            (member.seen_at, self.idle_at) = (now, Some(now));
        }
    }

    pub fn note_delivery(&mut self, holder: u64) {
        if let Some(member) = self.members.get_mut(&holder) {
            (member.state, member.quiet_until) = (State::Holding, None);
        }
    }

    pub fn note_empty_answer(&mut self, holder: u64) {
        if let Some(member) = self.members.get_mut(&holder) {
            member.state = State::Away;
            let mut inviters = std::mem::take(&mut member.inviters);
            inviters.retain(|_, answers| {
                *answers += 1;
                member.round(*answers) < ROUNDS
            });
            member.inviters = inviters;
        }
    }

    /// Returns whether the member can be invited from now on.
    pub fn note_acknowledgement(&mut self, holder: u64) -> bool {
        let Some(member) = self.members.get_mut(&holder) else {
            return false;
        };
        if member.state == State::Holding {
            (member.state, member.seen_at) = (State::Away, Instant::now());
        }
        member.state == State::Away
    }

    /// Takes another node's changes. Returns whether this node needs invitations.
    pub fn receive(&mut self, from: NodeId, changes: &BTreeMap<u64, bool>) -> bool {
        for (holder, is_invited) in changes {
            if let Some(member) = self.members.get_mut(holder) {
                match *is_invited {
                    true => member.inviters.insert(from, 0),
                    false => member.inviters.remove(&from),
                };
            }
        }
        self.idle_at.is_some_and(|at| at.elapsed() < NEEDED_FOR)
    }

    pub fn note_sent(&mut self, to: NodeId) {
        self.peers.entry(to).and_modify(|peer| peer.is_busy = false);
    }

    /// `None` unless another node invites the member.
    fn max_wait(&self, holder: u64) -> Option<Duration> {
        let member = self.members.get(&holder)?;
        let round = member.round(*member.inviters.values().min()?);
        Some(Duration::from_millis((1u64 << round.min(ROUNDS)) / 2))
    }

    /// `ready_bytes` is what a partition could deliver now, or `None` if that is all that it reads ahead.
    fn invite(&mut self, now: Instant, mut ready_bytes: impl FnMut(u64) -> Option<u64>) {
        self.members.retain(|_, member| now - member.seen_at < IDLE);
        for (holder, member) in &mut self.members {
            if member.state != State::Away || member.quiet_until.is_some_and(|until| now < until) {
                continue;
            }
            let ready = member.partition_ids.iter().map(|id| ready_bytes(*id));
            let ready: Option<u64> = ready.sum();
            if ready.is_none_or(|ready| ready >= member.min_bytes) {
                member.state = State::Invited;
                self.changes.insert(*holder, true);
            }
        }
    }
}

impl Dispatcher {
    /// Cuts the waits of the members that other nodes invite.
    pub(super) fn shorten_waits(&mut self) {
        for waiter in self.waiters.iter_mut().filter(|it| it.fetch.asks_in_turn) {
            if let Some(max_wait) = self.invitations.max_wait(waiter.holder) {
                waiter.fetch.max_wait = waiter.fetch.max_wait.min(max_wait);
            }
        }
    }

    /// Invites the members for which messages are ready, and tells the other nodes of all changes.
    pub(super) fn send_invitations(&mut self, rules: &QueueRules) {
        if self.invitations.members.is_empty() {
            return;
        }
        let (read_bytes, mut known) = (self.read_bytes(), BTreeMap::new());
        let (slots, invitations) = (&self.slots, &mut self.invitations);
        invitations.invite(Instant::now(), |id| {
            match slots.get(&id).filter(|slot| slot.has_next()) {
                Some(slot) => *known
                    .entry(id)
                    .or_insert_with(|| slot.ready_bytes(rules, read_bytes)),
                None => Some(0),
            }
        });
        let (changes, own) = (
            std::mem::take(&mut invitations.changes),
            self.queues.node.node_id(),
        );
        if !changes.is_empty() {
            // Only the member knows which nodes lead its other topics.
            let state = self.queues.node.controller();
            for node in state.nodes.keys().filter(|node| **node != own) {
                let peer = invitations.peers.entry(*node).or_default();
                peer.unsent.extend(&changes);
            }
        }
        for (&node, peer) in &mut invitations.peers {
            if peer.is_busy || peer.unsent.is_empty() {
                continue;
            }
            peer.is_busy = true;
            let request = InviteMembers {
                group: self.group.to_string(),
                node: own.0,
                members: std::mem::take(&mut peer.unsent),
            };
            let queues = Arc::clone(&self.queues);
            Self::spawn(&self.tasks, async move {
                let (call, context) = (
                    forwarded::invite_members(&request),
                    CallContext::node(SEND_WITHIN),
                );
                let sent = queues.router.forward(node, call, Effect::Repeats, &context);
                if !sent.await.unwrap_or(false) {
                    sleep(UNNEEDED_PAUSE).await;
                }
                Event::Invited(node)
            });
        }
    }
}

impl Queues {
    /// The reply to [`forwarded::invite_members`].
    pub(crate) async fn invite_here(&self, request: InviteMembers) -> bool {
        let Some(inbox) = self.dispatchers.lock().get(&request.group).cloned() else {
            return false;
        };
        let (reply, is_needed) = oneshot::channel();
        let order = Order {
            invitations: Some((request, reply)),
            ..Order::default()
        };
        let is_sent = inbox.send(order).is_ok();
        is_sent && is_needed.await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: u64 = 7;
    const WAIT: Duration = Duration::from_secs(5);

    /// Of two partitions, for at least 100 bytes.
    fn fetch(all: &mut Invitations) {
        all.note_fetch(MEMBER, vec![1, 2], 100, Instant::now() + WAIT, 1);
    }

    /// What the other nodes are told if each partition has that many bytes ready.
    fn news(all: &mut Invitations, after: Duration, bytes: u64) -> Option<bool> {
        all.invite(Instant::now() + after, |_| Some(bytes));
        all.changes.remove(&MEMBER)
    }

    #[test]
    fn a_member_is_invited_once_when_it_is_free_and_enough_is_ready() {
        let (mut all, now) = (Invitations::default(), Duration::ZERO);
        fetch(&mut all);
        assert_eq!(news(&mut all, now, 50), None);
        all.note_delivery(MEMBER);
        assert_eq!(news(&mut all, now, 50), None);
        assert!(all.note_acknowledgement(MEMBER));
        let told = [0, 49, 50, 50].map(|bytes| news(&mut all, now, bytes));
        assert_eq!(told, [None, None, Some(true), None]);

        fetch(&mut all);
        assert_eq!(news(&mut all, now, 50), Some(false));
        // It came in vain.
        all.note_empty_answer(MEMBER);
        assert_eq!(news(&mut all, now, 50), None);
        assert_eq!(news(&mut all, WAIT, 50), Some(true));
    }

    #[test]
    fn an_invitation_ends_when_it_is_withdrawn_or_has_faded() {
        let mut all = Invitations::default();
        fetch(&mut all);
        for (is_invited, max_wait) in [(true, Some(Duration::ZERO)), (false, None)] {
            all.receive(NodeId(2), &[(MEMBER, is_invited)].into());
            assert_eq!(all.max_wait(MEMBER), max_wait);
        }
        all.receive(NodeId(2), &[(MEMBER, true)].into());
        let waits = std::iter::from_fn(|| {
            fetch(&mut all);
            let max_wait = all.max_wait(MEMBER)?;
            all.note_empty_answer(MEMBER);
            Some(max_wait.as_millis())
        });
        let rounds: [u128; ROUNDS] = [0, 1, 2, 4, 8, 16, 32, 64, 128, 256];
        let expected = rounds.map(|wait| [wait; 2]).concat();
        assert_eq!(Vec::from_iter(waits.take(100)), expected);
    }

    #[test]
    fn members_are_bounded_and_forgotten() {
        let mut all = Invitations::default();
        fetch(&mut all);
        all.note_fetch(MEMBER + 1, vec![1], 1, Instant::now(), 1);
        assert_eq!(all.members.len(), 1);
        news(&mut all, IDLE, 0);
        assert!(all.members.is_empty());
    }
}
