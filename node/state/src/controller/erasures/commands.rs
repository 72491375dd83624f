//! The commands that begin, finish and import erasures.

use super::{ErasurePhase, ErasureRecord, Erasures, MAX_BYTES};
use crate::{
    controller::{ControllerState, mutation::Mutation, settings::COMPRESS_HISTORY},
    failure::{Failure, Reason, Subreason},
    version::{KEY_ERASURE, LASTING_ERASURE},
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Of the records in one command or one response, unless a single one has more.
const PAGE_BYTES: usize = 512 << 10;

envelope! {
    /// The reply is the erasure's id, big-endian.
    #[derive(Debug, Clone, PartialEq)]
    pub struct StartErasure: version 0, compat 0 {
        erasure: ErasureRecord,
        /// The erasure whose dead letters this one erases, or 0.
        parent: u64,
    }
}

envelope! {
    /// Every node and the bucket have confirmed the erasure.
    #[derive(Debug, Clone, PartialEq)]
    pub struct FinishErasure: version 0, compat 0 {
        id: u64,
        now_us: u64,
        /// [`ControllerState::replicas_revision`] before the first node was asked.
        replicas_revision: u64,
        quarantined: BTreeMap<u64, u64>,
        /// Only logical version 9 has used this.
        has_lost_tombstone: bool,
    }
}

envelope! {
    /// Adds records of other clusters or names, unless they are known. It erases nothing.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ImportErasures: version 0, compat 0 {
        records: Vec<ErasureRecord>,
        forgotten_us: u64,
    }
}

envelope! {
    /// What logical version 9 has in place of [`StartErasure`]. Its logs are still replayed.
    #[derive(Debug, Clone, PartialEq)]
    pub struct BeginErasure: version 0, compat 0 {
        erasure: ErasureRecord,
    }
}

/// Divides records so that each part fits one message.
pub fn in_pages<T>(
    items: impl IntoIterator<Item = T>,
    record: impl Fn(&T) -> &ErasureRecord,
) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter();
    std::iter::from_fn(move || {
        let (mut page, mut bytes) = (Vec::new(), 0);
        while bytes < PAGE_BYTES
            && let Some(item) = items.next()
        {
            bytes += record(&item).bytes();
            page.push(item);
        }
        (!page.is_empty()).then_some(page)
    })
}

fn reply(id: u64) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

impl Erasures {
    fn next_id(&mut self) -> u64 {
        self.last_id = self.last_id.wrapping_add(1);
        self.last_id
    }
}

impl ControllerState {
    /// The id of an erasure that was begun already. Fails for one that could not run.
    fn check_begins(&self, erasure: &ErasureRecord) -> Result<Option<u64>, Failure> {
        let mut known = self.sections.erasures.by_id.iter();
        match (
            known.find(|(_, it)| it.token == erasure.token),
            self.erasure_phase(erasure),
        ) {
            (Some((id, _)), _) => Ok(Some(*id)),
            (None, ErasurePhase::Stopped(why)) => Err(Failure::new(Reason::Stale, why)),
            (None, _) => Ok(None),
        }
    }

    /// Follows each change: files away the erasures that have ended, and forgets the oldest beyond the limit.
    fn file_erasures(&mut self) {
        let running = BTreeSet::from_iter(self.running_erasures().map(|(id, _)| id));
        let erasures = Arc::make_mut(&mut self.sections.erasures);
        erasures.revision += 1;
        for (id, erasure) in erasures.by_id.extract_if(.., |id, _| !running.contains(id)) {
            erasures.ended.insert(id, envelope::encode(&erasure));
        }
        let needed = BTreeSet::from_iter(erasures.by_id.values().flat_map(|it| &it.repeats));
        let mut bytes: usize = erasures.ended.values().map(Bytes::len).sum();
        let is_forgotten = |id: &u64, record: &mut Bytes| {
            let is_forgotten = bytes > MAX_BYTES && !needed.contains(id);
            bytes -= if is_forgotten { record.len() } else { 0 };
            is_forgotten
        };
        for (_, record) in erasures.ended.extract_if(.., is_forgotten) {
            if let Ok(erasure) = envelope::decode::<ErasureRecord>(record)
                && erasure.repeats.is_empty()
            {
                erasures.forgotten_us = erasures.forgotten_us.max(erasure.ended_us());
            }
        }
    }
}

impl Mutation for StartErasure {
    const KIND: u32 = 282;
    const FEATURE: &'static str = LASTING_ERASURE;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let Self { erasure, parent } = self;
        let known = state.sections.erasures.by_id.get(&parent);
        let begun = known.and_then(|parent| parent.letters.get(&erasure.topic).copied());
        if let Some(id) = begun.or(state.check_begins(&erasure)?) {
            return Ok(reply(id));
        }
        // The others follow from erasures that were allowed.
        if parent == 0 && erasure.repeats.is_empty() {
            state.check_erasure_limits(erasure.topic_id)?;
        }
        if let Some(topic) = state.topics.get_mut(&erasure.topic)
            && !topic.settings.contains_key(COMPRESS_HISTORY.name)
        {
            // It marks a topic that may have history files.
            let settings = &mut Arc::make_mut(topic).settings;
            settings.insert(COMPRESS_HISTORY.name.to_owned(), false.to_string());
        }
        let erasures = Arc::make_mut(&mut state.sections.erasures);
        let id = erasures.next_id();
        if let Some(parent) = erasures.by_id.get_mut(&parent) {
            parent.letters.insert(erasure.topic.clone(), id);
        }
        erasures.by_id.insert(id, erasure);
        state.file_erasures();
        Ok(reply(id))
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
        let Some(erasure) = erasures.by_id.get_mut(&self.id) else {
            return Ok(Bytes::new());
        };
        erasure.done_us = (!self.has_lost_tombstone).then_some(self.now_us);
        erasure.has_lost_tombstone = self.has_lost_tombstone;
        erasure.quarantined = self.quarantined;
        if erasure.is_keyless() {
            (erasure.ends, erasure.epochs) = Default::default();
            return Ok(Bytes::new());
        }
        for id in erasure.repeats.clone() {
            if let Some(mut repeated) = erasures.get(id).filter(|it| it.done_us.is_none())
                && let Some(stored) = erasures.ended.get_mut(&id)
            {
                repeated.done_us = Some(self.now_us);
                *stored = envelope::encode(&repeated);
            }
        }
        state.file_erasures();
        Ok(Bytes::new())
    }
}

impl Mutation for ImportErasures {
    const KIND: u32 = 283;
    const FEATURE: &'static str = LASTING_ERASURE;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let erasures = Arc::make_mut(&mut state.sections.erasures);
        let mut known =
            BTreeSet::from_iter(erasures.all_after(0).map(|(_, it)| (it.token, it.topic)));
        for record in self.records {
            if known.insert((record.token, record.topic.clone())) {
                let id = erasures.next_id();
                erasures.ended.insert(id, envelope::encode(&record));
            }
        }
        erasures.forgotten_us = erasures.forgotten_us.max(self.forgotten_us);
        state.file_erasures();
        Ok(Bytes::new())
    }
}

impl Mutation for BeginErasure {
    const KIND: u32 = 280;
    const FEATURE: &'static str = KEY_ERASURE;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        const MAX_ERASURES: usize = 1_000;
        const MAX_PARTITIONS: usize = 200_000;
        if let Some(id) = state.check_begins(&self.erasure)? {
            return Ok(reply(id));
        }
        let running =
            BTreeMap::from_iter(state.running_erasures().map(|(id, it)| (id, it.ends.len())));
        if running.len() >= MAX_ERASURES
            || running.values().sum::<usize>() + self.erasure.ends.len() > MAX_PARTITIONS
        {
            return Err(Subreason::ErasureLimit.failure("too many erasures are running"));
        }
        let erasures = Arc::make_mut(&mut state.sections.erasures);
        let mut ended = Vec::from_iter(erasures.by_id.keys().copied());
        ended.retain(|id| !running.contains_key(id));
        for id in ended {
            if erasures.by_id.len() >= MAX_ERASURES {
                erasures.by_id.remove(&id);
            } else if let Some(erasure) = erasures.by_id.get_mut(&id) {
                (erasure.ends, erasure.epochs) = Default::default();
            }
        }
        let id = erasures.next_id();
        erasures.by_id.insert(id, self.erasure);
        Ok(reply(id))
    }
}
