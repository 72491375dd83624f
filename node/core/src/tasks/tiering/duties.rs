//! What is done to one tiered partition: upload, evict and sweep.

use super::claims::writable_place;
use crate::{
    Core,
    duties::{Deletion, Work},
    tasks::{
        adoption::{Adoption, Roll},
        patrol::{Duty, DutyError, VISIT_EVERY, Visit, Visits},
    },
};
use async_trait::async_trait;
use imprint_node_base::config::keys;
use imprint_node_state::{
    backend::History,
    controller::settings::TopicSettings,
    tiering::{wants_uploads, writable_prefix},
};
use imprint_raft::{
    consensus::history::{LocalRetention, TierError},
    disk::SpaceLevel,
    journal::LogPos,
};
use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};
use tokio::time::Instant;

/// No eviction begins later than this after the controller has confirmed its settings.
const CONFIRMATION_LASTS: Duration = Duration::from_secs(5);
/// An active segment is closed after the local retention without a message, but not sooner than this.
const MIN_IDLE_TIME: Duration = Duration::from_secs(1);

impl Visit<'_> {
    /// The history, the term and the prefix of new objects, if this replica leads and may write to the bucket.
    fn as_leader(&self) -> Option<(&dyn History, u64, String)> {
        let (history, state) = (self.replica.history()?, self.core.controller());
        let prefix = writable_prefix(&state, &self.core.node.tiering).ok()?;
        Some((history, history.leader_term()?, prefix.to_owned()))
    }

    fn is_tiered(&self) -> bool {
        self.topic_is_now(wants_uploads)
    }
}

/// The leader closes, adopts and uploads segments.
#[derive(Default)]
pub(super) struct Upload {
    adoption: Adoption,
    /// The log's end offset, and since when this leader has seen it.
    end: Option<(u64, Instant)>,
}

impl Upload {
    /// As in Kafka, local retention closes only a segment whose last message it would drop. That keeps the files large.
    fn roll(&mut self, visit: &Visit<'_>) -> Roll {
        let end = visit.replica.offsets().end;
        self.end.take_if(|(seen, _)| *seen != end);
        let idle = self.end.get_or_insert((end, Instant::now())).1.elapsed();
        let local_ms = TopicSettings::of(&visit.topic.settings)
            .local_retention_ms
            .own();
        match local_ms.map(Duration::from_millis) {
            Some(local) if idle >= local.max(MIN_IDLE_TIME) => Roll::Now,
            _ => Roll::WhenOld(None),
        }
    }
}

#[async_trait]
impl Duty for Upload {
    const WORK: Work = Work::Upload;

    fn observe(core: &Core, visits: &Visits<'_>) {
        let lagging = visits.values().filter(|visit| {
            let uploads = visit.replica.is_leader() && wants_uploads(&visit.topic);
            uploads && visit.replica.tier_status().lag_bytes > 0
        });
        let groups = Vec::from_iter(lagging.map(|visit| visit.group));
        core.node.tiering.set_waiting(&groups);
    }

    async fn run(&mut self, visit: &Visit<'_>) -> Result<Duration, DutyError> {
        let Some((history, term, prefix)) = visit.as_leader() else {
            return Ok(VISIT_EVERY);
        };
        let core = visit.core;
        let may_write =
            || writable_prefix(&core.controller(), &core.node.tiering) == Ok(prefix.as_str());
        // A bad object is replaced even if uploads are turned off.
        let repairs = !history.tier_status().bad_objects.is_empty();
        let is_wanted = || may_write() && (repairs || visit.is_tiered());
        if !is_wanted() {
            return Ok(VISIT_EVERY);
        }
        let (roll, adopts) = (self.roll(visit), || may_write() && visit.is_tiered());
        let adopted = self.adoption.run(visit, |_| roll, &adopts).await;
        // Uploads free the disk space that adoption may lack.
        let upload = history.upload(term, &prefix, visit.compressed_below(), &is_wanted);
        if upload.await? == 0 {
            return adopted.map(|()| VISIT_EVERY);
        }
        core.node.tiering.note_upload(visit.group);
        Ok(Duration::ZERO)
    }
}

/// Each replica drops its copies of uploaded files, by local retention or because its disk is low.
#[derive(Default)]
pub(super) struct Evict {
    /// The Prepare of the newest upload that a proof of ownership has followed.
    protected: Option<LogPos>,
    /// The same for a newer upload, with the time from which a proof covers it.
    awaited: Option<(LogPos, Instant)>,
}

#[async_trait]
impl Duty for Evict {
    const WORK: Work = Work::Evict;

    async fn run(&mut self, visit: &Visit<'_>) -> Result<Duration, DutyError> {
        let (core, topic) = (visit.core, TopicSettings::of(&visit.topic.settings));
        // While paused, another cluster may delete the objects, and a local copy is worth keeping.
        let Some((history, place)) = visit.replica.history().zip(writable_place(core).ok()) else {
            return Ok(VISIT_EVERY);
        };
        let ownership = &core.node.tiering.ownership;
        let proved_at = ownership.proved_at(&place);
        if let Some((prepare, _)) = self.awaited.take_if(|(_, since)| proved_at > Some(*since)) {
            self.protected = Some(prepare);
        }
        let disk = core.parts.room.own();
        let now = core.retention.now(core.parts.clock.as_ref());
        let age_us = topic
            .local_retention_ms
            .own()
            .map(|ms| ms.saturating_mul(1000));
        let mut keep = LocalRetention {
            before_us: age_us.map(|age_us| now.for_age(age_us).saturating_sub(age_us)),
            bytes: topic.local_retention_bytes.own(),
            // Stay a soft floor above the soft floor, at which writes are refused.
            shortfall_bytes: disk
                .spare_bytes()
                .map_or(0, |spare| disk.soft_bytes.saturating_sub(spare)),
            prefix: place.prefix.clone(),
        };
        let needs_proof = AtomicBool::new(false);
        let is_protected = |prepare| {
            // On a full disk the controller cannot record a claim.
            let is_protected = Some(prepare) <= self.protected || disk.level == SpaceLevel::Full;
            needs_proof.fetch_or(!is_protected, Relaxed);
            is_protected
        };
        // The first call stops at the first file that is due, and drops nothing.
        let (is_due, mut has_more) = (AtomicBool::new(false), false);
        let note_due = |prepare| {
            is_due.store(is_protected(prepare), Relaxed);
            false
        };
        let mut evicted = history.evict(keep.clone(), &note_due).await;
        if is_due.into_inner() {
            let mut causes = Vec::new();
            causes.extend(age_us.map(|us| format!("local_retention_ms={}", us / 1000)));
            causes.extend(
                keep.bytes
                    .map(|bytes| format!("local_retention_bytes={bytes}")),
            );
            // A low disk needs no setting.
            if !causes.is_empty() && visit.confirm_settings().await.is_none() {
                (keep.before_us, keep.bytes, causes) = (None, None, Vec::new());
            }
            // The catch-up may have brought a pause.
            if writable_place(core).as_ref() != Ok(&place) {
                return Ok(VISIT_EVERY);
            }
            if keep.shortfall_bytes > 0 || disk.level != SpaceLevel::Enough {
                causes.push("low disk space".to_owned());
            }
            let from = visit.replica.local_start();
            // A download may come between two files. The next visit confirms the settings again.
            let until = Instant::now() + CONFIRMATION_LASTS;
            let may_go = |prepare| Instant::now() < until && is_protected(prepare);
            evicted = history.evict(keep, &may_go).await;
            has_more = Instant::now() >= until;
            let offsets = from..visit.replica.local_start();
            if !offsets.is_empty() && !causes.is_empty() {
                visit.log_deletion(Deletion::Eviction, offsets, causes.join(" "));
            }
        }
        if needs_proof.into_inner() {
            let manifest = history.manifest();
            let uploads = manifest.rows.iter().filter_map(|file| file.object.as_ref());
            let newest = uploads.map(|id| (id.prepare, Instant::now())).max();
            self.awaited = self.awaited.or(newest);
            ownership.request_round();
        }
        evicted?;
        Ok(if has_more {
            Duration::ZERO
        } else {
            VISIT_EVERY
        })
    }
}

/// The leader deletes the objects that its manifest does not name.
#[derive(Default)]
pub(super) struct Sweep;

#[async_trait]
impl Duty for Sweep {
    const WORK: Work = Work::Sweep;

    async fn run(&mut self, visit: &Visit<'_>) -> Result<Duration, DutyError> {
        let leader = visit
            .as_leader()
            .filter(|(history, ..)| history.manifest().last.is_some());
        let Some((history, _, prefix)) = leader else {
            return Ok(VISIT_EVERY);
        };
        let (started, interval) = (
            Instant::now(),
            visit.core.node.settings.get(keys::TIER_SWEEP_INTERVAL),
        );
        match history.sweep(&prefix, interval).await {
            Ok(()) => {}
            Err(TierError::Step(_)) => return Ok(VISIT_EVERY),
            Err(sign @ TierError::Foreign { .. }) => {
                visit
                    .core
                    .node
                    .tiering
                    .ownership
                    .note_sign(&prefix, sign.to_string());
            }
            Err(error) => return Err(error.into()),
        }
        // The next sweep deletes only what this one found a whole interval before.
        Ok(started.elapsed() + interval + VISIT_EVERY / 2)
    }
}
