//! An object store in memory, and each node's faulty access to it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use imprint_raft::bucket::{Body, Bucket, BucketError};
use parking_lot::Mutex;

use super::{Host, Millis, Rng, now, running_host};
use crate::check::Invariant::Bounds;
use crate::history::{note, require};

/// Of a request, and of its reply.
const LATENCY: Range<Millis> = 1..15;
/// A put may take up to this much longer, so that sweeps, trims and elections fall within an upload.
const PUT_TIMES: [Millis; 2] = [20, 700];
/// How long after its failure a late request takes effect.
const LATE_BY: Range<Millis> = 100..4000;

/// What happens to a node's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    Down,
    RefusesCredentials,
    Slow {
        ms: Millis,
    },
    // Each of the others hits half of the requests.
    Fails,
    /// It takes no effect and gets no reply.
    Hangs,
    /// It takes effect, and fails.
    LosesReplies,
    /// It fails, and takes effect later.
    AppliesLate,
    /// One bit flips in what is stored or returned, and the request succeeds.
    Garbles,
}

#[derive(Debug)]
enum Change {
    Put(String, Bytes),
    Delete(String),
}

#[derive(Debug, Default)]
pub struct Store {
    pub objects: BTreeMap<String, Bytes>,
    pub troubles: Vec<(Host, Trouble)>,
    /// The objects that nodes have asked to delete, and those that they have read. The checks empty both.
    pub deletes: Vec<(Host, String)>,
    pub reads: Vec<String>,
    pub deleted_objects: usize,
    pub failed_requests: usize,
    late: Vec<(Millis, Change)>,
}

impl Store {
    pub fn has_late_requests(&self) -> bool {
        !self.late.is_empty()
    }

    pub(super) fn apply_late_requests(&mut self) {
        let due = Vec::from_iter(self.late.extract_if(.., |(at, _)| *at <= now()));
        due.into_iter().for_each(|(_, change)| self.apply(change));
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Put(name, bytes) => {
                note!("the bucket stores {name}");
                self.objects.insert(name, bytes);
            }
            Change::Delete(name) => {
                note!("the bucket deletes {name}");
                self.deleted_objects += usize::from(self.objects.remove(&name).is_some());
            }
        }
    }
}

/// The seam of one node.
#[derive(Debug)]
pub struct Access {
    pub host: Host,
    pub store: Arc<Mutex<Store>>,
    pub rng: Rng,
}

impl Access {
    /// The latest trouble of this node, if it hits the request.
    fn draw_trouble(&self) -> Option<Trouble> {
        let store = self.store.lock();
        let (_, trouble) = store.troubles.iter().rfind(|(at, _)| *at == self.host)?;
        let hits_all = matches!(
            trouble,
            Trouble::Down | Trouble::RefusesCredentials | Trouble::Slow { .. }
        );
        (hits_all || self.rng.one_in(2)).then_some(*trouble)
    }

    async fn travel(&self, trouble: Option<Trouble>) {
        let extra = match trouble {
            Some(Trouble::Slow { ms }) => self.rng.within(0..ms),
            _ => 0,
        };
        tokio::time::sleep(Duration::from_millis(self.rng.within(LATENCY) + extra)).await;
    }

    /// Makes the `change`, if any, and returns what `read` finds.
    async fn request<T>(
        &self,
        trouble: Option<Trouble>,
        change: Option<Change>,
        read: impl FnOnce(&mut Store) -> T,
    ) -> Result<T, BucketError> {
        self.travel(trouble).await;
        // A process that has crashed sends nothing.
        if trouble == Some(Trouble::Hangs) || running_host().is_none() {
            return std::future::pending().await;
        }
        let result = self.serve(trouble, change, read);
        self.travel(trouble).await;
        result
    }

    fn serve<T>(
        &self,
        trouble: Option<Trouble>,
        change: Option<Change>,
        read: impl FnOnce(&mut Store) -> T,
    ) -> Result<T, BucketError> {
        let store = &mut *self.store.lock();
        match (trouble, change) {
            (Some(Trouble::Down | Trouble::RefusesCredentials | Trouble::Fails), _) | (_, None) => {
            }
            (Some(Trouble::AppliesLate), Some(change)) => {
                store.late.push((now() + self.rng.within(LATE_BY), change));
            }
            (_, Some(change)) => store.apply(change),
        }
        let error = match trouble {
            None | Some(Trouble::Slow { .. } | Trouble::Garbles) => return Ok(read(store)),
            Some(Trouble::RefusesCredentials) => BucketError::Denied("403 Forbidden".into()),
            Some(other) => BucketError::Unavailable(format!("{other:?}")),
        };
        store.failed_requests += 1;
        Err(error)
    }

    fn garbled(&self, trouble: Option<Trouble>, bytes: Bytes) -> Bytes {
        if trouble != Some(Trouble::Garbles) || bytes.is_empty() {
            return bytes;
        }
        let mut garbled = bytes.to_vec();
        garbled[self.rng.index(bytes.len())] ^= 1 << self.rng.index(8);
        garbled.into()
    }
}

#[async_trait::async_trait]
impl Bucket for Access {
    async fn put(&self, name: &str, len: u64, body: Body) -> Result<(), BucketError> {
        let chunks = body.try_collect::<Vec<Bytes>>().await;
        let chunks = chunks.map_err(|error| BucketError::Unavailable(error.to_string()))?;
        let (bytes, trouble) = (Bytes::from(chunks.concat()), self.draw_trouble());
        require!(
            Bounds,
            bytes.len() as u64 == len,
            "{} announces {len} bytes for {name}, and sends {}",
            self.host,
            bytes.len()
        );
        let time = self.rng.within(0..self.rng.pick(&PUT_TIMES));
        tokio::time::sleep(Duration::from_millis(time)).await;
        let change = Change::Put(name.to_owned(), self.garbled(trouble, bytes));
        self.request(trouble, Some(change), |_| ()).await
    }

    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let trouble = self.draw_trouble();
        let read = |store: &mut Store| {
            store.reads.push(name.to_owned());
            store.objects.get(name).cloned()
        };
        let object = self.request(trouble, None, read).await?;
        let object = object.ok_or(BucketError::Missing)?;
        let within = |at: u64| object.len().min(at as usize);
        Ok(self.garbled(
            trouble,
            object.slice(within(range.start)..within(range.end)),
        ))
    }

    async fn list(&self, dir: &str) -> Result<Vec<String>, BucketError> {
        let dir = format!("{dir}/");
        let read = |store: &mut Store| {
            let below = store.objects.keys();
            let names = below.filter_map(|name| name.strip_prefix(&dir)?.split('/').next());
            Vec::from_iter(BTreeSet::from_iter(names.map(str::to_owned)))
        };
        self.request(self.draw_trouble(), None, read).await
    }

    async fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.store.lock().deletes.push((self.host, name.to_owned()));
        let change = Change::Delete(name.to_owned());
        self.request(self.draw_trouble(), Some(change), |_| ())
            .await
    }
}
