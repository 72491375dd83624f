//! Compares the bucket with the manifests of all tiered partitions, also of those whose records no model follows (I20, I21).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use imprint_raft::journal::history::Manifest;
use sha2::{Digest, Sha256};

use super::Invariant::ReplicatedHistory;
use super::Model;
use crate::history::{note, require, violated};
use crate::world::World;
use crate::world::bucket::is_claim;

#[derive(Default)]
pub struct Objects {
    /// The Raft groups whose topic a client has asked to delete.
    pub dropped: BTreeSet<u64>,
    /// The newest manifest of each other Raft group that has history.
    manifests: BTreeMap<u64, Arc<Manifest>>,
    /// The objects that a row has ever named, with the bytes that were hashed.
    uploaded: BTreeMap<String, Bytes>,
    /// Requests for an object after the Commit of its upload.
    later_reads: usize,
}

impl Objects {
    pub fn observe(&mut self, world: &World) {
        for (_, node) in world.started() {
            for replica in node.groups.all() {
                let manifest = replica.journal().manifest();
                let known = self.manifests.get(&replica.id());
                if manifest.last > known.and_then(|known| known.last) {
                    self.manifests.insert(replica.id(), manifest);
                }
            }
        }
        self.manifests.retain(|id, _| !self.dropped.contains(id));
        let store = &mut *world.bucket.lock();
        let reads = store.reads.drain(..);
        self.later_reads += reads
            .filter(|name| self.uploaded.contains_key(name))
            .count();
        // A name is never used twice, so no manifest may have it once a node has given it up.
        for (host, name) in store.deletes.drain(..) {
            require!(
                ReplicatedHistory,
                !self.named().contains(&name),
                "{host} deletes {name}, which a row or the pending step names"
            );
        }
        self.require_whole(&store.objects);
    }

    fn named(&self) -> BTreeSet<String> {
        let all = self.manifests.iter();
        all.flat_map(|(id, manifest)| manifest.named_objects(*id))
            .collect()
    }

    fn require_whole(&mut self, objects: &BTreeMap<String, Bytes>) {
        for (id, manifest) in &self.manifests {
            for row in &manifest.rows {
                let names = row.object_names(*id).into_iter().flatten();
                for (name, file) in names.zip([row.segment, row.index]) {
                    let Some(stored) = objects.get(&name) else {
                        violated!(
                            ReplicatedHistory,
                            "the bucket lacks {name}, which a row names"
                        );
                    };
                    let hashed = self.uploaded.get(&name);
                    if hashed.is_none_or(|hashed| hashed.as_ptr() != stored.as_ptr()) {
                        require!(
                            ReplicatedHistory,
                            Sha256::digest(stored)[..] == file.hash.0,
                            "a row names {name}, which is altered in the bucket"
                        );
                        self.uploaded.insert(name, stored.clone());
                    }
                }
            }
        }
    }

    pub fn report(&self, world: &World) {
        let (store, nodes) = (world.bucket.lock(), world.started());
        let evicted = nodes.map(|(_, node)| node.groups.tier_counts().evicted_bytes);
        let evicted: u64 = evicted.sum();
        note!("audit: the running nodes have {evicted} evicted bytes");
        note!(
            "audit: the bucket had {} uploads, {} later reads, {} deletes and {} failures",
            self.uploaded.len() / 2,
            self.later_reads,
            store.deleted_objects,
            store.failed_requests
        );
    }
}

/// No request is still on its way, and a row names each object that is not a claim.
pub fn unmet_sweep(world: &World, model: &Model) -> Option<String> {
    let (store, named) = (world.bucket.lock(), model.objects.named());
    match store
        .objects
        .keys()
        .find(|name| !named.contains(*name) && !is_claim(name))
    {
        Some(name) => Some(format!("the bucket keeps {name}, which no row names")),
        None => (store.has_late_requests()).then(|| "the bucket has a late request".into()),
    }
}
