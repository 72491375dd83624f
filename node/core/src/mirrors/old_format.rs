//! Skips records in Kafka's message formats 0 and 1, which a mirror cannot store.

use super::{Mirrors, sync::with_deadline};
use crate::{Found, all_partitions, ask_each};
use imprint_mirror::{Fetched, Pace, ReadError, Reader, SourceError};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::{safeguards::SkipRecords, topics::MirrorName},
};
use std::time::Duration;

const EMPTY_REPLY_PAUSE: Duration = Duration::from_millis(100);

/// Reads until a reply has a batch, or shows that there is none.
pub(super) async fn read_some(reader: &mut dyn Reader, offset: u64) -> Result<Fetched, ReadError> {
    loop {
        let fetched = reader.read(offset, Pace::Backlog).await?;
        if fetched.bytes() > 0 || offset >= fetched.stable {
            return Ok(fetched);
        }
        tokio::time::sleep(EMPTY_REPLY_PAUSE).await;
    }
}

/// The end of the old records that begin at `from`, by bisection; `from` if there are none.
async fn end_of_old_format(reader: &mut dyn Reader, from: u64) -> Result<u64, SourceError> {
    let (mut low, mut high, mut probe) = (from, u64::MAX, from);
    while low < high {
        let fetched = match read_some(reader, probe).await {
            Ok(fetched) => fetched,
            Err(ReadError::Unavailable(error)) => return Err(error),
            Err(ReadError::Trimmed { .. } | ReadError::Shorter) => break,
        };
        (low, high) = match fetched.has_old_format() {
            Some(true) => (probe + 1, high.min(fetched.stable)),
            _ => (low, probe),
        };
        probe = low.midpoint(high);
    }
    Ok(low)
}

impl Mirrors {
    /// Skips the old records at which these mirrors have halted. Where the source does not answer in time, a mirror halts again.
    pub(super) async fn skip_old_formats(
        &self,
        state: &ControllerState,
        mirrors: &[MirrorName],
        context: &CallContext,
    ) -> Result<(), Failure> {
        let mut skips = Vec::new();
        for name in mirrors {
            if name.find(state).is_ok_and(|one| {
                one.is_from_kafka() && one.halt.as_ref().is_some_and(|halt| !halt.is_final)
            }) {
                let partitions = all_partitions(&state.topics[&name.name]);
                skips.extend(
                    partitions
                        .into_iter()
                        .map(|found| self.skip_old_format(name, found, context)),
                );
            }
        }
        ask_each(skips).await.into_iter().collect()
    }

    async fn skip_old_format(
        &self,
        name: &MirrorName,
        found: Found,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let Some((_, from)) = self.queues.log_bounds(&found, context).await else {
            return Ok(());
        };
        let (mirror, index) = (name.clone(), found.index);
        let mut reader = self.reader_of(name, index).await?;
        let to = with_deadline(context, end_of_old_format(reader.as_mut(), from)).await;
        if let Some(to) = to.ok().filter(|to| *to > from) {
            self.control
                .mutate(
                    SkipRecords {
                        mirror,
                        index,
                        from,
                        to,
                    },
                    context,
                )
                .await?;
        }
        Ok(())
    }
}
