//! A bucket in memory, whose calls can fail or hang.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::TryStreamExt;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::bucket::{Body, Bucket, BucketError};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Mode {
    #[default]
    Up,
    Denies,
    /// Until the mode changes.
    Hangs,
    /// Stores a put, and answers it once the mode changes.
    HangsAfterPut,
    FlipsBitInPut,
}

#[derive(Debug, Default)]
pub(super) struct MemBucket {
    pub objects: Mutex<BTreeMap<String, Bytes>>,
    mode: watch::Sender<Mode>,
}

pub(super) fn with_flipped_bit(bytes: &[u8]) -> Bytes {
    let mut bytes = bytes.to_vec();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    bytes.into()
}

impl MemBucket {
    pub fn set(&self, mode: Mode) {
        self.mode.send_replace(mode);
    }

    pub fn names(&self) -> BTreeSet<String> {
        self.objects.lock().keys().cloned().collect()
    }

    async fn wait_while(&self, hanging: Mode) -> Result<Mode, BucketError> {
        let mut modes = self.mode.subscribe();
        let mode = *modes
            .wait_for(|mode| *mode != hanging)
            .await
            .expect("it has the sender");
        match mode {
            Mode::Denies => Err(BucketError::Denied("wrong key".to_owned())),
            mode => Ok(mode),
        }
    }
}

#[async_trait]
impl Bucket for MemBucket {
    async fn put(&self, name: &str, len: u64, body: Body) -> Result<(), BucketError> {
        let mode = self.wait_while(Mode::Hangs).await?;
        let chunks = body.try_collect::<Vec<Bytes>>().await;
        let bytes = chunks
            .map_err(|error| BucketError::Unavailable(error.to_string()))?
            .concat();
        assert_eq!(bytes.len() as u64, len);
        let bytes = match mode {
            Mode::FlipsBitInPut => with_flipped_bit(&bytes),
            _ => bytes.into(),
        };
        let replaced = self.objects.lock().insert(name.to_owned(), bytes);
        assert!(replaced.is_none(), "{name} was used twice");
        self.wait_while(Mode::HangsAfterPut).await.map(drop)
    }

    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        self.wait_while(Mode::Hangs).await?;
        let objects = self.objects.lock();
        let bytes = objects.get(name).ok_or(BucketError::Missing)?;
        let within = |at: u64| bytes.len().min(at as usize);
        Ok(bytes.slice(within(range.start)..within(range.end)))
    }

    async fn list(&self, dir: &str) -> Result<Vec<String>, BucketError> {
        self.wait_while(Mode::Hangs).await?;
        let child = |name: &String| {
            let rest = name.strip_prefix(dir)?.strip_prefix('/')?;
            rest.split('/').next().map(str::to_owned)
        };
        let children: BTreeSet<String> = self.names().iter().filter_map(child).collect();
        Ok(children.into_iter().collect())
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
        self.wait_while(Mode::Hangs).await?;
        self.objects.lock().remove(name);
        Ok(())
    }
}
