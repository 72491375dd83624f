//! Reads one partition on both sides and feeds a comparison.

use super::{
    Mirrors, node_context,
    sources::{SourceClient, unavailable},
};
use crate::routing::lookup::Found;
use imprint_mirror::{Comparison, Difference, Fetched, Pace, Page, ReadError, Reader, Rules};
use imprint_node_base::failure::{Failure, Reason};
use imprint_node_state::controller::{
    erasures::{ErasedKey, Marks},
    mirrors::MirrorRecord,
    settings::{COMPACTION, Settings},
};
use imprint_proto::v1::{self, position::At};
use std::sync::Arc;
use tokio::time::Instant;

const POLL_BYTES: u32 = 2 << 20;

pub(super) enum WalkError {
    Differs(Difference),
    Failed(Failure),
}

impl From<Failure> for WalkError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

pub(super) const SOURCE_IS_SHORTER: &str = "the source's log ends before the mirror's";

/// The setting `compaction` also marks a topic that was compacted once.
pub(super) fn rules(mirror: &MirrorRecord, settings: &Settings) -> Rules {
    Rules {
        source_compacts: mirror.tombstone_ms.is_some(),
        mirror_compacts: settings.contains_key(COMPACTION.name),
        excuses_mirror: false,
    }
}

pub(super) struct Walk<'a> {
    mirrors: &'a Mirrors,
    found: &'a Found,
    reader: &'a mut dyn Reader,
    client: &'a SourceClient,
    /// The topic's id at the source.
    source_id: &'a str,
    /// What the source has erased in the partition, and by how many erasures. It is asked only when the sides differ.
    erased: (Arc<Marks>, usize),
    source: Page,
    mirror: Page,
    pub comparison: Comparison,
    /// The number of offsets that the source deleted before they were compared.
    pub expired: u64,
    /// The session of the source's last reply.
    pub session: Option<u64>,
    pub source_stable: u64,
    /// The bytes read from the mirror since the caller last reset this.
    pub mirror_bytes: u64,
}

impl<'a> Walk<'a> {
    pub fn new(
        mirrors: &'a Mirrors,
        found: &'a Found,
        (reader, client): (&'a mut dyn Reader, &'a SourceClient),
        record: &'a MirrorRecord,
        comparison: Comparison,
    ) -> Self {
        let (source, mirror) = Default::default();
        Self {
            mirrors,
            found,
            reader,
            client,
            source_id: &record.source_id,
            erased: Default::default(),
            source,
            mirror,
            comparison,
            expired: 0,
            session: None,
            source_stable: 0,
            mirror_bytes: 0,
        }
    }

    /// Compares some more of the offsets below `end`, unless a side has nothing new.
    pub async fn step(&mut self, end: u64) -> Result<(), WalkError> {
        self.read(end).await?;
        while !self.source.has_offsets_of(&self.mirror)
            && Box::pin(self.learns_of_erasures()).await?
        {
            (self.source, self.mirror) = Default::default();
            self.read(end).await?;
        }
        self.comparison
            .advance(&mut self.source, &mut self.mirror, end)
            .map_err(WalkError::Differs)
    }

    async fn learns_of_erasures(&mut self) -> Result<bool, Failure> {
        let all = self.client.erasures().await?.unwrap_or_default();
        let (mut marks, mut count) = (Marks::default(), 0);
        for record in all
            .iter()
            .filter(|it| it.topic_id.to_string() == self.source_id)
        {
            if let Some((key, end)) = record
                .key
                .clone()
                .zip(record.ends.get(self.found.index as usize))
            {
                // A mirror's server times can be later than its source's.
                marks.add(
                    &ErasedKey {
                        until_us: u64::MAX,
                        ..key
                    },
                    *end,
                );
                count += 1;
            }
        }
        Ok(std::mem::replace(&mut self.erased, (Arc::new(marks), count)).1 != count)
    }

    /// Reads the next page of each side that has none left.
    async fn read(&mut self, end: u64) -> Result<(), WalkError> {
        let at = self.comparison.next();
        if self.mirror.next <= at {
            self.read_mirror(at).await?;
        }
        if self.source.next <= at {
            match self.reader.read(at, Pace::Backlog).await {
                Ok(fetched) => {
                    (self.session, self.source_stable) = (Some(fetched.session), fetched.stable);
                    self.source = self.page(fetched, at).await?;
                }
                Err(ReadError::Trimmed { start }) => {
                    self.expired += self.comparison.expire(start.min(end))
                }
                Err(ReadError::Shorter) => {
                    return Err(WalkError::Differs(Difference {
                        offset: at,
                        problem: SOURCE_IS_SHORTER,
                    }));
                }
                Err(ReadError::Unavailable(error)) => return Err(unavailable(error).into()),
            }
        }
        Ok(())
    }

    /// As [`Comparison::rewinds`].
    pub fn rewinds(&mut self) -> bool {
        let rewinds = self.comparison.rewinds();
        if rewinds {
            (self.source, self.mirror) = Default::default();
        }
        rewinds
    }

    async fn read_mirror(&mut self, at: u64) -> Result<(), Failure> {
        let request = v1::PollRequest {
            topic: self.found.topic.name.clone(),
            topic_id: self.found.topic.topic_id,
            partition: self.found.index,
            position: Some(v1::Position {
                at: Some(At::Offset(at)),
            }),
            max_bytes: POLL_BYTES,
            isolation: v1::Isolation::Committed.into(),
            packed: true,
            ..Default::default()
        };
        match Box::pin(self.mirrors.fetch.poll(request, &node_context())).await {
            Ok(reply) => {
                self.mirror_bytes += reply.batches.len() as u64;
                self.mirror = self
                    .page(Fetched::of_poll(reply, Instant::now()), at)
                    .await?
            }
            // The mirror is never trimmed beyond the source's log start offset, so the source's page is outdated.
            Err(Failure {
                reason: Reason::OffsetOutOfRange,
                range: Some((start, _)),
                ..
            }) if start > at => {
                (self.mirror, self.source) = (Page::until(start), Page::default());
            }
            Err(failure) => return Err(failure),
        }
        Ok(())
    }

    async fn page(&self, fetched: Fetched, from: u64) -> Result<Page, Failure> {
        let (kind, limit) = (self.client.kind(), self.mirrors.max_inflated_bytes());
        let erased = Arc::clone(&self.erased.0);
        let page = self.mirrors.node.compute_in_turn(
            imprint_node_base::turns::BACKGROUND,
            fetched.bytes(),
            move || {
                Page::of(&fetched, from, kind, limit, |batch, record| {
                    erased.covers(batch, record)
                })
            },
        );
        page.await?.map_err(unavailable)
    }
}
