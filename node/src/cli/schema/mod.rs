//! `imprint schema`.

mod ambiguous;
mod import;
mod registry;

pub(super) use ambiguous::{MessageIndexes, warn_if_ambiguous};
pub(super) use import::send as import_entries;
pub(super) use registry::{Registry, RegistryArgs};

use super::confirm::Confirmation;
use super::{
    context::Context,
    exit::CliError,
    output::{self, joined, or_dash, table},
    plan,
};
use clap::{ArgGroup, Args, Subcommand};
use imprint_client::{Client, v1};
use imprint_node_base::{failure::Subreason, support::text_file};
use imprint_proto::paging::all_pages;
use imprint_schemas::MAX_SCHEMA_BYTES;
use serde_json::{Value, json};
use std::{fs::File, io, path::PathBuf};

#[derive(Debug, Subcommand)]
pub enum SchemaCommand {
    /// List subjects
    List {
        /// Only those whose name starts with this
        prefix: Option<String>,
        /// Also soft-deleted subjects and versions
        #[arg(long)]
        deleted: bool,
    },
    /// Print a schema
    #[command(group(ArgGroup::new("which").args(["subject", "id"]).required(true)))]
    Show {
        /// Subject, such as orders-value
        subject: Option<String>,
        /// Version [default: latest]
        #[arg(value_name = "VERSION", value_parser = version)]
        number: Option<u32>,
        /// The schema with this id
        #[arg(long, value_name = "N")]
        id: Option<u32>,
    },
    /// Add a version to a subject, if it is compatible
    #[command(after_help = "Example: imprint schema register orders-value order.avsc")]
    Register(NewSchema),
    /// Say whether a schema could be registered; exit status 1 if not
    Check(NewSchema),
    /// Delete a version or a subject; its ids still resolve until that is made permanent
    Delete {
        /// Subject
        subject: String,
        /// Version, or latest [default: all]
        #[arg(value_name = "VERSION", value_parser = version)]
        number: Option<u32>,
        /// Remove what is soft-deleted
        #[arg(long)]
        permanent: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Show or set the compatibility level and the mode
    Configure {
        /// Subject [default: the defaults of all subjects]
        subject: Option<String>,
        /// none, backward, forward, full, one of the last three with -transitive, or default
        #[arg(long, value_name = "LEVEL")]
        compatibility: Option<String>,
        /// readwrite, readonly, import or default
        #[arg(long)]
        mode: Option<String>,
    },
    /// Copy another registry with the same ids, and make this one read-only
    Import(import::ImportArgs),
    /// List the Protobuf ids whose records may count nested messages in different ways
    #[command(after_help = ambiguous::HELP)]
    Ambiguous,
}

#[derive(Debug, Args)]
pub struct NewSchema {
    /// Subject, such as orders-value
    subject: String,
    /// The schema, or - for stdin
    file: PathBuf,
    /// Format [default: by the ending .avsc, .proto or .schema.json]
    #[arg(long = "type", value_name = "FORMAT", value_parser = ["avro", "protobuf", "json"], ignore_case = true)]
    format: Option<String>,
    /// A type name, import path or $ref in the schema, and the version that it stands for; may be repeated
    #[arg(long, value_name = "NAME=SUBJECT[:VERSION]", value_parser = reference)]
    reference: Vec<v1::SchemaReference>,
}

/// Returns 0 for the latest version.
fn version(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(number @ 1..) => Ok(number),
        _ if text.eq_ignore_ascii_case("latest") => Ok(0),
        _ => Err("expected latest or a number from 1".to_owned()),
    }
}

fn reference(text: &str) -> Result<v1::SchemaReference, String> {
    let (name, target) = text
        .split_once('=')
        .ok_or("expected NAME=SUBJECT or NAME=SUBJECT:VERSION")?;
    let numbered = target
        .rsplit_once(':')
        .and_then(|(subject, number)| Some((subject, version(number).ok()?)));
    let (subject, version) = numbered.unwrap_or((target, 0));
    Ok(v1::SchemaReference {
        name: name.to_owned(),
        subject: subject.to_owned(),
        version,
    })
}

impl NewSchema {
    fn read(&self) -> Result<v1::Schema, CliError> {
        let name = self.file.to_string_lossy().to_ascii_lowercase();
        let endings = [
            (".avsc", "avro"),
            (".proto", "protobuf"),
            (".schema.json", "json"),
        ];
        let implied = endings
            .into_iter()
            .find(|(ending, _)| name.ends_with(ending))
            .map(|(_, format)| format.to_owned());
        let format = self.format.clone().or(implied);
        let format = format.ok_or_else(|| {
            CliError::Usage(
                "the file's name does not tell its format; add --type avro, protobuf or json"
                    .to_owned(),
            )
        })?;
        let text = match name.as_str() {
            "-" => text_file::read(io::stdin(), MAX_SCHEMA_BYTES as u64),
            _ => File::open(&self.file)
                .and_then(|file| text_file::read(file, MAX_SCHEMA_BYTES as u64)),
        };
        let text = text.map_err(|error| CliError::file(&self.file, error))?;
        Ok(v1::Schema {
            format,
            text,
            references: self.reference.clone(),
            ..Default::default()
        })
    }
}

pub async fn run(context: &Context, command: SchemaCommand) -> Result<(), CliError> {
    let schemas = context.client.schemas();
    match command {
        SchemaCommand::List { prefix, deleted } => {
            list(context, prefix.unwrap_or_default(), deleted).await
        }
        SchemaCommand::Show {
            subject,
            number,
            id,
        } => {
            let (subject, version, id) = (
                subject.unwrap_or_default(),
                number.unwrap_or(0),
                id.unwrap_or(0),
            );
            show(
                context,
                v1::GetSchemaRequest {
                    subject,
                    version,
                    deleted: version != 0,
                    id,
                    uses: true,
                    ..Default::default()
                },
            )
            .await
        }
        SchemaCommand::Register(new) => {
            let added = schemas
                .register(v1::RegisterSchemaRequest {
                    schema: Some(new.read()?),
                    subject: new.subject,
                    ..Default::default()
                })
                .await?;
            let v1::SchemaVersion {
                subject,
                version,
                id,
                ..
            } = added.version.unwrap_or_default();
            let value = json!({ "subject": subject, "version": version, "id": id, "guid": added.guid, "created": added.created });
            let verb = if added.created {
                "registered"
            } else {
                "already registered:"
            };
            output::document(context.format, &value, || {
                format!("{verb} version {version} of {subject}, with id {id}\n")
            })
        }
        SchemaCommand::Check(new) => {
            let checked = schemas
                .check(v1::CheckSchemaRequest {
                    schema: Some(new.read()?),
                    subject: new.subject,
                    version: None,
                })
                .await?;
            let (level, problems) = (checked.compatibility, checked.problems);
            let value = json!({ "compatible": problems.is_empty(), "compatibility": level, "problems": problems });
            output::document(context.format, &value, || {
                if problems.is_empty() {
                    format!("compatible ({level})\n")
                } else {
                    String::new()
                }
            })?;
            match problems.is_empty() {
                true => Ok(()),
                false => Err(CliError::refused(
                    Subreason::SchemaIncompatible.name(),
                    &format!("{level}: {}", problems.join("; ")),
                )),
            }
        }
        SchemaCommand::Delete {
            subject,
            number,
            permanent,
            confirmation,
        } => {
            delete(
                context,
                v1::DeleteSchemaRequest {
                    subject,
                    version: number,
                    permanent,
                },
                confirmation,
            )
            .await
        }
        SchemaCommand::Configure {
            subject,
            compatibility,
            mode,
        } => {
            let [compatibility, mode] = [compatibility, mode].map(|value| {
                value.map(|value| {
                    if value.eq_ignore_ascii_case("default") {
                        String::new()
                    } else {
                        value
                    }
                })
            });
            configure(
                context,
                v1::SchemaConfig {
                    subject: subject.unwrap_or_default(),
                    compatibility,
                    mode,
                },
            )
            .await
        }
        SchemaCommand::Ambiguous => ambiguous::run(context).await,
        SchemaCommand::Import(args) => Box::pin(import::run(context, args)).await,
    }
}

/// A subject and the default config.
async fn one_subject(
    client: &Client,
    name: &str,
) -> Result<(v1::Subject, v1::SchemaConfig), CliError> {
    let mut page = client
        .schemas()
        .list(v1::ListSubjectsRequest {
            subject: Some(name.to_owned()),
            ..Default::default()
        })
        .await?;
    Ok((
        page.subjects.pop().unwrap_or_default(),
        page.defaults.unwrap_or_default(),
    ))
}

/// The subject's own values, or else the defaults.
fn effective_config(subject: &v1::Subject, defaults: &v1::SchemaConfig) -> v1::SchemaConfig {
    let own = subject.config.clone().unwrap_or_default();
    v1::SchemaConfig {
        compatibility: own.compatibility.or_else(|| defaults.compatibility.clone()),
        mode: own.mode.or_else(|| defaults.mode.clone()),
        subject: own.subject,
    }
}

/// Each subject with its effective config.
async fn all_subjects(
    context: &Context,
    prefix: &str,
) -> Result<Vec<(v1::SchemaConfig, v1::Subject)>, CliError> {
    let page = |page_token| async move {
        let request = v1::ListSubjectsRequest {
            prefix: prefix.to_owned(),
            subject: None,
            page_token,
        };
        let page = context.client.schemas().list(request).await?;
        let defaults = page.defaults.unwrap_or_default();
        let listed = page
            .subjects
            .into_iter()
            .map(|subject| (effective_config(&subject, &defaults), subject));
        Ok::<_, CliError>((Vec::from_iter(listed), page.next_page_token))
    };
    all_pages(page).await
}

async fn list(context: &Context, prefix: String, deleted: bool) -> Result<(), CliError> {
    let mut all = all_subjects(context, &prefix).await?;
    all.retain_mut(|(_, subject)| {
        subject.versions.retain(|one| deleted || !one.deleted);
        !subject.versions.is_empty()
    });
    let values = all.iter().map(|(config, subject)| {
        let versions = subject.versions.iter().map(|one| json!({ "version": one.version, "id": one.id, "deleted": one.deleted }));
        json!({ "subject": config.subject, "type": subject.format, "compatibility": config.compatibility, "mode": config.mode, "versions": Value::from_iter(versions) })
    });
    output::document(context.format, &values.collect(), || {
        table! {
            for (config, subject) in &all,
            "SUBJECT" => config.subject,
            "TYPE" => subject.format,
            "VERSIONS" => subject.versions.len(),
            "LATEST" => or_dash(subject.versions.iter().rfind(|one| !one.deleted).map(|one| one.version)),
            "ID" => or_dash(subject.versions.last().map(|one| one.id)),
            "COMPATIBILITY" => config.compatibility(),
            "MODE" => config.mode(),
        }
    })
}

/// In a table only the text goes to stdout, so that it can be saved and registered again.
async fn show(context: &Context, request: v1::GetSchemaRequest) -> Result<(), CliError> {
    let found = context.client.schemas().get(request).await?;
    let schema = found.schema.unwrap_or_default();
    let uses = found.uses.iter().map(
        |one| json!({ "subject": one.subject, "version": one.version, "deleted": one.deleted }),
    );
    let value = json!({
        "id": schema.id,
        "guid": schema.guid,
        "type": schema.format,
        "version": found.version.map(|one| one.version),
        "schema": schema.text,
        "references": imprint_node_state::schema_codecs::references_json(&schema),
        "uses": Value::from_iter(uses),
    });
    output::document(context.format, &value, || {
        let uses = found.uses.iter().map(|one| {
            format!(
                "{}:{}{}",
                one.subject,
                one.version,
                if one.deleted { " (deleted)" } else { "" }
            )
        });
        output::say(&format!(
            "{} schema {}, in {}",
            schema.format,
            schema.id,
            joined(uses, ", ")
        ));
        schema.references.iter().for_each(|one| {
            output::say(&format!(
                "reference {}={}:{}",
                one.name, one.subject, one.version
            ))
        });
        format!("{}\n", schema.text.trim_end().replace("\r\n", "\n"))
    })
}

async fn delete(
    context: &Context,
    request: v1::DeleteSchemaRequest,
    Confirmation { dry_run, yes }: Confirmation,
) -> Result<(), CliError> {
    let subject = request.subject.clone();
    if dry_run {
        let change = v1::change::Kind::DeleteSchema(request);
        return plan::dry_run(context, vec![(subject, change)], false).await;
    }
    let versions = if yes {
        context.client.schemas().delete(request).await?.versions
    } else {
        context.need_terminal(&format!("Delete versions of subject {subject:?}?"))?;
        let change = v1::change::Kind::DeleteSchema(request);
        plan::ask(context, change).await?.schema_versions
    };
    let value = json!({ "subject": subject, "versions": versions });
    output::document(context.format, &value, || {
        format!(
            "deleted version(s) {} of {subject}\n",
            joined(&versions, ", ")
        )
    })
}

async fn configure(context: &Context, config: v1::SchemaConfig) -> Result<(), CliError> {
    let name = config.subject.clone();
    if config.compatibility.is_some() || config.mode.is_some() {
        context
            .client
            .schemas()
            .configure(v1::ConfigureSchemasRequest {
                config: Some(config),
            })
            .await?;
    }
    let (subject, defaults) = one_subject(&context.client, &name).await?;
    let now = effective_config(&subject, &defaults);
    let value = json!({ "compatibility": now.compatibility, "mode": now.mode });
    output::document(context.format, &value, || {
        format!(
            "compatibility {}, mode {}\n",
            now.compatibility(),
            now.mode()
        )
    })
}
