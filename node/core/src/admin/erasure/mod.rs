//! Erases a key's messages from a topic.
//!
//! ```text
//! EraseKey:             note the high watermarks ─▶ search below them ─▶ tombstones, if compacted ─▶ StartErasure
//! each leader:          scan ─▶ rewrite the files that have the key                                  (`tasks::erasure`)
//! controller's leader:  every node confirms ─▶ dead letters ─▶ queues ─▶ the bucket is swept ─▶ FinishErasure
//! ```
//!
//! Only the first line needs the key. If it fails, it leaves at most ordinary tombstones. The others start from the controller's
//! record, so they survive any crash.
//!
//! Why not a tombstone in every partition? It would spread the key, and a reader that merges the partitions into one table could
//! apply it after a later value from another partition.

mod confirm;
mod copies;
mod list;
mod proof;
mod search;

pub use proof::{PassReport, ProofQuery, ProofReply};
pub use search::{KeyMatches, KeyQuery};

use super::Admin;
use crate::routing::lookup::{check_not_internal, partition_by_id};
use bytes::Bytes;
use futures_util::future::join;
use imprint_node_base::{
    change::Edit, failure::Failure, request::CallContext, version::LASTING_ERASURE,
};
use imprint_node_state::{
    controller::{
        ControllerState, TopicRecord,
        erasures::{ErasedKey, ErasureRecord, StartErasure},
        protection,
        settings::TopicSettings,
    },
    retention::Retention,
};
use imprint_proto::v1::{self, Figure};
use search::{Purpose, count_of};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

const MAX_FORMS: usize = 1024;
/// A search that only counts ends after this time. The erasure does not depend on it.
const COUNTED_WITHIN: Duration = Duration::from_secs(5);

/// What an erasure has found before it begins.
pub(crate) struct Searched {
    state: Arc<ControllerState>,
    pub topic: Arc<TopicRecord>,
    key: ErasedKey,
    /// By partition, the high watermark. The erasure covers the messages below it.
    ends: Vec<u64>,
    /// By partition.
    partitions: Vec<KeyMatches>,
    /// By dead-letter topic that the erasure covers.
    pub letters: BTreeMap<String, Figure>,
}

impl Searched {
    pub fn by_partition(&self) -> impl Iterator<Item = Figure> {
        self.partitions.iter().map(KeyMatches::count)
    }

    pub fn warnings(&self) -> Vec<String> {
        let text =
            "the erasure may close the active segments, so retention_bytes can delete them sooner";
        Vec::from_iter(
            Retention::of(&self.topic.settings)
                .bytes
                .map(|_| text.to_owned()),
        )
    }
}

impl Admin {
    pub async fn erase_key(
        &self,
        request: v1::EraseKeyRequest,
        context: &CallContext,
    ) -> Result<v1::EraseKeyResponse, Failure> {
        let begun_us = self.clock.now_micros();
        let searched = Box::pin(self.search_key(&request, false, context)).await?;
        let (state, topic, found) = (
            &searched.state,
            &searched.topic,
            count_of(&searched.partitions),
        );
        let letters = searched.letters.iter();
        let erasure = ErasureRecord {
            topic: topic.name.clone(),
            topic_id: topic.topic_id,
            token: self.entropy.next_u64(),
            begun_us,
            recoveries: state.sections.recoveries.count,
            ends: searched.ends.clone(),
            tombstones: searched
                .partitions
                .iter()
                .map(|one| u32::from(one.has_tombstone))
                .sum(),
            key: Some(searched.key.clone()),
            found: (found.value.unwrap_or(0), found.if_exact().is_some()),
            letter_topics: letters
                .map(|(name, found)| (name.clone(), found.if_exact() != Some(0)))
                .collect(),
            ..ErasureRecord::default()
        };
        let start = StartErasure {
            erasure: erasure.clone(),
            parent: 0,
        };
        let id = self
            .control
            .mutate(start, context)
            .await
            .map_err(unfinished)?;
        let id = u64::from_be_bytes(id[..].try_into().map_err(Failure::internal)?);
        let (name, before, after) = ("erasure".to_owned(), None, Some(id.to_string()));
        context.outcome(|outcome| {
            outcome.verdict.edits = vec![Edit {
                name,
                before,
                after,
            }]
        });
        let unreached = self.unreached_copies(state, &topic.name, context);
        Ok(v1::EraseKeyResponse {
            erasure: Some(self.describe_erasure(state, id, &erasure, unreached)),
            warnings: searched.warnings(),
        })
    }

    /// Makes all checks, and searches the topic and its dead letters. Unless it `is_review`, it writes the tombstones.
    pub(crate) async fn search_key(
        &self,
        request: &v1::EraseKeyRequest,
        is_review: bool,
        context: &CallContext,
    ) -> Result<Searched, Failure> {
        self.node.check_not_stopping()?;
        check_not_internal(&request.topic)?;
        let forms = forms_of(request)?;
        self.node.check_formed()?;
        self.control.need_feature(LASTING_ERASURE, context).await?;
        // A partition that this state lacks has only what was written after the call began.
        let state = self.router.current_state(context).await?;
        let topic = partition_by_id(&state, (request.topic.as_str(), request.topic_id), 0)?.topic;
        check_erasable(&state, &topic)?;
        state.check_erasure_limits(topic.topic_id)?;
        let salt = xxh3_64(&self.node.cluster.cluster_id().unwrap_or_default());
        let mut key = ErasedKey::new(salt, forms.iter().map(|form| &form[..]));
        let ends;
        (ends, key.until_us) = self.ends_of(&topic, context).await?;

        let counts = Purpose::Count(Instant::now() + COUNTED_WITHIN.min(context.left() / 2));
        let purpose = match TopicSettings::of(&topic.settings).cleanup_policy.compacts() {
            true if !is_review => Purpose::Tombstones,
            _ => counts,
        };
        let of_letters = ErasedKey {
            until_us: u64::MAX,
            origin: Some((topic.name.clone(), ends.clone())),
            ..key.clone()
        };
        let (partitions, letters) = join(
            Box::pin(self.search_topic(&topic, (&key, &ends), purpose, context)),
            Box::pin(self.count_letters(&state, &topic.name, &of_letters, counts, context)),
        )
        .await;
        let partitions = partitions.map_err(|failure| match purpose {
            Purpose::Tombstones => unfinished(failure),
            Purpose::Count(_) => failure,
        })?;
        if request.is_text
            && partitions.iter().any(|one| one.has_schema_keys)
            && !partitions
                .iter()
                .any(|one| one.has_other_keys || one.messages > 0)
        {
            let problem = "the topic's keys are binary or have a schema, so text matches none: pass --key-subject or --key-base64";
            return Err(Failure::invalid("key", problem));
        }
        Ok(Searched {
            state,
            topic,
            key,
            ends,
            partitions,
            letters,
        })
    }
}

fn forms_of(request: &v1::EraseKeyRequest) -> Result<Vec<&Bytes>, Failure> {
    let mut forms = Vec::from_iter(&request.forms);
    forms.extend(Some(&request.key).filter(|key| !key.is_empty()));
    match request.forms.len() {
        _ if forms.is_empty() => Err(Failure::invalid("key", "is required")),
        ..=MAX_FORMS => Ok(forms),
        count => Err(Failure::invalid(
            "forms",
            format!("{count}; the limit is {MAX_FORMS}"),
        )),
    }
}

fn check_erasable(state: &ControllerState, topic: &TopicRecord) -> Result<(), Failure> {
    state.sections.restore.check_filled(topic)?;
    state.sections.mirrors.check_writable(topic)?;
    protection::check(topic, "an erasure").map_err(protection::failure)
}

/// For a failure after the first write.
fn unfinished(failure: Failure) -> Failure {
    let message = format!(
        "{}; some tombstones may be written, so repeat the erasure",
        failure.message
    );
    failure.with_message(message)
}
