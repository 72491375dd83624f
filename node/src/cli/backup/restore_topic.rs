//! `imprint restore --topic`: one topic of a backup, into a cluster that may be in use.

use super::{
    erasures, expiry,
    fill::Fill,
    format::{BackupId, Manifest, Topic},
    meter::Meter,
    queue_features::QueueFeatures,
    queue_settings::{IgnoreArgs, QueueSettings},
    restore::{check_batch_limit, tiering_warning, to_wire, topic_warnings},
    space::Space,
    store::Store,
    summary,
    verify::{Verified, verify},
};
use crate::cli::{
    context::Context,
    exit::CliError,
    output,
    time::{self, TimeSpec},
};
use clap::Args;
use imprint_client::{Backups, Code, v1};
use imprint_node_base::{failure::Reason, support::suggest::quote};
use imprint_node_state::controller::settings::{COMPACTION, may_have_history};
use std::collections::BTreeSet;

#[derive(Debug, Args)]
pub struct TopicArgs {
    /// Restore only this topic, into a cluster that may be in use
    #[arg(long, value_name = "TOPIC")]
    pub topic: Option<String>,
    /// With --topic: give it this name
    #[arg(
        long = "as",
        value_name = "NAME",
        requires = "topic",
        conflicts_with = "verify"
    )]
    new_name: Option<String>,
    /// With --topic: leave out what was stored after this time, such as 2026-01-31T12:00:00Z or -1h
    #[arg(long, value_name = "TIME", requires = "topic", conflicts_with = "verify", allow_hyphen_values = true, value_parser = parse_time)]
    until: Option<TimeSpec>,
    /// With --topic: also restore the offsets that consumer groups had committed in it, and its queues with their settings
    #[arg(long, requires = "topic", conflicts_with = "verify")]
    offsets: bool,
    /// As --offsets, but only those of this consumer group; may be repeated
    #[arg(long, value_name = "GROUP", requires = "topic", conflicts_with_all = ["verify", "offsets"])]
    group: Vec<String>,
    /// With --topic: restore it under its own name without its groups' offsets, so that they repeat or skip messages
    #[arg(long, requires = "topic", conflicts_with_all = ["verify", "offsets", "group"])]
    no_offsets: bool,
    #[command(flatten)]
    pub(super) ignore: IgnoreArgs,
}

impl TopicArgs {
    /// All of the manifest's topic, with its groups' offsets.
    pub(super) fn with_offsets(new_name: Option<&str>, ignore: IgnoreArgs) -> Self {
        Self {
            topic: None,
            new_name: new_name.map(str::to_owned),
            until: None,
            offsets: true,
            group: Vec::new(),
            no_offsets: false,
            ignore,
        }
    }

    /// The flags that choose the groups' offsets, each after a space. They are not part of a restore's source, since a run that
    /// continues it may leave a group out.
    fn offset_flags(&self) -> String {
        match (self.offsets, self.no_offsets) {
            (true, _) => " --offsets".to_owned(),
            (_, true) => " --no-offsets".to_owned(),
            _ => String::from_iter(
                self.group
                    .iter()
                    .map(|one| format!(" --group={}", quote(one))),
            ),
        }
    }

    fn until_us(&self) -> Option<u64> {
        self.until.map(|time| time.resolve(time::now_micros()))
    }

    /// If the chosen backup has nothing up to `--until`, the topic may have been deleted and created again since. Then this returns
    /// the last backup of the topic that had the name at that time.
    pub async fn back_to_until(
        &self,
        store: &Store,
        prefix: &str,
        chosen: (BackupId, Manifest),
    ) -> Result<(BackupId, Manifest), CliError> {
        let Some((name, until_us)) = self.topic.as_deref().zip(self.until_us()) else {
            return Ok(chosen);
        };
        let (mut later, mut topic_id) = (chosen.0, chosen.1.topics[0].topic_id);
        if has_records(store, &chosen.1, until_us).await? {
            return Ok(chosen);
        }
        for &id in store.backups().await?.range(..chosen.0).rev() {
            if time_of(later) <= until_us {
                break;
            }
            later = id;
            let mut manifest = match store.manifest(id).await {
                Err(CliError::Fault(_)) => continue,
                manifest => manifest?,
            };
            if !manifest.keep_only(name) || manifest.topics[0].topic_id == topic_id {
                continue;
            }
            topic_id = manifest.topics[0].topic_id;
            if has_records(store, &manifest, until_us).await? {
                let found = format!(
                    "topic {name:?} was deleted and created again, and backup {id} has the earlier one"
                );
                if !id.to_string().starts_with(prefix) {
                    return Err(CliError::Usage(format!(
                        "{found}; backup {} has nothing up to --until",
                        chosen.0
                    )));
                }
                output::say(&format!("warning: {found}; using that"));
                return Ok((id, manifest));
            }
        }
        output::say(&format!(
            "warning: backup {} has no message of topic {name:?} up to --until",
            chosen.0
        ));
        Ok(chosen)
    }
}

/// Whether a partition begins by that time.
async fn has_records(store: &Store, manifest: &Manifest, until_us: u64) -> Result<bool, CliError> {
    for (.., partition) in manifest.partitions() {
        if let Some(chunk) = partition.chunks.first()
            && let Some(batch) = store.batches(*chunk).await?.first()
            && batch.base_timestamp() <= until_us
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Other commands write a time with `@`, to tell it from an offset.
fn parse_time(text: &str) -> Result<TimeSpec, String> {
    TimeSpec::parse(text.strip_prefix('@').unwrap_or(text))
}

/// Restores the only topic of `manifest`.
pub async fn run(
    context: &Context,
    store: &Store,
    (id, mut manifest): (BackupId, Manifest),
    args: TopicArgs,
    (max_rate, let_expire): (u64, bool),
) -> Result<(), CliError> {
    let backups = context.client.accepting(&args.ignore.codes()).backups();
    let (until_us, erased) = (
        args.until_us(),
        erasures::Known::of(store, &manifest).await?,
    );
    let topic = &mut manifest.topics[0];
    let original_name = topic.name.clone();
    let mut source = format!("--backup {id} --topic {}", topic.name);
    if let Some(name) = &args.new_name {
        source += &format!(" --as {name}");
        topic.name.clone_from(name);
    }
    source.extend(until_us.map(|until_us| format!(" --until {until_us}us")));
    let forgotten = choose_groups(topic, &args)?.filter(|_| topic.name == original_name);
    let name = topic.name.clone();
    check_compaction(topic, id, until_us, &BTreeSet::new())?;
    let mut request = v1::BeginTopicRestoreRequest {
        source: source.clone(),
        topic: Some(to_wire(topic)),
        dry_run: true,
        backup_us: time_of(id),
        forgotten_us: erased.unrecorded_us(|name| name == original_name),
        original_name: original_name.clone(),
        requires_logins: manifest.requires_logins == Some(true),
        ..Default::default()
    };
    let queues = QueueSettings::of(&manifest)?;
    request.group_configs = queues.encode();
    let plan = begin(&backups, request.clone()).await?;
    super::restore::check_logins(&manifest, plan.checks_logins)?;
    QueueFeatures::with_position(&manifest)
        .check(context, "restore only the other groups")
        .await?;
    let lacks = queues.check(&plan, &args.ignore)?;
    if let Some(group) = forgotten {
        return Err(CliError::Unusable(format!(
            "consumer group {group:?} had offsets in topic {name:?}, and would repeat or skip messages without them; nothing was changed. \
             --offsets restores those of all groups, and --no-offsets leaves them out"
        )));
    }
    if !plan.resumed && !let_expire {
        expiry::check(store, id, &manifest).await?;
    }

    let mut space = Space::of(context, &manifest, plan.max_replication).await?;
    let verified = verify(store, &manifest, until_us.unwrap_or(u64::MAX), &mut space).await?;
    let topic = &mut manifest.topics[0];
    check_compaction(topic, id, until_us, &verified.with_gaps)?;
    let mut warnings = cut(topic, &verified);
    request.topic = Some(with_closing_markers(topic, &verified));
    check_batch_limit(context, verified.largest_batch).await?;
    if plan.resumed {
        warnings.push(
            "continuing an interrupted restore, with the settings that it began with".to_owned(),
        );
    } else {
        space.check(&manifest)?;
    }
    if until_us > Some(time_of(id)) {
        warnings.push(format!(
            "backup {id} is older than --until, and lacks what was stored after it"
        ));
    }
    warnings.extend(lacks);
    warnings.extend(topic_warnings(&manifest, plan.max_replication, &verified));
    warnings.extend(tiering_warning(context, &manifest).await?);
    for warning in &warnings {
        output::say(&format!("warning: {warning}"));
    }

    erased
        .import(&backups, Some((&original_name, &name)))
        .await?;
    request.dry_run = false;
    let meter = Meter::new("restored", manifest.bytes(), max_rate);
    let begun = begin(&backups, request).await?;
    let topic_id = begun.topic_id;
    let fill = Fill {
        backups: &backups,
        backup_id: "",
        topic_id,
        store,
        outcomes: &verified.outcomes,
        meter: &meter,
    };
    let is_filled = async {
        // The cluster may have changed while the backup was verified.
        queues.check(&begun, &args.ignore)?;
        let is_filled = fill.run(&manifest).await?.is_empty();
        if is_filled {
            let finish = v1::FinishTopicRestoreRequest {
                topic: name.clone(),
                topic_id,
                done_erasures: erased.done.clone(),
                original_name: original_name.clone(),
            };
            erasures::finish(&meter, async || {
                backups.finish_topic_restore_with(finish.clone()).await
            })
            .await?;
        }
        Ok::<_, CliError>(is_filled)
    };
    let is_filled = is_filled.await.inspect_err(|_| {
        // A fail-back has none of these flags.
        let flags = match args.topic {
            Some(_) => format!(" with `{source}{}`", args.offset_flags()),
            None => String::new(),
        };
        meter.note(&format!(
            "topic {name:?} stays closed to clients. To continue, run the command again{flags}; to give up, delete the topic"
        ));
    })?;
    if !is_filled {
        return Err(CliError::Unusable(format!(
            "the restore has ended: topic {name:?} was deleted, or another run finished it"
        )));
    }

    let (mut value, text) = summary(id, &manifest);
    value["topic"] = name.as_str().into();
    value["copied_bytes"] = meter.finish().into();
    value["resumed"] = plan.resumed.into();
    value["warnings"] = warnings.into();
    output::document(context.format, &value, || {
        format!("restored topic {name:?} from {text}\n")
    })
}

async fn begin(
    backups: &Backups,
    request: v1::BeginTopicRestoreRequest,
) -> Result<v1::BeginTopicRestoreResponse, CliError> {
    match backups.begin_topic_restore(request).await {
        Err(error) if error.code() == Code::Unimplemented => Err(CliError::Unusable(format!(
            "restoring one topic needs logical version 4, and {} runs an older release: upgrade every node first",
            error.server()
        ))),
        // The message says what to do. The reason's usual hint is for `topic create`.
        Err(error) if error.reason() == Some(Reason::TopicExists.name()) => Err(CliError::refused(
            Reason::TopicExists.name(),
            error.message(),
        )),
        result => Ok(result?),
    }
}

pub(super) fn time_of(id: BackupId) -> u64 {
    id.time.as_microsecond().max(0).cast_unsigned()
}

/// Keeps the offsets that were asked for. Returns one of the groups if the arguments say nothing of them.
fn choose_groups(topic: &mut Topic, args: &TopicArgs) -> Result<Option<String>, CliError> {
    if let Some(group) = args
        .group
        .iter()
        .find(|group| !topic.groups.contains_key(*group))
    {
        return Err(CliError::Usage(format!(
            "the backup has no offsets of consumer group {group:?} in that topic"
        )));
    }
    let is_decided = args.offsets || args.no_offsets || !args.group.is_empty();
    let forgotten = topic.groups.keys().next().filter(|_| !is_decided).cloned();
    topic
        .groups
        .retain(|group, _| args.offsets || args.group.contains(group));
    Ok(forgotten)
}

/// Compaction removes a record in favour of a later one, so an earlier cut could lose both. If a partition has gaps of unknown age,
/// they count as made at the backup's time.
fn check_compaction(
    topic: &Topic,
    id: BackupId,
    until_us: Option<u64>,
    with_gaps: &BTreeSet<u64>,
) -> Result<(), CliError> {
    // The gaps of another topic are files that were given up.
    let until_us = until_us.filter(|_| {
        topic.settings.contains_key(COMPACTION.name) || !may_have_history(&topic.settings)
    });
    let times = topic.partitions.iter().map(|one| match one.compacted_us {
        0 if with_gaps.contains(&one.partition_id) => time_of(id),
        known => known,
    });
    match until_us.zip(times.zip(0_u32..).max()) {
        Some((until_us, (compacted_us, index))) if until_us < compacted_us => {
            Err(CliError::Unusable(format!(
                "--until {} is too early: partition {index} was compacted as late as {}, so backup {id} may lack the values of that time. \
             Choose a later time, or an earlier backup with --backup; nothing was changed",
                time::format_micros(until_us),
                time::format_micros(compacted_us)
            )))
        }
        _ => Ok(()),
    }
}

/// Ends the partitions at `--until`, and returns warnings.
fn cut(topic: &mut Topic, verified: &Verified) -> Vec<String> {
    let mut trimmed = 0;
    for partition in &mut topic.partitions {
        if let Some(&end) = verified.cuts.get(&partition.partition_id) {
            trimmed += u32::from(end <= partition.start_offset && partition.start_offset > 0);
            partition.cut_at(end);
        }
    }
    let warning = format!(
        "{trimmed} partition(s) will be empty: they were trimmed past --until before this backup, and an earlier one may have more"
    );
    Vec::from_iter((trimmed > 0).then_some(warning))
}

/// The topic with the offsets at which its restored logs end.
fn with_closing_markers(topic: &Topic, verified: &Verified) -> v1::BackupTopic {
    let mut wire = to_wire(topic);
    for (wire, partition) in wire.partitions.iter_mut().zip(&topic.partitions) {
        wire.commit_offset += verified.outcomes.closing_markers(partition).len() as u64;
    }
    wire
}
