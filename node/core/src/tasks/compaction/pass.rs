//! One compaction pass over one partition: runs the stages of [`imprint_node_state::compaction`] off the runtime, and replicates each file.

use crate::{duties::Deletion, tasks::patrol::Visit};
use futures_util::future::join;
use imprint_node_base::{config::keys, version::READER_SAFEGUARDS};
use imprint_node_state::{
    backend::History,
    compaction::{
        Backlog, DuePass, Fates, Inputs, Job, KeyMap, PassError, Progress, Rewrite, Scan, Survey,
        bytes_of,
    },
    controller::settings::TopicSettings,
};
use imprint_proto::pacing::transfer_time;
use imprint_raft::{
    consensus::history::{FileWriter, Scratch, StepError},
    disk::{SpaceLevel, offloaded},
    journal::history::{Catalog, MAX_STEP_ROWS, Row, Step},
    planted::Bug,
};
use parking_lot::Mutex;
use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::time::Instant;

/// While the replicas copy a step's file, the settings are confirmed this often. The step ends if the last confirmation gets too old.
const CONFIRM_EVERY: Duration = Duration::from_secs(1);
const CONFIRMATION_LASTS: Duration = Duration::from_secs(5);

pub(super) struct Pass<'a> {
    pub visit: &'a Visit<'a>,
    pub history: &'a dyn History,
    /// The term in which this replica leads. No step takes effect in another.
    pub term: u64,
    /// The offset below which an operator wants the log compacted.
    pub requested: u64,
    /// Whether the topic has the setting `compress_history`.
    pub compresses: bool,
}

/// The file that replaces others.
struct Output {
    row: Row,
    scratch: Scratch,
    /// The highest that the inputs have and this file lacks.
    expired_tombstone: Option<u64>,
}

/// Files that were rewritten before their turn.
struct Rewritten {
    inputs: Vec<Row>,
    output: Option<Output>,
}

impl Pass<'_> {
    /// Compacts as much of the backlog as the key map covers, or only removes expired tombstones if nothing else is due.
    /// Neighbouring files are merged up to `segment_bytes`.
    pub async fn run(&self, topic: &TopicSettings, segment_bytes: u64) -> Result<(), PassError> {
        let (core, manifest) = (self.visit.core, self.history.catalog());
        let now = core.retention.now(core.parts.clock.as_ref());
        let mut backlog = Backlog::of(&manifest, topic, now);
        let scope = match backlog.due_pass(self.requested) {
            None => return Ok(()),
            Some(DuePass::Whole) => 0..backlog.cleanable.end,
            Some(DuePass::Tombstones(offsets)) => {
                backlog.rows.clear();
                backlog.cleanable.end = backlog.cleanable.start;
                offsets
            }
        };
        // Without a confirmation, the pass would read and write in vain.
        let confirmed = self.visit.confirm_settings().await;
        confirmed.ok_or(StepError::NotWanted)?;
        let files_below = |end: u64| {
            let later =
                &manifest.rows[manifest.rows.partition_point(|row| row.to <= scope.start)..];
            &later[..later.partition_point(|row| row.from < end.min(scope.end))]
        };
        let total =
            bytes_of(&manifest, &backlog.rows) + bytes_of(&manifest, files_below(scope.end));
        let progress = Progress { done: 0, total };
        core.compaction
            .update(self.visit.group, |status| status.pass = Some(progress));

        let mut salt = [0; 16];
        core.parts.entropy.fill(&mut salt);
        let records = backlog.rows.iter().map(|row| row.records).sum();
        let keys = KeyMap::new(
            salt,
            records,
            backlog.cleanable.clone(),
            core.node.settings.get(keys::COMPACTION_MAP_BYTES),
        );
        let scan = self
            .read(&backlog.rows, Scan::new(keys, backlog.cleanable))
            .await?;
        let fates = Arc::new(scan.into_fates(
            Arc::clone(manifest.manifest()),
            topic.delete_retention_ms,
            now,
        ));

        let files = files_below(fates.map_end);
        // Clean files after these may hold tombstones too. They are read when those would expire.
        let unread = files.last().map_or(scope.end, |row| row.to);
        let unread = Some(unread).filter(|offset| *offset < fates.map_end);
        let mut groups = neighbours(&manifest, files, segment_bytes);
        if Bug::NewestFileFirst.is_planted() {
            groups.reverse();
        }
        let (mut has_changed, mut ahead) = (false, None);
        for (n, offsets) in groups.iter().enumerate() {
            has_changed |= self
                .compact(offsets, groups.get(n + 1), &mut ahead, &fates)
                .await?;
        }
        if has_changed || !Bug::CleanEndStays.is_planted() {
            let step = Step {
                first_tombstone: fates.first_tombstone().or(unread),
                ..Step::clean_to(fates.map_end)
            };
            self.run_step(step, None).await?;
        }
        core.compaction.passes.fetch_add(1, Relaxed);
        Ok(())
    }

    /// Replaces the files within `offsets` with one, and starts over if retention drops one of them meanwhile. False if that would
    /// change nothing. While the replicas copy the file, it rewrites the files within `next`, and leaves the result in `ahead`.
    async fn compact(
        &self,
        offsets: &Range<u64>,
        next: Option<&Range<u64>>,
        ahead: &mut Option<Rewritten>,
        fates: &Arc<Fates>,
    ) -> Result<bool, PassError> {
        loop {
            let rows = self.rows_within(offsets);
            let attempt = async {
                let output = match ahead.take().filter(|ahead| ahead.inputs == rows) {
                    Some(ahead) => ahead.output,
                    None => self.rewrite(&rows, fates).await?,
                };
                let Some(output) = output else {
                    return Ok(false);
                };
                let replaced;
                (replaced, *ahead) =
                    join(self.replace(&rows, output), self.rewrite_ahead(next, fates)).await;
                replaced.map(|()| true)
            };
            match attempt.await {
                Err(PassError::Step(StepError::Void)) if self.rows_within(offsets) != rows => {}
                result => return result,
            }
        }
    }

    fn rows_within(&self, offsets: &Range<u64>) -> Vec<Row> {
        let manifest = self.history.manifest();
        let overlaps = |row: &&Row| row.from < offsets.end && offsets.start < row.to;
        Vec::from_iter(manifest.rows.iter().filter(overlaps).cloned())
    }

    /// `None` on a disk that is low on space, and after any error: these files are then rewritten in their turn.
    async fn rewrite_ahead(
        &self,
        offsets: Option<&Range<u64>>,
        fates: &Arc<Fates>,
    ) -> Option<Rewritten> {
        let has_space = self.history.local_journal().io().space.level() == SpaceLevel::Enough;
        let inputs = self.rows_within(offsets.filter(|_| has_space)?);
        let output = self.rewrite(&inputs, fates).await.ok()?;
        Some(Rewritten { inputs, output })
    }

    /// Writes the survivors of `rows` to one file. `None` if that would change nothing.
    async fn rewrite(&self, rows: &[Row], fates: &Arc<Fates>) -> Result<Option<Output>, PassError> {
        let survey = || self.read(rows, Survey::new(Arc::clone(fates)));
        let from = match rows {
            [] => return Ok(None),
            [_] if !survey().await?.would_change => return Ok(None),
            [first, ..] => first.from,
        };
        let (journal, catalog) = (self.history.local_journal(), self.history.catalog());
        let (io, scratch) = (journal.io(), self.history.scratch().await?);
        // Expanding them, even until they are compressed again, could fill the disk.
        let has_compressed = rows
            .iter()
            .any(|row| catalog.expansion(row.segment.hash).is_some());
        let create = match self.compresses && has_compressed {
            true => FileWriter::compressed,
            false => FileWriter::plain,
        };
        let output = offloaded(io, move || create(scratch, from)).await??;
        let rewrite = Rewrite::new(Arc::<Fates>::clone(fates), output, self.visit.group.0, from);
        let rewrite = self.read(rows, rewrite).await?;
        let expired_tombstone = rewrite.expired_tombstone;
        let (row, scratch) = offloaded(io, move || rewrite.finish()).await??;
        Ok(Some(Output {
            row,
            scratch,
            expired_tombstone,
        }))
    }

    async fn replace(&self, rows: &[Row], output: Output) -> Result<(), PassError> {
        let records: u64 = rows.iter().map(|row| row.records).sum();
        let removed = records.saturating_sub(output.row.records);
        let offsets = output.row.offsets();
        let is_noted = self
            .visit
            .core
            .controller()
            .versions
            .is_on(READER_SAFEGUARDS);
        let expired = output.expired_tombstone.filter(|_| is_noted);
        let step = Step::compact(rows, output.row).expiring(expired);
        self.run_step(step, Some(output.scratch)).await?;
        if removed > 0 {
            let topic = TopicSettings::of(&self.visit.topic.settings);
            let allowed_by = format!(
                "cleanup_policy=compact min_compaction_lag_ms={} delete_retention_ms={}",
                topic.min_compaction_lag_ms, topic.delete_retention_ms
            );
            self.visit
                .log_deletion(Deletion::Compaction, offsets, allowed_by);
        }
        self.visit
            .core
            .compaction
            .removed_records
            .fetch_add(removed, Relaxed);
        Ok(())
    }

    /// Replicates a step, for as long as the controller confirms the settings that the pass began with.
    async fn run_step(&self, step: Step, built: Option<Scratch>) -> Result<(), StepError> {
        let confirmed = self.visit.confirm_settings().await;
        let confirmed = Mutex::new(confirmed.ok_or(StepError::NotWanted)?);
        let is_wanted = || {
            confirmed.lock().age() < CONFIRMATION_LASTS
                && self.visit.may_compact()
                && !self.history.manifest().has_uploads()
        };
        let renew = async {
            loop {
                tokio::time::sleep(CONFIRM_EVERY).await;
                if let Some(renewed) = self.visit.confirm_settings().await {
                    *confirmed.lock() = renewed;
                }
            }
        };
        tokio::select! {
            biased;
            result = self.history.run_step(self.term, step, built, &is_wanted) => result.map(drop),
            never = renew => never,
        }
    }

    /// Gives the batches of `rows` to `job`, within the node's rate limit. The next slice is read while the job takes one.
    async fn read<J: Job>(&self, rows: &[Row], mut job: J) -> Result<J, PassError> {
        let journal = self.history.local_journal();
        let read_on = |mut inputs: Inputs| offloaded(journal.io(), move || (inputs.next(), inputs));
        let (mut next, mut inputs) = read_on(Inputs::new(Arc::clone(&journal), rows)).await?;
        let mut has_enough = false;
        let rate = self
            .visit
            .core
            .node
            .settings
            .get(keys::COMPACTION_BYTES_PER_SECOND);
        while let Some(slice) = next.transpose().map_err(|error| self.explain(error))? {
            if self.history.leader_term() != Some(self.term) {
                return Err(StepError::NotLeader.into());
            }
            if !self.visit.may_compact() {
                return Err(StepError::NotWanted.into());
            }
            let (started, bytes, ends_file) = (Instant::now(), slice.bytes, slice.ends_file);
            let feed = offloaded(journal.io(), move || (slice.feed(&mut job), job));
            let (fed, read) = join(feed, read_on(inputs)).await;
            let flow;
            ((flow, job), (next, inputs)) = (fed?, read?);
            has_enough |= flow?.is_break();
            next = next.filter(|_| !has_enough || J::NEEDS_WHOLE_FILES && !ends_file);
            let board = &self.visit.core.compaction;
            board.read_bytes.fetch_add(bytes, Relaxed);
            board.update(self.visit.group, |status| {
                if let Some(progress) = &mut status.pass {
                    progress.done = progress.total.min(progress.done + bytes);
                }
            });
            if let Some(pause) = transfer_time(bytes, rate) {
                tokio::time::sleep_until(started + pause).await;
            }
        }
        Ok(job)
    }

    /// An unreadable input was either dropped by a trim, or needs a repair.
    fn explain(&self, error: PassError) -> PassError {
        if let PassError::Input { row, .. } = &error {
            if !self.history.manifest().rows.contains(row) {
                return StepError::Void.into();
            }
            self.history.report_unreadable(row);
        }
        error
    }
}

/// Divides `rows` into runs of at most `max_bytes`, or of one larger file, and returns their offsets.
fn neighbours(catalog: &Catalog, rows: &[Row], max_bytes: u64) -> Vec<Range<u64>> {
    let (mut runs, mut bytes, mut count) = (Vec::<Range<u64>>::new(), 0, 0);
    for row in rows {
        (bytes, count) = (bytes + catalog.plain_bytes(row), count + 1);
        match runs.last_mut() {
            Some(run) if bytes <= max_bytes && count <= MAX_STEP_ROWS => run.end = row.to,
            _ => {
                runs.push(row.offsets());
                (bytes, count) = (catalog.plain_bytes(row), 1);
            }
        }
    }
    runs
}
