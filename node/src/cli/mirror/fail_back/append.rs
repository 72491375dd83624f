//! `imprint mirror fail-back append`: schemas first, so that every record can be decoded, and then topic by topic.

use super::{
    directory::{Directory, Stage, Topic},
    read::Log,
    records::{Appender, Counts},
    schemas,
};
use crate::cli::{
    backup::{Archive, StoreArgs},
    context::Context,
    exit::CliError,
    mirror::lines,
    output,
};
use clap::Args;
use imprint_client::{TransactionOptions, v1};
use imprint_node_state::controller::{mirrors::matches, settings::TopicSettings};
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub struct AppendArgs {
    /// The directory of `save`
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// A topic to leave out, such as the output of a group that has repeated its work; * stands for any text
    #[arg(long, value_name = "TOPIC")]
    abandon_topic: Vec<String>,
    /// A group whose offsets in restored topics are left out; * stands for any text
    #[arg(long, value_name = "GROUP")]
    abandon_group: Vec<String>,
    /// Import no schemas, so that some records may not decode
    #[arg(long)]
    abandon_schemas: bool,
    #[command(flatten)]
    store: StoreArgs,
}

fn is_named(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| matches(pattern, name))
}

struct Appending<'a> {
    context: &'a Context,
    args: &'a AppendArgs,
    archive: Archive,
    directory: Directory,
}

pub async fn run(context: &Context, args: AppendArgs) -> Result<(), CliError> {
    let mut directory = Directory::open(&args.directory)?;
    directory.check_stage(Stage::Saved)?;
    directory.check_standby(&context.admin().status().await?.cluster_id)?;
    let topics = directory.plan.topics.clone();
    let is_unused = |pattern: &&String| !topics.values().any(|topic| matches(pattern, &topic.name));
    if let Some(pattern) = args.abandon_topic.iter().find(is_unused) {
        return Err(CliError::Usage(format!(
            "--abandon-topic {pattern:?} matches no saved topic"
        )));
    }
    let archive = Archive::open(&directory.backups(), &args.store)?;
    schemas::restore_mode(&context.client, &mut directory).await?;
    if !args.abandon_schemas {
        let saved = archive.schemas(&directory.plan.backup).await?;
        schemas::import(&context.client, &mut directory, saved).await?;
    }
    let mut appending = Appending {
        context,
        args: &args,
        archive,
        directory,
    };
    let (mut values, mut text, mut failures) = (Vec::new(), Vec::new(), Vec::new());
    for (id, topic) in &topics {
        let name = &topic.name;
        if is_named(&args.abandon_topic, name) {
            text.push(format!("{name}: left out"));
            continue;
        }
        match Box::pin(appending.topic(*id, topic)).await {
            Ok((
                target,
                Counts {
                    appended,
                    superseded,
                },
            )) => {
                values.push(json!({ "name": name, "target": target, "appended": appended, "superseded": superseded }));
                text.extend((target != *name).then(|| format!("{name}: restored as {target}, since the standby has another topic of that name")));
                text.extend(
                    (appended > 0).then(|| format!("{target}: appended {appended} record(s)")),
                );
                text.extend((superseded > 0).then(|| {
                    format!(
                        "{target}: left out {superseded} record(s) whose keys have newer values"
                    )
                }));
            }
            Err(error) => {
                output::say(&format!(
                    "could not append topic {name}; run this again, or pass --abandon-topic:"
                ));
                error.report(output::stderr_color(context.no_color));
                failures.push(error.status());
            }
        }
    }
    output::document(context.format, &json!({ "topics": values }), || lines(text))?;
    if let Some(&status) = failures.first() {
        let (failed, all) = (failures.len(), topics.len());
        return Err(CliError::Several {
            failed,
            all,
            status,
        });
    }
    appending.directory.plan.stage = Stage::Appended;
    appending.directory.store()?;
    output::say(
        "next: start the old site empty, and run `imprint mirror fail-back copy` against it",
    );
    Ok(())
}

impl Appending<'_> {
    /// Returns the topic's name at the standby, and what this run has done.
    async fn topic(&mut self, id: u64, topic: &Topic) -> Result<(String, Counts), CliError> {
        let target = match &topic.target {
            Some(target) => target.clone(),
            None => self.restore(id, topic).await?,
        };
        let (client, mut counts) = (&self.context.client, Counts::default());
        let here = client.admin().get_topic(&target).await?;
        if here.partitions.len() < topic.lags.len() {
            let total = u32::try_from(topic.lags.len()).unwrap_or(u32::MAX);
            let grown = client.admin().add_partitions(&target, total, false).await?;
            output::say(&format!(
                "topic {target} has {total} partitions now, as in the old cluster"
            ));
            grown
                .warnings
                .iter()
                .for_each(|warning| output::say(&format!("warning: {warning}")));
        }
        if topic.lags.iter().all(|lag| lag.records == 0) {
            return Ok((target, counts));
        }
        // This aborts the transaction of an interrupted run.
        let name = format!("fail-back-{:.16}", self.directory.plan.old_id);
        let mut producer = client
            .transactional_producer(&name, TransactionOptions::default())
            .await?;
        let is_compacted = TopicSettings::of(&here.settings.into_iter().collect()).is_compacted();
        let appended = async {
            for (index, lag) in (0..).zip(&topic.lags).filter(|(_, lag)| lag.records > 0) {
                let appender = Appender {
                    producer: &mut producer,
                    log: Log::committed(client, &target, index),
                    files: self.directory.files((id, &topic.name), index),
                    lag,
                    is_compacted,
                    counts: &mut counts,
                };
                appender.run().await?;
            }
            Ok::<_, CliError>(())
        };
        let (appended, closed) = (appended.await, producer.close().await);
        appended?;
        closed?;
        Ok((target, counts))
    }

    /// Restores the topic under the first name that no other topic has, and returns that name.
    async fn restore(&mut self, id: u64, topic: &Topic) -> Result<String, CliError> {
        let here = self
            .context
            .client
            .backups()
            .partial_checkpoint()
            .await?
            .topics;
        let find = |name: &str| here.iter().find(|other| other.name == name);
        let restored = topic
            .restoring
            .as_deref()
            .and_then(find)
            .filter(|other| has_all(other, topic));
        let target = match restored {
            Some(other) => other.name.clone(),
            None => {
                let (name, saved) = (&topic.name, &self.directory.plan.topics);
                let (mut target, mut number) = (name.clone(), 0);
                while find(&target).is_some()
                    || (number > 0 && saved.values().any(|other| other.name == target))
                {
                    number += 1;
                    target = match number {
                        1 => format!("{name:.230}-old"),
                        _ => format!("{name:.230}-old-{number}"),
                    };
                }
                self.update(id, |topic| topic.restoring = Some(target.clone()))?;
                let source = (topic.backup.as_deref().unwrap_or_default(), name.as_str());
                let is_wanted = |group: &str| !is_named(&self.args.abandon_group, group);
                self.archive
                    .restore(self.context, source, &target, is_wanted)
                    .await?;
                target
            }
        };
        self.update(id, |topic| topic.target = Some(target.clone()))?;
        Ok(target)
    }

    fn update(&mut self, id: u64, change: impl FnOnce(&mut Topic)) -> Result<(), CliError> {
        self.directory.plan.topics.entry(id).and_modify(change);
        self.directory.store()
    }
}

/// Whether a restore has filled `here` up to the end of the topic's backup. An application may have created it instead.
fn has_all(here: &v1::BackupTopic, topic: &Topic) -> bool {
    let restored = |index: usize| {
        here.partitions
            .get(index)
            .map_or(0, |one| one.restored_offset)
    };
    let mut lags = topic.lags.iter().enumerate();
    lags.all(|(index, lag)| restored(index) >= lag.offsets.start)
}
