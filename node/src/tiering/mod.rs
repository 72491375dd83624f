//! Tiered storage on one node: the bucket, the proof of access to it, and what requests and the task share.
//!
//! The controller has the bucket's URL and the prefix of new objects. `tasks::tiering` uploads, evicts and sweeps. Only a
//! partition's manifest says which objects exist.

mod board;
mod credentials;
mod location;
pub(crate) mod probe;
mod store;

pub(crate) use board::Board;
pub(crate) use location::Location;

use crate::controller::{
    ControllerState, TopicRecord,
    settings::{Settings, TIERED},
};

pub(crate) const NO_BUCKET: &str = "the cluster has no bucket; see `imprint cluster tiering`";
pub(crate) const PAUSED: &str = "uploads and deletes are paused, since the cluster was restored or recovered; see `imprint cluster tiering --resume`";

/// Whether the topic is or was tiered, so that its partitions may have objects.
pub(crate) fn may_have_objects(settings: &Settings) -> bool {
    settings.contains_key(TIERED.name)
}

/// The prefix under which this node may upload and delete now, or why it may not.
pub(crate) fn writable_prefix<'a>(
    state: &'a ControllerState,
    board: &Board,
) -> Result<&'a str, &'static str> {
    let tiering = &state.sections.tiering;
    match tiering.url {
        None => Err(NO_BUCKET),
        Some(_) if tiering.is_paused || board.is_held() => Err(PAUSED),
        Some(_) => Ok(&tiering.prefix),
    }
}

/// Whether the topic's closed segments belong in the bucket.
pub(crate) fn wants_uploads(topic: &TopicRecord) -> bool {
    let is_disabled =
        crate::controller::configs::COPY_DISABLED.stored(&topic.settings) == Some("true");
    TIERED.of(&topic.settings) == "true" && !is_disabled
}
