//! Looks up in a partition's log how far a queue's messages are due, and whether retention is about to overtake the queue.

use super::{Queues, admin::ASK_WITHIN, waits::SHORT_RETENTION};
use crate::{Found, fetch::at_offset, routing::position::lasting_transaction};
use imprint_node_base::request::CallContext;
use imprint_node_state::{
    controller::settings::{COMPACTION, TopicSettings},
    queues::{LogExtent, Outlook},
    retention::Retention,
};
use imprint_proto::v1::{self, position::At};
use std::ops::Range;

const NEAR_RETENTION_MS: &str =
    "unfinished messages are close to the topic's retention_ms, which will remove them";
const NEAR_RETENTION_BYTES: &str =
    "unfinished messages are close to the topic's retention_bytes, which will remove them";

fn is_near(used: u64, limit: u64) -> bool {
    used > limit / 4 * 3
}

/// An estimate that takes all messages to have the same size.
fn bytes_from(log: LogExtent, offset: u64) -> u64 {
    let (part, all) = (
        log.end.saturating_sub(offset),
        log.end.saturating_sub(log.start),
    );
    (u128::from(log.bytes) * u128::from(part) / u128::from(all.max(1))) as u64
}

impl Queues {
    /// `window` is from the queue's first unfinished or kept offset to its first undelivered offset.
    /// `known` has the current log, and perhaps an earlier `oldest`, which saves a read while the queue stands still.
    pub(super) async fn outlook(
        &self,
        group: &str,
        found: &Found,
        window: Range<u64>,
        known: Outlook,
        context: &CallContext,
    ) -> Outlook {
        let (log, delay_us) = (known.log, self.delay_us(group));
        let (first, retention) = (
            window.start.max(log.start),
            Retention::of(&found.topic.settings),
        );
        let mut outlook = Outlook {
            log,
            due_end: Some(log.end),
            ..Outlook::default()
        };
        let undelivered = window.end.max(first);
        if undelivered < log.end && delay_us > 0 {
            let since_us = self.clock.now_micros().saturating_sub(delay_us) + 1;
            // Offsets that compaction has emptied are due only with the message after them.
            let next = match found.topic.settings.contains_key(COMPACTION.name)
                && !TopicSettings::of(&found.topic.settings).tiered
            {
                true => self.locate(found, At::Offset(undelivered), context).await,
                false => None,
            };
            let place = match next {
                Some((_, Some(stamp_us))) if stamp_us >= since_us => {
                    Some((undelivered, Some(stamp_us)))
                }
                _ => self.locate(found, At::TimestampUs(since_us), context).await,
            };
            outlook.due_end = place.map(|(offset, _)| offset);
            outlook.next_due_us = place.and_then(|(_, stamp_us)| stamp_us?.checked_add(delay_us));
        }
        if first < log.end && retention.age_us.is_some() {
            outlook.oldest = known.oldest.filter(|(offset, _)| *offset == first);
            if outlook.oldest.is_none() {
                let place = self.locate(found, At::Offset(first), context).await;
                outlook.oldest = place.and_then(|(_, stamp_us)| Some((first, stamp_us?)));
            }
        }
        let is_large = retention
            .bytes
            .is_some_and(|limit| is_near(bytes_from(log, first), limit));
        let is_old = retention
            .age_us
            .zip(outlook.oldest)
            .is_some_and(|(limit, (_, stamp_us))| {
                let age_us = self.clock.now_micros().saturating_sub(stamp_us);
                is_near(
                    age_us.saturating_sub(delay_us),
                    limit.saturating_sub(delay_us),
                )
            });
        let is_short = self.node.short_retention(group, &found.topic).is_some();
        outlook.risk = (is_short.then_some(SHORT_RETENTION))
            .or(is_old.then_some(NEAR_RETENTION_MS))
            .or(is_large.then_some(NEAR_RETENTION_BYTES));
        outlook
    }

    /// The transaction that holds up a reader at `offset`.
    pub(super) async fn transaction_at(
        &self,
        found: &Found,
        offset: u64,
        context: &CallContext,
    ) -> Option<v1::OpenTransaction> {
        if !TopicSettings::of(&found.topic.settings).transactions {
            return None;
        }
        let context = context.within(ASK_WITHIN);
        let place = Box::pin(
            self.router
                .place_of(found, at_offset(offset), false, &context),
        );
        let place = tokio::time::timeout_at(context.deadline, place)
            .await
            .ok()?
            .ok()?;
        lasting_transaction(&place, self.clock.now_micros())
    }

    /// A position's offset, and the server time of its message if there is one.
    async fn locate(
        &self,
        found: &Found,
        at: At,
        context: &CallContext,
    ) -> Option<(u64, Option<u64>)> {
        // A queue may deliver aborted messages, which only a confirmed answer does not pass over.
        let confirm =
            matches!(at, At::Offset(_)) && TopicSettings::of(&found.topic.settings).transactions;
        let (position, context) = (v1::Position { at: Some(at) }, context.within(ASK_WITHIN));
        let place = Box::pin(self.router.place_of(found, position, confirm, &context));
        let place = tokio::time::timeout_at(context.deadline, place)
            .await
            .ok()?
            .ok()?;
        Some((place.offset, place.stamp_us))
    }
}
