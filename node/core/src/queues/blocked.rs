//! Notices the queues that stand still, and counts the blocked messages of the ordered ones.
//!
//! A dispatcher reads keys only while its workers ask, so it misses what arrives while they all hang or are gone.

use super::{
    Coordinator, Queues, partition_of_queue,
    reader::{Read, ReadMode, ReadRequest},
    slot::Delay,
    window::{Terms, Window},
};
use crate::{Form, Found};
use imprint_node_base::failure::Failure;
use imprint_node_state::{
    progress::Progress,
    queues::{Blockage, Hold, Queue, Report, Standstill},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// A survey begins no further count after this, which is 1 % of the time between two.
const COUNT_FOR: Duration = Duration::from_millis(50);
const READ_BYTES: u32 = 1 << 20;
/// Of one count.
const MAX_READS: usize = 8;

impl Queues {
    /// Once the survey has renewed the outlooks.
    pub(super) async fn survey_standstills(&self, coordinator: &Coordinator) {
        let (shard, now_us, mut due) = (&coordinator.shard, self.now_us(coordinator), Vec::new());
        let (before, mut all) = (shard.standstills.lock().clone(), BTreeMap::new());
        shard.read(|state| {
            for (group, id, queue) in state
                .queues()
                .filter(|(.., it)| it.is_ordered || !it.spans.is_empty())
            {
                let (key, finished) = ((group.to_owned(), id), queue.finished());
                let earlier = before.get(&key).copied();
                let has_moved = earlier.is_some_and(|it| it.finished != finished);
                let counted = earlier.filter(|_| !has_moved).and_then(|it| it.counted);
                let log_end = shard.outlooks.lock().get(&key).map_or(0, |it| it.log.end);
                let reported_to = shard
                    .blockages
                    .lock()
                    .get(&key)
                    .map_or(0, |it| it.current(queue).counted_to);
                if queue.is_ordered
                    && !has_moved
                    && counted.is_none_or(|(_, again_from)| again_from <= log_end)
                    && Progress::Queue(queue).needs(reported_to.max(queue.start)..log_end) > 0
                {
                    due.push((counted.map(|(at, _)| at), key.clone(), log_end));
                }
                let hold = Hold::oldest(queue, earlier.and_then(|it| it.hold), now_us);
                all.insert(
                    key,
                    Standstill {
                        hold,
                        finished,
                        counted,
                    },
                );
            }
        });
        *shard.standstills.lock() = all;
        due.sort();
        let began = Instant::now();
        for (_, key, log_end) in due.into_iter().take_while(|_| began.elapsed() < COUNT_FOR) {
            let queue = shard.read(|state| state.queue(&key.0, key.1).cloned());
            let Some((found, queue)) = queue.and_then(|it| {
                Some((partition_of_queue(&self.node.controller(), key.1, &it)?, it))
            }) else {
                continue;
            };
            let mut again_from = log_end;
            match Box::pin(self.count_blocked(&key.0, &found, &queue)).await {
                Ok((blockage, is_cut)) => {
                    again_from = if is_cut {
                        u64::MAX
                    } else {
                        log_end + u64::from(blockage.counted_to >= log_end)
                    };
                    shard
                        .blockages
                        .lock()
                        .extend(Report::new(&blockage, &queue, None).map(|it| (key.clone(), it)));
                }
                Err(failure) => {
                    tracing::debug!(%failure, "a queue's blocked messages were not counted")
                }
            }
            if let Some(one) = shard.standstills.lock().get_mut(&key) {
                one.counted = Some((Instant::now(), again_from));
            }
        }
    }

    /// Also says whether it has stopped at a limit.
    async fn count_blocked(
        &self,
        group: &str,
        found: &Found,
        queue: &Queue,
    ) -> Result<(Blockage, bool), Failure> {
        let (rules, (_, isolation)) = (&self.rules(group), self.reading(group, true));
        let delay = Some(self.delay_us(group)).filter(|length_us| *length_us > 0);
        let delay = delay.map(|length_us| Delay {
            length_us,
            now_us: self.clock.now_micros(),
        });
        let (terms, mut window) = (
            Terms {
                queue,
                rules,
                delay,
            },
            Window::new(queue, &self.key_budget),
        );
        for _ in 0..MAX_READS {
            let offset = window.first_unread();
            let request = ReadRequest {
                offset,
                max_bytes: READ_BYTES,
                mode: ReadMode {
                    isolation,
                    form: Form::Plain,
                },
                wait: Duration::ZERO,
                queue_end: queue.end(),
                verify_epoch: None,
            };
            match self
                .read_with_keys(found, request, window.max_entries())
                .await?
            {
                Read::Keyed(read) if !read.0.offsets.is_empty() => {
                    window.take(read, |_| false, isolation, READ_BYTES)
                }
                Read::Trimmed(gap) => window.take_trimmed(gap.offsets),
                _ => return Ok((window.blockage(terms), false)),
            }
            window.drop_batches_below(u64::MAX);
            if window.first_unread() > queue.end() + u64::from(rules.max_in_flight) {
                let blockage = window.blockage(terms);
                if blockage.is_full {
                    return Ok((blockage, true));
                }
            }
        }
        Ok((window.blockage(terms), true))
    }
}
