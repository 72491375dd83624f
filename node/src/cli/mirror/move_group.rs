//! `imprint mirror move-group`. Each group moves by itself, so one that is refused or has to wait holds up no other.

use super::{lines, switch::WaitReporter, verdict};
use crate::cli::{
    context::Context,
    exit::{CliError, several},
    output,
};
use clap::Args;
use futures_util::{StreamExt, stream};
use imprint_client::v1::{self, SwitchStep, preview_switch_request::Step};
use imprint_node_base::support::btree;
use imprint_node_core::mirrors::link_view;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const GROUPS_AT_A_TIME: usize = 8;

type Outcomes = BTreeMap<String, Result<v1::MoveGroupResponse, CliError>>;

#[derive(Debug, Args)]
pub struct MoveGroupArgs {
    /// Groups or queues, in whose names * stands for any text. With several or a pattern, `-o json` writes an array
    #[arg(required = true, value_name = "GROUP")]
    groups: Vec<String>,
    /// Link [default: the only one]
    #[arg(long)]
    link: Option<String>,
    /// Replace offsets that were committed here, as by a trial run
    #[arg(long)]
    overwrite: bool,
    /// Move a group although one of its mirrors is halted or suspect, the source hides a topic's offsets, or some of a queue's settings cannot come
    #[arg(long, value_name = "FINDING", value_delimiter = ',', value_parser = verdict::ignorable(SwitchStep::MoveGroup))]
    ignore: Vec<String>,
    /// Show the groups and what stands in their way, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation of --overwrite with a pattern
    #[arg(long, short = 'y')]
    yes: bool,
}

impl MoveGroupArgs {
    fn request(&self, group: &str) -> v1::MoveGroupRequest {
        v1::MoveGroupRequest {
            link: self.link.clone().unwrap_or_default(),
            group: group.to_owned(),
            overwrite: self.overwrite,
            ignore: self.ignore.clone(),
        }
    }
}

pub async fn run(context: &Context, args: MoveGroupArgs) -> Result<(), CliError> {
    let (mut groups, mut found) = (BTreeSet::new(), v1::SwitchVerdict::default());
    for given in &args.groups {
        if !args.dry_run && !given.contains('*') {
            groups.insert(given.clone());
            continue;
        }
        let preview = verdict::preview(context, Step::MoveGroup(args.request(given))).await?;
        let mut own = preview.verdict.unwrap_or_default();
        own.findings.retain(|one| !found.findings.contains(one));
        found.findings.extend(own.findings);
        (found.omitted, found.source_age_ms) = (found.omitted + own.omitted, own.source_age_ms);
        groups.extend(preview.names);
    }
    if args.dry_run {
        let preview = v1::PreviewSwitchResponse {
            verdict: Some(found),
            names: groups.into_iter().collect(),
        };
        return verdict::show_preview(context, SwitchStep::MoveGroup, &preview);
    }
    let matched = Vec::from_iter(groups.iter().filter(|group| !args.groups.contains(group)));
    if args.overwrite && !matched.is_empty() {
        let matched = output::joined(matched.iter().map(|group| format!("{group:?}")), ", ");
        context.confirm(
            &format!("Replace what {matched} have committed here, also after an earlier move?"),
            args.yes,
        )?;
    }
    let is_one = matched.is_empty() && args.groups.len() == 1;
    let outcomes = move_all(context, &args, groups).await;
    let (count, mut failures) = (outcomes.len(), Vec::new());
    let (mut values, mut text) = (Vec::new(), String::new());
    for (group, outcome) in outcomes {
        match outcome {
            Ok(moved) => {
                values.push(value(&group, &moved));
                text += &describe(&group, &moved);
            }
            Err(error) if is_one => return Err(error),
            Err(error) => {
                values.push(json!({ "group": group, "error": error.to_string() }));
                failures.push((format!("group {group:?}"), error));
            }
        }
    }
    let value = if is_one {
        values.remove(0)
    } else {
        Value::Array(values)
    };
    output::document(context.format, &value, || text)?;
    several(count, failures, context.no_color)
}

async fn move_all(context: &Context, args: &MoveGroupArgs, mut left: BTreeSet<String>) -> Outcomes {
    let (mirrors, mut waiting, mut outcomes) = (
        &context.client.mirrors(),
        WaitReporter::new(context),
        Outcomes::new(),
    );
    while !left.is_empty() {
        let calls = std::mem::take(&mut left)
            .into_iter()
            .map(|group| async move {
                let answer = mirrors.move_group(args.request(&group)).await;
                (group, answer)
            });
        let answers: Vec<_> = stream::iter(calls)
            .buffered(GROUPS_AT_A_TIME)
            .collect()
            .await;
        for (group, answer) in answers {
            let outcome = match answer {
                Ok(moved) if !moved.done => {
                    // The first group that waits speaks for the others.
                    let reported = if left.is_empty() {
                        waiting.report(&moved.waiting_for, None)
                    } else {
                        Ok(())
                    };
                    let Err(error) = reported else {
                        left.insert(group);
                        continue;
                    };
                    Err(error)
                }
                answer => answer.map_err(CliError::from),
            };
            outcomes.insert(group, outcome);
        }
    }
    outcomes
}

fn value(group: &str, moved: &v1::MoveGroupResponse) -> Value {
    json!({
        "group": group,
        "partitions": btree::map(&moved.partitions),
        "ignored_topics": moved.ignored_topics,
        "verdict": link_view::verdict_value(moved.verdict.as_ref()),
    })
}

fn describe(group: &str, moved: &v1::MoveGroupResponse) -> String {
    if moved.partitions.is_empty() && moved.ignored_topics.is_empty() {
        return lines([format!(
            "group {group} has stopped at the source, and has no offsets to copy"
        )]);
    }
    let stored = btree::map(&moved.partitions).into_iter();
    let stored = stored.map(|(topic, count)| {
        format!("group {group} has its offsets in {count} partition(s) of {topic}")
    });
    let ignored = moved.ignored_topics.iter().map(|topic| {
        format!(
            "its offsets in {topic} were not copied: that is no mirror of the link, or promoted"
        )
    });
    lines(stored.chain(ignored))
        + &verdict::describe(moved.verdict.as_ref(), Some(SwitchStep::MoveGroup))
}
