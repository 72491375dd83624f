//! Tiered storage on one node: the bucket, the proofs of access and ownership, and what requests and the task share.
//!
//! The controller has the bucket's URL and the prefix of new objects. `tasks::tiering` uploads, evicts and sweeps. Only a
//! partition's manifest says which objects exist.

mod board;
mod guarded;
pub mod ownership;
pub mod probe;
mod store;

pub use board::Board;
pub use guarded::Guarded;

use crate::{
    config::{Settings as NodeSettings, keys},
    controller::{
        ControllerState, TopicRecord,
        configs::COPY_DISABLED,
        settings::{Settings, TIERED},
    },
    object_stores::{FORMS, Location},
};
use imprint_raft::consensus::history::TierConfig;

const MAX_URL_BYTES: usize = 512;

pub const NO_BUCKET: &str = "the cluster has no bucket; see `imprint cluster tiering`";
pub const PAUSED: &str = "uploads and deletes are paused, since the cluster was restored or recovered; see `imprint cluster tiering --resume`";
pub const SECOND_OWNER: &str = "uploads and deletes are paused, since a copy or the original of this cluster uses the same objects; see `imprint cluster tiering`";
pub const MOVING: &str = "uploads and deletes wait until the objects are verified at a new URL; see `imprint cluster tiering`";

/// Parses the URL of the cluster's bucket.
pub fn location(url: &str) -> Result<Location, String> {
    if url.len() > MAX_URL_BYTES {
        return Err(format!(
            "{} bytes long; allowed: {MAX_URL_BYTES}",
            url.len()
        ));
    }
    let is_known = |(scheme, _)| !matches!(scheme, "http" | "https");
    match url.starts_with('/') || url.split_once("://").is_some_and(is_known) {
        true => Location::parse(url),
        false => Err(format!(
            "expected the absolute path of a directory, {FORMS}; a server's address is a node setting, such as tier.s3_endpoint"
        )),
    }
}

pub fn config(settings: &NodeSettings) -> TierConfig {
    TierConfig {
        cache_bytes: settings.get(keys::TIER_CACHE_BYTES),
        upload_bytes_per_second: settings.get(keys::TIER_UPLOAD_BYTES_PER_SECOND),
        timeout: settings.get(keys::TIER_TIMEOUT),
        ..TierConfig::default()
    }
}

/// Whether the topic is or was tiered, so that its partitions may have objects.
pub fn may_have_objects(settings: &Settings) -> bool {
    settings.contains_key(TIERED.name)
}

/// Why uploads and deletes wait for `--resume`, if they do.
pub fn why_paused(state: &ControllerState, board: &Board) -> Option<&'static str> {
    let tiering = &state.sections.tiering;
    let is_paused = tiering.url.is_some() && (tiering.is_paused || board.is_held());
    is_paused.then(|| state.second_owner().map_or(PAUSED, |_| SECOND_OWNER))
}

/// The prefix under which this node may upload and delete now, or why it may not.
pub fn writable_prefix<'a>(
    state: &'a ControllerState,
    board: &Board,
) -> Result<&'a str, &'static str> {
    let tiering = &state.sections.tiering;
    match why_paused(state, board) {
        Some(why) => Err(why),
        None if tiering.url.is_none() => Err(NO_BUCKET),
        None if state.sections.custody.moving.is_some() => Err(MOVING),
        None => Ok(&tiering.prefix),
    }
}

/// Whether the topic's closed segments belong in the bucket.
pub fn wants_uploads(topic: &TopicRecord) -> bool {
    allows_uploads(&topic.settings)
}

pub fn allows_uploads(settings: &Settings) -> bool {
    TIERED.of(settings) == "true" && COPY_DISABLED.stored(settings) != Some("true")
}

/// Undoes both ways to stop a topic's uploads.
pub fn allow_uploads(settings: &mut Settings) {
    settings.insert(TIERED.name.to_owned(), true.to_string());
    settings.remove(&COPY_DISABLED.key());
}
