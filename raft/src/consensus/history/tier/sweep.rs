//! Deletes the objects of trimmed history files, of uploads that were not committed, and of deleted partitions.
//!
//! An object whose Prepare a manifest covers, and which that manifest does not name, is never named again. So even a deposed
//! leader deletes nothing that is needed. An object must still be found unneeded twice, an interval apart, since a lagging
//! replica may be reading it. An object whose name is not that of an upload is left alone.
//!
//! That holds for one cluster. A copy of it has the same prefix, so an object whose Prepare this log never had ends the sweep.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::TierError;
use super::store::Store;
use crate::consensus::Groups;
use crate::consensus::history::{History, StepError};
use crate::journal::LogPos;
use crate::journal::history::{Manifest, ObjectId, object_dir};
use crate::planted::Bug;

const DELETES_IN_FLIGHT: usize = 8;

/// The result of a sweep.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Swept {
    /// The objects that it deleted.
    pub deleted: usize,
    /// The objects, or deleted partitions, that a later sweep will delete.
    pub waiting: usize,
}

/// The unneeded objects or directories, and when a sweep first found each.
#[derive(Default)]
pub(super) struct Garbage(Mutex<BTreeMap<String, Instant>>);

impl Garbage {
    /// Records that `found` is all the garbage in `dir`. Returns the names known for at least `interval`, and the number of the others.
    fn take_due(&self, dir: &str, found: Vec<String>, interval: Duration) -> (Vec<String>, usize) {
        let (mut known, now, dir) = (self.0.lock(), Instant::now(), format!("{dir}/"));
        let dated = |name| (known.get(&name).copied().unwrap_or(now), name);
        let found: Vec<(Instant, String)> = found.into_iter().map(dated).collect();
        known.retain(|name, _| !name.starts_with(&dir));
        let (total, mut due) = (found.len(), Vec::new());
        for (since, name) in found {
            if now - since >= interval {
                due.push(name.clone());
            }
            known.insert(name, since);
        }
        let waiting = total - due.len();
        (due, waiting)
    }

    fn forget(&self, names: &[String]) {
        let mut known = self.0.lock();
        for name in names {
            known.remove(name);
        }
    }
}

impl Store {
    /// The objects in `dir` that an upload could have put, each with its Prepare.
    async fn uploads_in(&self, dir: &str) -> Result<Vec<(String, LogPos)>, TierError> {
        let names = self.list(dir).await?.into_iter();
        let with_id = |name: String| Some((format!("{dir}/{name}"), ObjectId::prepare_in(&name)?));
        Ok(names.filter_map(with_id).collect())
    }

    async fn delete_all(&self, names: Vec<String>) -> Result<usize, TierError> {
        let count = names.len();
        let deletes = stream::iter(names).map(|name| self.delete(name));
        let mut deletes = deletes.buffered(DELETES_IN_FLIGHT).boxed();
        while deletes.try_next().await?.is_some() {}
        Ok(count)
    }
}

impl History<'_> {
    /// Sweeps this partition's objects under `prefix`. An `interval` of zero deletes at the first finding.
    pub async fn sweep(&self, prefix: &str, mut interval: Duration) -> Result<Swept, TierError> {
        let (store, dir) = (self.tier_store(), object_dir(prefix, self.group));
        let mut manifest = self.journal.manifest();
        if Bug::SweepPendingObject.is_planted() {
            let without_change = Manifest {
                pending: None,
                ..Manifest::clone(&manifest)
            };
            (manifest, interval) = (without_change.into(), Duration::ZERO);
        }
        let first_swept_at = &self.state.tier.first_swept_at;
        // Only once an entry of its term is committed can no entry of an earlier term replace the last one.
        if first_swept_at.get().is_none()
            && let Some(last) = self.journal.last().filter(|at| self.raft.leads_in(at.term))
            && self.raft.confirm_leadership().await
            && self.raft.leads_in(last.term)
        {
            first_swept_at.get_or_init(|| last);
        }
        let uploads = store.uploads_in(&dir).await?;
        self.check_all_are_own(&uploads).await?;
        let named = manifest.named_objects(self.group);
        let is_garbage =
            |(name, id): &(String, LogPos)| Some(*id) <= manifest.last && !named.contains(name);
        let found = Vec::from_iter(uploads.into_iter().filter(is_garbage).map(|(name, _)| name));
        let garbage = &self.state.tier.garbage;
        let (due, waiting) = garbage.take_due(&dir, found, interval);
        let deleted = store.delete_all(due.clone()).await?;
        garbage.forget(&due);
        Ok(Swept { deleted, waiting })
    }

    /// A Prepare is committed before its objects are put, so a leader that is confirmed after the listing has applied it.
    async fn check_all_are_own(&self, uploads: &[(String, LogPos)]) -> Result<(), TierError> {
        let foreign = || {
            let last = self.journal.manifest().last.unwrap_or_default();
            let first = self.state.tier.first_swept_at.get();
            let found = uploads.iter().find(|(_, id)| {
                (id.term > last.term || id.index > last.index)
                    || self
                        .journal
                        .term_at(id.index)
                        .is_some_and(|term| term != id.term)
                    || first.is_some_and(|first| id.term < first.term && id.index > first.index)
            });
            found.map(|(name, _)| name.clone())
        };
        if foreign().is_none() || Bug::SweepWithoutProof.is_planted() {
            return Ok(());
        }
        if !self.raft.confirm_leadership().await {
            return Err(StepError::NotLeader.into());
        }
        foreign().map_or(Ok(()), |object| Err(TierError::Foreign { object }))
    }
}

impl Groups {
    /// Sweeps the objects under `prefix` of the Raft groups for which `is_deleted`. That must be false for an id which the
    /// caller's metadata has not given out yet.
    pub async fn sweep_deleted(
        &self,
        prefix: &str,
        interval: Duration,
        is_deleted: impl Fn(u64) -> bool + Send + Sync,
    ) -> Result<Swept, TierError> {
        let (store, garbage) = (self.history.tier.store(), &self.history.tier.garbage);
        let mut found = Vec::new();
        for name in store.list(prefix).await? {
            let Some(group) = name.parse().ok().filter(|group| is_deleted(*group)) else {
                continue;
            };
            let dir = object_dir(prefix, group);
            if !store.uploads_in(&dir).await?.is_empty() {
                found.push(dir);
            }
        }
        let (due, waiting) = garbage.take_due(prefix, found, interval);
        let mut deleted = 0;
        for dir in &due {
            let uploads = store.uploads_in(dir).await?.into_iter();
            let names = Vec::from_iter(uploads.map(|(name, _)| name));
            deleted += store.delete_all(names).await?;
        }
        garbage.forget(&due);
        Ok(Swept { deleted, waiting })
    }
}
