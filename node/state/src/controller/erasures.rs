//! The erasures of keys. A record has offsets and never the key, which is only in its tombstones.

use super::{ControllerState, mutation::Mutation};
use crate::{
    failure::{Failure, Reason, Subreason},
    version::KEY_ERASURE,
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::{collections::BTreeMap, sync::Arc};

/// Marks the tombstones of an erasure, which no partitioner has placed.
pub const ERASURE_HEADER: &str = "imprint.erasure";
/// Beyond it, the oldest one that has ended is forgotten.
const MAX_ERASURES: usize = 1_000;
/// Of all running erasures together. Each partition takes up to 24 bytes of the controller's state.
const MAX_PARTITIONS: usize = 200_000;

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Erasures: version 0, compat 0 {
        last_id: u64,
        by_id: BTreeMap<u64, ErasureRecord>,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ErasureRecord: version 0, compat 0 {
        topic: String,
        topic_id: u64,
        /// Chosen by the node that took the call, so that its second try finds its first one.
        token: u64,
        begun_us: u64,
        /// The cluster's forced recoveries before it began. A later one may have lost a tombstone, and reused its offset.
        recoveries: u32,
        /// By partition, the offset below which compaction removes every value of the key. Empty once it is done.
        ends: Vec<u64>,
        tombstones: u32,
        /// By partition, the leader epoch of its tombstone, if it got one. Emptied with `ends`.
        epochs: BTreeMap<u64, u64>,
        has_lost_tombstone: bool,
        done_us: Option<u64>,
        /// By node id, the entries of its quarantine that may hold the topic's batches, when it was done.
        quarantined: BTreeMap<u64, u64>,
    }
}

envelope! {
    /// The tombstones are committed. The reply is the erasure's id, big-endian.
    #[derive(Debug, Clone, PartialEq)]
    pub struct BeginErasure: version 0, compat 0 {
        erasure: ErasureRecord,
    }
}

envelope! {
    /// Every node and the bucket have confirmed the erasure, or one of its tombstones is lost.
    #[derive(Debug, Clone, PartialEq)]
    pub struct FinishErasure: version 0, compat 0 {
        id: u64,
        now_us: u64,
        /// [`ControllerState::replicas_revision`] before the first node was asked.
        replicas_revision: u64,
        quarantined: BTreeMap<u64, u64>,
        has_lost_tombstone: bool,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErasurePhase {
    Running,
    Done,
    /// With the reason why it can never be confirmed.
    Stopped(&'static str),
}

impl ControllerState {
    pub fn erasure_phase(&self, erasure: &ErasureRecord) -> ErasurePhase {
        let topic = self.topics.get(&erasure.topic);
        if erasure.done_us.is_some() {
            ErasurePhase::Done
        } else if topic.is_none_or(|topic| topic.topic_id != erasure.topic_id) {
            ErasurePhase::Stopped("the topic was deleted")
        } else if erasure.has_lost_tombstone {
            ErasurePhase::Stopped("a tombstone was given up as damaged; erase the key again")
        } else if erasure.recoveries != self.sections.recoveries.count {
            ErasurePhase::Stopped("a recovery may have lost its tombstones; erase the key again")
        } else {
            ErasurePhase::Running
        }
    }

    /// With their ids, oldest first.
    pub fn running_erasures(&self) -> impl Iterator<Item = (u64, &ErasureRecord)> {
        let all = self.sections.erasures.by_id.iter();
        all.filter(|(_, erasure)| self.erasure_phase(erasure) == ErasurePhase::Running)
            .map(|(id, erasure)| (*id, erasure))
    }

    /// Refuses one more erasure, in a topic with so many partitions, if it would pass a limit.
    pub fn check_erasure_limits(&self, partitions: usize) -> Result<(), Failure> {
        let running = Vec::from_iter(self.running_erasures().map(|(_, it)| it.ends.len()));
        let (count, covered) = (running.len(), running.iter().sum::<usize>());
        if count < MAX_ERASURES && covered + partitions <= MAX_PARTITIONS {
            return Ok(());
        }
        Err(Subreason::ErasureLimit.failure(format!(
            "{count} erasures are running, in {covered} partitions together; allowed: {MAX_ERASURES} and {MAX_PARTITIONS}"
        )))
    }

    /// Rises whenever a node may gain a replica: a new one, or a known one on a new volume.
    pub fn replicas_revision(&self) -> u64 {
        self.next_replica_id.wrapping_add(self.volumes.revision())
    }
}

impl Mutation for BeginErasure {
    const KIND: u32 = 280;
    const FEATURE: &'static str = KEY_ERASURE;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let reply = |id: u64| Bytes::copy_from_slice(&id.to_be_bytes());
        let known = &state.sections.erasures.by_id;
        if let Some((id, _)) = known.iter().find(|(_, it)| it.token == self.erasure.token) {
            return Ok(reply(*id));
        }
        if let ErasurePhase::Stopped(why) = state.erasure_phase(&self.erasure) {
            return Err(Failure::new(Reason::Stale, why));
        }
        state.check_erasure_limits(self.erasure.ends.len())?;
        let ended = Vec::from_iter(known.iter().filter_map(|(id, erasure)| {
            (state.erasure_phase(erasure) != ErasurePhase::Running).then_some(*id)
        }));
        let erasures = Arc::make_mut(&mut state.sections.erasures);
        for id in ended {
            if erasures.by_id.len() >= MAX_ERASURES {
                erasures.by_id.remove(&id);
            } else if let Some(erasure) = erasures.by_id.get_mut(&id) {
                // Only running erasures count towards the limit on partitions.
                (erasure.ends, erasure.epochs) = Default::default();
            }
        }
        erasures.last_id = erasures.last_id.wrapping_add(1);
        erasures.by_id.insert(erasures.last_id, self.erasure);
        Ok(reply(erasures.last_id))
    }
}

impl Mutation for FinishErasure {
    const KIND: u32 = 281;
    const FEATURE: &'static str = KEY_ERASURE;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let known = state.sections.erasures.by_id.get(&self.id);
        match known.map(|erasure| state.erasure_phase(erasure)) {
            Some(ErasurePhase::Running) => {}
            Some(ErasurePhase::Stopped(why)) => return Err(Failure::new(Reason::Stale, why)),
            Some(ErasurePhase::Done) | None => return Ok(Bytes::new()),
        }
        // A node that has confirmed may since have copied the files of one that had not.
        if state.replicas_revision() != self.replicas_revision {
            let message = "replicas were added while the nodes were asked";
            return Err(Failure::new(Reason::Stale, message));
        }
        let erasures = Arc::make_mut(&mut state.sections.erasures);
        if let Some(erasure) = erasures.by_id.get_mut(&self.id) {
            erasure.done_us = (!self.has_lost_tombstone).then_some(self.now_us);
            erasure.has_lost_tombstone = self.has_lost_tombstone;
            erasure.quarantined = self.quarantined;
            (erasure.ends, erasure.epochs) = Default::default();
        }
        Ok(Bytes::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::{
        Command,
        tests::{create, with_topic},
    };

    fn begin(state: &mut ControllerState, token: u64, partitions: usize) -> Result<u64, Failure> {
        let erasure = ErasureRecord {
            topic: "t".into(),
            topic_id: state.topics["t"].topic_id,
            token,
            recoveries: state.sections.recoveries.count,
            ends: vec![5; partitions],
            ..ErasureRecord::default()
        };
        let id = BeginErasure { erasure }.apply(state)?;
        Ok(u64::from_be_bytes(id[..].try_into().expect("an id")))
    }

    fn finish(state: &ControllerState, id: u64) -> FinishErasure {
        FinishErasure {
            id,
            now_us: 7,
            replicas_revision: state.replicas_revision(),
            quarantined: BTreeMap::new(),
            has_lost_tombstone: false,
        }
    }

    fn phase(state: &ControllerState, id: u64) -> ErasurePhase {
        state.erasure_phase(&state.sections.erasures.by_id[&id])
    }

    #[test]
    fn confirmations_from_before_a_new_replica_do_not_count() {
        let mut state = with_topic(1, 2);
        assert_eq!(begin(&mut state, 9, 1), Ok(1));
        assert_eq!(begin(&mut state, 9, 1), Ok(1), "a second try");
        let early = finish(&state, 1);
        state.apply(create("other", 1, 1, 1));
        assert!(early.apply(&mut state).is_err());
        assert_eq!(phase(&state, 1), ErasurePhase::Running);
        finish(&state, 1).apply(&mut state).expect("applied");
        assert_eq!(phase(&state, 1), ErasurePhase::Done);
    }

    #[test]
    fn an_erasure_is_never_done_after_a_recovery_or_in_a_new_topic_of_its_name() {
        let recover: fn(&mut ControllerState) =
            |state| Arc::make_mut(&mut state.sections.recoveries).count += 1;
        let create_again: fn(&mut ControllerState) = |state| {
            state.apply(Command::DeleteTopic { name: "t".into() });
            state.apply(create("t", 1, 2, 1));
        };
        for change in [recover, create_again] {
            let mut state = with_topic(1, 2);
            begin(&mut state, 1, 1).expect("begun");
            change(&mut state);
            assert!(finish(&state, 1).apply(&mut state).is_err());
            assert!(matches!(phase(&state, 1), ErasurePhase::Stopped(_)));
            assert_eq!(begin(&mut state, 2, 1), Ok(2));
            assert_eq!(phase(&state, 2), ErasurePhase::Running);
        }
    }

    #[test]
    fn only_an_erasure_that_has_ended_is_forgotten() {
        let is_limit = |result: Result<u64, Failure>| {
            result.is_err_and(|failure| failure.subreason() == Some(Subreason::ErasureLimit))
        };
        let mut state = with_topic(1, 2);
        assert!(is_limit(begin(&mut state, 0, MAX_PARTITIONS + 1)));
        for token in 1..=MAX_ERASURES as u64 {
            assert_eq!(begin(&mut state, token, 1), Ok(token));
        }
        assert!(is_limit(begin(&mut state, 0, 1)));
        finish(&state, 2).apply(&mut state).expect("applied");
        begin(&mut state, 0, 1).expect("one has ended");
        let kept = &state.sections.erasures.by_id;
        assert_eq!(kept.len(), MAX_ERASURES);
        assert!(kept.contains_key(&1) && !kept.contains_key(&2));
    }
}
