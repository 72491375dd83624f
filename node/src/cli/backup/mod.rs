//! `imprint backup` and `imprint restore`.
//!
//! A backup takes a `checkpoint`, has `copy` store the chunks that are missing, and writes its manifest last. Until then the
//! earlier manifests are all that a restore sees. A `restore` has `verify` read everything before it changes the cluster;
//! `restore_topic` does the same for one topic.

mod archive;
mod checkpoint;
mod copy;
mod erasures;
mod expiry;
mod fill;
mod format;
mod generations;
mod lacks;
mod meter;
mod prune;
mod queue_features;
mod queue_settings;
mod recheck;
pub mod restore;
mod restore_topic;
mod schemas;
mod space;
mod store;
mod transactions;
mod verify;

pub use archive::Archive;
pub use queue_settings::IgnoreArgs;
pub use schemas::export as export_schemas;
pub use store::{StoreArgs, origin};

use super::{context::Context, exit::CliError, output, units};
use clap::Args;
use copy::PartitionCopy;
use format::{BackupId, Chunk, Manifest, Partition, Topic};
use futures_util::{StreamExt, TryStreamExt, stream};
use generations::Generations;
use imprint_client::{Client, Code};
use imprint_node_base::support::btree;
use imprint_node_state::retention::format::size;
use jiff::Timestamp;
use lacks::Lacks;
use meter::Meter;
use prune::{may_prune, prune};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use store::{Mode, Store};
use tokio::sync::Semaphore;

/// With the size of a chunk, these bound the memory.
const PARTITIONS_AT_A_TIME: usize = 4;
const UPLOADS_AT_A_TIME: usize = 4;
/// For requests that carry no batches.
const REQUESTS_AT_A_TIME: usize = 16;
/// How often a run starts over because a partition was compacted in spite of the pause.
const MAX_RESTARTS: u32 = 5;

/// `imprint backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// A directory, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX: new, empty, or with earlier backups of this cluster
    #[arg(value_name = "DEST")]
    destination: String,
    /// Afterwards, delete all but the newest N backups, and the data that only they need [default: delete nothing]
    #[arg(long, value_name = "N", value_parser = units::count::<{ u32::MAX }>)]
    keep: Option<u32>,
    /// With --keep: also delete the last backup before a forced recovery, which may hold the only copy of what the recovery lost
    #[arg(long, requires = "keep")]
    prune_recovered: bool,
    /// Bytes to copy per second, such as 50MiB; 0 is no limit
    #[arg(long, default_value = "0", value_name = "BYTES", value_parser = units::bytes)]
    max_rate: u64,
    #[command(flatten)]
    store: StoreArgs,
}

/// Makes a backup.
pub async fn run(context: &Context, args: BackupArgs) -> Result<(), CliError> {
    let store = Store::open(&args.destination, &args.store, Mode::Write)?;
    let newest = store.backups().await?.pop_last();
    let earlier = match newest {
        Some(id) => store.manifest(id).await.ok(),
        None => None,
    };
    let checked = earlier
        .map(|it| it.checked)
        .unwrap_or_default()
        .run(&store)
        .await?;
    // Before the generations are listed, which decide what is reused.
    let erasures = erasures::Saved::export(&context.client.backups()).await?;
    let mut backup = Backup {
        client: &context.client,
        store: &store,
        damaged: &checked.damaged,
        erased: &erasures.topics()?,
        max_rate: args.max_rate,
        generations: Generations::pause(&context.client.backups()).await?,
        copied: 0,
        lacks: Lacks::default(),
    };
    let result = backup.copy_until_consistent().await;
    backup
        .generations
        .end_pause(&context.client.backups())
        .await;
    let ((mut manifest, time_us), copied) = (result?, backup.copied);
    (manifest.lacks, manifest.erasures) = (backup.lacks.lines(), erasures);
    manifest.checked = checked.clone();

    let stored = store.chunks().await?;
    if let Some(gone) = manifest.chunks().find(|chunk| !stored.contains(chunk)) {
        let path = gone.path();
        return Err(CliError::Unusable(format!(
            "{path} was deleted during the backup; run it again"
        )));
    }
    let encoded = manifest.encode(time_after(time_us, newest));
    let (id, bytes) =
        encoded.map_err(|error| CliError::Fault(format!("the backup is invalid: {error}")))?;
    store.put(&id.path(), bytes.into()).await?;
    if let Some(status) = backup.lacks.status() {
        for lack in &manifest.lacks {
            output::say(&format!("could not back up {lack}"));
        }
        let message = format!(
            "backup {id} is incomplete; it has everything else, but only `imprint restore --backup {id}` uses it"
        );
        return Err(CliError::Stream { message, status });
    }
    let deleted = match args.keep {
        Some(keep) if may_prune(&context.client).await => {
            prune(&store, stored, keep as usize, args.prune_recovered).await?
        }
        _ => 0,
    };

    let (mut value, text) = summary(id, &manifest);
    value["copied_bytes"] = copied.into();
    value["deleted_bytes"] = deleted.into();
    output::document(context.format, &value, || {
        format!(
            "created {text}; copied {}, deleted {}\n",
            size(copied),
            size(deleted)
        )
    })
}

/// The newest backup must sort last, even if the cluster's clock was set back.
fn time_after(time_us: u64, newest: Option<BackupId>) -> Timestamp {
    let earliest = newest.map_or(0, |id| id.time.as_microsecond() + 1);
    Timestamp::from_microsecond(time_us.cast_signed().max(earliest)).unwrap_or(Timestamp::MAX)
}

/// The part of a run during which compaction is paused.
struct Backup<'a> {
    client: &'a Client,
    store: &'a Store,
    damaged: &'a BTreeSet<Chunk>,
    /// The topics in which a key was erased.
    erased: &'a BTreeSet<String>,
    max_rate: u64,
    generations: Generations,
    /// Bytes, over all attempts.
    copied: u64,
    /// Of the last attempt.
    lacks: Lacks,
}

impl Backup<'_> {
    /// The manifest with its chunks, and its server time.
    async fn copy_until_consistent(&mut self) -> Result<(Manifest, u64), CliError> {
        let (backups, mut restarts) = (self.client.backups(), 0);
        loop {
            let result = self.attempt().await?;
            if restarts == MAX_RESTARTS || !self.lacks.has_timeout() {
                return Ok(result);
            }
            match Generations::pause(&backups).await {
                Ok(now) if now.files != self.generations.files => self.generations = now,
                _ => return Ok(result),
            }
            let lacks = std::mem::take(&mut self.lacks).lines().join("; ");
            output::say(&format!(
                "warning: {lacks}; starting over with what is stored"
            ));
            restarts += 1;
        }
    }

    async fn attempt(&mut self) -> Result<(Manifest, u64), CliError> {
        let (client, store, generations) = (self.client, self.store, &self.generations);
        let (backups, max_rate, copied) = (client.backups(), self.max_rate, &mut self.copied);
        let (lacks, damaged, erased) = (&mut self.lacks, self.damaged, self.erased);
        let copy = async move {
            let (mut manifest, time_us) = checkpoint::take(client, lacks).await.map_err(too_old)?;
            store.claim(&manifest.cluster_id).await?;
            store.remove_temporary_files();
            let meter = Meter::new("copied", manifest.offsets(), max_rate);
            let stored = &store.chunks().await? - damaged;
            let result = copy_all(
                client,
                (store, &stored, erased),
                &mut manifest,
                generations,
                &meter,
                lacks,
            )
            .await;
            *copied += meter.finish();
            result.map(|()| (manifest, time_us))
        };
        tokio::select! {
            biased;
            result = copy => result,
            never = generations.renew_pause(&backups) => match never {},
        }
    }
}

/// Fills in the manifest's chunks.
async fn copy_all(
    client: &Client,
    (store, stored, erased): (&Store, &BTreeSet<Chunk>, &BTreeSet<String>),
    manifest: &mut Manifest,
    generations: &Generations,
    meter: &Meter,
    lacks: &mut Lacks,
) -> Result<(), CliError> {
    let client = &client.backups().reader();
    let uploads = &Arc::new(Semaphore::new(UPLOADS_AT_A_TIME));
    let copies = manifest.partitions().map(|(topic, index, partition)| {
        let copy = PartitionCopy {
            client,
            store,
            meter,
            generations,
            uploads,
            topic: &topic.name,
            has_erasures: erased.contains(&topic.name),
            index,
            partition: Partition {
                compacted_us: generations
                    .compacted_us
                    .get(&partition.partition_id)
                    .copied()
                    .unwrap_or(0),
                ..partition.clone()
            },
        };
        async move {
            let result = match copy.run(stored).await {
                Ok(copied) => Ok(copied),
                Err(error) => match was_deleted(client, topic).await {
                    Some(true) => return Ok(None),
                    Some(false) => Err(error),
                    // The cluster does not answer.
                    None => return Err(error),
                },
            };
            Ok(Some((
                lacks::partition(&topic.name, index),
                partition,
                result,
            )))
        }
    });
    let mut copied = BTreeMap::new();
    let mut copies = stream::iter(copies).buffer_unordered(PARTITIONS_AT_A_TIME);
    while let Some(outcome) = copies.try_next().await? {
        if let Some((name, partition, result)) = outcome {
            let emptied = |error| lacks.add(name, error).map(|()| partition.emptied());
            copied.insert(partition.partition_id, result.or_else(emptied)?);
        }
    }
    drop(copies);
    for topic in std::mem::take(&mut manifest.topics) {
        let partitions = topic
            .partitions
            .iter()
            .map(|one| copied.remove(&one.partition_id));
        let partitions: Option<Vec<Partition>> = partitions.collect();
        match partitions {
            Some(partitions) => manifest.topics.push(Topic {
                partitions,
                ..topic
            }),
            None => meter.note(&format!(
                "warning: topic {:?} was deleted, and is not in this backup",
                topic.name
            )),
        }
    }
    Ok(())
}

/// `None` if the cluster does not say.
async fn was_deleted(client: &Client, topic: &Topic) -> Option<bool> {
    match client.admin().get_topic(&topic.name).await {
        Ok(now) => Some(now.topic_id > topic.topic_id),
        Err(error) => error.reason().map(|_| error.code() == Code::NotFound),
    }
}

/// What every command says about a backup, as JSON and as text.
fn summary(id: BackupId, manifest: &Manifest) -> (Value, String) {
    let groups = manifest.topics.iter().flat_map(|topic| topic.groups.keys());
    let groups = btree::set(groups).len();
    let (topics, partitions) = (manifest.topics.len(), manifest.partitions().count());
    let value = json!({
        "backup": id.to_string(),
        "time": format!("{:.6}", id.time),
        "cluster_id": manifest.cluster_id,
        "topics": topics,
        "partitions": partitions,
        "groups": groups,
        "offsets": manifest.offsets(),
        "bytes": manifest.bytes(),
    });
    let text = format!(
        "backup {id}: {topics} topic(s), {partitions} partition(s), {groups} consumer group(s), {}",
        size(manifest.bytes())
    );
    (value, text)
}

/// Explains the error of a node that lacks the backup service.
fn too_old(error: CliError) -> CliError {
    match error {
        CliError::Call(error) if error.code() == Code::Unimplemented => {
            CliError::Unusable(format!(
                "the cluster at {} has a node whose release has no backups, or no schema registry: upgrade every node first",
                error.server()
            ))
        }
        other => other,
    }
}
