//! Finds the start of a log, its visible end, or a record by its timestamp.

use super::{Fetch, isolation::visible_end, time_index::Search};
use crate::{
    Found, Hosted, forwarded,
    routing::{
        leader::{Effect, confirm_leader},
        query::questions,
    },
};
use futures_util::future::BoxFuture;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{backend::LogOffsets, forward::ops::PlaceState};
use imprint_proto::{
    envelope,
    v1::{self, Isolation, position::At},
};

#[derive(Clone, Copy)]
pub enum Lookup {
    Start,
    /// The first offset that is not only in the bucket.
    LocalStart,
    /// The last offset in the bucket.
    LastUploaded,
    /// The high watermark, or the last stable offset for a committed read.
    End,
    /// The first record whose timestamp, in milliseconds, is at least this.
    AtOrAfter(i64),
    /// The first record with the highest timestamp.
    Newest,
}

#[derive(Clone, Copy)]
pub struct Located {
    pub offset: u64,
    /// Of the record that a search by time found.
    pub timestamp_ms: Option<i64>,
    /// The term in which the offset was written, if it is known; the current one for the end.
    pub term: Option<u64>,
}

envelope! {
    /// To a partition's leader. The reply is a [`PlaceState`] without a stamp.
    #[derive(Debug, Clone, PartialEq)]
    pub struct RecordTimeQuery: version 0, compat 0 {
        topic: String,
        partition: u32,
        timestamp_us: u64,
    }
}

impl Fetch {
    /// The last stable offset, confirmed by a quorum: where a committed read from the end starts.
    pub(crate) fn stable_end<'a>(
        &'a self,
        found: &Found,
        context: &CallContext,
    ) -> BoxFuture<'a, Result<u64, Failure>> {
        let at = Some(At::Last(0));
        let poll = v1::PollRequest {
            topic: found.topic.name.clone(),
            topic_id: found.topic.topic_id,
            partition: found.index,
            position: Some(v1::Position { at }),
            isolation: Isolation::Committed.into(),
            linearizable: true,
            max_bytes: 1,
            packed: true,
            gaps: true,
            ..Default::default()
        };
        let context = questions(context);
        Box::pin(async move {
            let polled = self.poll_in_pieces(poll, &context).await?;
            Ok(polled.head.position_offset)
        })
    }

    /// The first record whose own timestamp is at least this, or else the high watermark.
    pub async fn offset_of_record_time(
        &self,
        found: &Found,
        timestamp_us: u64,
        context: &CallContext,
    ) -> Result<u64, Failure> {
        let query = RecordTimeQuery {
            topic: found.topic.name.clone(),
            partition: found.index,
            timestamp_us,
        };
        let context = &questions(context);
        let local = |_| self.record_time_here(&query, context);
        let leader = self.router.leader(found, Effect::Reads, context);
        let place = leader.call(forwarded::record_time(&query), local).await?;
        Ok(place.offset)
    }

    pub async fn record_time_here(
        &self,
        query: &RecordTimeQuery,
        context: &CallContext,
    ) -> Result<PlaceState, Failure> {
        let found = self.router.find(&query.topic, query.partition, context);
        let found = found.await?;
        let replica = self.node.open_replica(found.group())?;
        confirm_leader(replica.as_ref(), context.deadline).await?;
        // Before the search, so that no record that arrives during it is skipped.
        let LogOffsets { start, commit, .. } = replica.offsets();
        let lookup = Lookup::AtOrAfter((query.timestamp_us / 1000) as i64);
        let hosted = Hosted { found, replica };
        let first = self.locate(&hosted, lookup, Isolation::Uncommitted, context);
        Ok(PlaceState {
            start,
            commit,
            offset: first.await?.map_or(commit, |first| first.offset),
            ..PlaceState::default()
        })
    }

    pub async fn locate(
        &self,
        hosted: &Hosted,
        lookup: Lookup,
        isolation: Isolation,
        context: &CallContext,
    ) -> Result<Option<Located>, Failure> {
        let (replica, log) = (hosted.replica.as_ref(), hosted.replica.offsets());
        // This replica leads, so the client should ask it again and not look for another.
        let end = visible_end(isolation, replica, log.commit)
            .map_err(|failure| Failure::new(Reason::NotConfirmed, failure.message))?;
        let bound = |offset, term| Located {
            offset,
            timestamp_ms: None,
            term: Some(term),
        };
        let at = |offset| bound(offset, hosted.term_at(offset));
        let search = match lookup {
            Lookup::Start => return Ok(Some(at(log.start))),
            Lookup::LocalStart => return Ok(Some(at(replica.local_start()))),
            Lookup::LastUploaded => {
                return Ok(replica.tier_status().remote_end.map(|end| at(end - 1)));
            }
            Lookup::End => return Ok(Some(bound(end, replica.epoch()))),
            Lookup::AtOrAfter(time) => Search::AtOrAfter(time),
            Lookup::Newest => Search::Newest,
        };
        let search = Box::pin(self.search_by_time(hosted, search, context));
        let Ok(found) = tokio::time::timeout_at(context.deadline, search).await else {
            let message = "the deadline passed during the search by time";
            return Err(Failure::new(Reason::DeadlineExceeded, message));
        };
        Ok(found?.filter(|found| isolation != Isolation::Committed || found.offset < end))
    }
}
