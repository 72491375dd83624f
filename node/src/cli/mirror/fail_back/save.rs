//! `imprint mirror fail-back save`. The lag comes first, since it is small and has no other copy. A repeated run only adds to what is saved.

use super::{
    directory::{Directory, Lag, LagFiles, Promotion, Stage, Topic, is_same_cluster, sync_parent},
    is_named,
    read::Log,
};
use crate::cli::{
    backup::{Archive, StoreArgs},
    connection,
    context::Context,
    dial,
    exit::{CliError, ExitStatus},
    json::Renderer,
    mirror::{
        Selection, lines,
        switch::{self, PromoteArgs},
    },
    output,
    progress::Progress,
};
use clap::Args;
use imprint_client::{Security, v1};
use imprint_node_base::support::suggest::suggest;
use imprint_node_base::{config::keys, support::private_file};
use imprint_node_state::schema_codecs::Parts;
use serde_json::json;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufWriter, Write},
    ops::Range,
    os::unix::fs::OpenOptionsExt,
    path::PathBuf,
    time::Duration,
};
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

/// How many offsets before a promotion are compared, to notice a log that was cut and written again.
const COMPARED_OFFSETS: u64 = 16;
const LOOK_EVERY: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub struct SaveArgs {
    /// Directory for what is saved, and for the progress of all steps
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Nodes of the old cluster, without TLS and logins
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        required_unless_present = "old_context"
    )]
    old: Vec<String>,
    /// The old cluster's servers and credentials, as saved by `imprint context set`
    #[arg(long, value_name = "NAME", conflicts_with = "old", value_parser = private_file::name)]
    old_context: Option<String>,
    /// The link that was failed over [default: the only one from the old cluster]
    #[arg(long)]
    link: Option<String>,
    /// Where the backup goes, as for `imprint backup` [default: DIR/backup]
    #[arg(long, value_name = "DEST")]
    backup: Option<String>,
    /// Go on although the old cluster has deleted a part of the lag
    #[arg(long)]
    accept_missing: bool,
    /// Go on although a node of the old cluster runs without storage.pause_cleanup, so that it may have deleted records unnoticed
    #[arg(long)]
    accept_unpaused: bool,
    /// Save only what can be read of this topic, and wait for none of its transactions; * stands for any text
    #[arg(long, value_name = "TOPIC")]
    accept_unreadable: Vec<String>,
    /// Promote the link's remaining mirrors without a confirmation
    #[arg(long, short = 'y')]
    yes: bool,
    /// Show the link, and the mirrors that it would promote first, without changing or saving anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    store: StoreArgs,
}

struct Saving<'a> {
    standby: &'a Context,
    args: &'a SaveArgs,
    old: Context,
    directory: Directory,
}

pub async fn run(context: &Context, args: SaveArgs) -> Result<(), CliError> {
    if args.dry_run {
        return preview(context, &args).await;
    }
    let mut saving = Saving {
        standby: context,
        args: &args,
        old: connect_old(context, &args)?,
        directory: Directory::create(&args.directory)?,
    };
    saving.begin(&args).await?;
    saving.save_lags().await?;
    saving.check_paused().await?;
    saving.check_nothing_missing()?;
    saving.delete_link(&args).await?;
    saving.save_lags().await?;
    saving.back_up(&args.store).await?;
    let before = saving.records();
    let topics = saving.save_lags().await?;
    let known = &saving.directory.plan.topics;
    if saving.records() > before || topics.iter().any(|id| !known.contains_key(id)) {
        return Err(CliError::Unusable(
            "the old cluster is still written to: stop its clients, and run this again".to_owned(),
        ));
    }
    saving.check_nothing_missing()?;
    saving.finish().await
}

fn failed_over_link(
    mut links: Vec<v1::Link>,
    old_id: &str,
    name: Option<&str>,
) -> Result<v1::Link, CliError> {
    links.retain(|link| {
        is_same_cluster(&link.source_cluster_id, old_id)
            && name.is_none_or(|name| name == link.name)
    });
    Err(CliError::Unusable(match &links[..] {
        [link] if link.mirrors.iter().any(is_promoted) => return Ok(link.clone()),
        [link] => format!(
            "link {:?} has no promoted mirror, so there was no failover",
            link.name
        ),
        [] => format!(
            "this cluster has no such link from cluster {old_id}; run this against the standby, while the old cluster has its data"
        ),
        _ => "several links copy the old cluster; name one with --link".to_owned(),
    }))
}

async fn preview(context: &Context, args: &SaveArgs) -> Result<(), CliError> {
    let old = connect_old(context, args)?
        .client
        .backups()
        .partial_checkpoint()
        .await?;
    let links = context
        .client
        .mirrors()
        .list_links(Default::default())
        .await?
        .links;
    let link = failed_over_link(links, &old.cluster_id, args.link.as_deref())?;
    check_none_halted(&link.mirrors)?;
    let others = link.mirrors.iter().filter(|one| !is_promoted(one));
    let topics = Vec::from_iter(others.map(|one| &one.topic));
    let value = json!({ "dry_run": true, "link": link.name, "promotes": topics });
    output::document(context.format, &value, || {
        let promotions = topics
            .iter()
            .map(|topic| format!("would promote {topic}\n"));
        format!(
            "{}would delete link {}, and save its lag\n",
            String::from_iter(promotions),
            link.name
        )
    })
}

/// The standby's credentials never go to the old cluster.
fn connect_old(context: &Context, args: &SaveArgs) -> Result<Context, CliError> {
    let (servers, security) = match &args.old_context {
        None => (args.old.clone(), Security::default()),
        Some(name) => {
            let mut profile = connection::saved(name)?;
            if let (Some(user), None) = (&profile.user, &profile.password) {
                let missing = || CliError::Usage(format!("context {name:?} has no password"));
                let question = format!("Password of {user:?} in context {name:?}: ");
                profile.password = Some(connection::prompt(&question)?.ok_or_else(missing)?);
            }
            (profile.servers.clone(), connection::check(&profile)?)
        }
    };
    Ok(Context {
        client: dial::connect(&servers, context.client.options().clone(), security.clone())?,
        security,
        name: args.old_context.clone(),
        ..context.clone()
    })
}

fn is_promoted(mirror: &v1::Mirror) -> bool {
    mirror.state() == v1::MirrorState::Promoted
}

/// A promotion would refuse too, but its ways on delete records that the old cluster may no longer have.
fn check_none_halted(mirrors: &[v1::Mirror]) -> Result<(), CliError> {
    match mirrors
        .iter()
        .find(|one| one.state() == v1::MirrorState::Halted)
    {
        None => Ok(()),
        Some(v1::Mirror { topic, .. }) => Err(CliError::Unusable(format!(
            "mirror {topic:?} is halted; keep its records with `{}`, and run this again",
            suggest("mirror failover").arg(topic).switch("--force")
        ))),
    }
}

impl Saving<'_> {
    async fn links(&self) -> Result<Vec<v1::Link>, CliError> {
        let all = v1::ListLinksRequest::default();
        Ok(self.standby.client.mirrors().list_links(all).await?.links)
    }

    /// Checks that both clusters are those of the link, and stores its promoted offsets.
    async fn begin(&mut self, args: &SaveArgs) -> Result<(), CliError> {
        let standby_id = self.standby.admin().status().await?.cluster_id;
        let old_id = self
            .old
            .client
            .backups()
            .partial_checkpoint()
            .await?
            .cluster_id;
        if self.directory.plan.link.is_empty() {
            let link = failed_over_link(self.links().await?, &old_id, args.link.as_deref())?.name;
            let plan = &mut self.directory.plan;
            (plan.link, plan.standby_id, plan.old_id) = (link, standby_id.clone(), old_id.clone());
        }
        self.directory.check_standby(&standby_id)?;
        let plan = &mut self.directory.plan;
        let is_other_link = args.link.as_ref().is_some_and(|link| *link != plan.link);
        if is_other_link || !is_same_cluster(&old_id, &plan.old_id) {
            return Err(CliError::Unusable(format!(
                "{} is for link {:?} from cluster {}; each fail-back needs a new directory",
                args.directory.display(),
                plan.link,
                plan.old_id
            )));
        }
        if let Some(given) = &args.backup {
            let location = Some(match given.contains("://") {
                true => given.clone(),
                false => std::path::absolute(given)?.display().to_string(),
            });
            if !plan.backup.is_empty() && plan.backups != location {
                let first = self.directory.backups();
                return Err(CliError::Usage(format!(
                    "--backup {given}: the backups are in {first}"
                )));
            }
            plan.backups = location;
        }
        plan.stage = Stage::Saving;
        plan.unreadable.clear();
        self.note_promotions().await?;
        self.directory.store()
    }

    /// The pause also tells a cluster that was started for this from one that still serves applications.
    async fn check_paused(&self) -> Result<(), CliError> {
        if self.args.accept_unpaused {
            return Ok(());
        }
        let (admin, key) = (self.old.admin(), keys::STORAGE_PAUSE_CLEANUP.path);
        for node in admin.status().await?.nodes.iter().filter(|node| node.alive) {
            let request = v1::DescribeNodeRequest {
                node_id: node.node_id,
                include_metrics: false,
            };
            let settings = admin.describe_node(request).await?.settings;
            if !settings
                .iter()
                .any(|one| one.name == key && one.value == "true")
            {
                return Err(CliError::Unusable(format!(
                    "node {} of the old cluster runs without {key}=true, so it may delete records or still serve applications; \
                     the lag so far is saved. Restart it with that setting, or pass --accept-unpaused",
                    node.node_id
                )));
            }
        }
        Ok(())
    }

    fn check_nothing_missing(&self) -> Result<(), CliError> {
        let topics = self.directory.plan.topics.values();
        let missing = Vec::from_iter(topics.filter_map(missing_line));
        if missing.is_empty() || self.args.accept_missing {
            return Ok(());
        }
        missing.iter().for_each(|line| output::say(line));
        Err(CliError::Fault(
            "a part of the lag is gone, and the rest is saved; pass --accept-missing to go on without it".to_owned(),
        ))
    }

    /// Stores the promoted offsets, and returns the other mirrors; `None` if the link is gone.
    async fn note_promotions(&mut self) -> Result<Option<Vec<v1::Mirror>>, CliError> {
        let (mut links, plan) = (self.links().await?.into_iter(), &mut self.directory.plan);
        let is_ours = |link: &v1::Link| {
            link.name == plan.link && is_same_cluster(&link.source_cluster_id, &plan.old_id)
        };
        let Some(link) = links.find(is_ours) else {
            return Ok(None);
        };
        plan.skipped.extend(link.skipped);
        let (promoted, others): (Vec<_>, Vec<_>) = link.mirrors.into_iter().partition(is_promoted);
        for mirror in promoted {
            let promotion = Promotion {
                source_topic_id: mirror.source_topic_id,
                offsets: mirror.promoted_offsets,
            };
            plan.promotions.insert(mirror.topic, promotion);
        }
        self.directory.store()?;
        Ok(Some(others))
    }

    /// Once the old cluster is back, the link mirrors the topics that were created during the lag. Those are promoted first.
    async fn delete_link(&mut self, args: &SaveArgs) -> Result<(), CliError> {
        let (name, mut failure) = (self.directory.plan.link.clone(), None);
        while let Some(mirrors) = self.note_promotions().await? {
            if mirrors.is_empty() {
                if let Some(error) = failure {
                    return Err(CliError::Call(error));
                }
                // The directory has the promoted offsets. This fails if the link has begun another mirror meanwhile.
                let request = v1::DeleteLinkRequest {
                    name: name.clone(),
                    abandon_lag: true,
                };
                failure = self
                    .standby
                    .client
                    .mirrors()
                    .delete_link(request)
                    .await
                    .err();
                continue;
            }
            check_none_halted(&mirrors)?;
            let topics = Vec::from_iter(mirrors.into_iter().map(|mirror| mirror.topic));
            let count = topics.len();
            let question = format!(
                "Promote the {count} topic(s) that link {name} still mirrors, such as {}?",
                topics[0]
            );
            self.standby.confirm(&question, args.yes)?;
            let link = Some(name.clone());
            let promotion = PromoteArgs::without_clients(Selection { topics, link });
            switch::promote(self.standby, promotion).await?;
            failure = None;
        }
        Ok(())
    }

    /// Returns the ids of the old cluster's topics. A partition that fails does not keep the others from being saved.
    async fn save_lags(&mut self) -> Result<Vec<u64>, CliError> {
        let topics = self.old.client.backups().partial_checkpoint().await?.topics;
        let mut failure = None;
        for topic in &topics {
            for (what, error) in self.save_topic(topic).await? {
                if is_named(&self.args.accept_unreadable, &topic.name) {
                    self.directory
                        .plan
                        .unreadable
                        .insert(format!("{what}: {error}"));
                } else {
                    output::say(&format!(
                        "could not save {what}: {error}; --accept-unreadable goes on without it"
                    ));
                    failure.get_or_insert(error);
                }
            }
        }
        self.directory.store()?;
        failure.map_or(Ok(topics.iter().map(|one| one.topic_id).collect()), Err)
    }

    /// Returns what could not be read.
    async fn save_topic(
        &mut self,
        old: &v1::BackupTopic,
    ) -> Result<Vec<(String, CliError)>, CliError> {
        let mut topic = match self.directory.plan.topics.get(&old.topic_id).cloned() {
            Some(topic) => topic,
            None => match self.as_promoted(old).await? {
                Some(topic) => topic,
                None => return Ok(Vec::new()),
            },
        };
        let count = old.partitions.len().max(topic.lags.len());
        topic.lags.resize(count, Lag::default());
        let (mut has_grown, mut failures) = (false, Vec::new());
        for ((index, partition), lag) in (0..).zip(&old.partitions).zip(&mut topic.lags) {
            let files = self.directory.files((old.topic_id, &old.name), index);
            let (log, before) = (
                Log::committed(&self.old.client, &old.name, index),
                lag.offsets.end,
            );
            match self.save_partition(lag, &files, &log, partition).await {
                Err(error @ (CliError::File { .. } | CliError::NoSuchFile { .. })) => {
                    return Err(error);
                }
                Err(error) => failures.push((format!("the lag of {log}"), error)),
                Ok(()) => {}
            }
            has_grown |= lag.offsets.end > before;
        }
        self.directory.plan.topics.insert(old.topic_id, topic);
        if has_grown {
            self.directory.store()?;
        }
        Ok(failures)
    }

    /// Committed records may lie behind a transaction that was open when the site was lost, so this waits for it.
    async fn save_partition(
        &self,
        lag: &mut Lag,
        files: &LagFiles,
        log: &Log<'_>,
        partition: &v1::BackupPartition,
    ) -> Result<(), CliError> {
        if !partition.failure.is_empty() {
            return Err(CliError::NotInTime(partition.failure.clone()));
        }
        let (begun, mut progress) = (Instant::now(), Progress::default());
        while lag.offsets.end < partition.commit_offset {
            let end = log.end().await?.min(partition.commit_offset);
            if end > lag.offsets.end {
                extend(lag, files, log, partition.start_offset.min(end)..end).await?;
                continue;
            }
            let what = format!(
                "a transaction is open in {log} of the old cluster, until its timeout or `imprint transaction abort`"
            );
            if is_named(&self.args.accept_unreadable, log.topic)
                || self
                    .old
                    .timeout
                    .is_some_and(|limit| begun.elapsed() >= limit)
            {
                return Err(CliError::NotInTime(what));
            }
            progress.note(&format!("waiting: {what}"));
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// `None` unless the standby has promoted a mirror of this very log.
    async fn as_promoted(&self, old: &v1::BackupTopic) -> Result<Option<Topic>, CliError> {
        let is_of_topic = |promotion: &&Promotion| {
            let id = &promotion.source_topic_id;
            !promotion.offsets.is_empty() && (id.is_empty() || *id == old.topic_id.to_string())
        };
        let Some(promotion) = self
            .directory
            .plan
            .promotions
            .get(&old.name)
            .filter(is_of_topic)
        else {
            return Ok(None);
        };
        for (index, &end) in (0..).zip(&promotion.offsets) {
            let differs = match old.partitions.get(index as usize) {
                Some(one) if !one.failure.is_empty() => false,
                Some(one) if one.commit_offset >= end => {
                    match self.differs_before(end, &old.name, index).await {
                        Err(_) if is_named(&self.args.accept_unreadable, &old.name) => false,
                        differs => differs?,
                    }
                }
                _ => true,
            };
            if differs {
                return Ok(None);
            }
        }
        Ok(Some(Topic {
            name: old.name.clone(),
            backup: None,
            restoring: None,
            target: Some(old.name.clone()),
            lags: promotion
                .offsets
                .iter()
                .copied()
                .map(Lag::from_offset)
                .collect(),
        }))
    }

    async fn differs_before(&self, end: u64, topic: &str, index: u32) -> Result<bool, CliError> {
        let digests = async |context: &Context| {
            let (log, mut digests) = (
                Log::committed(&context.client, topic, index),
                BTreeMap::new(),
            );
            let offsets = end.saturating_sub(COMPARED_OFFSETS)..end;
            let log = log.uncommitted();
            log.read(offsets, |record| {
                digests.insert(
                    record.offset,
                    (record.origin_timestamp_us, xxh3_64(record.payload())),
                );
                Ok(())
            })
            .await?;
            Ok::<_, CliError>(digests)
        };
        let (old, standby) = match tokio::join!(digests(&self.old), digests(self.standby)) {
            // The standby has deleted the topic since an earlier run.
            (_, Err(error)) if error.status() == ExitStatus::NotFound => return Ok(true),
            (old, standby) => (old?, standby?),
        };
        let differs = |(offset, digest)| standby.get(offset).is_some_and(|other| other != digest);
        Ok(old.iter().any(differs))
    }

    /// The topics that have no lag yet must come from this backup.
    async fn back_up(&mut self, store: &StoreArgs) -> Result<(), CliError> {
        let may_lack = |topic: &str| is_named(&self.args.accept_unreadable, topic);
        let checked = Archive::make(&self.old, &self.directory.backups(), store, may_lack).await?;
        let plan = &mut self.directory.plan;
        for topic in checked.topics {
            plan.topics.entry(topic.id).or_insert_with(|| Topic {
                name: topic.name,
                backup: Some(checked.id.clone()),
                restoring: None,
                target: None,
                lags: topic.ends.into_iter().map(Lag::from_offset).collect(),
            });
        }
        plan.unreadable.extend(checked.lacks);
        plan.backup = checked.id;
        self.directory.store()
    }

    fn records(&self) -> u64 {
        let topics = self.directory.plan.topics.values();
        topics
            .flat_map(|topic| &topic.lags)
            .map(|lag| lag.records)
            .sum()
    }

    async fn finish(&mut self) -> Result<(), CliError> {
        let old = self.old.client.backups().partial_checkpoint().await?.topics;
        let here = self
            .standby
            .client
            .backups()
            .partial_checkpoint()
            .await?
            .topics;
        let (plan, mut values, mut text) = (&self.directory.plan, Vec::new(), Vec::new());
        for (id, topic) in &plan.topics {
            let (name, is_whole) = (&topic.name, topic.backup.is_some());
            let records: u64 = topic.lags.iter().map(|lag| lag.records).sum();
            let missing: u64 = topic.lags.iter().map(|lag| lag.missing).sum();
            let both = old.iter().find(|one| one.topic_id == *id && !is_whole);
            let both = both.zip(here.iter().find(|one| one.name == *name));
            let earlier = both.map_or(0, |(old, here)| offsets_before(old, here, topic));
            values.push(json!({ "name": name, "whole": is_whole, "records": records, "missing_offsets": missing, "earlier_offsets": earlier }));
            text.extend(is_whole.then(|| match (plan.promotions.get(name), plan.skipped.get(name)) {
                (Some(_), _) => format!("{name}: saved whole, since it is not the log that the standby has copied"),
                (None, Some(why)) => format!("{name}: saved whole, since the link has skipped it: {why}"),
                (None, None) => format!("{name}: saved whole, since the link has no mirror of it, or that was deleted"),
            }));
            text.extend(
                (records > 0)
                    .then(|| format!("{name}: saved {records} record(s) that the standby lacks")),
            );
            text.extend((earlier > 0).then(|| {
                format!(
                    "{name}: {earlier} offset(s) before the standby's start are only in the backup"
                )
            }));
            text.extend(missing_line(topic));
        }
        let value =
            json!({ "backup": plan.backup, "topics": values, "unreadable": plan.unreadable });
        output::document(self.standby.format, &value, || lines(text))?;
        self.directory.warn_of_unreadable();
        self.directory.plan.stage = Stage::Saved;
        self.directory.store()?;
        let append = suggest("mirror fail-back append").arg(self.args.directory.display());
        output::say(&format!(
            "next: `{append}`, which restores each topic that was saved whole unless --abandon-topic names it"
        ));
        Ok(())
    }
}

fn missing_line(topic: &Topic) -> Option<String> {
    let missing: u64 = topic.lags.iter().map(|lag| lag.missing).sum();
    (missing > 0).then(|| {
        format!(
            "{}: the old cluster has deleted {missing} offset(s) that the standby lacks",
            topic.name
        )
    })
}

/// How many offsets before the lag only the old cluster has.
fn offsets_before(old: &v1::BackupTopic, here: &v1::BackupTopic, topic: &Topic) -> u64 {
    let partitions = old.partitions.iter().zip(&here.partitions).zip(&topic.lags);
    partitions
        .map(|((old, here), lag)| {
            here.start_offset
                .min(lag.offsets.start)
                .saturating_sub(old.start_offset)
        })
        .sum()
}

/// Saves the readable records after the lag's end in a new file.
async fn extend(
    lag: &mut Lag,
    files: &LagFiles,
    log: &Log<'_>,
    readable: Range<u64>,
) -> Result<(), CliError> {
    let offsets = lag.offsets.end.max(readable.start)..readable.end;
    let (path, mut records) = (files.records(&offsets), 0);
    let failed = |error| CliError::file(&path, error);
    files.create_directory()?;
    let mut options = File::options();
    options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(private_file::SECRET);
    let mut file = BufWriter::new(options.open(&path).map_err(failed)?);
    let mut renderer = Renderer::default();
    let trimmed = log.read(offsets.clone(), |record| {
        records += 1;
        let line = renderer.render((log.topic, log.partition), record, &[], &Parts::default());
        let written = line.and_then(|line| file.write_all(line));
        written.and_then(|()| file.write_all(b"\n")).map_err(failed)
    });
    let trimmed = trimmed.await?;
    file.flush()
        .and_then(|()| file.get_ref().sync_all())
        .map_err(failed)?;
    sync_parent(&path)?;
    lag.missing += offsets.start - lag.offsets.end + trimmed;
    lag.records += records;
    lag.offsets.end = offsets.end;
    lag.files.push(offsets);
    Ok(())
}
