//! Finds the start of a log, its visible end, or a record by its timestamp.

use super::{Fetch, isolation::visible_end, time_index::Search};
use crate::{
    core::Hosted,
    failure::{Failure, Reason},
    request_context::CallContext,
};
use imprint_proto::v1::Isolation;

#[derive(Clone, Copy)]
pub(crate) enum Lookup {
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
pub(crate) struct Located {
    pub offset: u64,
    /// Of the record that a search by time found.
    pub timestamp_ms: Option<i64>,
    /// The term in which the offset was written, if it is known; the current one for the end.
    pub term: Option<u64>,
}

impl Fetch {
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
