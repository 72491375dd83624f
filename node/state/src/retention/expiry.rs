//! Expiry within a segment: `retention_ms` applies to each batch, however slowly the partition grows.

use super::{Decision, Log, NextDeletion, Now, format, is_expired};
use crate::{
    backend::{ProposeError, ReadError, Replica, RollSettings},
    controller::settings::{self, Settings},
};
use std::time::Duration;
use tokio::time::Instant;

/// Messages expire in steps of this fraction of the retention time. Each step is a trim entry that stays in the state log, and
/// in memory, as long as the messages around it; this bounds their number.
const STEPS_PER_RETENTION: u64 = 1000;
const ROLL_TIMEOUT: Duration = Duration::from_secs(10);

/// Appends a roll entry, which closes the active segment on every replica. If the topic's roll settings can't be restored after
/// it, the next retention check does that, on whichever node leads.
pub async fn close_active_segment(
    replica: &dyn Replica,
    topic: &Settings,
) -> Result<(), ProposeError> {
    let usual = roll_settings(topic, replica.roll_settings());
    let at_once = RollSettings {
        segment_span_us: Some(0),
        ..usual
    };
    let deadline = Instant::now() + ROLL_TIMEOUT;
    replica.change_roll(at_once, deadline).await?;
    replica.change_roll(usual, deadline).await
}

/// The roll settings that a topic calls for. Topics of the first release have no segment size and keep the `current` one.
pub fn roll_settings(topic: &Settings, current: RollSettings) -> RollSettings {
    RollSettings {
        segment_bytes: settings::roll(topic).unwrap_or(current).segment_bytes,
        segment_span_us: settings::segment_span_us(topic),
    }
}

/// Batches stamped before this time are trimmed.
fn cutoff_us(age_us: u64, now: Now) -> u64 {
    let exact = now.for_age(age_us).saturating_sub(age_us);
    exact - exact % (age_us / STEPS_PER_RETENTION).max(1)
}

/// Extends a decision about whole segments to the expired batches after them, or says when the next one expires.
pub(super) async fn refine(
    decision: &mut Decision,
    replica: &dyn Replica,
    log: Log<'_>,
    age_us: u64,
    now: Now,
) -> Result<(), ReadError> {
    let first = decision.trim_upto.unwrap_or(log.start);
    // A file that is only in the bucket expires as a whole, so that retention works without the bucket.
    if first >= log.commit || first < replica.local_start() {
        return Ok(());
    }
    let Some(oldest_us) = replica.stamp_at(first).await? else {
        return Ok(());
    };
    let cutoff_us = cutoff_us(age_us, now);
    let is_due = oldest_us < cutoff_us && is_expired(oldest_us, age_us, now);
    if !is_due && decision.trim_upto.is_some() {
        return Ok(());
    }
    let before_us = if is_due {
        cutoff_us
    } else {
        oldest_us.saturating_add(1)
    };
    let upto = replica.offset_for_time(before_us).await?.min(log.commit);
    let freed = log
        .segments
        .iter()
        .filter(|s| log.start < s.end_offset && s.end_offset <= upto);
    let mut next = NextDeletion {
        up_to_offset: upto,
        bytes: freed.clone().map(|segment| segment.bytes).sum(),
        ..NextDeletion::default()
    };
    if is_due {
        decision.trim_upto = Some(upto.max(first));
        decision.segments = freed.count() as u64;
    } else {
        next.due_us = Some(oldest_us.saturating_add(age_us));
        next.bytes_missing = decision.next.bytes_missing;
        next.why_not = why_not(oldest_us, age_us, now);
    }
    decision.next = next;
    Ok(())
}

fn why_not(oldest_us: u64, age_us: u64, now: Now) -> String {
    let now_us = now.for_age(age_us);
    match oldest_us.saturating_add(age_us).checked_sub(now_us) {
        _ if now == Now::UNKNOWN => {
            "a majority of the nodes is unreachable, or their clocks don't agree".to_owned()
        }
        Some(_) if now.is_doubted() && now_us == now.us => {
            "the cluster's time is in doubt: see `imprint cluster health`".to_owned()
        }
        Some(left_us) => format!(
            "the oldest message expires in {}",
            format::duration(left_us)
        ),
        None if is_expired(oldest_us, age_us, now) => {
            "the next trim deletes the oldest message".to_owned()
        }
        None => "the clock has been watched for too short a time".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_week_of_checks_trims_a_thousand_times_and_never_early() {
        const WEEK: u64 = 7 * 86_400_000_000;
        let checks = (WEEK..2 * WEEK).step_by(30_000_000).map(|us| {
            let cutoff = cutoff_us(WEEK, Now::at(us));
            assert!((WEEK..WEEK + WEEK / 1000).contains(&(us - cutoff)));
            cutoff
        });
        assert_eq!(checks.collect::<BTreeSet<_>>().len(), 1000);
    }

    #[test]
    fn the_segment_span_follows_the_retention_time_unless_it_is_set() {
        // As a leader leaves them that crashes right after a roll entry.
        let current = RollSettings {
            segment_bytes: 5,
            segment_span_us: Some(0),
        };
        for (retention_ms, segment_ms, span_us) in [
            ("none", "none", None),
            ("60000", "none", Some(6_000_000)),
            ("1", "none", Some(1_000_000)),
            ("60000", "90000", Some(90_000_000)),
        ] {
            let topic = [
                ("segment_bytes", "9"),
                ("retention_ms", retention_ms),
                ("segment_ms", segment_ms),
            ];
            let topic = topic.map(|(name, value)| (name.to_owned(), value.to_owned()));
            assert_eq!(
                roll_settings(&topic.into(), current).segment_span_us,
                span_us
            );
        }
    }
}
