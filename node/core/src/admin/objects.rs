//! Verifies a partition's objects or their copies, and purges those under old prefixes. Each stops before the deadline, and the client continues.

use super::{Admin, polled::Polled};
use crate::{
    forwarded,
    routing::leader::{Effect, confirm_leader},
};
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, future::try_join_all, stream};
use imprint_node_base::{
    failure::{Failure, Reason, Subreason},
    request::CallContext,
    support::btree,
};
use imprint_node_state::{
    backend::Replica,
    tiering::{self, may_have_objects, ownership},
};
use imprint_proto::{
    envelope,
    ids::{GroupId, NodeId},
    v1,
};
use imprint_raft::{
    bucket::Bucket,
    journal::history::{FileHash, Row},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, timeout_at};

const PARTITIONS_AT_A_TIME: usize = 8;
const DELETES_AT_A_TIME: usize = 8;
/// A reply ends after the history file that brings its problems to this many.
const MAX_PROBLEMS: usize = 100;
/// No further history file is begun after this time.
const VERIFY_FOR: Duration = Duration::from_secs(2);
/// History files whose objects a node verifies at a time.
pub(super) const MAX_OBJECT_CHECKS: usize = 64;
/// A purge continues where an incomplete one stopped, if that is no longer ago than this.
const RESUME_PURGE_WITHIN: Duration = Duration::from_secs(60);
const NO_ANSWER: &str = "the bucket did not answer in time";

envelope! {
    /// Asks a partition's leader to purge its directory under one old prefix.
    #[derive(Debug, Clone, PartialEq)]
    pub struct PurgePartition: version 0, compat 0 {
        prefix: String,
        partition_id: u64,
        dry_run: bool,
    }
}

envelope! {
    /// Asks a partition's leader to verify its objects at the URL that the cluster is moving to.
    #[derive(Debug, Clone, PartialEq)]
    pub struct VerifyCopy: version 0, compat 0 {
        move_id: u64,
        topic: String,
        partition: u32,
        from_offset: u64,
    }
}

type Purged = Result<v1::PurgeTieringResponse, Failure>;

/// By partition, history file and, for a copy, the id of the move. The result describes the bad objects.
pub(super) type ObjectChecks = Polled<(GroupId, FileHash, Option<u64>), (), Vec<String>>;

/// The id of a move to another bucket, and that bucket.
type MoveTarget = (u64, Arc<dyn Bucket>);

/// The partitions that an incomplete purge has finished. Listing them again could take all the time of every further call.
#[derive(Default)]
pub(super) struct PurgedPartitions(Mutex<Option<(Instant, KeptObjects)>>);

/// By prefix and partition id.
type KeptObjects = BTreeMap<(String, u64), u64>;

impl PurgedPartitions {
    fn recent(&self) -> KeptObjects {
        let mut purged = self.0.lock();
        purged.take_if(|(at, _)| at.elapsed() > RESUME_PURGE_WITHIN);
        purged.clone().map(|(_, kept)| kept).unwrap_or_default()
    }

    fn add(&self, prefix: &str, partition_id: u64, kept_objects: u64) {
        let mut purged = self.0.lock();
        let mut kept = purged.take().map(|(_, kept)| kept).unwrap_or_default();
        kept.insert((prefix.to_owned(), partition_id), kept_objects);
        *purged = Some((Instant::now(), kept));
    }

    fn clear(&self) {
        *self.0.lock() = None;
    }
}

fn unavailable(name: &str, cause: impl Display) -> Failure {
    Subreason::BucketUnavailable.failure(format!("{name}: {cause}"))
}

/// The bucket's reply about `name`, or why there is none by the deadline.
async fn reply<T>(
    name: &str,
    context: &CallContext,
    request: impl Future<Output = Result<T, impl Display>>,
) -> Result<T, Failure> {
    match timeout_at(context.deadline - context.left() / 10, request).await {
        Ok(reply) => reply.map_err(|error| unavailable(name, error)),
        Err(_) => Err(unavailable(name, NO_ANSWER)),
    }
}

impl Admin {
    pub async fn verify_objects(
        &self,
        request: v1::VerifyObjectsRequest,
        context: &CallContext,
    ) -> Result<v1::VerifyObjectsResponse, Failure> {
        self.node.check_formed()?;
        let found = self
            .router
            .find(&request.topic, request.partition, context)
            .await?;
        if !may_have_objects(&found.topic.settings) {
            return Ok(v1::VerifyObjectsResponse::default());
        }
        let local = |replica| {
            self.verify_objects_here(replica, found.group(), request.from_offset, None, context)
        };
        let leader = self.router.leader(&found, Effect::Reads, context);
        let call = forwarded::verify_objects(&request);
        leader.call(call, local).await
    }

    /// Serves [`forwarded::verify_copy`]. A reply ends at the first mismatch, and `next_offset` is that of its file.
    pub(crate) async fn verify_copy(
        &self,
        copy: &VerifyCopy,
        context: &CallContext,
    ) -> Result<v1::VerifyObjectsResponse, Failure> {
        let found = &self
            .router
            .find(&copy.topic, copy.partition, context)
            .await?;
        let local = |replica: Arc<dyn Replica>| async move {
            // From when this node knows of the move, it commits no upload.
            let moving = self.node.controller().sections.custody.moving.clone();
            let Some(moving) = moving.filter(|moving| moving.id == copy.move_id) else {
                let message = format!("node {} has not seen the move yet", self.node.node_id());
                return Err(Failure::new(Reason::NotReady, message));
            };
            confirm_leader(replica.as_ref(), context.deadline).await?;
            let bucket = self.node.tiering.open(&moving.url, &self.node.settings);
            self.verify_objects_here(
                replica,
                found.group(),
                copy.from_offset,
                Some((moving.id, bucket)),
                context,
            )
            .await
        };
        let leader = self.router.leader(found, Effect::Reads, context);
        leader.call(forwarded::verify_copy(copy), local).await
    }

    async fn verify_objects_here(
        &self,
        replica: Arc<dyn Replica>,
        group: GroupId,
        from_offset: u64,
        copy: Option<MoveTarget>,
        context: &CallContext,
    ) -> Result<v1::VerifyObjectsResponse, Failure> {
        self.node.check_leads(replica.as_ref(), group.0)?;
        let (mut verified, until) = (
            v1::VerifyObjectsResponse::default(),
            Instant::now() + VERIFY_FOR,
        );
        let Some(history) = replica.history() else {
            return Ok(verified);
        };
        let manifest = history.manifest();
        for row in manifest
            .rows
            .iter()
            .filter(|row| row.is_uploaded() && row.to > from_offset)
        {
            if verified.objects > 0
                && (Instant::now() >= until || verified.problems.len() >= MAX_PROBLEMS)
            {
                verified.next_offset = Some(row.from);
                break;
            }
            let check = self.check_objects(&replica, group, row, copy.clone(), context);
            let Some(problems) = check.await? else {
                verified.next_offset = Some(row.from);
                break;
            };
            verified.problems.extend(problems);
            if copy.is_some() && !verified.problems.is_empty() {
                verified.next_offset = Some(row.from);
                break;
            }
            verified.objects += 2;
            verified.bytes += row.segment.bytes + row.index.bytes;
        }
        Ok(verified)
    }

    /// The bad objects of one history file. `None` if the call's time is over while the bucket is answering: the check goes on for the
    /// next call, so that a file may have any size.
    async fn check_objects(
        &self,
        replica: &Arc<dyn Replica>,
        group: GroupId,
        row: &Row,
        copy: Option<MoveTarget>,
        context: &CallContext,
    ) -> Result<Option<Vec<String>>, Failure> {
        self.node.check_not_stopping()?;
        let name = format!("offsets {:?}", row.offsets());
        let key = (group, row.segment.hash, copy.as_ref().map(|(id, _)| *id));
        let start = |_| {
            let (replica, row, name) = (Arc::clone(replica), row.clone(), name.clone());
            async move {
                let problems = match (replica.history(), copy) {
                    (Some(history), Some((_, copy))) => history.verify_copy(&row, copy).await,
                    (Some(history), None) => history.verify_row(&row).await,
                    (None, _) => return Err(Failure::internal("the replica has no history")),
                };
                problems.map_err(|error| unavailable(&name, error))
            }
        };
        let downloaded = || replica.history().map(|history| history.downloaded_bytes());
        let before = downloaded();
        let mut job = self.object_checks.join_or_start(&key, start)?;
        match job.result_within(context.left() / 10 * 9).await {
            Some(problems) => {
                self.object_checks.forget(&key);
                problems.map(Some)
            }
            None if downloaded() > before => Ok(None),
            None => Err(unavailable(&name, NO_ANSWER)),
        }
    }

    pub async fn purge_tiering(
        &self,
        request: v1::PurgeTieringRequest,
        context: &CallContext,
    ) -> Purged {
        self.node.check_formed()?;
        self.router.catch_up_with_controller(context).await?;
        let state = self.node.controller();
        let bucket = self.bucket_to_purge()?;
        let until = context.deadline - context.left() / 2;
        let mut sum = v1::PurgeTieringResponse::default();
        let finished = match request.dry_run {
            true => KeptObjects::new(),
            false => self.purged.recent(),
        };
        for prefix in &state.sections.tiering.old_prefixes {
            let names = reply(prefix, context, bucket.list(prefix)).await?;
            let mut ids = btree::set(names.iter().filter_map(|name| name.parse::<u64>().ok()));
            let kept_before = sum.kept_objects;
            for ((_, id), kept) in finished.iter().filter(|((of, _), _)| of == prefix) {
                ids.remove(id);
                sum.kept_objects += kept;
            }
            let purges = ids.into_iter().map(|partition_id| {
                let purge = PurgePartition {
                    prefix: prefix.clone(),
                    partition_id,
                    dry_run: request.dry_run,
                };
                let purged = self.purge_partition(bucket.as_ref(), purge, until, context);
                purged.map_ok(move |purged| (partition_id, purged))
            });
            let mut purges = stream::iter(Vec::from_iter(purges)).buffered(PARTITIONS_AT_A_TIME);
            while let Some((partition_id, purged)) = purges.try_next().await? {
                sum.objects += purged.objects;
                sum.kept_objects += purged.kept_objects;
                sum.incomplete |= purged.incomplete;
                if !request.dry_run && !purged.incomplete {
                    self.purged.add(prefix, partition_id, purged.kept_objects);
                }
            }
            if !request.dry_run && !sum.incomplete && sum.kept_objects == kept_before {
                let dir = ownership::directory(prefix);
                for name in reply(&dir, context, bucket.list(&dir)).await? {
                    reply(&dir, context, bucket.delete(&format!("{dir}/{name}"))).await?;
                }
            }
        }
        if !request.dry_run && !sum.incomplete {
            self.purged.clear();
        }
        Ok(sum)
    }

    fn bucket_to_purge(&self) -> Result<Arc<dyn Bucket>, Failure> {
        let (state, board) = (self.node.controller(), &self.node.tiering);
        tiering::writable_prefix(&state, board)
            .map_err(|why| Failure::new(Reason::InvalidArgument, why))?;
        let url = state.sections.tiering.url.as_deref().unwrap_or_default();
        Ok(board.open(url, &self.node.settings))
    }

    async fn purge_partition(
        &self,
        bucket: &dyn Bucket,
        purge: PurgePartition,
        until: Instant,
        context: &CallContext,
    ) -> Purged {
        if Instant::now() >= until {
            return Ok(v1::PurgeTieringResponse {
                incomplete: true,
                ..Default::default()
            });
        }
        let state = self.node.controller();
        let found = state.partitions().find(|(topic, partition)| {
            partition.partition_id == purge.partition_id && may_have_objects(&topic.settings)
        });
        // Nothing is uploaded under an old prefix, so no partition that is created or tiered from now on names an object there.
        let Some((_, partition)) = found else {
            return delete_unnamed(bucket, &purge, None, context).await;
        };
        let local = |_| self.purge_here(&purge, context);
        let nodes = partition.replicas.iter().map(|one| NodeId(one.node_id));
        let (group, nodes) = (GroupId(purge.partition_id), nodes.collect());
        let leader = self
            .router
            .leader_among(group, nodes, Effect::Repeats, context);
        leader.call(forwarded::purge_objects(&purge), local).await
    }

    /// Serves [`forwarded::purge_objects`].
    pub(crate) async fn purge_here(&self, purge: &PurgePartition, context: &CallContext) -> Purged {
        let replica = self.node.open_replica(GroupId(purge.partition_id))?;
        self.node
            .check_leads(replica.as_ref(), purge.partition_id)?;
        if !self
            .node
            .controller()
            .sections
            .tiering
            .old_prefixes
            .contains(&purge.prefix)
        {
            let message = format!(
                "node {} has not seen the resumption yet",
                self.node.node_id()
            );
            return Err(Failure::new(Reason::NotReady, message));
        }
        delete_unnamed(
            self.bucket_to_purge()?.as_ref(),
            purge,
            Some(replica.as_ref()),
            context,
        )
        .await
    }
}

/// Lists before it reads the manifest: an upload is in the manifest before it is in the bucket.
async fn delete_unnamed(
    bucket: &dyn Bucket,
    purge: &PurgePartition,
    leader: Option<&dyn Replica>,
    context: &CallContext,
) -> Purged {
    let (dir, until) = (
        format!("{}/{}", purge.prefix, purge.partition_id),
        context.deadline - context.left() / 2,
    );
    let listed = reply(&dir, context, bucket.list(&dir)).await?;
    let mut named = BTreeSet::new();
    if let Some(leader) = leader {
        confirm_leader(leader, context.deadline).await?;
        named.extend(
            leader
                .history()
                .into_iter()
                .flat_map(|at| at.manifest().named_objects(purge.partition_id)),
        );
    }
    let names = listed.iter().map(|name| format!("{dir}/{name}"));
    let (kept, unnamed): (Vec<_>, Vec<_>) = names.partition(|name| named.contains(name));
    let mut purged = v1::PurgeTieringResponse {
        kept_objects: kept.len() as u64,
        ..Default::default()
    };
    for names in unnamed.chunks(DELETES_AT_A_TIME) {
        if !purge.dry_run {
            if Instant::now() >= until {
                purged.incomplete = true;
                break;
            }
            let deletes = Vec::from_iter(names.iter().map(|name| bucket.delete(name)));
            reply(&dir, context, try_join_all(deletes)).await?;
        }
        purged.objects += names.len() as u64;
    }
    Ok(purged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_purge_is_resumed_for_as_long_as_it_makes_progress() {
        let purged = PurgedPartitions::default();
        for partition_id in 1..=5 {
            purged.add("old", partition_id, 2);
            tokio::time::sleep(RESUME_PURGE_WITHIN / 2).await;
            assert_eq!(purged.recent().values().sum::<u64>(), 2 * partition_id);
        }
        tokio::time::sleep(RESUME_PURGE_WITHIN).await;
        assert!(purged.recent().is_empty());
    }
}
