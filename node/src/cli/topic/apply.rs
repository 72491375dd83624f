//! `imprint topic apply`: `imprint apply` for a list of topics. It deletes no topic, and applies the rest if one fails.

use crate::cli::cluster_file::{self, format};
use crate::cli::confirm::{Ignored, can_ask};
use crate::cli::context::Context;
use crate::cli::exit::{CliError, ExitStatus, several};
use crate::cli::output;
use clap::Args;
use futures_util::future::join_all;
use imprint_client::v1::{self, FileDifference, FileSection, file_step::Kind};
use imprint_node_base::support::btree;
use imprint_node_base::support::suggest::suggest;
use imprint_node_state::controller::settings::{self, CLEANUP_POLICY, PROTECTED, Settings};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// JSON or YAML such as `[{"name": "a", "partitions": 6, "replicas": 3, "config": {"retention.ms": "7d"}}]`, or - for stdin
    file: PathBuf,
    /// Show the result without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Also add partitions or change the partitioner where that breaks compaction or a queue's key order, or compact keys that have moved
    #[arg(long)]
    move_keys: bool,
    /// Give the settings that the file does not list the values of a new topic, except `partitioner` and `protected`
    #[arg(long)]
    prune: bool,
    /// Do not ask before --prune resets a setting
    #[arg(long, short = 'y')]
    yes: bool,
    #[command(flatten)]
    ignored: Ignored,
}

/// A topic of the file.
struct Listed {
    name: String,
    differences: Vec<FileDifference>,
    done: Done,
}

impl Listed {
    /// Whether it only needs to be created, which asks no question.
    fn is_new(&self) -> bool {
        let [only] = &self.differences[..] else {
            return false;
        };
        only.risks.is_empty() && only.step.as_ref().is_some_and(super::creates_narrow_topic)
    }

    /// Prints its warnings, adds its lines to `text`, and returns its JSON.
    fn report(&self, error: Option<&CliError>, dry_run: bool, text: &mut String) -> Value {
        let (name, Done { changes, warnings }) = (&self.name, &self.done);
        let unlisted: Settings =
            btree::map(self.differences.iter().flat_map(|it| it.unlisted.clone()));
        super::warn(warnings);
        let error = error.map(ToString::to_string);
        let lead = if dry_run { "dry run: " } else { "" };
        let kept = describe_kept(unlisted.clone());
        for line in changes.iter().chain(&kept) {
            text.push_str(&format!("{lead}topic {name}: {line}\n"));
        }
        if changes.is_empty() && kept.is_empty() && error.is_none() {
            text.push_str(&format!("topic {name}: up to date\n"));
        }
        json!({ "name": name, "changes": changes, "unlisted": unlisted, "warnings": warnings, "error": error, "dry_run": dry_run })
    }
}

/// What was done to one topic.
#[derive(Default)]
struct Done {
    changes: Vec<String>,
    warnings: Vec<String>,
}

pub async fn run(context: &Context, args: ApplyArgs) -> Result<(), CliError> {
    let context = &args.ignored.apply_to(context);
    let written: Vec<format::Topic> = format::read(&args.file)?;
    let topics = Vec::from_iter(written.iter().map(format::Topic::to_wire));
    let names = Vec::from_iter(topics.iter().map(|topic| topic.name.clone()));
    let request = v1::CompareClusterRequest {
        file: Some(v1::ClusterFile {
            topics,
            ..Default::default()
        }),
        prune: Vec::from_iter(args.prune.then_some(FileSection::Topics as i32)),
        keep_topics: true,
        move_keys: args.move_keys,
    };
    let mut by_name = BTreeMap::<String, Vec<FileDifference>>::new();
    for one in cluster_file::compare(context, &args.file, request).await? {
        by_name.entry(one.name.clone()).or_default().push(one);
    }
    let (mut values, mut text, mut failures) = (Vec::new(), String::new(), Vec::new());
    let mut listed = Vec::from_iter(names.iter().map(|name| Listed {
        name: name.clone(),
        differences: by_name.remove(name).unwrap_or_default(),
        done: Done::default(),
    }));
    for round in super::rounds(&mut listed, Listed::is_new) {
        let mut steps = Vec::new();
        for topic in round.iter_mut() {
            steps.push(apply(context, &topic.differences, &args, &mut topic.done));
        }
        let results = join_all(steps).await;
        let mut is_down = false;
        for (topic, result) in round.iter().zip(results) {
            values.push(topic.report(result.as_ref().err(), args.dry_run, &mut text));
            if let Err(error) = result {
                is_down |= error.status() == ExitStatus::Unavailable;
                failures.push((format!("topic {}", topic.name), error));
            }
        }
        // Each further topic would wait as long.
        if is_down {
            break;
        }
    }
    output::document(context.format, &Value::Array(values), || text)?;
    several(names.len(), failures, context.no_color)
}

/// Takes the steps of one topic, and adds each to `done`.
async fn apply(
    context: &Context,
    differences: &[FileDifference],
    args: &ApplyArgs,
    done: &mut Done,
) -> Result<(), CliError> {
    let (mut withheld, mut lacks_settings) = (Vec::new(), false);
    for difference in differences {
        if !difference.reason.is_empty() {
            return Err(cluster_file::problem_of(difference));
        }
        let Some(step) = &difference.step else {
            done.warnings.extend_from_slice(&difference.warnings);
            withheld.extend(Some(difference.problem.clone()).filter(|it| !it.is_empty()));
            continue;
        };
        let (change, risks) = (describe(step), difference.risks.join(", and "));
        // It was judged with the settings before it.
        if lacks_settings && update_in(step).is_none() {
            withheld.push(format!("{change}, which follows that"));
            continue;
        }
        if let Some(flags) = cluster_file::lacking_flags(&[difference], args.yes, &args.ignored) {
            lacks_settings = update_in(step).is_some_and(|update| {
                let mut names = update.set.keys().chain(&update.unset);
                names.any(|name| name == CLEANUP_POLICY.name)
            });
            if args.dry_run || args.yes || !can_ask() {
                withheld.push(format!("{risks}: {}", remedy(step, differences, &flags)));
                continue;
            }
            match context.confirm(&format!("{risks}. Apply that: {change}?"), false) {
                Err(CliError::Declined) => {
                    withheld.push(format!("{change}, which you declined"));
                    continue;
                }
                answer => answer?,
            }
            lacks_settings = false;
        }
        done.warnings.extend(match args.dry_run {
            true => difference.warnings.clone(),
            false => cluster_file::take_step(context, step).await?,
        });
        done.changes.push(change);
    }
    match withheld.is_empty() {
        true => Ok(()),
        false => Err(cluster_file::not_applied(&withheld.join("; "))),
    }
}

fn update_in(step: &v1::FileStep) -> Option<&v1::UpdateTopicRequest> {
    match &step.kind {
        Some(Kind::UpdateTopic(update)) => Some(update),
        _ => None,
    }
}

/// What to do about settings that are pruned or delete stored messages. One of the topic's other `differences` may protect it.
fn remedy(step: &v1::FileStep, differences: &[FileDifference], flags: &str) -> String {
    let update = update_in(step).cloned().unwrap_or_default();
    let steps = differences.iter().filter_map(|one| one.step.as_ref());
    let mut updates = steps.filter_map(update_in);
    let mut alter = suggest("topic alter").arg(&update.name);
    let unprotect = match updates.any(|one| one.set.contains_key(PROTECTED.name)) {
        true => format!("{} && ", alter.clone().flag("--unset", PROTECTED.name)),
        false => String::new(),
    };
    for (name, value) in btree::map(&update.set) {
        alter = alter.flag("--set", format!("{name}={value}"));
    }
    for name in &update.unset {
        alter = alter.flag("--unset", name);
    }
    format!("list the former values, pass {flags}, or run `{unprotect}{alter}`")
}

fn describe(step: &v1::FileStep) -> String {
    match &step.kind {
        Some(Kind::AddPartitions(add)) => format!("grew to {} partitions", add.total),
        Some(Kind::UpdateTopic(update)) => {
            let (set, unset) = (btree::map(update.set.clone()), &update.unset);
            let set = (!set.is_empty()).then(|| format!("set {}", shown(&set)));
            let unset = (!unset.is_empty()).then(|| format!("unset {}", unset.join(" ")));
            output::joined(set.into_iter().chain(unset), ", ")
        }
        _ => "created".to_owned(),
    }
}

fn describe_kept(mut unlisted: Settings) -> Vec<String> {
    let protection = unlisted.remove(PROTECTED.name).map(|_| {
        "stays protected, which the file does not list; \"protected\": false ends that".to_owned()
    });
    let others = (!unlisted.is_empty()).then(|| {
        format!(
            "keeps {}, which the file does not list; --prune resets that",
            shown(&unlisted)
        )
    });
    others.into_iter().chain(protection).collect()
}

fn shown(all: &Settings) -> String {
    let pairs = all
        .iter()
        .map(|(name, value)| format!("{name}={}", settings::show(name, value)));
    output::joined(pairs, " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::topic::{TOPICS_AT_A_TIME, rounds};

    fn listed(kind: Kind, risks: Vec<String>) -> Listed {
        let difference = FileDifference {
            step: Some(v1::FileStep {
                kind: Some(kind),
                ..Default::default()
            }),
            risks,
            ..Default::default()
        };
        Listed {
            name: String::new(),
            differences: vec![difference],
            done: Done::default(),
        }
    }

    #[test]
    fn only_new_topics_are_applied_together() {
        let new = |risks| listed(Kind::CreateTopic(Default::default()), risks);
        let changed = || listed(Kind::UpdateTopic(Default::default()), Vec::new());
        let mut all = vec![changed(), changed()];
        all.extend((0..TOPICS_AT_A_TIME + 2).map(|_| new(Vec::new())));
        all.extend([new(vec!["a risk".to_owned()]), new(Vec::new())]);
        let wide = v1::CreateTopicRequest {
            partitions: 1001,
            ..Default::default()
        };
        all.push(listed(Kind::CreateTopic(wide), Vec::new()));
        let together = rounds(&mut all, Listed::is_new);
        let sizes = Vec::from_iter(together.iter().map(|round| round.len()));
        assert_eq!(sizes, [1, 1, TOPICS_AT_A_TIME, 2, 1, 1, 1]);
    }
}
