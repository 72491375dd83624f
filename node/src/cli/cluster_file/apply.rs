//! `imprint apply`: shows the server's differences, asks if one removes or risks something, and takes their steps.

use super::format::{self, File, User, mistake_in};
use crate::cli::args::Format;
use crate::cli::confirm::{Ignored, can_ask};
use crate::cli::context::Context;
use crate::cli::exit::{CliError, several};
use crate::cli::{output, topic, user};
use clap::Args;
use futures_util::future::join_all;
use imprint_client::v1::{self, FileDifference, FileEffect, file_step::Kind};
use imprint_node_base::access::password;
use imprint_node_base::failure::Subreason;
use imprint_node_base::finding;
use imprint_node_base::support::{btree, escape};
use imprint_node_core::calls::cluster_file::section_name;
use imprint_node_state::controller::settings;
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// `imprint apply`.
#[derive(Debug, Args)]
#[command(after_help = "\
If a difference cannot be applied, nothing is changed. After a failure halfway, run the command again to finish.

  imprint export > cluster.yaml
  imprint apply cluster.yaml --dry-run
  imprint apply cluster.yaml --prune --yes")]
pub struct ApplyArgs {
    /// YAML or JSON as `imprint export` writes it, or - for stdin
    file: PathBuf,
    /// Only show the difference; exit status 6 if there is one
    #[arg(long)]
    dry_run: bool,
    /// Also remove what the file's sections do not list, except topics that have messages, and your own way in
    #[arg(long)]
    prune: bool,
    /// Do not ask before --prune removes or resets something
    #[arg(long, short = 'y')]
    yes: bool,
    #[command(flatten)]
    ignored: Ignored,
    /// Also add partitions or change settings where that moves keys that compaction or a queue's key order relies on
    #[arg(long)]
    move_keys: bool,
}

/// A difference, and what has come of it.
struct Entry {
    difference: FileDifference,
    is_applied: bool,
    /// Of its step.
    error: Option<String>,
}

/// By the title of an entry.
type Failures = Vec<(String, CliError)>;

pub async fn run(context: &Context, args: ApplyArgs) -> Result<(), CliError> {
    let context = &args.ignored.apply_to(context);
    let (path, file) = (&args.file, format::read::<File>(&args.file)?);
    let pruned = file.sections().into_iter().filter(|_| args.prune);
    let request = v1::CompareClusterRequest {
        file: Some(
            file.to_wire()
                .map_err(|why| mistake_in(path, &escape::line(&why)))?,
        ),
        prune: pruned.map(i32::from).collect(),
        keep_topics: false,
        move_keys: args.move_keys,
    };
    let differences = super::compare(context, path, request).await?;
    let mut entries = Vec::from_iter(differences.into_iter().map(|difference| Entry {
        difference,
        is_applied: false,
        error: None,
    }));
    let shown = String::from_iter(entries.iter().map(Entry::text));
    if context.format == Format::Table {
        output::document(Format::Table, &Value::Null, || shown.clone())?;
    }
    for entry in &entries {
        topic::warn(&entry.difference.warnings);
    }
    let is_blocked = entries.iter().any(|one| one.status() == "refused");
    let mut failures = Failures::new();
    if !is_blocked {
        let users = file.users.as_deref().unwrap_or_default();
        fill_in_passwords(&mut entries, users, path, args.dry_run)?;
    }
    if !args.dry_run && !is_blocked {
        ask(context, &entries, &shown, &args)?;
        failures = take_steps(context, &mut entries).await;
    }
    report(context, &entries, args.dry_run)?;
    // A mistake decides the exit status before something that is only spared.
    for status in ["refused", "spared"] {
        let undone = entries.iter().filter(|one| one.status() == status);
        failures.extend(undone.map(|one| (one.title(), super::problem_of(&one.difference))));
    }
    let count = entries.iter().filter(|one| one.differs()).count();
    // `several` names only one of two or more.
    if let [(title, _)] = &failures[..]
        && count == 1
    {
        output::say(&format!("{title}:"));
    }
    several(count, failures, context.no_color)?;
    match args.dry_run && count > 0 {
        true => Err(CliError::Differs(count)),
        false => Ok(()),
    }
}

/// Reads only the passwords that are needed, so a file keeps applying without the secrets of users who exist.
/// A dry run may lack those too, as in CI, and says so.
fn fill_in_passwords(
    entries: &mut [Entry],
    users: &[User],
    path: &Path,
    dry_run: bool,
) -> Result<(), CliError> {
    let users = btree::map(users.iter().map(|one| (one.name.as_str(), one)));
    for entry in entries {
        let step = entry.difference.step.as_mut();
        let (name, slot) = match step.and_then(|step| step.kind.as_mut()) {
            Some(Kind::CreateUser(create)) => (&create.name, &mut create.password),
            Some(Kind::UpdateUser(update)) => (&update.name, &mut update.password),
            _ => continue,
        };
        if let (Some(slot), Some(listed)) = (slot, users.get(name.as_str())) {
            let about = |why: &str| escape::line(&format!("user {name:?}: {why}"));
            match password_of(listed, path) {
                Ok(text) => {
                    password::check(&text)
                        .map_err(|failure| mistake_in(path, &about(&failure.message)))?;
                    *slot = text;
                }
                Err((why, ErrorKind::NotFound)) if dry_run => {
                    let warnings = vec![about(&format!("{why}; without --dry-run, that fails"))];
                    topic::warn(&warnings);
                    entry.difference.warnings.extend(warnings);
                }
                Err((why, _)) => return Err(mistake_in(path, &about(&why))),
            }
        }
    }
    Ok(())
}

/// A relative `password_file` is beside the file at `path`.
fn password_of(listed: &User, path: &Path) -> Result<String, (String, ErrorKind)> {
    match (&listed.password_env, &listed.password_file) {
        (Some(variable), _) => {
            // CI systems pass a secret that they withhold as an empty variable.
            let text = std::env::var(variable).ok().filter(|it| !it.is_empty());
            let why = format!("password_env: the variable {variable:?} is not set, or is empty");
            text.ok_or((why, ErrorKind::NotFound))
        }
        (None, file) => {
            let file = path
                .with_file_name("")
                .join(file.as_deref().unwrap_or_default());
            user::read_password(&file).map_err(|error| {
                let why = format!("password_file: {}: {error}", file.display());
                (why, error.kind())
            })
        }
    }
}

fn ask(
    context: &Context,
    entries: &[Entry],
    shown: &str,
    args: &ApplyArgs,
) -> Result<(), CliError> {
    let due = entries
        .iter()
        .map(|one| &one.difference)
        .filter(|one| one.step.is_some());
    let lacks =
        |one: &&FileDifference| super::lacking_flags(&[one], args.yes, &args.ignored).is_some();
    let open = Vec::from_iter(due.filter(lacks));
    let Some(flags) = super::lacking_flags(&open, args.yes, &args.ignored) else {
        return Ok(());
    };
    if context.format != Format::Table {
        shown.lines().for_each(output::say);
    }
    let what = format!(
        "{} of these changes remove something or have a risk",
        open.len()
    );
    if args.yes || !can_ask() {
        return Err(CliError::Usage(context.about_cluster(&format!(
            "{what}, so {flags} is required. Nothing was changed"
        ))));
    }
    context.confirm(&format!("{what}. Apply all?"), false)
}

/// Stops at the first step that is not taken, since later steps may rely on it.
async fn take_steps(context: &Context, entries: &mut [Entry]) -> Failures {
    let mut failures = Failures::new();
    let mut due = Vec::from_iter(
        entries
            .iter_mut()
            .filter(|one| one.difference.step.is_some()),
    );
    for round in topic::rounds(&mut due, |one| one.creates_narrow_topic()) {
        let mut steps = Vec::new();
        for step in round.iter().filter_map(|one| one.difference.step.as_ref()) {
            steps.push(super::take_step(context, step));
        }
        let results = join_all(steps).await;
        for (entry, result) in round.iter_mut().zip(results) {
            match result {
                Ok(mut warnings) => {
                    warnings.retain(|it| !entry.difference.warnings.contains(it));
                    topic::warn(&warnings);
                    entry.difference.warnings.extend(warnings);
                    entry.is_applied = true;
                }
                Err(error) => {
                    entry.is_applied = error.reason() == Some(Subreason::NodeUnconfirmed.name());
                    entry.error = Some(error.to_string());
                    failures.push((entry.title(), error.into()));
                }
            }
        }
        if round.iter().any(|one| !one.is_applied) {
            break;
        }
    }
    failures
}

fn report(context: &Context, entries: &[Entry], dry_run: bool) -> Result<(), CliError> {
    let count = entries.iter().filter(|one| one.differs()).count();
    let applied = Vec::from_iter(entries.iter().filter(|one| one.is_applied));
    let value = json!({
        "dry_run": dry_run,
        "differs": count > 0,
        "applied": applied.len(),
        "differences": Vec::from_iter(entries.iter().map(Entry::value)),
    });
    output::document(context.format, &value, || match applied.len() {
        _ if count == 0 => "the cluster matches the file\n".to_owned(),
        0 if entries.iter().all(|one| one.error.is_none()) => "nothing was changed\n".to_owned(),
        done if entries.iter().all(|one| one.status() != "failed") => {
            format!("applied {done} change(s)\n")
        }
        done => {
            let lines = applied
                .iter()
                .map(|one| format!("applied: {}\n", one.title()));
            let lines = String::from_iter(lines);
            format!(
                "{lines}stopped after {done} of {count} change(s); run the command again to finish\n"
            )
        }
    })
}

impl Entry {
    fn status(&self) -> &'static str {
        let difference = &self.difference;
        match difference.step {
            Some(_) if self.is_applied => "applied",
            Some(_) if self.error.is_some() => "failed",
            Some(_) => "pending",
            None if difference.spared => "spared",
            None if !difference.problem.is_empty() => "refused",
            None => "same",
        }
    }

    fn differs(&self) -> bool {
        self.status() != "same"
    }

    fn creates_narrow_topic(&self) -> bool {
        let step = self.difference.step.as_ref();
        step.is_some_and(topic::creates_narrow_topic)
    }

    /// Its sign, and its name in JSON.
    fn effect(&self) -> (char, Option<&'static str>) {
        match self.difference.effect() {
            FileEffect::Unspecified => ('=', None),
            FileEffect::Add => ('+', Some("add")),
            FileEffect::Change => ('~', Some("change")),
            FileEffect::Remove => ('-', Some("remove")),
        }
    }

    /// Such as `+ topic orders`, or `- rights`.
    fn title(&self) -> String {
        let (sign, section) = (self.effect().0, section_name(self.difference.section()));
        escape::line(&match self.difference.name.as_str() {
            "" => format!("{sign} {section}"),
            name => format!("{sign} {} {name}", section.trim_end_matches('s')),
        })
    }

    fn text(&self) -> String {
        let difference = &self.difference;
        let mut lines = difference.details.clone();
        lines.extend(difference.risks.iter().map(|risk| {
            match difference.findings.iter().find(|one| one.text == *risk) {
                Some(one) => format!("risk: {risk} [{}]", one.code),
                None => format!("risk: {risk}"),
            }
        }));
        if !difference.problem.is_empty() {
            lines.push(format!("{}: {}", self.status(), difference.problem));
        }
        for (name, value) in btree::map(&difference.unlisted) {
            let value = settings::show(name, value);
            lines.push(format!(
                "keeps {name}={value}, which the file does not list"
            ));
        }
        if lines.is_empty() && !self.differs() {
            return String::new();
        }
        let lines = lines
            .iter()
            .map(|line| format!("    {}\n", escape::line(line)));
        format!("{}\n{}", self.title(), String::from_iter(lines))
    }

    fn value(&self) -> Value {
        let difference = &self.difference;
        let problem = Some(&difference.problem).filter(|problem| !problem.is_empty());
        json!({
            "section": section_name(difference.section()),
            "name": Some(&difference.name).filter(|name| !name.is_empty()),
            "effect": self.effect().1,
            "status": self.status(),
            "details": difference.details,
            "risks": difference.risks,
            "findings": finding::to_json(&difference.findings),
            "warnings": difference.warnings,
            "unlisted": btree::map(&difference.unlisted),
            "error": self.error.as_ref().or(problem),
        })
    }
}
