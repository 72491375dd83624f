//! One share-partition.

use super::{
    AckKind, Acknowledge, Claim, DeadLettered, EditOutcome, Kept, QueueChange, QueueRefusal,
    QueueRules, UndoClaim, command::pause_after, kept::FULL_PAUSE_MS,
};
use crate::consumer_groups::mirrored::LOCAL;
use imprint_proto::{envelope, envelope_enum};
use imprint_raft::planted::Bug;
use std::ops::Range;

/// Pauses end at multiples of this, so that neighbours merge and wake together.
const PAUSE_STEP_US: u64 = 1_000_000;

envelope_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Phase: closed {
        Available = 0,
        Held = 1,
        Done = 2,
        /// Waits for its dead letter to be written.
        Rejected = 3,
        /// The same, after the last delivery that the group allows.
        Exhausted = 4,
        /// In the pause before a retry. From logical version 6.
        Waiting = 5,
    }
}

envelope! {
    /// Consecutive offsets in the same state. They begin where the span before ends. Version 1 may be waiting.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct Span: version 1, compat 0 {
        end: u64,
        phase: Phase,
        deliveries: u16,
        /// 0 unless the span is held.
        holder: u64,
        /// The end of the lock or the pause, or 0.
        expires_us: u64,
    }
}

envelope! {
    /// Between two changes, neighbouring spans differ, the first is not done, and the last is not undelivered.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Queue: version 6, compat 0 {
        topic: String,
        partition: u32,
        /// All offsets below it are done or kept.
        start: u64,
        /// The offsets in flight. Those after them were never delivered.
        spans: Vec<Span>,
        /// The log had every offset below the queue's end when this leader epoch ended; 0 if that is not known.
        epoch: u64,
        /// The state's revision at the last change.
        revision: u64,
        /// The process whose exchange made that change, or 0.
        writer: u64,
        changed_us: u64,
        accepted: u64,
        rejected: u64,
        exhausted: u64,
        redeliveries: u64,
        /// The partitions that the topic had when the group began to read it; 0 if that was before logical version 5.
        #[since(1)]
        known_partitions: u32 = 0,
        /// Those of `exhausted` that got no dead letter and were not kept, counted from logical version 5; and in version 9, kept
        /// messages that the log has removed.
        #[since(1)]
        dropped: u64 = 0,
        /// Higher for a copy that a link has read later; [`LOCAL`] if the queue was opened, reset, moved or read here. 0 before logical
        /// version 6, and after a restore.
        #[since(2)]
        copy_order: u64 = 0,
        /// Unfinished offsets that retention or a trim removed, counted from logical version 6.
        #[since(3)]
        trimmed: u64 = 0,
        /// Each key's messages are delivered in order. False before logical version 7.
        #[since(4)]
        is_ordered: bool = false,
        /// The state's revision when an ordered queue was last put, rewound, retried or ordered; 0 for other queues.
        #[since(4)]
        generation: u64 = 0,
        /// Empty before logical version 9, and in a dispatcher's view.
        #[since(5)]
        kept: Kept = Kept::default(),
        /// Those of `trimmed` that an operator has given up. 0 before logical version 10.
        #[since(6)]
        accepted_trimmed: u64 = 0,
    }
}

/// What a change depends on besides the queue.
#[derive(Clone, Copy)]
pub(super) struct Occasion<'a> {
    pub rules: &'a QueueRules,
    pub now_us: u64,
    /// The state has space for more kept messages.
    pub may_keep: bool,
}

impl Span {
    pub(super) const fn undelivered(end: u64) -> Self {
        Self {
            end,
            phase: Phase::Available,
            deliveries: 0,
            holder: 0,
            expires_us: 0,
        }
    }

    pub(super) fn enter(&mut self, phase: Phase) {
        (self.phase, self.holder, self.expires_us) = (phase, 0, 0);
        if phase == Phase::Done {
            self.deliveries = 0;
        }
    }

    fn is_held_by(&self, holder: u64) -> bool {
        self.phase == Phase::Held && self.holder == holder
    }

    pub fn has_expired(&self, now_us: u64) -> bool {
        matches!(self.phase, Phase::Held | Phase::Waiting) && self.expires_us <= now_us
    }

    fn awaits_delivery(&self) -> bool {
        matches!(self.phase, Phase::Available | Phase::Waiting)
    }

    pub(super) fn pause(&mut self, pause_ms: u32, now_us: u64) {
        self.enter(Phase::Available);
        if pause_ms > 0 {
            let due_us = now_us.saturating_add(u64::from(pause_ms) * 1000);
            self.phase = Phase::Waiting;
            self.expires_us = due_us.div_ceil(PAUSE_STEP_US).saturating_mul(PAUSE_STEP_US);
        }
    }

    pub fn is_dead_letter(&self) -> bool {
        matches!(self.phase, Phase::Rejected | Phase::Exhausted)
    }

    /// Its removal from the log does not finish it.
    pub(super) fn is_busy(&self) -> bool {
        self.phase == Phase::Held || self.is_dead_letter()
    }

    fn is_like(&self, other: &Self) -> bool {
        let end = other.end;
        Self { end, ..*self } == *other
    }
}

impl Queue {
    pub fn new(topic: &str, partition: u32, start: u64) -> Self {
        Self {
            topic: topic.to_owned(),
            partition,
            start,
            ..Self::default()
        }
    }

    /// No offset from here on was ever delivered.
    pub fn end(&self) -> u64 {
        self.spans.last().map_or(self.start, |span| span.end)
    }

    pub fn ranges(&self) -> impl Iterator<Item = (Range<u64>, &Span)> {
        let starts = std::iter::once(self.start).chain(self.spans.iter().map(|span| span.end));
        let spans = starts.zip(&self.spans);
        spans.map(|(start, span)| (start..span.end, span))
    }

    /// The offsets in flight that are to be delivered, with their delivery counts.
    pub fn available(&self) -> impl Iterator<Item = (Range<u64>, u16)> {
        let available = self.ranges();
        let available = available.filter(|(_, span)| span.phase == Phase::Available);
        available.map(|(offsets, span)| (offsets, span.deliveries))
    }

    /// The lowest offset that is to be delivered, whether or not there is room for it.
    pub fn next_offset(&self) -> u64 {
        let first = self.available().next();
        first.map_or(self.end(), |(offsets, _)| offsets.start)
    }

    /// How many more offsets may be in flight.
    pub fn room(&self, rules: &QueueRules) -> u64 {
        let used = match rules.limits_unfinished {
            true => self.count(0..u64::MAX, |span| span.phase != Phase::Done),
            false => self.end() - self.start,
        };
        u64::from(rules.max_in_flight).saturating_sub(used)
    }

    /// The offsets that are still to be delivered or are kept, but lie below the log's start.
    pub fn overtaken(&self, log_start: u64) -> u64 {
        self.needs(0..log_start) - self.count(0..log_start, Span::is_busy)
    }

    /// The removed offsets that stop its workers.
    pub fn unaccepted_trimmed(&self) -> u64 {
        self.trimmed.saturating_sub(self.accepted_trimmed)
    }

    /// How many offsets are done. It only rises within a generation.
    pub fn finished(&self) -> u64 {
        self.end() - self.count(0..u64::MAX, |span| span.phase != Phase::Done)
    }

    /// A copy for planning claims, whose size does not depend on how many retries wait. Each run of waiting and finished spans
    /// becomes at most two, with the same number of waiting offsets.
    pub fn condensed(&self) -> Self {
        let (mut spans, mut start) = (Vec::new(), self.start);
        let rests = |span: &Span| matches!(span.phase, Phase::Waiting | Phase::Done);
        for run in self.spans.chunk_by(|one, next| rests(one) && rests(next)) {
            let mut waiting_end = start;
            for span in run {
                if span.phase == Phase::Waiting {
                    waiting_end += span.end - start;
                }
                start = span.end;
            }
            if run.len() <= 2 {
                spans.extend_from_slice(run);
                continue;
            }
            let span = |phase, end| Span {
                phase,
                ..Span::undelivered(end)
            };
            spans.push(span(Phase::Waiting, waiting_end));
            spans.extend((waiting_end < start).then(|| span(Phase::Done, start)));
        }
        self.with_spans(spans)
    }

    pub(super) fn with_spans(&self, spans: Vec<Span>) -> Self {
        Self {
            topic: self.topic.clone(),
            spans,
            kept: Kept::default(),
            ..*self
        }
    }

    /// The offsets in flight within `offsets` whose span passes a test.
    pub fn count(&self, offsets: Range<u64>, test: impl Fn(&Span) -> bool) -> u64 {
        let spans = self.ranges().filter(|(_, span)| test(span));
        let overlap = |own: Range<u64>| {
            let (from, to) = (own.start.max(offsets.start), own.end.min(offsets.end));
            to.saturating_sub(from)
        };
        spans.map(|(own, _)| overlap(own)).sum()
    }

    /// Whether the queue has been used in this cluster. Before logical version 6, only its epoch shows that.
    pub fn is_local(&self) -> bool {
        self.copy_order == LOCAL || self.epoch > 0
    }

    /// Whether the queue follows a link's source.
    pub fn is_copy(&self) -> bool {
        (1..LOCAL).contains(&self.copy_order)
    }

    /// Whether `other` is a link's copy that must not replace this queue.
    pub fn outranks(&self, other: &Self) -> bool {
        other.is_copy() && (self.is_local() || self.copy_order > other.copy_order)
    }

    /// For a queue that comes from outside.
    pub fn is_ascending(&self) -> bool {
        self.ranges().all(|(offsets, _)| !offsets.is_empty()) && self.kept.is_valid()
    }

    /// The queue as another cluster takes it over, with a log that ends at `log_end`: without locks and leader epochs.
    /// A waiting span travels as an available one that keeps its time, which earlier releases can read.
    pub fn detached(mut self, log_end: u64) -> Self {
        for span in &mut self.spans {
            match span.phase {
                Phase::Held => span.enter(Phase::Available),
                Phase::Waiting => span.phase = Phase::Available,
                _ => {}
            }
        }
        (self.epoch, self.revision, self.writer, self.copy_order) = (0, 0, 0, 0);
        self.generation = 0;
        // A cluster below logical version 10 knows only one count.
        (self.trimmed, self.accepted_trimmed) = (self.unaccepted_trimmed(), 0);
        self.truncate(log_end);
        self.normalize();
        self.forget_last_keys();
        self
    }

    /// Resumes the pauses of a detached queue, until `latest_us` at most. 0 ends them.
    pub fn resume_pauses(&mut self, latest_us: u64) {
        for span in self.spans.iter_mut().filter(|span| span.awaits_delivery()) {
            span.expires_us = span.expires_us.min(latest_us);
            if span.expires_us > 0 {
                span.phase = Phase::Waiting;
            }
        }
        self.normalize();
    }

    pub fn shorten_pauses(&mut self, by_us: u64) {
        for span in self
            .spans
            .iter_mut()
            .filter(|span| span.phase == Phase::Waiting)
        {
            span.expires_us = span.expires_us.saturating_sub(by_us);
        }
    }

    /// Applies a change within the queue. Creating and deleting it is the state's business.
    pub fn apply(&mut self, change: &QueueChange, rules: &QueueRules, now_us: u64) -> EditOutcome {
        let occasion = Occasion {
            rules,
            now_us,
            may_keep: true,
        };
        self.apply_on(change, occasion)
    }

    pub(super) fn apply_on(&mut self, change: &QueueChange, on: Occasion<'_>) -> EditOutcome {
        let mut outcome = EditOutcome::default();
        match change {
            QueueChange::Put(_) | QueueChange::Delete(_) | QueueChange::Expect(_) => {}
            QueueChange::Claim(claim) if !self.admits(claim) => {}
            QueueChange::Claim(claim) => {
                if self.kept.holds_keys() {
                    outcome.subject = self.keep_behind(claim, on);
                }
                outcome.acquired = self.claim(claim, on);
            }
            QueueChange::Acknowledge(acks) => outcome = self.acknowledge(acks, on),
            QueueChange::Undo(undo) => self.undo(undo),
            QueueChange::Release(all) => self.release(all.holder, on),
            QueueChange::Expire(_) => self.expire(on),
            QueueChange::EndPauses(_) => {
                let spans = self.spans.iter_mut();
                spans
                    .filter(|span| span.phase == Phase::Waiting)
                    .for_each(|span| span.enter(Phase::Available));
            }
            QueueChange::Trim(trim) => self.trim(trim.log_start, on.rules),
            QueueChange::AcceptTrimmed(seen) => {
                self.accepted_trimmed = self.accepted_trimmed.max(seen.total.min(self.trimmed));
            }
            QueueChange::Erased(erased) => {
                for (from, to) in &erased.ranges {
                    self.free_keys_of(*from..*to);
                    self.pass_removed(*from..*to);
                }
            }
            QueueChange::DeadLettered(written) => self.finish_dead_letters(written, on),
            QueueChange::Retry(retry) => {
                if retry.begins {
                    self.kept.retry();
                }
                self.return_portion(on.rules);
            }
            QueueChange::Rewind(rewind) if rewind.from == self.end() => {
                self.truncate(rewind.to);
                (self.epoch, self.generation) = (0, 0);
            }
            QueueChange::SetOrder(order) if order.is_ordered != self.is_ordered => {
                (self.is_ordered, self.generation) = (order.is_ordered, 0);
            }
            QueueChange::Rewind(_) | QueueChange::SetOrder(_) | QueueChange::Fence(_) => {}
        }
        // Blocked and waiting messages may leave thousands of spans before those in use.
        let first_changed = match change {
            QueueChange::Claim(claim) => {
                let keyed = claim.keys.first().map(|(offset, _)| *offset);
                claim.runs.iter().map(|run| run.from).chain(keyed).min()
            }
            QueueChange::Acknowledge(acks) => acks.runs.iter().map(|run| run.from).min(),
            _ => None,
        };
        self.normalize_from(first_changed.unwrap_or(0));
        self.forget_last_keys();
        outcome
    }

    /// As [`Queue::apply`], on a copy and before the change is committed. It logs nothing, and its times mean nothing.
    pub fn predict(&mut self, change: &QueueChange, rules: &QueueRules) -> EditOutcome {
        let rules = QueueRules {
            counts_dropped: false,
            keeps_exhausted: false,
            ..rules.clone()
        };
        self.apply(change, &rules, 0)
    }

    /// The cap on offsets in flight is checked once, so a claim may pass it by a batch, or by a gap of any length.
    /// In an ordered queue only the plan applies it. Its view may be old, but then counts more offsets as unfinished.
    fn claim(&mut self, claim: &Claim, on: Occasion<'_>) -> Vec<((u64, u64), u16)> {
        let Occasion { rules, now_us, .. } = on;
        let (has_room, mut acquired) = (self.is_ordered || self.room(rules) > 0, Vec::new());
        if self.copy_order > 0 {
            self.copy_order = LOCAL;
        }
        for run in &claim.runs {
            // A run beyond the end has passed over blocked messages, or else was planned before the queue was set back.
            let follows = self.is_ordered || run.from <= self.end();
            if follows && self.end() < run.to && (has_room || !run.has_messages) {
                self.spans.push(Span::undelivered(run.to));
                self.epoch = claim.epoch;
            }
            for at in self.isolate(run.from..run.to) {
                let offsets = self.offsets_at(at);
                let span = &mut self.spans[at];
                // A removed message that waits would block every key.
                let is_takeable = match self.is_ordered && !run.has_messages {
                    true => span.awaits_delivery(),
                    false => span.phase == Phase::Available,
                };
                if !is_takeable {
                    continue;
                }
                if !run.has_messages {
                    span.enter(Phase::Done);
                    continue;
                }
                if span.deliveries > 0 {
                    self.redeliveries += offsets.end - offsets.start;
                }
                span.deliveries = span.deliveries.saturating_add(1);
                (span.phase, span.holder) = (Phase::Held, claim.holder);
                span.expires_us = now_us.saturating_add(rules.lock_us);
                acquired.push(((offsets.start, offsets.end), span.deliveries));
                // Any redelivery may be the last: the limit may be lowered meanwhile, or be unconfirmed in these rules.
                if self.is_ordered
                    && rules.keeps_exhausted
                    && span.deliveries >= rules.delivery_limit.min(2)
                {
                    self.note_last_keys(&claim.keys, offsets);
                }
            }
        }
        acquired
    }

    fn acknowledge(&mut self, acks: &Acknowledge, on: Occasion<'_>) -> EditOutcome {
        for run in &acks.runs {
            if let Some(offset) = self.first_not_held(run.from..run.to, acks.holder) {
                return EditOutcome::refused(QueueRefusal::NotHeld, offset);
            }
            if run.kind == AckKind::Renew && !on.rules.renews {
                return EditOutcome::refused(QueueRefusal::RenewalDisabled, run.from);
            }
        }
        for run in &acks.runs {
            for at in self.isolate(run.from..run.to) {
                // It waits like a dead letter, until the coordinator has read its key.
                if run.kind == AckKind::Reject && acks.keeps_rejected && on.rules.keeps_exhausted {
                    let offsets = self.offsets_at(at);
                    self.rejected += offsets.end - offsets.start;
                    self.spans[at].enter(Phase::Rejected);
                    continue;
                }
                let default = || pause_after(&acks.default_backoff_ms, self.spans[at].deliveries);
                let pause_ms =
                    (acks.pause_ms).or_else(|| on.rules.backoff_ms.is_empty().then(default));
                self.settle(at, run.kind, pause_ms, on);
            }
        }
        EditOutcome::default()
    }

    fn undo(&mut self, undo: &UndoClaim) {
        for &((from, to), deliveries) in &undo.acquired {
            for at in self.isolate(from..to) {
                let (offsets, span) = (self.offsets_at(at), &mut self.spans[at]);
                if span.is_held_by(undo.holder) && span.deliveries == deliveries {
                    span.deliveries = deliveries.saturating_sub(1);
                    span.enter(Phase::Available);
                    if deliveries > 1 {
                        self.redeliveries = self
                            .redeliveries
                            .saturating_sub(offsets.end - offsets.start);
                    }
                }
            }
        }
    }

    pub fn first_not_held(&self, offsets: Range<u64>, holder: u64) -> Option<u64> {
        let mut offset = offsets.start;
        if offset < self.start {
            return Some(offset);
        }
        let is_held = |span: &&Span| {
            span.is_held_by(holder)
                || span.phase == Phase::Held && Bug::AcknowledgeUnheld.is_planted()
        };
        for span in self.spans[self.index_of(offset)..]
            .iter()
            .take_while(is_held)
        {
            offset = span.end;
            if offset >= offsets.end {
                return None;
            }
        }
        Some(offset)
    }

    /// A member that leaves has probably not failed, so a first delivery gets no pause. Later ones do: a worker that crashes and
    /// restarts would otherwise use up a message's deliveries at once.
    fn release(&mut self, holder: u64, on: Occasion<'_>) {
        for at in 0..self.spans.len() {
            if self.spans[at].is_held_by(holder) {
                let pauses = on.rules.pauses_abandoned && self.spans[at].deliveries > 1;
                self.settle(at, AckKind::Release, (!pauses).then_some(0), on);
            }
        }
    }

    fn expire(&mut self, on: Occasion<'_>) {
        for at in 0..self.spans.len() {
            match &mut self.spans[at] {
                span if !span.has_expired(on.now_us) => {}
                span if span.phase == Phase::Waiting => span.enter(Phase::Available),
                _ => self.settle(at, AckKind::Release, None, on),
            }
        }
    }

    fn finish_dead_letters(&mut self, written: &DeadLettered, on: Occasion<'_>) {
        for &(from, to) in &written.ranges {
            for at in self.isolate(from..to) {
                let span = self.spans[at];
                if span.is_dead_letter() && written.keeps_rejected {
                    if self.is_ordered {
                        self.note_last_keys(&written.keys, self.offsets_at(at));
                    }
                    if !self.keep(at, on.may_keep) {
                        self.spans[at].pause(FULL_PAUSE_MS, on.now_us);
                    }
                } else if span.phase == Phase::Exhausted && written.keeps_exhausted {
                    if !self.keep(at, on.may_keep) {
                        self.spans[at].enter(Phase::Available);
                    }
                } else if span.is_dead_letter() {
                    self.spans[at].enter(Phase::Done);
                }
            }
        }
    }

    fn trim(&mut self, log_start: u64, rules: &QueueRules) {
        let mut lost = self.overtaken(log_start);
        if !rules.trims_kept {
            let kept = self.kept.count(0..log_start);
            (lost, self.dropped) = (lost - kept, self.dropped.saturating_add(kept));
            self.free_keys_of(0..log_start);
        }
        self.trimmed = self.trimmed.saturating_add(lost);
        if log_start > self.end() {
            self.spans.push(Span::undelivered(log_start));
            if self.is_local() {
                self.copy_order = LOCAL;
            }
            self.epoch = 0;
        }
        self.pass_removed(0..log_start);
    }

    /// Which keys the kept messages among these offsets hold is not known, so all are retried.
    fn free_keys_of(&mut self, offsets: Range<u64>) {
        if self.kept.holds_keys() && self.kept.resting.count(offsets) > 0 {
            self.kept.retry();
        }
    }

    /// Finishes the kept and the waiting messages among offsets that the log no longer has.
    fn pass_removed(&mut self, offsets: Range<u64>) {
        self.kept.remove(offsets.clone());
        for at in self.isolate(offsets) {
            if self.spans[at].awaits_delivery() {
                self.spans[at].enter(Phase::Done);
            }
        }
    }

    /// Applies a verdict to a held span. `pause_ms` replaces the backoff.
    fn settle(&mut self, at: usize, kind: AckKind, pause_ms: Option<u32>, on: Occasion<'_>) {
        let (Occasion { rules, now_us, .. }, offsets) = (on, self.offsets_at(at));
        let count = offsets.end - offsets.start;
        let is_exhausted =
            kind == AckKind::Release && self.spans[at].deliveries >= rules.delivery_limit;
        let keeps = rules.keeps_exhausted && !rules.has_dead_letters;
        if is_exhausted && keeps && self.keep(at, on.may_keep) {
            self.exhausted += count;
            return;
        }
        let span = &mut self.spans[at];
        let dead = |phase| match rules.has_dead_letters {
            true => phase,
            false => Phase::Done,
        };
        match kind {
            AckKind::Gap => span.enter(Phase::Done),
            AckKind::Accept => {
                self.accepted += count;
                span.enter(Phase::Done);
            }
            AckKind::Reject => {
                self.rejected += count;
                span.enter(dead(Phase::Rejected));
            }
            AckKind::Release if is_exhausted && !keeps => {
                self.exhausted += count;
                if rules.counts_dropped && !rules.has_dead_letters {
                    self.dropped += count;
                    tracing::warn!(
                        topic = self.topic,
                        partition = self.partition,
                        ?offsets,
                        delivery_limit = rules.delivery_limit,
                        "messages reached the delivery limit and are dropped: the queue has no dead-letter topic"
                    );
                }
                span.enter(dead(Phase::Exhausted));
            }
            AckKind::Release => {
                let backoff_ms = pause_after(&rules.backoff_ms, span.deliveries);
                let least_ms = match is_exhausted && !on.may_keep {
                    true => FULL_PAUSE_MS,
                    false => 0,
                };
                span.pause(pause_ms.unwrap_or(backoff_ms).max(least_ms), now_us)
            }
            AckKind::Renew => span.expires_us = now_us.saturating_add(rules.lock_us),
        }
    }

    fn truncate(&mut self, end: u64) {
        let kept = self.split_at(end);
        self.spans.truncate(kept);
        self.start = self.start.min(end);
        self.kept.remove(end..u64::MAX);
    }

    /// The first span that ends after `offset`.
    pub(super) fn index_of(&self, offset: u64) -> usize {
        self.spans.partition_point(|span| span.end <= offset)
    }

    pub(super) fn offsets_at(&self, at: usize) -> Range<u64> {
        let before = at.checked_sub(1);
        before.map_or(self.start, |before| self.spans[before].end)..self.spans[at].end
    }

    /// Makes `offset` a boundary between spans, and returns the number of spans below it.
    fn split_at(&mut self, offset: u64) -> usize {
        let at = self.index_of(offset);
        if at == self.spans.len() || offset <= self.offsets_at(at).start {
            return at;
        }
        let lower = Span {
            end: offset,
            ..self.spans[at]
        };
        self.spans.insert(at, lower);
        at + 1
    }

    /// The indexes of the spans that cover exactly those of `offsets` that are in flight.
    pub(super) fn isolate(&mut self, offsets: Range<u64>) -> Range<usize> {
        let first = self.split_at(offsets.start);
        first..self.split_at(offsets.end.max(offsets.start))
    }

    fn normalize(&mut self) {
        self.normalize_from(0);
    }

    /// The spans below `offset` are as the last change left them.
    fn normalize_from(&mut self, offset: u64) {
        let mut last = self.index_of(offset).saturating_sub(1);
        for at in last + 1..self.spans.len() {
            let span = self.spans[at];
            last += usize::from(!self.spans[last].is_like(&span));
            self.spans[last] = span;
        }
        self.spans.truncate(last + 1);
        self.spans
            .pop_if(|last| last.is_like(&Span::undelivered(0)));
        if self
            .spans
            .first()
            .is_some_and(|first| first.phase == Phase::Done)
        {
            self.start = self.spans.remove(0).end;
        }
        // A queue keeps no memory of a burst.
        if self.spans.capacity() > 4 * self.spans.len().max(4) {
            self.spans.shrink_to_fit();
        }
    }
}
