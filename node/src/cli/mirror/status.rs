//! `imprint mirror status`.

use super::{lines, verdict};
use crate::cli::{
    context::Context,
    exit::CliError,
    output::{self, or_dash, table},
};
use imprint_client::v1;
use imprint_node_base::finding::Code;
use imprint_node_base::support::btree;
use imprint_node_core::mirrors::link_view;
use imprint_node_state::retention::format;
use serde_json::Value;

pub async fn show(context: &Context, name: String) -> Result<(), CliError> {
    let links = context
        .client
        .mirrors()
        .list_links(v1::ListLinksRequest { name })
        .await?
        .links;
    output::document(
        context.format,
        &Value::from_iter(links.iter().map(link_view::value)),
        || match &links[..] {
            [] => "there is no link; `imprint mirror create` makes one\n".to_owned(),
            links => output::joined(links.iter().map(describe), "\n"),
        },
    )
}

fn age(ms: u64) -> String {
    match ms {
        0 => "0s".to_owned(),
        ms => format::duration(ms.saturating_mul(1000)),
    }
}

pub fn pending(mirror: &v1::Mirror) -> Option<String> {
    let settings = btree::map(&mirror.pending_settings).into_iter();
    let settings = settings.map(|(name, value)| {
        format!(
            "{name}={}",
            if value.is_empty() {
                "the default"
            } else {
                value
            }
        )
    });
    (!mirror.pending_settings.is_empty()).then(|| {
        format!(
            "{}: the source has {}",
            mirror.topic,
            output::joined(settings, ", ")
        )
    })
}

pub fn stopped(mirror: &v1::Mirror) -> Option<String> {
    match mirror.state() {
        v1::MirrorState::Halted => Some(format!("{} is halted: {}", mirror.topic, mirror.problem)),
        v1::MirrorState::Sealing => Some(format!("{} is sealing", mirror.topic)),
        _ => None,
    }
}

pub fn hidden(link: &v1::Link) -> Option<String> {
    let v1::Link {
        name,
        hidden_mirrors,
        ..
    } = link;
    (*hidden_mirrors > 0)
        .then(|| format!("link {name} has {hidden_mirrors} more mirror(s) that you may not list"))
}

/// The records that a failover loses. `None` if all mirrors are promoted, and from a node before 0.1.9.
pub fn lost(link: &v1::Link) -> Option<String> {
    let verdict = link.verdict.as_ref()?;
    Some(link_view::lost(verdict.lag?, verdict.lag_age_ms))
}

pub fn describe_failover(link: &v1::Link) -> String {
    describe_for(link, Some(v1::SwitchStep::Failover))
}

fn not_followed(link: &v1::Link) -> String {
    lines(
        link.not_followed
            .iter()
            .map(|what| format!("not followed: {what}")),
    )
}

fn following(link: &v1::Link) -> Option<String> {
    let parts = link_view::followed_parts(link.following.as_ref()?).join(", ");
    let synced = link
        .following_age_ms
        .map_or("not synced yet".to_owned(), |ms| {
            format!("synced {} ago", age(ms))
        });
    Some(format!("follows {parts}: {synced}"))
}

fn promoted_offsets(mirror: &v1::Mirror) -> Option<String> {
    let offsets = mirror.promoted_offsets.iter().enumerate();
    let offsets = offsets.map(|(partition, offset)| format!("{partition}:{offset}"));
    (!mirror.promoted_offsets.is_empty()).then(|| {
        format!(
            "{}: promoted at partition:offset {}",
            mirror.topic,
            output::joined(offsets, " ")
        )
    })
}

pub fn describe(link: &v1::Link) -> String {
    describe_for(link, None)
}

fn describe_for(link: &v1::Link, step: Option<v1::SwitchStep>) -> String {
    let offsets = link
        .checkpoint_age_ms
        .map_or("no group offsets yet".to_owned(), |ms| {
            format!("group offsets from {} ago", age(ms))
        });
    let title = format!(
        "link {} from {}: {offsets}",
        link.name,
        link_view::source(link)
    );
    let is_live = |mirror: &v1::Mirror| mirror.state() != v1::MirrorState::Promoted;
    let mirrors = table! {
        for mirror in &link.mirrors,
        "TOPIC" => mirror.topic,
        "STATE" => link_view::state_name(mirror.state()),
        "PARTITIONS" => mirror.partitions,
        "LAG" => mirror.lag.map_or_else(|| or_dash(mirror.lag_records), |lag| lag.to_string()),
        "BEHIND" => or_dash(is_live(mirror).then(|| age(mirror.lag_ms))),
    };
    let notes = link.mirrors.iter().flat_map(|mirror| {
        let skipped = (mirror.skipped_records > 0).then(|| {
            format!(
                "{}: {} offset(s) were skipped, since the source had deleted them or has them in format 0 or 1",
                mirror.topic, mirror.skipped_records
            )
        });
        [skipped, promoted_offsets(mirror)]
    });
    let skipped = btree::map(&link.skipped)
        .into_iter()
        .filter(|(topic, _)| !topic.starts_with("__"));
    let skipped = skipped.map(|(topic, why)| format!("{topic} is skipped: {why}"));
    let excluded = (!link.excluded_topics.is_empty())
        .then(|| format!("excludes {}", link.excluded_topics.join(", ")));
    lines([title])
        + &mirrors
        + &lines(hidden(link))
        + &lines(lost(link).map(|records| format!("a failover loses {records}")))
        + &lines(following(link))
        + &not_followed(link)
        + &lines(excluded)
        + &lines(notes.flatten().chain(skipped))
        + &findings(link, step)
        + &problems(link)
}

fn findings(link: &v1::Link, step: Option<v1::SwitchStep>) -> String {
    // Other lines have these.
    let is_told = |one: &v1::SwitchFinding| match one.subject() {
        v1::SwitchSubject::Right => one.code == Code::NotFollowed.name(),
        _ if one.code == Code::Lag.name() => lost(link).is_some(),
        _ => one.code == Code::DeletedHere.name() && link.skipped.contains_key(&one.name),
    };
    let mut found = link.verdict.clone().unwrap_or_default();
    found.findings.retain(|one| !is_told(one));
    verdict::describe(Some(&found), step)
}

/// The problems of the mirrors that the verdict omits. A node of 0.1.6 gives no verdict.
fn problems(link: &v1::Link) -> String {
    let findings = link.verdict.iter().flat_map(|verdict| &verdict.findings);
    let named = btree::set(findings.flat_map(|one| &one.topics));
    let omits = link.verdict.as_ref().is_none_or(|one| one.omitted > 0);
    let omitted = link
        .mirrors
        .iter()
        .filter(|mirror| omits && !named.contains(&mirror.topic));
    let notes = omitted.flat_map(|mirror| {
        let topic = &mirror.topic;
        [
            (!mirror.problem.is_empty()).then(|| format!("{topic}: {}", mirror.problem)),
            mirror.suspect.then(|| {
                format!("{topic}: it may differ from the source; run `imprint mirror verify`")
            }),
            pending(mirror).map(|line| format!("{line}; see `imprint mirror accept`")),
        ]
    });
    let of_link = link.problems.iter().filter(|_| link.verdict.is_none());
    lines(notes.flatten().chain(of_link.cloned()))
}
