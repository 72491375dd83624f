//! `imprint backup --keep`: which backups and chunks may go.

use super::{
    REQUESTS_AT_A_TIME,
    format::{BackupId, Chunk},
    store::Store,
};
use crate::cli::{exit::CliError, output};
use futures_util::{StreamExt, TryStreamExt, stream};
use imprint_client::Client;
use imprint_node_base::support::btree;
use std::collections::BTreeSet;

/// A topic that is being restored is in no new backup, so an old one may hold its only copy.
pub(super) async fn may_prune(client: &Client) -> bool {
    let why = match client.backups().checkpoint_with_compaction().await {
        Ok(now) => match now.restoring_topics.first() {
            Some(name) => format!("the restore of topic {name:?} may need an older backup"),
            None => return true,
        },
        Err(error) => format!("could not ask whether a topic is being restored: {error}"),
    };
    output::say(&format!("warning: --keep deleted nothing: {why}"));
    false
}

/// Deletes old backups, and returns the bytes freed. A chunk goes only if the cluster had deleted or compacted its messages at
/// the time of every kept backup: any other may be part of a run that is in progress or will be resumed. A backup whose manifest is
/// damaged cannot be restored, so it does not count as kept. Nor does an incomplete one, which stays while an older backup does.
pub(super) async fn prune(
    store: &Store,
    mut chunks: BTreeSet<Chunk>,
    keep: usize,
    prune_recovered: bool,
) -> Result<u64, CliError> {
    let (mut old, mut kept) = (store.backups().await?, 0);
    let (mut oldest_kept, mut clusters) = (None, BTreeSet::new());
    while kept < keep
        && let Some(id) = old.pop_last()
    {
        let manifest = match store.manifest(id).await {
            Err(CliError::Fault(damage)) => {
                output::say(&format!("warning: {damage}; --keep does not count it"));
                continue;
            }
            manifest => manifest?,
        };
        (kept, oldest_kept) = (kept + 1, Some(id));
        clusters.insert(manifest.cluster_id.clone());
        let partitions = manifest.partitions().map(|(.., p)| (p.partition_id, p));
        let partitions = btree::map(partitions);
        chunks.retain(|chunk| match partitions.get(&chunk.partition_id) {
            Some(partition) => partition.has_outlived(chunk),
            None => chunk.partition_id < manifest.next_partition_id,
        });
    }
    let Some(oldest_kept) = oldest_kept else {
        return Ok(0);
    };
    if !prune_recovered {
        spare_recovered(store, clusters, &mut old, &mut chunks).await?;
    }
    old.extend(store.incomplete_backups().await?.range(..oldest_kept));
    // Manifests first, so that an interruption leaves none without its chunks.
    for id in old {
        store.delete(&id.path()).await?;
    }
    let deletions =
        stream::iter(&chunks).map(|chunk| async move { store.delete(&chunk.path()).await });
    deletions
        .buffer_unordered(REQUESTS_AT_A_TIME)
        .try_collect::<()>()
        .await?;
    Ok(chunks.iter().map(|chunk| chunk.bytes).sum())
}

/// A forced recovery gives the cluster a new id, and may lose messages. So this takes the last backup of each earlier id out of `old`,
/// and its chunks out of `chunks`. `clusters` has the ids of which a backup stays anyway.
async fn spare_recovered(
    store: &Store,
    mut clusters: BTreeSet<String>,
    old: &mut BTreeSet<BackupId>,
    chunks: &mut BTreeSet<Chunk>,
) -> Result<(), CliError> {
    for id in old.clone().into_iter().rev() {
        let manifest = match store.manifest(id).await {
            Err(CliError::Fault(_)) => continue,
            manifest => manifest?,
        };
        if clusters.insert(manifest.cluster_id.clone()) {
            old.remove(&id);
            for chunk in manifest.chunks() {
                chunks.remove(&chunk);
            }
            output::say(&format!(
                "backup {id} stays, since it may hold messages that a forced recovery lost; --prune-recovered deletes it"
            ));
        }
    }
    Ok(())
}
