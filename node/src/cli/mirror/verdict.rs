//! Prints a verdict, and runs the dry runs of `move-group` and `promote`.

use super::lines;
use crate::cli::{context::Context, exit::CliError, output};
use clap::builder::PossibleValuesParser;
use imprint_client::v1::{self, SwitchStep, preview_switch_request::Step};
use imprint_node_base::finding::{Code, refusal_of};
use imprint_node_core::mirrors::link_view::{self, sentence, step_name, stop_of};
use serde_json::json;
use std::time::Duration;

const WARNING_TIMEOUT: Duration = Duration::from_secs(5);

pub fn ignorable(step: SwitchStep) -> PossibleValuesParser {
    PossibleValuesParser::new(Code::ignorable(step))
}

/// A finding, with the steps that it stops, or with what it means for `step`.
fn line(finding: &v1::SwitchFinding, step: Option<SwitchStep>) -> String {
    let stops = finding
        .stops
        .iter()
        .filter(|stop| step.is_none_or(|step| stop.step() == step));
    let stops = Vec::from_iter(stops.filter(|stop| !stop.is_overridden).map(|stop| {
        let verb = if stop.waits { "waits" } else { "refuses" };
        match stop.flag.as_str() {
            "" => format!("{} {verb}", step_name(stop.step())),
            flag => format!("{} {verb} without {flag}", step_name(stop.step())),
        }
    }));
    match (&stops[..], step) {
        ([], None) => sentence(finding, None),
        ([], Some(_)) => format!("warning: {}", sentence(finding, None)),
        _ => format!("{} [{}]", sentence(finding, None), stops.join("; ")),
    }
}

pub fn describe(verdict: Option<&v1::SwitchVerdict>, step: Option<SwitchStep>) -> String {
    let omitted = verdict.map(|one| one.omitted).filter(|count| *count > 0);
    let omitted = omitted.map(|count| {
        format!("{count} more finding(s) do not fit, or are about what you may not list")
    });
    let findings = verdict.into_iter().flat_map(|one| &one.findings);
    lines(findings.map(|one| line(one, step)).chain(omitted))
}

pub async fn preview(context: &Context, step: Step) -> Result<v1::PreviewSwitchResponse, CliError> {
    let request = v1::PreviewSwitchRequest { step: Some(step) };
    Ok(context.client.mirrors().preview_switch(request).await?)
}

/// Prints a dry run, and fails as the step would.
pub fn show_preview(
    context: &Context,
    step: SwitchStep,
    preview: &v1::PreviewSwitchResponse,
) -> Result<(), CliError> {
    let verdict = preview.verdict.as_ref();
    let mut findings = verdict.into_iter().flat_map(|one| &one.findings);
    let refusal = findings.find(|one| stop_of(one, step).is_some_and(|stop| !stop.waits));
    let value = json!({ "names": preview.names, "verdict": link_view::verdict_value(verdict) });
    output::document(context.format, &value, || {
        let verb = match (refusal, step) {
            (Some(_), _) => "checked",
            (None, SwitchStep::MoveGroup) => "would move",
            (None, _) => "would verify and promote",
        };
        lines(preview.names.iter().map(|name| format!("{verb} {name}")))
            + &describe(verdict, Some(step))
    })?;
    refusal.map_or(Ok(()), |one| {
        Err(CliError::refused(
            refusal_of(one, step).name(),
            &sentence(one, Some(step)),
        ))
    })
}

/// Names the groups that would go back if these topics were deleted and copied again.
pub async fn warn_before_deletion(context: &Context, topics: &[String]) {
    let ask = async {
        let status = context.admin().status().await.ok()?;
        // Such a mirror is a problem. Only a caller who sees the disks may list links, and a refusal would be logged.
        if status.problems.is_empty() || status.nodes.iter().all(|node| node.disk.is_none()) {
            return None;
        }
        context
            .client
            .mirrors()
            .list_links(Default::default())
            .await
            .ok()
    };
    let listed = tokio::time::timeout(WARNING_TIMEOUT, ask).await;
    let links = listed.into_iter().flatten().flat_map(|listed| listed.links);
    for link in links.filter(|link| link.mirrors.iter().any(|one| topics.contains(&one.topic))) {
        for finding in link.verdict.unwrap_or_default().findings {
            // Without a topic, it says that the positions are unknown.
            if finding.code == Code::OwnPosition.name()
                && finding.topics.iter().all(|topic| topics.contains(topic))
            {
                output::say(&format!("warning: {}", sentence(&finding, None)));
            }
        }
    }
}
