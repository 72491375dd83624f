//! What a cluster and its copy do to their bucket (I27).

use std::collections::BTreeSet;

use super::Invariant::Custody;
use crate::history::require;
use crate::world::World;
use crate::world::bucket::{Site, is_claim};

#[derive(Default)]
pub struct Watch {
    /// How many changes the bucket had at the time of the copy, and how many were checked.
    copied_at: Option<usize>,
    checked: usize,
    /// The prefix of both clusters, if the original had stored a claim that the copy cannot know before the copy started.
    stale_prefix: Option<String>,
    /// The objects that each cluster has put since the copy, and those that it has deleted.
    puts: BTreeSet<(Site, String)>,
    deletes: BTreeSet<(Site, String)>,
}

impl Watch {
    pub fn note_copy(&mut self, original: &World) {
        self.copied_at = Some(original.bucket.lock().changes.len());
    }

    /// A node's first claim after the copy may have been recorded before it, and so may one that is stored late.
    pub fn note_start(&mut self, original: &World) {
        let store = original.bucket.lock();
        let (mut hosts, since) = (
            BTreeSet::new(),
            self.copied_at.expect("the disks are copied"),
        );
        let claims = store.changes[since..].iter();
        for claim in claims.filter(|one| one.is_put && !one.is_late && is_claim(&one.name)) {
            if !hosts.insert(claim.host) {
                self.stale_prefix = claim
                    .name
                    .split_once('/')
                    .map(|(prefix, _)| prefix.to_owned());
            }
        }
    }

    pub fn copy_is_stale(&self) -> bool {
        self.stale_prefix.is_some()
    }

    pub fn observe(&mut self, world: &World) {
        let store = &mut *world.bucket.lock();
        store.reads.clear();
        for (at, change) in store.changes.iter().enumerate().skip(self.checked) {
            let (site, name) = (change.site, &change.name);
            let is_forbidden = site == Site::Copy
                && self
                    .stale_prefix
                    .as_ref()
                    .is_some_and(|prefix| name.starts_with(prefix));
            require!(Custody, !is_forbidden, "a stale copy changes {name}");
            match change.is_put {
                true if self.copied_at.is_some_and(|copy| copy <= at) => {
                    self.puts.insert((site, name.clone()))
                }
                true => continue,
                false => self.deletes.insert((site, name.clone())),
            };
        }
        self.checked = store.changes.len();

        let (own, other) = (world.site, world.site.other());
        let mut lacking = BTreeSet::new();
        for (machine, node) in world.started() {
            for replica in node.groups.all() {
                let manifest = replica.journal().manifest();
                if !manifest.has_uploads() {
                    continue;
                }
                let status = replica.history().tier_status();
                let evicted = manifest
                    .rows
                    .iter()
                    .filter(|row| row.to <= status.local_start);
                for name in evicted
                    .filter_map(|row| row.object_names(replica.id()))
                    .flatten()
                {
                    let is_taken = self.puts.contains(&(own, name.clone()))
                        && self.deletes.contains(&(other, name.clone()));
                    // One replica of three may have been away during the upload, and never had the file.
                    require!(
                        Custody,
                        !is_taken || lacking.insert(name.clone()),
                        "{other:?} has deleted {name}, which {own:?} uploaded and evicted"
                    );
                }
                for name in status.bad_objects {
                    let was_deleted = Site::ALL
                        .iter()
                        .any(|site| self.deletes.contains(&(*site, name.clone())));
                    require!(
                        Custody,
                        was_deleted,
                        "{own:?} {} calls the intact object {name} missing",
                        machine.host
                    );
                }
            }
        }
    }

    /// Whether every replica knows the whole log to be uploaded.
    pub fn has_uploaded_all(world: &World) -> bool {
        let replicas = world.started().flat_map(|(_, node)| node.groups.all());
        let mut tiered = replicas.filter(|replica| replica.id() > 0);
        tiered.all(|replica| {
            let status = replica.history().tier_status();
            status.lag_bytes == 0 && status.remote_end == Some(replica.journal().next_offset())
        })
    }
}
