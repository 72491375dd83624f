//! `imprint schema import`: copies another registry's versions, ids and levels.

use super::registry::{LoginArgs, error_of};
use crate::cli::{
    context::Context,
    exit::{CliError, ExitStatus},
    output, units,
};
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use imprint_client::{Client, v1};
use imprint_node_base::{
    failure::{Failure, Subreason},
    support::btree,
};
use imprint_node_state::{
    schema_codecs::{OutsideRegistry, SchemaBody},
    schemas::{READONLY, READWRITE},
};
use prost::Message;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::{collections::BTreeSet, time::Duration};

const SUBJECTS_AT_A_TIME: usize = 8;
/// Limit on the entries, or the configs, of one request.
const BATCH_ITEMS: usize = 50;
/// A request ends with the entry that reaches this size.
const BATCH_BYTES: usize = 512 << 10;

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The other registry, such as http://registry:8081
    url: String,
    /// Keep importing until interrupted
    #[arg(long)]
    follow: bool,
    /// With --follow, the pause between two rounds
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = units::timeout, requires = "follow")]
    interval: Duration,
    #[command(flatten)]
    login: LoginArgs,
}

#[derive(Default)]
struct AlreadyImported {
    /// Subject, version, and whether it is soft-deleted.
    versions: BTreeSet<(String, u32, bool)>,
    next_id: u32,
    /// The warnings that were printed.
    warnings: BTreeSet<String>,
}

#[derive(Default)]
struct SourceContents {
    entries: Vec<v1::SchemaEntry>,
    configs: Vec<v1::SchemaConfig>,
    problems: Vec<String>,
    /// Settings that are not copied, and that no record depends on.
    warnings: Vec<String>,
    /// The highest id read, including those of the entries that are left out.
    last_id: u32,
}

pub(super) async fn run(context: &Context, args: ImportArgs) -> Result<(), CliError> {
    let (source, client) = (args.login.connect(&args.url)?, &context.client);
    // A wrong URL must not leave this registry read-only.
    source
        .json::<Vec<String>>(&["subjects"], false)
        .await
        .map_err(error_of)?;
    let config = v1::SchemaConfig {
        mode: Some(READONLY.to_owned()),
        ..Default::default()
    };
    client
        .schemas()
        .configure(v1::ConfigureSchemasRequest {
            config: Some(config),
        })
        .await?;
    let (mut seen, mut reported) = (AlreadyImported::default(), Vec::new());
    loop {
        let round = match round(&source, client, &mut seen).await {
            Err(error) if args.follow && error.status() == ExitStatus::Unavailable => {
                v1::ImportSchemasResponse {
                    changed: 0,
                    problems: vec![error.to_string()],
                }
            }
            round => round?,
        };
        let v1::ImportSchemasResponse { changed, problems } = round;
        problems
            .iter()
            .filter(|problem| !reported.contains(*problem))
            .for_each(|problem| output::say(&format!("not imported: {problem}")));
        if changed > 0 || !args.follow {
            let value = json!({ "changed": changed, "problems": problems });
            output::document(context.format, &value, || {
                format!(
                    "imported {changed} new or changed version(s) and level(s); the mode is {READONLY}\n"
                )
            })?;
        }
        match (args.follow, problems.len()) {
            (false, 0) => return Ok(()),
            (false, count) => {
                return Err(CliError::Unusable(format!(
                    "{count} item(s) were not imported"
                )));
            }
            (true, _) => reported = problems,
        }
        tokio::time::sleep(args.interval).await;
        if super::one_subject(client, "")
            .await
            .is_ok_and(|(_, defaults)| defaults.mode() == READWRITE)
        {
            return Err(CliError::Unusable(
                "this registry now issues ids itself, so the import has ended".to_owned(),
            ));
        }
    }
}

async fn round(
    source: &OutsideRegistry,
    client: &Client,
    seen: &mut AlreadyImported,
) -> Result<v1::ImportSchemasResponse, CliError> {
    let mut subjects: Vec<String> = source.json(&["subjects"], true).await.map_err(error_of)?;
    subjects.push(String::new());
    let reads = stream::iter(&subjects).map(|subject| read_subject(source, subject, seen));
    let all: Vec<SourceContents> = reads
        .buffered(SUBJECTS_AT_A_TIME)
        .try_collect()
        .await
        .map_err(error_of)?;
    let mut found = SourceContents::default();
    for one in all {
        found.entries.extend(one.entries);
        found.configs.extend(one.configs);
        found.problems.extend(one.problems);
        for warning in one.warnings {
            if seen.warnings.insert(warning.clone()) {
                output::say(&format!("warning: not copied: {warning}"));
            }
        }
        found.last_id = found.last_id.max(one.last_id);
    }
    let read = Vec::from_iter(found.entries.iter().flat_map(|entry| entry.version.clone()));
    // Even if nothing is imported, the other registry's ids must not be issued here.
    let next_id = Some(found.last_id + 1)
        .filter(|id| *id > seen.next_id)
        .unwrap_or(0);
    let mut result = send(
        client,
        references_first(found.entries),
        found.configs,
        next_id,
    )
    .await?;
    seen.next_id = seen.next_id.max(next_id);
    if result.problems.is_empty() {
        for one in read {
            seen.versions
                .remove(&(one.subject.clone(), one.version, !one.deleted));
            seen.versions
                .insert((one.subject, one.version, one.deleted));
        }
    }
    result.problems.extend(found.problems);
    Ok(result)
}

async fn if_found<T>(read: impl Future<Output = Result<T, Failure>>) -> Result<Option<T>, Failure> {
    match read.await {
        Err(failure) if failure.subreason() == Some(Subreason::SchemaNotFound) => Ok(None),
        result => result.map(Some),
    }
}

async fn or_default<T: DeserializeOwned + Default>(
    source: &OutsideRegistry,
    path: &[&str],
    deleted: bool,
) -> Result<T, Failure> {
    Ok(if_found(source.json(path, deleted))
        .await?
        .unwrap_or_default())
}

/// Reads a subject's level, and names its other settings.
async fn read_settings(source: &OutsideRegistry, subject: &str) -> Result<SourceContents, Failure> {
    let mut found = SourceContents::default();
    let config: Value = or_default(
        source,
        &["config", subject][..if subject.is_empty() { 1 } else { 2 }],
        false,
    )
    .await?;
    let level = config["compatibilityLevel"]
        .as_str()
        .or(config["compatibility"].as_str());
    found.configs.push(v1::SchemaConfig {
        subject: subject.to_owned(),
        compatibility: Some(level.unwrap_or_default().to_owned()),
        mode: None,
    });
    let owner = if subject.is_empty() {
        "the defaults".to_owned()
    } else {
        format!("subject {subject:?}")
    };
    for (name, value) in config.as_object().into_iter().flatten() {
        let is_default = match name.as_str() {
            "compatibility" | "compatibilityLevel" => true,
            "validateNewSchemas" => *value != false,
            _ => SchemaBody::check_absent(name, value).is_ok(),
        };
        let only_checks = name.starts_with("validate")
            || name.starts_with("compatibility")
            || name == "normalize";
        let list = if only_checks {
            &mut found.warnings
        } else {
            &mut found.problems
        };
        list.extend(
            (!is_default)
                .then(|| format!("the setting {name:.40} of {owner}, which is not supported")),
        );
    }
    // Not every registry has modes, and one that lacks them may answer with any error.
    if !subject.is_empty()
        && let Ok(own) = source.json::<Value>(&["mode", subject], false).await
        && let Some(mode) = own["mode"].as_str().filter(|mode| *mode != READWRITE)
    {
        found
            .warnings
            .push(format!("the mode {mode:.40} of {owner}"));
    }
    Ok(found)
}

/// The empty name stands for the defaults. The first and the last version are always read, which shows a subject that was deleted and made anew.
async fn read_subject(
    source: &OutsideRegistry,
    subject: &str,
    seen: &AlreadyImported,
) -> Result<SourceContents, Failure> {
    let mut found = read_settings(source, subject).await?;
    if subject.is_empty() {
        return Ok(found);
    }
    // In this order, a version that is added meanwhile does not look deleted.
    let path = ["subjects", subject, "versions"];
    let all: BTreeSet<u32> = or_default(source, &path, true).await?;
    let live: BTreeSet<u32> = or_default(source, &path, false).await?;
    for number in all.union(&live).copied() {
        let deleted = !live.contains(&number);
        if seen
            .versions
            .contains(&(subject.to_owned(), number, deleted))
            && ![all.first(), all.last()].contains(&Some(&number))
        {
            continue;
        }
        let body = match if_found(source.version(subject, number)).await? {
            Some(body) => {
                found.last_id = found.last_id.max(body.id());
                body.check_no_rules()
                    .map(|()| body)
                    .map_err(|failure| failure.message)
            }
            None => Err("the other registry lists it, but does not return it".to_owned()),
        };
        match body.map(|body| body.into_entry(subject)) {
            Ok(entry) => {
                let version = entry.version.map(|read| v1::SchemaVersion {
                    version: number,
                    deleted,
                    ..read
                });
                found.entries.push(v1::SchemaEntry { version, ..entry });
            }
            Err(why) => found
                .problems
                .push(format!("version {number} of subject {subject:?}: {why}")),
        }
    }
    Ok(found)
}

fn subject_and_version(entry: &v1::SchemaEntry) -> (String, u32) {
    entry
        .version
        .as_ref()
        .map(|one| (one.subject.clone(), one.version))
        .unwrap_or_default()
}

fn references_of(entry: &v1::SchemaEntry) -> Vec<(String, u32)> {
    let references = entry.schema.iter().flat_map(|schema| &schema.references);
    references
        .map(|one| (one.subject.clone(), one.version))
        .collect()
}

/// Entries that refer to each other in a circle come last, and are refused.
fn references_first(mut waiting: Vec<v1::SchemaEntry>) -> Vec<v1::SchemaEntry> {
    let mut ordered = Vec::new();
    loop {
        let open = btree::set(waiting.iter().map(subject_and_version));
        let is_ready = |entry: &mut v1::SchemaEntry| {
            references_of(entry).iter().all(|one| !open.contains(one))
        };
        let before = ordered.len();
        ordered.extend(waiting.extract_if(.., is_ready));
        if ordered.len() == before {
            ordered.extend(waiting);
            return ordered;
        }
    }
}

/// Imports entries in their order, and then configs.
///
/// An entry that others refer to is sent alone. If it is refused, so are they: here, that version may be another schema.
pub async fn send(
    client: &Client,
    entries: impl IntoIterator<Item = v1::SchemaEntry> + Clone,
    configs: Vec<v1::SchemaConfig>,
    next_id: u32,
) -> Result<v1::ImportSchemasResponse, CliError> {
    let referred = btree::set(
        entries
            .clone()
            .into_iter()
            .flat_map(|entry| references_of(&entry)),
    );
    let (mut entries, mut configs) = (entries.into_iter().peekable(), configs.into_iter());
    let (mut request, mut total) = (
        v1::ImportSchemasRequest {
            next_id,
            ..Default::default()
        },
        v1::ImportSchemasResponse::default(),
    );
    let mut refused = BTreeSet::new();
    loop {
        let (mut bytes, mut alone) = (0, None);
        while request.entries.len() < BATCH_ITEMS
            && bytes < BATCH_BYTES
            && alone.is_none()
            && let Some(entry) = entries.next_if(|entry| {
                request.entries.is_empty() || !referred.contains(&subject_and_version(entry))
            })
        {
            let key = subject_and_version(&entry);
            if references_of(&entry)
                .iter()
                .any(|one| refused.contains(one))
            {
                total.problems.push(format!(
                    "version {} of subject {:?}: it refers to a version that was not imported",
                    key.1, key.0
                ));
                refused.insert(key);
                continue;
            }
            alone = referred.contains(&key).then_some(key);
            bytes += entry.encoded_len();
            request.entries.push(entry);
        }
        if request.entries.is_empty() {
            request.configs.extend(configs.by_ref().take(BATCH_ITEMS));
        }
        if request == v1::ImportSchemasRequest::default() {
            return Ok(total);
        }
        let response = client
            .schemas()
            .import(std::mem::take(&mut request))
            .await?;
        refused.extend(alone.filter(|_| !response.problems.is_empty()));
        total.changed += response.changed;
        total.problems.extend(response.problems);
    }
}
