//! The commands that create a mirror and change its state.

use super::{Halt, MirrorPartition, MirrorRecord, refused, settings::follow_settings};
use crate::{
    controller::{
        ControllerState, CreateTopic,
        maintenance::AddPartitions,
        mutation::Mutation,
        protection,
        settings::{COMPRESS_HISTORY, Settings, TIERED, TopicSettings},
    },
    failure::{Failure, Reason},
    version::{LINK_DEFAULTS, MIRRORING},
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::{collections::BTreeMap, sync::Arc};

/// Limit across all mirrors that are not promoted, since a source can add topics.
pub(crate) const MAX_MIRROR_PARTITIONS: usize = 20_000;
/// Lets a log keep growing within Kafka's signed offsets.
pub(super) const MAX_OFFSET: u64 = 1 << 62;

envelope! {
    /// Identifies a mirror. The name alone may belong to another topic by the time a command is applied.
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    pub struct MirrorName: version 0, compat 0 {
        name: String,
        topic_id: u64,
    }
}

impl MirrorName {
    pub fn of((name, mirror): (&String, &MirrorRecord)) -> Self {
        Self {
            name: name.clone(),
            topic_id: mirror.topic_id,
        }
    }

    pub fn find<'a>(&self, state: &'a ControllerState) -> Result<&'a MirrorRecord, Failure> {
        let mirror = state.sections.mirrors.topics.get(&self.name);
        mirror
            .filter(|mirror| mirror.topic_id == self.topic_id)
            .ok_or_else(|| Failure::topic_not_found(&self.name))
    }

    /// Refuses to skip at a halt of a protected mirror, which would delete the records before the skipped offsets.
    pub(super) fn check_may_skip(&self, state: &ControllerState) -> Result<(), Failure> {
        let halt = self.find(state)?.halt.as_ref();
        if halt.is_none_or(|halt| halt.is_final) {
            return Ok(());
        }
        let what = "`resume --skip`, since that deletes the records before a gap";
        protection::check(&state.topics[&self.name], what).map_err(protection::failure)
    }

    /// Changes a mirror, unless it is promoted.
    pub(super) fn change(
        &self,
        state: &mut ControllerState,
        change: impl FnOnce(&mut MirrorRecord) -> Result<(), Failure>,
    ) -> Result<Bytes, Failure> {
        self.find(state)?;
        let mirror = Arc::make_mut(&mut state.sections.mirrors)
            .topics
            .get_mut(&self.name);
        mirror
            .filter(|mirror| !mirror.is_promoted())
            .map_or(Ok(()), change)
            .map(|()| Bytes::new())
    }
}

impl MirrorRecord {
    fn invalidate_verification(&mut self) {
        self.doubts += 1;
        self.partitions
            .iter_mut()
            .for_each(|partition| partition.verified = 0);
    }

    fn halt(&mut self, halt: Halt) {
        self.invalidate_verification();
        self.is_left_out = true;
        if self
            .halt
            .as_ref()
            .is_none_or(|earlier| halt.is_final && !earlier.is_final)
        {
            self.halt = Some(halt);
        }
    }
}

envelope! {
    /// Creates a mirror, or brings its partitions and settings up to date.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SyncMirror: version 0, compat 0 {
        link: String,
        name: String,
        source_id: String,
        /// By partition, the offset at which it begins if it is new.
        starts: Vec<u64>,
        /// The source's highest leader epoch.
        epoch: u32,
        /// The settings that a new mirror would get, except `tiered`.
        settings: Settings,
        settings_digest: u64,
        tombstone_ms: Option<u64>,
        /// When the source was surveyed.
        at_us: u64,
    }
}

impl SyncMirror {
    fn create(&self, state: &mut ControllerState) -> Result<(), Failure> {
        let (link, mut settings) = (
            state.sections.mirrors.link(&self.link)?.clone(),
            self.settings.clone(),
        );
        if link.spec.tiered && !TopicSettings::of(&settings).cleanup_policy.compacts() {
            settings.insert(TIERED.name.to_owned(), true.to_string());
            settings
                .entry(COMPRESS_HISTORY.name.to_owned())
                .or_insert_with(|| true.to_string());
        }
        let answer = state.create_named(CreateTopic {
            name: self.name.clone(),
            partitions: u32::try_from(self.starts.len()).unwrap_or(u32::MAX),
            replication: link.spec.replication,
            settings,
            token: [0; 16],
        });
        let topic = answer.topic.ok_or_else(|| refused(answer.reason))?;
        state.begin_epochs_above(&topic, self.epoch);
        let mirror = MirrorRecord {
            link: self.link.clone(),
            topic_id: topic.topic_id,
            source_id: self.source_id.clone(),
            first_producer_id: link.first_producer_id,
            is_copying: true,
            current_us: self.at_us,
            copied: self.settings.clone(),
            ..MirrorRecord::default()
        };
        Arc::make_mut(&mut state.sections.mirrors)
            .topics
            .insert(self.name.clone(), mirror);
        Ok(())
    }
}

impl Mutation for SyncMirror {
    const KIND: u32 = 185;
    const FEATURE: &'static str = MIRRORING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        if let Some(why) = state.why_not_mirrored(
            &self.link,
            state.sections.mirrors.link(&self.link)?,
            &self.name,
        ) {
            return Err(refused(why));
        }
        if let Some(start) = self.starts.iter().find(|start| **start > MAX_OFFSET) {
            return Err(refused(format!(
                "a partition starts at offset {start}, the limit is {MAX_OFFSET}"
            )));
        }
        if !state.topics.contains_key(&self.name) {
            self.create(state)?;
        }
        let mirror = &state.sections.mirrors.topics[&self.name];
        let (name, known) = (
            MirrorName::of((&self.name, mirror)),
            mirror.partitions.len(),
        );
        if !mirror.follows() {
            return Ok(Bytes::new());
        }
        if self.starts.len() > state.topics[&self.name].partitions.len() {
            let total = u32::try_from(self.starts.len()).unwrap_or(u32::MAX);
            AddPartitions {
                topic: self.name.clone(),
                topic_id: name.topic_id,
                total,
            }
            .apply(state)?;
        }
        let (topic, mut added) = (Arc::clone(&state.topics[&self.name]), Vec::new());
        for (partition, start) in topic.partitions.iter().zip(self.starts).skip(known) {
            Arc::make_mut(&mut state.sections.restore).begin_at(partition.partition_id, start);
            Arc::make_mut(&mut state.sections.mirrors)
                .read_only
                .insert(partition.partition_id);
            added.push(MirrorPartition {
                floor: start,
                ..MirrorPartition::default()
            });
        }
        if state.sections.mirrors.read_only.len() > MAX_MIRROR_PARTITIONS {
            return Err(refused(format!(
                "mirrors would have more than {MAX_MIRROR_PARTITIONS} partitions"
            )));
        }
        follow_settings(state, &name, &self.settings)?;
        name.change(state, |mirror| {
            mirror.partitions.extend(added);
            (mirror.settings_digest, mirror.tombstone_ms) = (
                self.settings_digest,
                self.tombstone_ms.or(mirror.tombstone_ms),
            );
            Ok(())
        })
    }
}

envelope! {
    /// Halts a mirror, or without a halt marks it as suspect.
    #[derive(Debug, Clone, PartialEq)]
    pub struct DoubtMirror: version 0, compat 0 {
        mirror: MirrorName,
        halt: Option<Halt>,
    }
}

impl Mutation for DoubtMirror {
    const KIND: u32 = 186;
    const FEATURE: &'static str = MIRRORING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        self.mirror.change(state, |mirror| {
            match self.halt {
                Some(halt) => mirror.halt(halt),
                None => {
                    mirror.invalidate_verification();
                    mirror.is_suspect = true;
                }
            }
            Ok(())
        })
    }
}

envelope! {
    /// The source has deleted offsets that were not copied. That halts the mirror, unless it may skip them.
    #[derive(Debug, Clone, PartialEq)]
    pub struct NoteGap: version 0, compat 0 {
        mirror: MirrorName,
        index: u32,
        from: u64,
        to: u64,
    }
}

impl NoteGap {
    /// Whether even a protected mirror may skip the gap: if no record precedes it, or during the first copy of a protected source,
    /// whose own retention has deleted those records.
    fn spares_protected(&self, state: &ControllerState, mirror: &MirrorRecord) -> bool {
        let (topic, index) = (&state.topics[&self.mirror.name], self.index as usize);
        let first_offsets = &state.sections.restore.first_offsets;
        let first = topic
            .partitions
            .get(index)
            .and_then(|one| first_offsets.get(&one.partition_id));
        let skipped_to = mirror.partitions.get(index).map(|one| &one.skipped_to);
        first.max(skipped_to) >= Some(&self.from)
            || mirror.is_copying && mirror.has_protected_source()
    }
}

impl Mutation for NoteGap {
    const KIND: u32 = 187;
    const FEATURE: &'static str = MIRRORING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let spares_protected = self.spares_protected(state, self.mirror.find(state)?);
        let refusal = protection::check(&state.topics[&self.mirror.name], "that").err();
        let Self {
            mirror: name,
            index,
            from,
            to,
        } = self;
        let link = state.sections.mirrors.link(&name.find(state)?.link)?;
        let follows_trims = link.spec.follows_trims(&name.name);
        name.change(state, |mirror| {
            let (follows, may_skip) = (mirror.follows(), mirror.is_copying || follows_trims);
            match mirror.partitions.get(index as usize).filter(|partition| follows && partition.skipped_to < to) {
                None => {}
                Some(_) if may_skip && (refusal.is_none() || spares_protected) && to <= MAX_OFFSET => mirror.skip(index, from..to),
                Some(_) => mirror.halt(Halt {
                    reason: format!(
                        "partition {index}: the source deleted offsets {from} to {} before they were copied; `imprint mirror resume --skip` deletes the older records here and goes on{}",
                        to - 1,
                        refusal.map_or(String::new(), |refusal| format!(", but {}", refusal.problem))
                    ),
                    is_final: false,
                }),
            }
            Ok(())
        })
    }
}

envelope! {
    /// Ends halts and seals.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ResumeMirrors: version 0, compat 0 {
        mirrors: Vec<MirrorName>,
        /// Returns halted mirrors to copying, in which they skip gaps.
        skip: bool,
    }
}

impl Mutation for ResumeMirrors {
    const KIND: u32 = 188;
    const FEATURE: &'static str = MIRRORING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        for name in &self.mirrors {
            if self.skip {
                name.check_may_skip(state)?;
            }
            name.change(state, |mirror| {
                match (
                    mirror.sealed_by.take(),
                    mirror.halt.take_if(|halt| !halt.is_final),
                    &mirror.halt,
                ) {
                    (None, _, Some(halt)) => {
                        return Err(refused(format!(
                            "topic {:?} can only be failed over or deleted: {}",
                            name.name, halt.reason
                        )));
                    }
                    (_, halt, _) => mirror.is_copying |= self.skip && halt.is_some(),
                }
                Ok(())
            })?;
        }
        Ok(Bytes::new())
    }
}

envelope! {
    /// Saves a verification's progress. Ignored if the mirror's `doubts` has changed since the verification began.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SaveVerified: version 0, compat 0 {
        mirror: MirrorName,
        doubts: u64,
        /// By partition, the offset below which the records are equal.
        verified: BTreeMap<u32, u64>,
        /// Every partition equals the source's.
        is_whole: bool,
    }
}

impl Mutation for SaveVerified {
    const KIND: u32 = 189;
    const FEATURE: &'static str = MIRRORING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        self.mirror.change(state, |mirror| {
            if mirror.doubts == self.doubts {
                mirror.is_suspect &= !self.is_whole;
                for (index, partition) in (0..).zip(&mut mirror.partitions) {
                    partition.verified = partition
                        .verified
                        .max(self.verified.get(&index).copied().unwrap_or(0));
                }
            }
            Ok(())
        })
    }
}

envelope! {
    /// Stops the copying for a promotion attempt, or resumes it if `attempt` is `None`.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SealMirrors: version 0, compat 0 {
        mirrors: Vec<MirrorName>,
        attempt: Option<u64>,
    }
}

impl Mutation for SealMirrors {
    const KIND: u32 = 190;
    const FEATURE: &'static str = MIRRORING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        for name in &self.mirrors {
            name.change(state, |mirror| {
                mirror.sealed_by = self.attempt;
                Ok(())
            })?;
        }
        Ok(Bytes::new())
    }
}

envelope! {
    /// Makes sealed mirrors writable, all or none.
    #[derive(Debug, Clone, PartialEq)]
    pub struct PromoteMirrors: version 0, compat 0 {
        /// Each mirror with the end offsets of its partitions.
        mirrors: Vec<(MirrorName, Vec<u64>)>,
        attempt: u64,
        /// Refuse a mirror that is halted or suspect.
        needs_trust: bool,
        at_us: u64,
    }
}

pub fn state_changed(topic: &str) -> Failure {
    Failure::new(
        Reason::Stale,
        format!("the state of mirror {topic:?} has changed meanwhile; try again"),
    )
}

impl Mutation for PromoteMirrors {
    const KIND: u32 = 191;
    const FEATURE: &'static str = MIRRORING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        for (name, ends) in self.mirrors {
            name.change(state, |mirror| {
                let is_doubted = self.needs_trust && (mirror.is_suspect || mirror.halt.is_some());
                if mirror.sealed_by != Some(self.attempt)
                    || mirror.partitions.len() != ends.len()
                    || is_doubted
                {
                    return Err(state_changed(&name.name));
                }
                for (partition, end) in mirror.partitions.iter_mut().zip(ends) {
                    partition.promoted_end = end;
                }
                (mirror.promoted_us, mirror.halt, mirror.is_suspect) =
                    (Some(self.at_us), None, false);
                (mirror.copied, mirror.pending) = Default::default();
                Ok(())
            })?;
            let mirrors = Arc::make_mut(&mut state.sections.mirrors);
            for partition in &state.topics[&name.name].partitions {
                mirrors.read_only.remove(&partition.partition_id);
            }
            if let Some(link) = mirrors.links.get_mut(&mirrors.topics[&name.name].link) {
                link.has_failed_over |= !self.needs_trust && state.versions.is_on(LINK_DEFAULTS);
            }
        }
        Ok(Bytes::new())
    }
}
