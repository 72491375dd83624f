//! Erases a key's values from a compacted topic, by tombstones and compaction.
//!
//! ```text
//! EraseKey:             note the high watermarks ─▶ search below them ─▶ tombstones ─▶ BeginErasure, with each partition's end offset
//! controller's leader:  compact to those offsets ─▶ every node confirms ─▶ the bucket is swept ─▶ FinishErasure
//! ```
//!
//! Only the first line needs the key. If it fails, it leaves at most ordinary tombstones. The second line starts from the
//! controller's record in each round, so it survives any crash.
//!
//! Why not a tombstone in every partition? It would spread the key, and a reader that merges the partitions into one table could
//! apply it after a later value from another partition.

mod confirm;
mod copies;
mod search;

pub use confirm::{ErasureQuery, ErasureReply};
pub use search::{KeySearch, KeySearched};

use super::Admin;
use crate::{
    CONTROLLER, forwarded,
    produce::text::Draft,
    routing::{
        leader::{Effect, confirm_leader},
        lookup::{all_partitions, check_not_internal, partition_by_id},
        query::ask_each,
    },
};
use bytes::Bytes;
use imprint_node_base::{
    failure::Failure, request::CallContext, support::suggest::suggest, version::KEY_ERASURE,
};
use imprint_node_state::{
    backend::Replica,
    controller::{
        ControllerState, TopicRecord,
        erasures::{BeginErasure, ERASURE_HEADER, ErasurePhase, ErasureRecord},
        protection,
        settings::{self, MIN_COMPACTION_LAG_MS, TopicSettings},
    },
    retention::Retention,
};
use imprint_proto::v1;
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// An erasure that has passed its checks, and has changed nothing yet.
struct Prepared {
    state: Arc<ControllerState>,
    topic: Arc<TopicRecord>,
    /// By partition, the high watermark. The erasure covers the values below it.
    ends: Vec<u64>,
}

/// What to show before an erasure.
pub(crate) struct ErasureReview {
    pub topic: Arc<TopicRecord>,
    pub unreached: Vec<v1::UnreachedCopy>,
    pub warnings: Vec<String>,
}

impl Admin {
    pub async fn erase_key(
        &self,
        request: v1::EraseKeyRequest,
        context: &CallContext,
    ) -> Result<v1::EraseKeyResponse, Failure> {
        let begun_us = self.clock.now_micros();
        let prepared = Box::pin(self.prepare_erasure(&request, context)).await?;
        let Prepared { state, topic, .. } = &prepared;
        let written = self.write_tombstones(&prepared, &request.key, context);
        let searched = written.await?;
        let mut epochs = BTreeMap::new();
        for (partition, one) in (0u64..).zip(&searched) {
            epochs.extend(one.tombstone_epoch.map(|epoch| (partition, epoch)));
        }
        let erasure = ErasureRecord {
            topic: topic.name.clone(),
            topic_id: topic.topic_id,
            token: self.entropy.next_u64(),
            begun_us,
            recoveries: state.sections.recoveries.count,
            ends: searched.iter().map(|one| one.end).collect(),
            tombstones: epochs.len() as u32,
            epochs,
            ..ErasureRecord::default()
        };
        let begin = BeginErasure {
            erasure: erasure.clone(),
        };
        let id = self.control.mutate(begin, context).await;
        let id = <[u8; 8]>::try_from(&id.map_err(unfinished)?[..]).map_err(Failure::internal)?;
        let unreached = self.unreached_copies(state, &topic.name, context);
        Ok(v1::EraseKeyResponse {
            erasure: Some(self.describe_erasure(
                state,
                u64::from_be_bytes(id),
                &erasure,
                unreached,
            )),
            warnings: warnings(topic),
        })
    }

    /// Fails where [`Admin::erase_key`] would before its first write. It reads no records.
    pub(crate) async fn review_erasure(
        &self,
        request: &v1::EraseKeyRequest,
        context: &CallContext,
    ) -> Result<ErasureReview, Failure> {
        let prepared = Box::pin(self.prepare_erasure(request, context));
        let Prepared { state, topic, .. } = prepared.await?;
        Ok(ErasureReview {
            unreached: self.unreached_copies(&state, &topic.name, context),
            warnings: warnings(&topic),
            topic,
        })
    }

    async fn prepare_erasure(
        &self,
        request: &v1::EraseKeyRequest,
        context: &CallContext,
    ) -> Result<Prepared, Failure> {
        self.node.check_not_stopping()?;
        check_not_internal(&request.topic)?;
        self.tombstone_of(&request.key)?;
        self.node.check_formed()?;
        self.control.need_feature(KEY_ERASURE, context).await?;
        // A partition that this state lacks has only what was written after the call began.
        let state = self.router.current_state(context).await?;
        let topic = partition_by_id(&state, (request.topic.as_str(), request.topic_id), 0)?.topic;
        check_erasable(&state, &topic)?;
        let partitions = all_partitions(&topic);
        let asks = partitions
            .iter()
            .map(|found| self.search_partition(found, &request.key, 0, context));
        let mut ends = Vec::new();
        for searched in ask_each(asks).await {
            ends.push(searched?.end);
        }
        Ok(Prepared { state, topic, ends })
    }

    /// A batch with the key's tombstone. An error does not show the key.
    fn tombstone_of(&self, key: &[u8]) -> Result<Bytes, Failure> {
        if key.is_empty() {
            return Err(Failure::invalid("key", "is required"));
        }
        let headers = HashMap::from([(ERASURE_HEADER.to_owned(), true.to_string())]);
        let tombstone = Draft {
            key,
            payload: &[],
            headers: &headers,
            tombstone: true,
        };
        self.produce.build([tombstone]).map_err(|_| {
            let (bytes, limit) = (key.len(), self.node.batch_limits().max_batch_bytes);
            let problem = format!(
                "{bytes} bytes; its tombstone must fit in limits.max_batch_bytes, which is {limit}"
            );
            Failure::invalid("key", problem)
        })
    }

    /// Returns each partition's result.
    async fn write_tombstones(
        &self,
        prepared: &Prepared,
        key: &Bytes,
        context: &CallContext,
    ) -> Result<Vec<KeySearched>, Failure> {
        let partitions = all_partitions(&prepared.topic);
        let writes = partitions.iter().map(|found| {
            self.search_partition(found, key, prepared.ends[found.index as usize], context)
        });
        let mut results = ask_each(writes).await;
        // A client's own retry would begin anew, and erase the value for which a partition has refused.
        let is_unsafe = |result: &Result<KeySearched, Failure>| {
            result.as_ref().is_err_and(|it| !it.is_safe_to_retry())
        };
        if let Some(first) = results.iter().position(is_unsafe) {
            results.swap(0, first);
        }
        let searched: Result<Vec<KeySearched>, Failure> = results.into_iter().collect();
        searched.map_err(unfinished)
    }

    /// The controller's leader answers, since it knows what each erasure waits for.
    pub async fn list_erasures(
        &self,
        request: v1::ListErasuresRequest,
        context: &CallContext,
    ) -> Result<v1::ListErasuresResponse, Failure> {
        self.node.check_formed()?;
        Box::pin(self.control.need_feature(KEY_ERASURE, context)).await?;
        let nodes = self.node.cluster.controller_nodes();
        let local = |replica| self.erasures_here(replica, &request, context);
        let leader = self
            .router
            .leader_among(CONTROLLER, nodes.into(), Effect::Reads, context);
        leader.call(forwarded::list_erasures(&request), local).await
    }

    async fn erasures_here(
        &self,
        controller: Arc<dyn Replica>,
        request: &v1::ListErasuresRequest,
        context: &CallContext,
    ) -> Result<v1::ListErasuresResponse, Failure> {
        confirm_leader(controller.as_ref(), context.deadline).await?;
        let (state, name) = (self.node.controller(), request.topic.as_str());
        let topic_id = state.topics.get(name).map(|topic| topic.topic_id);
        if topic_id.is_none() && request.id == 0 {
            return Err(Failure::topic_not_found(name));
        }
        let (unreached, mut erasures) = (self.unreached_copies(&state, name, context), Vec::new());
        for (id, erasure) in &state.sections.erasures.by_id {
            let is_wanted = match request.id {
                0 => Some(erasure.topic_id) == topic_id,
                wanted => *id == wanted && erasure.topic == name,
            };
            if is_wanted {
                erasures.push(self.describe_erasure(&state, *id, erasure, unreached.clone()));
            }
        }
        Ok(v1::ListErasuresResponse { erasures })
    }

    fn describe_erasure(
        &self,
        state: &ControllerState,
        id: u64,
        erasure: &ErasureRecord,
        mut unreached: Vec<v1::UnreachedCopy>,
    ) -> v1::Erasure {
        let (phase, detail) = match state.erasure_phase(erasure) {
            ErasurePhase::Running => (
                v1::ErasureState::Running,
                self.node.duties.erasures.detail(erasure.topic_id, id),
            ),
            ErasurePhase::Done => (v1::ErasureState::Done, String::new()),
            ErasurePhase::Stopped(why) => (v1::ErasureState::Stopped, why.to_owned()),
        };
        unreached.extend(copies::in_quarantine(erasure));
        v1::Erasure {
            id,
            topic: erasure.topic.clone(),
            topic_id: erasure.topic_id,
            state: phase.into(),
            detail,
            begun_us: erasure.begun_us,
            done_us: erasure.done_us,
            tombstones: erasure.tombstones,
            unreached,
        }
    }
}

fn check_erasable(state: &ControllerState, topic: &TopicRecord) -> Result<(), Failure> {
    let name = &topic.name;
    state.sections.mirrors.check_writable(topic)?;
    let settings = TopicSettings::of(&topic.settings);
    if !settings.is_compacted() && settings.cleanup_policy.compacts() {
        let alter = suggest("topic alter")
            .arg(name)
            .flag("--set", "compaction=true");
        let problem = format!(
            "{name:?} has compaction=false. `{alter}` allows an erasure, and lets compaction remove the older values of all keys"
        );
        return Err(Failure::invalid("topic", problem));
    }
    if !settings.is_compacted() {
        let trim = suggest("topic trim").arg(name).flag("--before", "OFFSET");
        let problem = format!(
            "{name:?} is not compacted, so one key's values cannot be removed from it. `{trim}` and retention delete whole \
             ranges of messages"
        );
        return Err(Failure::invalid("topic", problem));
    }
    protection::check(topic, "an erasure").map_err(protection::failure)?;
    state.check_erasure_limits(topic.partitions.len())
}

/// For a failure after the first write.
fn unfinished(failure: Failure) -> Failure {
    let message = format!(
        "{}; some tombstones may be written, so repeat the erasure",
        failure.message
    );
    failure.with_message(message)
}

fn warnings(topic: &TopicRecord) -> Vec<String> {
    let mut warnings = Vec::new();
    let lag_ms = TopicSettings::of(&topic.settings).min_compaction_lag_ms;
    if lag_ms > 0 {
        let lag = settings::show(MIN_COMPACTION_LAG_MS.name, &lag_ms.to_string());
        warnings.push(format!(
            "the erasure waits for the topic's min_compaction_lag_ms, {lag}"
        ));
    }
    if Retention::of(&topic.settings).bytes.is_some() {
        warnings.push(
            "the erasure closes the active segments, so retention_bytes can delete them sooner"
                .to_owned(),
        );
    }
    warnings
}
