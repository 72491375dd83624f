//! Finds the offset to which a consumer group or a queue is reset.
//!
//! A time means server time, as in a poll, or else the records' own timestamps, as in Kafka's tools.

use super::Coordinator;
use crate::{
    core::routing::lookup::Found,
    failure::{Failure, Reason},
    forward::ops::PlaceState,
    request::context::CallContext,
    version::RECORD_TIME_SEEK,
};
use imprint_proto::v1::{self, position::At};
use std::time::Duration;

/// What a dry run spends on record times that it only shows. The search may read whole segments.
const SHOW_WITHIN: Duration = Duration::from_secs(3);

/// The same for all partitions of one request.
pub(crate) struct Seek<'a> {
    position: v1::Position,
    by_record_time: bool,
    context: &'a CallContext,
    /// In a dry run.
    showing: Option<CallContext>,
}

impl<'a> Seek<'a> {
    pub fn new(
        position: v1::Position,
        by_record_time: bool,
        dry_run: bool,
        context: &'a CallContext,
    ) -> Self {
        Self {
            position,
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
    /// Fails unless the position is within the log.
    pub(crate) async fn seek_place(
        &self,
        found: &Found,
        seek: &Seek<'_>,
    ) -> Result<Sought, Failure> {
        let (position, context) = (seek.position, seek.context);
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
        let mut sought = Sought {
            offset,
            by_server_time: None,
            by_record_time: None,
        };
        let Some(At::TimestampUs(time_us)) = position.at else {
            return Ok(sought);
        };
        sought.by_server_time = Some(offset);
        let search = |context| Box::pin(self.fetch.offset_of_record_time(found, time_us, context));
        if seek.by_record_time {
            self.control.need_feature(RECORD_TIME_SEEK, context).await?;
            sought.offset = search(context).await?;
            sought.by_record_time = Some(sought.offset);
        } else if let Some(showing) = &seek.showing {
            sought.by_record_time = search(showing).await.ok();
        }
        Ok(sought)
    }
}
