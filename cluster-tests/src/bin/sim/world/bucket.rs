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
    /// The endpoint has another bucket of that name, which is empty and takes no writes.
    WrongBucket,
    /// Every request gets the status 404.
    NoSuchBucket,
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

/// One of the clusters that use the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Site {
    Original,
    Copy,
}

impl Site {
    pub const ALL: [Self; 2] = [Self::Original, Self::Copy];

    pub fn other(self) -> Self {
        Self::ALL[1 - self as usize]
    }
}

pub fn is_claim(name: &str) -> bool {
    name.contains("/owner/")
}

/// A put or a delete.
#[derive(Debug)]
pub struct Change {
    pub site: Site,
    pub host: Host,
    pub name: String,
    pub is_put: bool,
    pub is_late: bool,
    content: Bytes,
}

#[derive(Debug, Default)]
pub struct Store {
    pub objects: BTreeMap<String, Bytes>,
    pub troubles: Vec<(Site, Host, Trouble)>,
    /// All that have taken effect, in order.
    pub changes: Vec<Change>,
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

    pub fn end_trouble(&mut self, site: Site, host: Host, trouble: Trouble) {
        let at = self
            .troubles
            .iter()
            .position(|one| *one == (site, host, trouble));
        self.troubles.remove(at.expect("it has begun"));
    }

    fn apply(&mut self, mut change: Change) {
        let (site, name) = (change.site, &change.name);
        if change.is_put {
            note!("the bucket stores {name} of {site:?}");
            self.objects
                .insert(name.clone(), std::mem::take(&mut change.content));
        } else {
            note!("the bucket deletes {name} for {site:?}");
            self.deleted_objects +=
                usize::from(self.objects.remove(name).is_some() && !is_claim(name));
        }
        self.changes.push(change);
    }
}

/// The seam of one node.
#[derive(Debug)]
pub struct Access {
    pub site: Site,
    pub host: Host,
    pub store: Arc<Mutex<Store>>,
    pub rng: Rng,
}

impl Access {
    /// The latest trouble of this node, if it hits the request.
    fn draw_trouble(&self) -> Option<Trouble> {
        let store = self.store.lock();
        let (.., trouble) = store
            .troubles
            .iter()
            .rfind(|at| (at.0, at.1) == (self.site, self.host))?;
        let hits_all = matches!(
            trouble,
            Trouble::Down
                | Trouble::RefusesCredentials
                | Trouble::Slow { .. }
                | Trouble::WrongBucket
                | Trouble::NoSuchBucket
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
            (Some(Trouble::WrongBucket | Trouble::NoSuchBucket), change) => {
                return match change.is_some_and(|change| change.is_put) {
                    true => Err(BucketError::Unavailable("404 NoSuchBucket".into())),
                    false => Ok(read(&mut Store::default())),
                };
            }
            (Some(Trouble::Down | Trouble::RefusesCredentials | Trouble::Fails), _) | (_, None) => {
            }
            (Some(Trouble::AppliesLate), Some(change)) => {
                store.late.push((
                    now() + self.rng.within(LATE_BY),
                    Change {
                        is_late: true,
                        ..change
                    },
                ));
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

    /// Without `content`, a delete.
    fn change(&self, name: &str, content: Option<Bytes>) -> Option<Change> {
        Some(Change {
            site: self.site,
            host: self.host,
            name: name.to_owned(),
            is_put: content.is_some(),
            is_late: false,
            content: content.unwrap_or_default(),
        })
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
        let change = self.change(name, Some(self.garbled(trouble, bytes)));
        self.request(trouble, change, |_| ()).await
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
        // Only a listing tells a missing bucket from a missing object.
        let trouble = self.draw_trouble();
        self.request(
            trouble.map(|one| {
                if one == Trouble::NoSuchBucket {
                    Trouble::Down
                } else {
                    one
                }
            }),
            None,
            read,
        )
        .await
    }

    /// The first page is empty, as Azure and S3 allow.
    async fn list_page(
        &self,
        dir: &str,
        token: Option<String>,
    ) -> Result<(Vec<String>, Option<String>), BucketError> {
        match token {
            None => Ok((Vec::new(), Some("next".to_owned()))),
            Some(_) => Ok((self.list(dir).await?, None)),
        }
    }

    async fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.store.lock().deletes.push((self.host, name.to_owned()));
        self.request(self.draw_trouble(), self.change(name, None), |_| ())
            .await
    }
}
