//! What a change of a topic's settings deletes, and how much of that is stored now.
//!
//! Each limit that becomes stricter costs a query or two for each partition, whatever its size. So the amounts are upper bounds:
//! offsets stand for messages, and bytes are not rounded to segments.

use super::{Admin, history::may_have_history};
use crate::routing::{
    lookup::{Found, all_partitions},
    query::ask_each,
};
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
    support::units::format_duration,
};
use imprint_node_state::{
    controller::{
        ControllerState, TopicRecord,
        deleting::Cause,
        protection::is_protected,
        settings::{DELETE_RETENTION_MS, MIN_COMPACTION_LAG_MS, Settings, TopicSettings},
    },
    forward::calls::Op,
    retention::{Retention, format::size},
};
use imprint_proto::{
    ids::NodeId,
    v1::{self, Figure, Missing, position::At},
};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout_at;

/// A change does not wait longer for its amounts: it may be what frees a full disk.
const COUNTED_WITHIN: Duration = Duration::from_secs(3);

/// Messages that expire this soon count as deleted by the change. It is the default time between retention's checks.
const AT_ONCE: Duration = Duration::from_secs(30);

/// Messages that the new settings delete and the old ones kept.
pub(crate) struct DeletingChange {
    /// Which messages they are, without an amount.
    pub limit: String,
    /// Completes "this deletes".
    pub what: String,
    /// The most that it deletes of what is stored now.
    pub messages: Figure,
}

#[derive(Clone, Copy)]
enum Limit {
    Age(Duration),
    Bytes(u64),
    /// Compaction begins.
    Compaction,
    EarlierCompaction,
    /// A mirror's protection ends, which has held back its source's trims.
    Trims,
}

#[derive(Clone, Copy, Default)]
struct Amount {
    /// Messages, at most.
    deleted: u64,
    stored: u64,
    /// Above a [`Limit::Bytes`].
    excess_bytes: u64,
}

impl Limit {
    /// The limits that the change makes stricter.
    fn stricter(state: &ControllerState, topic: &TopicRecord, after: &Settings) -> Vec<Self> {
        let mut rules = state.deleting_rules(topic, after);
        let Retention { bytes, age_us } = Retention::of(after);
        let mut compaction = Self::Compaction;
        if TopicSettings::of(&topic.settings).is_compacted() {
            // Only these promise to keep a message. Without them, a pass may remove a replaced one at any time.
            let promises = [DELETE_RETENTION_MS.name, MIN_COMPACTION_LAG_MS.name];
            rules.retain(|rule| {
                rule.cause != Cause::Compaction || promises.contains(&rule.row.name)
            });
            compaction = Self::EarlierCompaction;
        }
        let limits = [
            (Cause::Age, age_us.map(Duration::from_micros).map(Self::Age)),
            (Cause::Size, bytes.map(Self::Bytes)),
            (Cause::Compaction, Some(compaction)),
        ];
        let mirrors = &state.sections.mirrors;
        let link = mirrors
            .unpromoted(topic)
            .and_then(|mirror| mirrors.links.get(&mirror.link));
        let trims = link.is_some_and(|link| link.spec.follows_trims(&topic.name))
            && is_protected(&topic.settings)
            && !is_protected(after);
        let limits = limits.into_iter();
        limits
            .filter(|(cause, _)| rules.iter().any(|rule| rule.cause == *cause))
            .filter_map(|(_, limit)| limit)
            .chain(trims.then_some(Self::Trims))
            .collect()
    }

    fn messages(self) -> String {
        match self {
            Self::Age(age) => format!("the messages that are older than {}", format_duration(age)),
            Self::Bytes(bytes) => format!(
                "the oldest segments of each partition that holds more than {}",
                size(bytes)
            ),
            Self::Compaction => "each message whose key has a newer message".to_owned(),
            Self::EarlierCompaction => "replaced messages or tombstones sooner".to_owned(),
            Self::Trims => "the messages that its source has trimmed".to_owned(),
        }
    }

    fn amount(
        self,
        Amount {
            deleted,
            stored,
            excess_bytes,
        }: Amount,
    ) -> String {
        match self {
            Self::Age(_) => format!(", which is now up to {deleted} of them ({stored} are stored)"),
            Self::Bytes(_) => format!(
                ", which is now up to {}, with up to {deleted} messages ({stored} are stored)",
                size(excess_bytes)
            ),
            Self::Trims => format!(", if any ({stored} are stored)"),
            Self::Compaction | Self::EarlierCompaction => {
                format!(
                    "; only compaction can tell how many of the {stored} stored messages that is"
                )
            }
        }
    }

    /// `amounts` has an entry for each partition, which is `None` if it could not be counted.
    fn deletion(self, amounts: &[Option<Amount>]) -> DeletingChange {
        let (mut sum, mut unknown) = (Amount::default(), amounts.len());
        for amount in amounts.iter().flatten() {
            sum.deleted += amount.deleted;
            sum.stored += amount.stored;
            sum.excess_bytes += amount.excess_bytes;
            unknown -= 1;
        }
        let amount = match unknown {
            0 => self.amount(sum),
            _ if unknown == amounts.len() => {
                "; the amount is unknown, since no partition answered in time".to_owned()
            }
            _ => format!(
                "{}, plus an unknown amount in {unknown} partition(s) that did not answer in time",
                self.amount(sum)
            ),
        };
        DeletingChange {
            limit: self.messages(),
            what: self.messages() + &amount,
            messages: match unknown {
                0 => Figure::exact(sum.deleted),
                _ => Figure::unknown(Missing::Unavailable),
            },
        }
    }
}

impl Admin {
    /// What `topic` loses with the settings `after`.
    pub(crate) async fn deletions(
        &self,
        topic: &Arc<TopicRecord>,
        after: &Settings,
        context: &CallContext,
    ) -> Vec<DeletingChange> {
        let limits = Limit::stricter(&self.node.controller(), topic, after);
        if !self
            .node
            .access
            .may(context, Right::Describe, Resource::Topic(&topic.name))
        {
            let hidden = |limit: Limit| DeletingChange {
                limit: limit.messages(),
                what: limit.messages() + "; the amount needs the describe right on the topic",
                messages: Figure::unknown(Missing::Hidden),
            };
            return limits.into_iter().map(hidden).collect();
        }
        let context = &context.within(COUNTED_WITHIN.min(context.left() / 3));
        let (partitions, mut deletions) = (all_partitions(topic), Vec::new());
        for limit in limits {
            let counts = partitions
                .iter()
                .map(|found| self.count_in_time(found, limit, context));
            deletions.push(limit.deletion(&ask_each(counts).await));
        }
        deletions
    }

    async fn count_in_time(
        &self,
        found: &Found,
        limit: Limit,
        context: &CallContext,
    ) -> Option<Amount> {
        // Waiting for such a partition's leader would use up the time of the others.
        if !self
            .node
            .reaches_majority_of(&self.node.controller(), found.partition())
        {
            return None;
        }
        timeout_at(context.deadline, self.count(found, limit, context))
            .await
            .ok()?
            .ok()
    }

    async fn count(
        &self,
        found: &Found,
        limit: Limit,
        context: &CallContext,
    ) -> Result<Amount, Failure> {
        if let Limit::Age(age) = limit {
            let cutoff_us = self
                .clock
                .now_micros()
                .saturating_add(AT_ONCE.as_micros() as u64)
                .saturating_sub(age.as_micros() as u64);
            let position = v1::Position {
                at: Some(At::TimestampUs(cutoff_us)),
            };
            let place = self
                .router
                .place_of(found, position, false, context)
                .await?;
            return Ok(Amount {
                deleted: place.offset.saturating_sub(place.start),
                stored: place.commit.saturating_sub(place.start),
                excess_bytes: 0,
            });
        }
        let nodes = found.nodes();
        let log = self
            .router
            .describe_at_leader(found.group(), &nodes, context, Op::Describe)
            .await?;
        let stored = log.commit.saturating_sub(log.start);
        let Limit::Bytes(kept) = limit else {
            return Ok(Amount {
                deleted: stored,
                stored,
                excess_bytes: 0,
            });
        };
        let mut bytes = log.bytes;
        // The limit also counts what is only in the bucket, and what compression has saved.
        if may_have_history(found)
            && let Some(history) = self.history_at(found, NodeId(log.leader), context).await?
        {
            bytes += history.remote_bytes.saturating_sub(history.evictable_bytes);
            bytes += history.plain_bytes.saturating_sub(history.bytes);
        }
        Ok(Amount {
            deleted: if bytes > kept { stored } else { 0 },
            stored,
            excess_bytes: bytes.saturating_sub(kept),
        })
    }
}
