//! Detects a member that runs on a copy of its data directory.
//!
//! Every start increments the directory's incarnation and records a random marker. A node that lacks the marker of its
//! last known start runs on an older copy, and has lost votes and entries that it acknowledged. A node that connects
//! while its previous process still responds runs on a second copy. Both are rejected.
//!
//! A rejected copy stays rejected across restarts, because the marker of its last attempt is recorded too.
//!
//! This history is kept in the state log. The meta store has a copy, because earlier releases read and write only that one.

use super::{
    Formation, hex,
    losses::{Loss, ON_OLDER_COPY},
};
use imprint_proto::ids::NodeId;
use imprint_raft::{
    meta::MetaStore,
    rpc::Hello,
    statelog::{PeerStart, StateLog},
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

/// The newest process of a node that was let in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Seen {
    storage_id: [u8; 16],
    incarnation: u64,
    /// The mark of that start; 0: it had none.
    mark: u64,
    /// The mark of the last start that was refused as a copy's; 0: none was.
    refused: u64,
}

impl Seen {
    fn of(hello: &Hello) -> Self {
        Self {
            storage_id: hello.storage_id,
            incarnation: hello.incarnation,
            mark: hello.starts.last().copied().unwrap_or(0),
            refused: 0,
        }
    }

    fn encode(&self) -> PeerStart {
        let numbers = [self.incarnation, self.mark, self.refused].map(u64::to_le_bytes);
        let mut bytes = [0; size_of::<PeerStart>()];
        bytes[..16].copy_from_slice(&self.storage_id);
        bytes[16..].copy_from_slice(numbers.as_flattened());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (storage_id, numbers) = bytes.split_at_checked(16)?;
        let number = |at: usize| {
            let bytes = numbers.get(at * 8..at * 8 + 8)?;
            Some(u64::from_le_bytes(bytes.try_into().ok()?))
        };
        Some(Self {
            storage_id: storage_id.try_into().ok()?,
            incarnation: number(0)?,
            mark: number(1).unwrap_or(0),
            refused: number(2).unwrap_or(0),
        })
    }

    /// Whether the directory of `hello` has lived through this start, as far as both know.
    fn is_past_of(&self, hello: &Hello) -> bool {
        let Some(since) = hello.incarnation.checked_sub(self.incarnation) else {
            return false;
        };
        let back = usize::try_from(since).ok();
        let mark = back.and_then(|back| hello.starts.iter().rev().nth(back));
        match mark.filter(|_| self.mark != 0) {
            // This outranks `refused`, which may come from a delayed hello of the same directory's previous process.
            Some(mark) => *mark == self.mark,
            None => self.refused == 0 || !hello.starts.contains(&self.refused),
        }
    }
}

/// By node; only members of the record get in, so it is bounded by their number.
#[derive(Default)]
pub(super) struct Processes {
    seen: Mutex<BTreeMap<u64, Seen>>,
    pub(super) state: OnceLock<Arc<StateLog>>,
}

fn key(node: u64) -> Vec<u8> {
    format!("peer-process/{node}").into_bytes()
}

/// Why a process is not let in.
enum Refusal {
    /// It runs on a copy of a directory that has gone on since.
    Copy(String),
    /// The process before still answers.
    Second(String),
}

fn judge(known: Seen, hello: &Hello, answers: bool) -> Result<(), Refusal> {
    let new = Seen::of(hello);
    if known.storage_id != new.storage_id {
        return Ok(());
    }
    let (node, volume) = (hello.node_id, hex(&new.storage_id));
    let (old, now) = (known.incarnation, new.incarnation);
    if !known.is_past_of(hello) {
        return Err(Refusal::Copy(format!(
            "node {node} {ON_OLDER_COPY} (volume {volume}): this is start {now} of it, and start {old} of \
             another copy was seen already. Put the current directory back; if that is lost, start with an empty one and `imprint \
             member replace {node}`. To restore a whole cluster, create the file `restored` in every data directory"
        )));
    }
    if old != now && answers {
        return Err(Refusal::Second(format!(
            "another process of node {node} (start {old} of volume {volume}) still answers: two processes may not run on copies of one \
             data directory"
        )));
    }
    Ok(())
}

impl Formation {
    /// Keeps the peers' starts in the state log, beginning with those that only the meta store has. Called before any handshake.
    pub fn keep_starts_in(&self, state: Arc<StateLog>) {
        let state = self.processes.state.get_or_init(|| state);
        for member in self.record().iter().flat_map(|record| &record.members) {
            let node = NodeId(member.node_id);
            if let (None, Some(seen)) = (state.peer_start(node), self.start_in_meta(node)) {
                self.log_start(node, seen);
            }
        }
    }

    fn start_in_meta(&self, node: NodeId) -> Option<Seen> {
        Seen::decode(&self.parts.meta.get(&key(node.0)).ok()??)
    }

    /// The latest recorded start of the peer's volume. After a downgrade that is the meta store's.
    fn stored_start(&self, hello: &Hello) -> Option<Seen> {
        let state = self.processes.state.get();
        let logged = state.and_then(|state| Seen::decode(&state.peer_start(hello.node_id)?));
        let stored = self.start_in_meta(hello.node_id).into_iter().chain(logged);
        stored
            .filter(|seen| seen.storage_id == hello.storage_id)
            .max_by_key(|seen| seen.incarnation)
    }

    fn log_start(&self, node: NodeId, seen: Seen) {
        if let Some(state) = self.processes.state.get() {
            state.note_peer_start(node, seen.encode());
        }
    }

    /// Whether this process of a member is the current one, which it is from then on.
    pub(super) fn check_process(&self, hello: &Hello) -> Result<(), String> {
        let node = hello.node_id;
        let mut new = Seen::of(hello);
        let mut seen = self.processes.seen.lock();
        let kept = || self.stored_start(hello);
        let known = seen.get(&node.0).copied().or_else(kept);
        let mut answer = Ok(());
        if let Some(known) = known {
            match judge(known, hello, self.parts.peers.is_alive(node)) {
                Ok(()) if known.storage_id == new.storage_id => new.refused = known.refused,
                Ok(()) => {}
                Err(Refusal::Second(reason)) => return Err(reason),
                Err(Refusal::Copy(reason)) => {
                    self.losses.note(node.0, Loss::OlderCopy);
                    let refused = new.mark;
                    new = Seen { refused, ..known };
                    answer = Err(reason);
                }
            }
        }
        seen.insert(node.0, new);
        // Under the lock, so that concurrent handshakes are recorded in order.
        self.log_start(node, new);
        drop(seen);
        if known != Some(new) {
            self.keep_process(node.0, new);
        }
        answer
    }

    fn keep_process(&self, node: u64, seen: Seen) {
        let meta: Arc<dyn MetaStore> = Arc::clone(&self.parts.meta);
        self.parts.io.offload.run(Box::new(move || {
            if let Err(error) = meta.put(&key(node), &seen.encode()) {
                tracing::warn!(%node, %error, "could not persist the member's incarnation");
            }
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A process on a directory with these starts behind it.
    fn process(starts: &[u64]) -> Hello {
        Hello {
            cluster_id: None,
            node_id: NodeId(2),
            storage_id: [1; 16],
            incarnation: starts.len() as u64,
            earliest_version: 1,
            latest_version: 1,
            peer_address: String::new(),
            client_address: String::new(),
            seeds_hash: 0,
            starts: starts.to_vec(),
        }
    }

    fn refusal(known: Seen, hello: &Hello, answers: bool) -> Option<String> {
        match judge(known, hello, answers) {
            Ok(()) => None,
            Err(Refusal::Copy(reason) | Refusal::Second(reason)) => Some(reason),
        }
    }

    #[test]
    fn a_restart_is_let_in_and_copies_are_not() {
        let known = Seen::of(&process(&[11, 12, 13]));
        for starts in [&[11, 12, 13][..], &[11, 12, 13, 14], &[11, 12, 13, 14, 15]] {
            assert_eq!(refusal(known, &process(starts), false), None);
        }
        // From before the last start: started less often, as often, and more often than the original.
        for starts in [&[11, 12][..], &[11, 12, 23], &[11, 12, 23, 24, 25]] {
            let reason = refusal(known, &process(starts), false).expect("refused");
            assert!(reason.contains("older copy") && reason.contains("member replace 2"));
        }
        let second = refusal(known, &process(&[11, 12, 13, 14]), true).expect("refused");
        assert!(second.contains("still answers"), "{second}");
        let other = Hello {
            storage_id: [2; 16],
            ..process(&[1])
        };
        assert_eq!(refusal(known, &other, true), None);
    }

    #[test]
    fn a_refused_copy_stays_refused_when_its_past_is_forgotten() {
        let known = Seen {
            refused: 70,
            ..Seen::of(&process(&[11, 12, 13]))
        };
        let many = |first: u64| Hello {
            incarnation: 100,
            ..process(&(first..first + 64).collect::<Vec<u64>>())
        };
        assert!(refusal(known, &many(10), false).is_some());
        assert_eq!(refusal(known, &many(100), false), None);
    }

    #[test]
    fn a_delayed_hello_of_the_previous_process_does_not_lock_out_the_current_one() {
        let known = Seen {
            refused: 12,
            ..Seen::of(&process(&[11, 12, 13]))
        };
        assert_eq!(refusal(known, &process(&[11, 12, 13]), true), None);
        assert_eq!(refusal(known, &process(&[11, 12, 13, 14]), false), None);
        assert!(refusal(known, &process(&[11, 12, 23]), false).is_some());
    }

    #[test]
    fn those_without_marks_go_by_their_number() {
        let without = |incarnation| Hello {
            incarnation,
            ..process(&[])
        };
        let known = Seen::of(&without(4));
        assert_eq!(refusal(known, &without(4), true), None);
        assert_eq!(refusal(known, &without(5), false), None);
        assert!(refusal(known, &without(3), false).is_some());
        assert_eq!(refusal(known, &process(&[1, 2, 3, 4, 5]), false), None);
    }

    #[test]
    fn what_was_seen_is_read_again_also_from_before_there_were_marks() {
        let seen = Seen {
            refused: 9,
            ..Seen::of(&process(&[7, 8]))
        };
        assert_eq!(Seen::decode(&seen.encode()), Some(seen));
        let old = Seen::decode(&seen.encode()[..24]).expect("as it was written before");
        assert_eq!((old.incarnation, old.mark, old.refused), (2, 0, 0));
        assert_eq!(Seen::decode(&[0; 23]), None);
    }
}
