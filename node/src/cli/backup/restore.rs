//! `imprint restore`: chooses a backup, checks it and the cluster, and only then fills the cluster.

use super::{
    erasures, expiry,
    fill::Fill,
    format::{BackupId, Manifest, Topic},
    meter::Meter,
    queue_features::QueueFeatures,
    restore_topic::{self, TopicArgs},
    schemas::Saved,
    space::Space,
    store::{Mode, Store, StoreArgs},
    summary, too_old,
    verify::{Verified, verify},
};
use crate::cli::{
    context::Context,
    exit::CliError,
    output::{self, Table},
    units,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use clap::Args;
use imprint_client::{Backups, v1};
use imprint_node_base::{access::users::Users, failure::Reason};
use imprint_node_state::{retention::format::size, tiering};
use imprint_proto::{envelope, limits::DEFAULT_MAX_BATCH_BYTES};
use serde_json::Value;

/// More producer ids than the old cluster can have assigned after the backup, so that all its producers are fenced.
const SKIPPED_PRODUCER_IDS: u64 = 1 << 32;

const LEFT_OUT: [&str; 2] = ["tenants", "cluster settings"];

/// `imprint restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The directory or URL that `imprint backup` wrote to
    #[arg(value_name = "SRC")]
    source: String,
    /// Only read the backup and check every digest and checksum; needs no cluster
    #[arg(long)]
    verify: bool,
    /// Only list the backups; needs no cluster
    #[arg(long, conflicts_with_all = ["verify", "backup", "topic"])]
    list: bool,
    /// Use the newest backup whose id starts with this, such as a date like 20260131 [default: the newest, or with --topic the newest that has it]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Replication factor of all topics [default: as in the backup, or the number of nodes if fewer]
    #[arg(long, short = 'r', value_name = "N", value_parser = units::count::<{ u32::MAX }>)]
    replication: Option<u32>,
    /// Leave out retention_ms and retention_bytes, so that the messages of an old backup do not expire at once
    #[arg(long)]
    no_retention: bool,
    /// Keep retention_ms although it deletes messages of the backup as soon as they are restored
    #[arg(long, conflicts_with = "no_retention")]
    let_expire: bool,
    /// With --topic: restore it although this cluster lacks its schemas, or has others under their ids
    #[arg(long, requires = "topic")]
    no_schemas: bool,
    /// Turn on uploads for this topic of the backup, so that it need not fit on the disks; repeatable
    #[arg(long, value_name = "TOPIC")]
    tiered: Vec<String>,
    /// Leave out users, with their tokens, rights and quotas
    #[arg(long)]
    no_users: bool,
    /// Accept a backup of a cluster with logins although this cluster requires none
    #[arg(long)]
    allow_open: bool,
    /// Bytes to send to the cluster per second, such as 50MiB; 0 is no limit
    #[arg(long, default_value = "0", value_name = "BYTES", value_parser = units::bytes)]
    max_rate: u64,
    #[command(flatten)]
    one: TopicArgs,
    #[command(flatten)]
    store: StoreArgs,
}

/// Restores, verifies or lists.
pub async fn run(context: &Context, args: RestoreArgs) -> Result<(), CliError> {
    let store = Store::open(&args.source, &args.store, Mode::Read)?;
    if args.list {
        return list(context, &store).await;
    }
    let prefix = args.backup.as_deref().unwrap_or_default();
    let chosen = choose(&store, prefix, args.one.topic.as_deref()).await?;
    let (id, mut manifest) = args.one.back_to_until(&store, prefix, chosen).await?;
    for lack in &manifest.lacks {
        output::say(&format!("warning: backup {id} lacks {lack}"));
    }
    let (mut value, text) = summary(id, &manifest);
    let schemas = Saved::of(&manifest)?;
    if args.verify {
        verify(&store, &manifest, u64::MAX, &mut Space::default()).await?;
        return output::document(context.format, &value, || format!("verified {text}\n"));
    }

    adjust(&mut manifest, &args)?;
    for name in &args.tiered {
        tier(&mut manifest, name)?;
    }
    if let Some(topic) = &args.one.topic {
        if let Some(schemas) = schemas.filter(|_| !args.no_schemas) {
            schemas.check_decodes(&context.client, topic).await?;
        }
        let options = (args.max_rate, args.let_expire);
        let restore = restore_topic::run(context, &store, (id, manifest), args.one, options);
        return Box::pin(restore).await;
    }
    let (backups, backup_id) = (
        context.client.accepting(&args.one.ignore.codes()).backups(),
        id.to_string(),
    );
    let erased = erasures::Known::of(&store, &manifest).await?;
    let mut begin = dry_run(&backup_id, &manifest)?;
    begin.backup_us = restore_topic::time_of(id);
    begin.forgotten_us =
        erased.unrecorded_us(|name| manifest.topics.iter().any(|it| it.name == name));
    if begin.packed {
        check_takes_packed(&backups, &backup_id).await?;
    }
    let plan = backups
        .begin_restore(begin.clone())
        .await
        .map_err(|error| too_old(error.into()))?;
    check_logins(&manifest, plan.checks_logins)?;
    QueueFeatures::of(&manifest)
        .check(context, "restore single topics with --topic")
        .await?;
    if !plan.resumed && !args.let_expire {
        expiry::check(&store, id, &manifest).await?;
    }
    let mut space = match plan.resumed {
        true => Space::default(),
        false => Space::of(context, &manifest, plan.max_replication).await?,
    };
    space.check(&manifest)?;
    // They are restored before the topics, so an interrupted restore has them.
    let schemas = schemas.filter(|_| !plan.resumed);
    if let Some(schemas) = &schemas {
        schemas.check_fits(&context.client).await?;
    }
    let verified = verify(&store, &manifest, u64::MAX, &mut space).await?;
    space.check(&manifest)?;
    check_batch_limit(context, verified.largest_batch).await?;
    let mut warnings = warnings(&manifest, &plan, &verified);
    warnings.extend(tiering_warning(context, &manifest).await?);
    for warning in &warnings {
        output::say(&format!("warning: {warning}"));
    }

    if let Some(schemas) = &schemas {
        Box::pin(schemas.restore(&context.client))
            .await
            .map_err(too_old)?;
    }
    erased.import(&backups, None).await?;
    begin.dry_run = false;
    // A topic that was restored on its own may have another cluster's ids.
    begin.first_producer_id = begin.first_producer_id.max(verified.next_producer_id);
    backups.begin_restore(begin).await?;
    let meter = Meter::new("restored", manifest.bytes(), args.max_rate);
    let fill = Fill {
        backups: &backups,
        backup_id: &backup_id,
        topic_id: 0,
        store: &store,
        outcomes: &verified.outcomes,
        meter: &meter,
    };
    let filled = fill.run(&manifest).await;
    let deleted = filled
        .inspect_err(|_| meter.note("the restore is unfinished; the same command continues it"))?;
    if !deleted.is_empty() && deleted.len() == manifest.topics.len() {
        return Err(CliError::Unusable(
            "the restore has ended: all its topics were deleted, or another run finished it"
                .to_owned(),
        ));
    }
    for topic in deleted {
        let warning = format!("topic {topic:?} was deleted during the restore, and is left out");
        meter.note(&format!("warning: {warning}"));
        warnings.push(warning);
    }
    let finish = v1::FinishRestoreRequest {
        backup_id,
        done_erasures: erased.done,
    };
    erasures::finish(&meter, async || {
        backups.finish_restore_with(finish.clone()).await
    })
    .await?;

    value["copied_bytes"] = meter.finish().into();
    value["resumed"] = plan.resumed.into();
    value["warnings"] = warnings.into();
    value["left_out"] = LEFT_OUT.into();
    output::document(context.format, &value, || {
        format!(
            "restored {text}\nleft out, since no backup has them: {}; `imprint apply` sets them from an export\n",
            LEFT_OUT.join(" and ")
        )
    })
}

async fn list(context: &Context, store: &Store) -> Result<(), CliError> {
    let mut table = Table::new(&["BACKUP", "TOPICS", "SIZE", "PROBLEM"]);
    let mut values = Vec::new();
    for id in &store.backups().await? | &store.incomplete_backups().await? {
        let manifest = store.manifest(id).await.map_err(|error| error.to_string());
        let manifest = manifest.and_then(|manifest| match &manifest.lacks[..] {
            [] => Ok(manifest),
            [only] => Err(format!("incomplete: it lacks {only}")),
            [first, more @ ..] => Err(format!(
                "incomplete: it lacks {first}; and {} more",
                more.len()
            )),
        });
        match manifest {
            Ok(manifest) => {
                table.row([
                    id.to_string(),
                    manifest.topics.len().to_string(),
                    size(manifest.bytes()),
                ]);
                values.push(summary(id, &manifest).0);
            }
            Err(error) => {
                table.row([id.to_string(), String::new(), String::new(), error.clone()]);
                values.push(serde_json::json!({ "backup": id.to_string(), "problem": error }));
            }
        }
    }
    output::document(context.format, &Value::Array(values), || table.render())
}

/// The newest backup with that prefix. With a `topic`, the newest that has it, and without the other topics. An
/// incomplete one counts only if the prefix is its whole id.
async fn choose(
    store: &Store,
    prefix: &str,
    topic: Option<&str>,
) -> Result<(BackupId, Manifest), CliError> {
    let (mut all, location) = (store.backups().await?, &store.location);
    let incomplete = store.incomplete_backups().await?.into_iter();
    all.extend(incomplete.filter(|id| id.to_string() == prefix));
    if all.is_empty() {
        return Err(CliError::Fault(format!(
            "{location} holds no complete backup; if `imprint backup` was interrupted, run it again"
        )));
    }
    let mut problem =
        format!("no backup in {location} has an id that starts with {prefix:?}; --list shows them");
    for id in all
        .into_iter()
        .rev()
        .filter(|id| id.to_string().starts_with(prefix))
    {
        let mut manifest = store.manifest(id).await?;
        let Some(name) = topic else {
            return Ok((id, manifest));
        };
        if manifest.keep_only(name) {
            return Ok((id, manifest));
        }
        problem = match prefix {
            "" => format!("no backup in {location} has topic {name:?}"),
            _ => format!(
                "no backup in {location} whose id starts with {prefix:?} has topic {name:?}"
            ),
        };
    }
    Err(CliError::Usage(problem))
}

fn adjust(manifest: &mut Manifest, args: &RestoreArgs) -> Result<(), CliError> {
    let was_closed = match manifest.requires_logins {
        Some(known) => known,
        None => !users_of(manifest)?.by_name.is_empty(),
    };
    manifest.requires_logins = Some(was_closed && !args.allow_open);
    if args.no_users {
        manifest.users_base64.clear();
    }
    for topic in &mut manifest.topics {
        topic.replication = args.replication.unwrap_or(topic.replication);
        if args.no_retention {
            topic.settings.remove("retention_ms");
            topic.settings.remove("retention_bytes");
        }
    }
    Ok(())
}

/// `is_checked`: the node has compared its logins with the backup's.
pub(super) fn check_logins(manifest: &Manifest, is_checked: bool) -> Result<(), CliError> {
    match manifest.requires_logins == Some(true) && !is_checked {
        true => Err(CliError::Unusable(
            "the backup is of a cluster with logins, and this one's release does not tell whether it requires them: upgrade it, or pass --allow-open".to_owned(),
        )),
        false => Ok(()),
    }
}

pub(super) fn users_of(manifest: &Manifest) -> Result<Users, CliError> {
    let bytes = decode("users", &manifest.users_base64)?;
    if bytes.is_empty() {
        return Ok(Users::default());
    }
    envelope::decode_checked(bytes::Bytes::from(bytes))
        .map_err(|error| CliError::Fault(format!("the backup's users are damaged: {error}")))
}

pub(super) fn to_wire(topic: &Topic) -> v1::BackupTopic {
    let partitions = topic.partitions.iter().map(|one| v1::BackupPartition {
        partition_id: one.partition_id,
        start_offset: one.first_offset(),
        commit_offset: one.end_offset,
        ..Default::default()
    });
    v1::BackupTopic {
        epoch_base: 0,
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        replication: topic.replication,
        settings: topic.settings.clone().into_iter().collect(),
        partitions: partitions.collect(),
    }
}

pub(super) fn decode(what: &str, text: &str) -> Result<Vec<u8>, CliError> {
    let damaged = |error| CliError::Fault(format!("the backup's {what} are damaged: {error}"));
    STANDARD.decode(text).map_err(damaged)
}

fn dry_run(backup_id: &str, manifest: &Manifest) -> Result<v1::BeginRestoreRequest, CliError> {
    let topics = manifest.topics.iter().map(to_wire);
    Ok(v1::BeginRestoreRequest {
        backup_id: backup_id.to_owned(),
        topics: topics.collect(),
        users: decode("users", &manifest.users_base64)?.into(),
        group_configs: decode("group configs", &manifest.group_configs_base64)?.into(),
        first_producer_id: manifest
            .next_producer_id
            .saturating_add(SKIPPED_PRODUCER_IDS),
        dry_run: true,
        packed: manifest.has_packed_batches(),
        requires_logins: manifest.requires_logins == Some(true),
        ..Default::default()
    })
}

/// Asks without the topics, since an older release would first refuse their `compression`.
async fn check_takes_packed(backups: &Backups, backup_id: &str) -> Result<(), CliError> {
    let probe = v1::BeginRestoreRequest {
        backup_id: backup_id.to_owned(),
        dry_run: true,
        packed: true,
        ..v1::BeginRestoreRequest::default()
    };
    let problem = match backups.begin_restore(probe).await {
        Ok(plan) if plan.packed => return Ok(()),
        Ok(_) => "upgrade every node first".to_owned(),
        Err(error) if error.reason() == Some(Reason::FeatureInactive.name()) => error.to_string(),
        Err(error) => return Err(too_old(error.into())),
    };
    Err(CliError::Unusable(format!(
        "the backup has packed batches, which need logical version 4; nothing was changed: {problem}"
    )))
}

pub(super) fn is_tiered(topic: &Topic) -> bool {
    tiering::allows_uploads(&topic.settings)
}

fn tier(manifest: &mut Manifest, name: &str) -> Result<(), CliError> {
    let topic = manifest.topics.iter_mut().find(|topic| topic.name == name);
    let unknown = || {
        CliError::Unusable(format!(
            "--tiered {name:?} names no topic that is restored; nothing was changed"
        ))
    };
    tiering::allow_uploads(&mut topic.ok_or_else(unknown)?.settings);
    Ok(())
}

/// A warning if the backup has tiered topics, and the cluster would not upload them.
pub(super) async fn tiering_warning(
    context: &Context,
    manifest: &Manifest,
) -> Result<Option<String>, CliError> {
    let count = manifest
        .topics
        .iter()
        .filter(|topic| is_tiered(topic))
        .count();
    if count == 0 {
        return Ok(None);
    }
    let tiering = context.admin().tiering().await?;
    let (why, remedy) = match (tiering.url.is_empty(), tiering.paused) {
        (true, _) => ("this cluster has no bucket", "URL"),
        (false, true) => ("uploads are paused", "--resume"),
        (false, false) => return Ok(None),
    };
    Ok(Some(format!(
        "{count} topic(s) are tiered, and {why}: all their data stays on the nodes' disks until you run `imprint cluster tiering {remedy}`"
    )))
}

pub(super) async fn check_batch_limit(context: &Context, largest: u64) -> Result<(), CliError> {
    let limits = context.admin().limits().await?;
    let (limit, setting) = match limits.max_topic_batch_bytes > limits.max_batch_bytes {
        true => (limits.max_topic_batch_bytes, "limits.max_topic_batch_bytes"),
        false => (limits.max_batch_bytes, "limits.max_batch_bytes"),
    };
    // The pieces of an expansion have up to the default size under any limit.
    match limit.max(DEFAULT_MAX_BATCH_BYTES) < largest {
        true => Err(CliError::Unusable(format!(
            "the backup has a batch of {largest} bytes, the limit is {limit} ({setting}); nothing was changed"
        ))),
        false => Ok(()),
    }
}

/// How the restored cluster will differ from the backup.
fn warnings(
    manifest: &Manifest,
    plan: &v1::BeginRestoreResponse,
    verified: &Verified,
) -> Vec<String> {
    if plan.resumed {
        return vec![
            "continuing an interrupted restore, with the settings and users that it began with"
                .to_owned(),
        ];
    }
    let mut warnings = topic_warnings(manifest, plan.max_replication, verified);
    if plan.partition_id_shift > 0 {
        warnings.push(
            "this cluster has had topics before, so batch headers get new partition ids".to_owned(),
        );
    }
    for user in &plan.existing_users {
        warnings.push(format!(
            "user {user:?} exists, and keeps its credentials and rights"
        ));
    }
    warnings
}

/// How the restored topics will differ from the backup, in a cluster of that many nodes.
pub(super) fn topic_warnings(manifest: &Manifest, nodes: u32, verified: &Verified) -> Vec<String> {
    let mut warnings = Vec::new();
    let lowered = manifest
        .topics
        .iter()
        .filter(|topic| topic.replication > nodes)
        .count();
    if lowered > 0 {
        warnings.push(format!("the replication factor of {lowered} topic(s) is lowered to {nodes}, the number of nodes"));
    }
    if let lost @ 1.. = verified.outcomes.lost_markers() {
        warnings.push(format!(
            "{lost} transaction(s) ended in a file that was given up, and are aborted"
        ));
    }
    warnings
}
