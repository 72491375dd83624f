//! What the log APIs share: finding a partition, and leader epochs.

use super::{Call, errors};
use crate::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
};
use imprint_node_core::{Core, Found, Hosted};
use imprint_proto::{ids::NodeId, v1};
use kafka_protocol::{ResponseError, messages::BrokerId};

/// A partition as a request names it.
#[derive(Clone, Copy)]
pub(super) struct Named<'a> {
    pub topic: &'a str,
    pub index: i32,
}

impl Named<'_> {
    pub async fn find(
        self,
        call: &Call,
        right: Right,
        context: &CallContext,
    ) -> Result<Found, Failure> {
        call.core
            .authorize(context, right, Resource::Topic(self.topic))?;
        let index = u32::try_from(self.index).unwrap_or(u32::MAX);
        call.core.user_partition(self.topic, index, context).await
    }

    /// The local replica, if it is in the leader epoch that the client knows. A negative epoch is not checked.
    pub async fn replica(
        self,
        call: &Call,
        right: Right,
        known_epoch: i32,
        context: &CallContext,
    ) -> Result<Hosted, ResponseError> {
        let found = self.find(call, right, context).await;
        let found = found.map_err(|failure| errors::read_error(&failure))?;
        replica_in_epoch(&call.core, found, known_epoch)
    }
}

/// The second half of [`Named::replica`].
pub(super) fn replica_in_epoch(
    core: &Core,
    found: Found,
    known_epoch: i32,
) -> Result<Hosted, ResponseError> {
    let hosted = core
        .hosted(found)
        .map_err(|failure| errors::read_error(&failure))?;
    match Epochs::of(core, &hosted.found).of_term(hosted.replica.epoch()) {
        current if known_epoch < 0 || known_epoch == current => Ok(hosted),
        current if known_epoch < current => Err(ResponseError::FencedLeaderEpoch),
        _ => Err(ResponseError::UnknownLeaderEpoch),
    }
}

/// A Raft term in the range of Kafka's epochs.
pub(super) fn epoch(term: u64) -> i32 {
    term.try_into().unwrap_or(i32::MAX)
}

/// Converts between a partition's Raft terms and its leader epochs. See [`crate::controller::epochs`].
#[derive(Clone, Copy)]
pub(super) struct Epochs {
    base: u64,
}

impl Epochs {
    pub fn of(core: &Core, found: &Found) -> Self {
        let base = core
            .controller()
            .epoch_base(found.topic.topic_id, found.index);
        Self { base: base.into() }
    }

    pub fn of_term(self, term: u64) -> i32 {
        epoch(self.base.saturating_add(term))
    }

    /// `None` for a negative epoch, and term 0 for one of an earlier log.
    pub fn term(self, epoch: i32) -> Option<u64> {
        Some(u64::try_from(epoch).ok()?.saturating_sub(self.base))
    }

    /// The leader epoch in which a polled offset was written.
    pub fn at(self, polled: &[v1::EpochRange], offset: u64) -> i32 {
        let range = polled.iter().rfind(|range| range.start_offset <= offset);
        range.map_or(-1, |range| self.of_term(range.epoch))
    }
}

pub(super) fn broker_id(node: NodeId) -> BrokerId {
    BrokerId(node.0.try_into().unwrap_or(-1))
}
