//! Finds the offset to which a consumer group or a queue is reset.
//!
//! A time means server time, as in a poll, or else the records' own timestamps, as in Kafka's tools. The end is the last
//! stable offset, so that a reader gets all of a transaction that is open now.

use super::Coordinator;
use crate::routing::{lookup::Found, position::check_not_future};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::forward::ops::PlaceState;
use imprint_proto::v1::{self, position::At};
use std::time::Duration;

/// What a dry run spends on record times that it only shows. The search may read whole segments.
const SHOW_WITHIN: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
pub(crate) enum Target {
    Position(At),
    /// From the present offset.
    Shift(i64),
}

impl Target {
    pub fn of(to: Option<v1::Position>, shift: Option<i64>) -> Result<Self, Failure> {
        match (to.and_then(|to| to.at), shift) {
            (Some(at), None) => Ok(Self::Position(at)),
            (None, Some(by)) => Ok(Self::Shift(by)),
            (None, None) => Err(Failure::invalid("to", "is required")),
            (Some(_), Some(_)) => Err(Failure::invalid("shift", "cannot be used with `to`")),
        }
    }
}

/// The same for all partitions of one request.
pub(crate) struct Seek<'a> {
    target: Target,
    by_record_time: bool,
    context: &'a CallContext,
    /// In a dry run.
    showing: Option<CallContext>,
}

impl<'a> Seek<'a> {
    pub fn new(
        target: Target,
        by_record_time: bool,
        dry_run: bool,
        context: &'a CallContext,
    ) -> Self {
        Self {
            target,
            by_record_time,
            context,
            showing: dry_run.then(|| context.within(SHOW_WITHIN.min(context.left() / 2))),
        }
    }
}

pub(crate) struct Sought {
    pub offset: u64,
    by_server_time: Option<u64>,
    by_record_time: Option<u64>,
}

impl Sought {
    pub fn fill(&self, result: &mut v1::SeekResult) {
        result.next_offset = self.offset;
        result.server_time_offset = self.by_server_time;
        result.record_time_offset = self.by_record_time;
    }
}

impl Coordinator {
    /// Fails unless the target is within the log. `present` is the offset that the group or queue has now.
    pub(crate) async fn seek_place(
        &self,
        found: &Found,
        present: Option<u64>,
        seek: &Seek<'_>,
    ) -> Result<Sought, Failure> {
        let context = seek.context;
        let at = match seek.target {
            Target::Position(at) => at,
            Target::Shift(by) => At::Offset(shifted(found, present, by)?),
        };
        let position = v1::Position { at: Some(at) };
        let place = self.router.place_of(found, position, true, context).await?;
        let PlaceState {
            start,
            commit,
            offset,
            ..
        } = place;
        if !(start..=commit).contains(&offset) {
            let message = format!(
                "to.offset: {offset} is outside of {}/{}, which has {start} to {commit}",
                found.topic.name, found.index
            );
            return Err(Failure::new(Reason::OffsetOutOfRange, message).with_range(start, commit));
        }
        let offset = match at {
            At::TimestampUs(time_us) => return self.seek_time(found, time_us, place, seek).await,
            At::Last(count) => {
                let end = self.fetch.stable_end(found, context).await?;
                end.saturating_sub(count).max(start)
            }
            At::First(_) | At::Offset(_) => offset,
        };
        Ok(Sought {
            offset,
            by_server_time: None,
            by_record_time: None,
        })
    }

    /// `place` is where the time lies by the server's clock.
    async fn seek_time(
        &self,
        found: &Found,
        time_us: u64,
        place: PlaceState,
        seek: &Seek<'_>,
    ) -> Result<Sought, Failure> {
        let (context, mut offset) = (seek.context, place.offset);
        let search = |context| Box::pin(self.fetch.offset_of_record_time(found, time_us, context));
        let mut by_record_time = None;
        if seek.by_record_time {
            offset = search(context).await?;
            by_record_time = Some(offset);
        } else if let Some(showing) = &seek.showing {
            by_record_time = search(showing).await.ok();
        }
        // Records may have timestamps in the future.
        if offset >= place.commit {
            check_not_future("to", time_us, self.clock.now_micros())?;
        }
        let end = self.fetch.stable_end(found, context).await?;
        let stable = |offset: u64| offset.min(end.max(place.start));
        Ok(Sought {
            offset: stable(offset),
            by_server_time: Some(stable(place.offset)),
            by_record_time: by_record_time.map(stable),
        })
    }
}

fn shifted(found: &Found, present: Option<u64>, by: i64) -> Result<u64, Failure> {
    let name = format!("{}/{}", found.topic.name, found.index);
    let Some(present) = present else {
        let problem = format!("the group has no offset in {name} to count from: name a position");
        return Err(Failure::invalid("shift", problem));
    };
    present.checked_add_signed(by).ok_or_else(|| {
        let message = format!("shift: {by} from offset {present} is outside of {name}");
        Failure::new(Reason::OffsetOutOfRange, message)
    })
}
