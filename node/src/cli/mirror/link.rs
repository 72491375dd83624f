//! `imprint mirror create`, `add` and `update`.

use super::{follow::FollowArgs, lines};
use crate::cli::{
    context::Context,
    exit::CliError,
    output::{self, or_dash, table},
    time::{TimeSpec, now_micros},
    units,
};
use clap::Args;
use imprint_client::v1::{self, link_source::Kind};
use imprint_node_base::support::btree;
use imprint_node_state::retention::format::size;
use serde_json::json;
use std::collections::BTreeMap;

#[derive(Debug, Args)]
pub struct SourceArgs {
    /// Brokers of a Kafka cluster without TLS and logins
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        group = "from",
        alias = "bootstrap-server"
    )]
    kafka: Option<String>,
    /// Nodes of an Imprint cluster without TLS and logins
    #[arg(long, value_name = "HOST:PORT,...", group = "from")]
    imprint: Option<String>,
    /// A source with TLS or a login, described by NAME.toml in each node's mirror.sources_dir
    #[arg(long, value_name = "NAME", group = "from")]
    source: Option<String>,
    /// Accept a source with a login although this cluster requires none
    #[arg(long, requires = "source")]
    allow_open: bool,
}

impl SourceArgs {
    pub(super) fn into_wire(self) -> Option<v1::LinkSource> {
        let kind = self
            .kafka
            .map(Kind::Kafka)
            .or(self.imprint.map(Kind::Imprint))
            .or(self.source.map(Kind::File))?;
        Some(v1::LinkSource {
            kind: Some(kind),
            allow_open: self.allow_open,
        })
    }
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name of the link
    name: String,
    #[command(flatten)]
    source: SourceArgs,
    /// Topic names, in which * stands for any text. Topics that the source gets later are copied too
    #[arg(
        long,
        required = true,
        value_name = "PATTERN,...",
        value_delimiter = ',',
        alias = "topic"
    )]
    topics: Vec<String>,
    /// Leave out the records before this time, such as -7d or 2026-01-31T12:00:00Z, except in compacted topics and those that come once the link has caught up
    #[arg(long = "from", value_name = "TIME", value_parser = TimeSpec::parse, allow_hyphen_values = true)]
    from_time: Option<TimeSpec>,
    /// Topics whose start follows the source's at once [default: *-repartition]
    #[arg(long, value_name = "PATTERN,...", value_delimiter = ',')]
    follow_trims: Vec<String>,
    /// Most bytes per second that each node fetches, such as 50MiB [default: unlimited]
    #[arg(long, value_name = "SIZE", value_parser = units::bytes)]
    rate: Option<u64>,
    /// Replicas of each partition [default: 3, or the number of nodes if fewer]
    #[arg(long, short = 'r', value_name = "N")]
    replication: Option<u32>,
    /// Upload the mirrors that are not compacted to the cluster's bucket
    #[arg(long)]
    tiered: bool,
    #[command(flatten)]
    follow: FollowArgs,
    /// Report what would be copied without changing anything; exit status 1 if something would stop the move
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub struct UpdateArgs {
    /// Link
    name: String,
    #[command(flatten)]
    source: SourceArgs,
    /// Most bytes per second that each node fetches; 0 is unlimited
    #[arg(long, value_name = "SIZE", value_parser = units::bytes)]
    rate: Option<u64>,
    /// Do not copy topics of these names, so that this cluster may have its own; * stands for any text. `mirror add` with the same pattern ends that
    #[arg(long, value_name = "PATTERN,...", value_delimiter = ',')]
    exclude: Vec<String>,
    #[command(flatten)]
    follow: FollowArgs,
}

impl UpdateArgs {
    pub fn into_request(self) -> Result<v1::UpdateLinkRequest, CliError> {
        let exclude_topics = trimmed(self.exclude);
        match (self.source.into_wire(), self.rate, self.follow.into_wire()?) {
            (None, None, None) if exclude_topics.is_empty() => Err(CliError::Usage(
                "give --rate, --follow, --exclude, --kafka, --imprint or --source".to_owned(),
            )),
            (source, bytes_per_second, following) => Ok(v1::UpdateLinkRequest {
                name: self.name,
                add_topics: Vec::new(),
                source,
                bytes_per_second,
                following,
                exclude_topics,
            }),
        }
    }
}

pub fn trimmed(patterns: Vec<String>) -> Vec<String> {
    patterns
        .iter()
        .map(|pattern| pattern.trim().to_owned())
        .filter(|pattern| !pattern.is_empty())
        .collect()
}

pub async fn update(context: &Context, request: v1::UpdateLinkRequest) -> Result<(), CliError> {
    let name = request.name.clone();
    context.client.mirrors().update_link(request).await?;
    output::document(context.format, &json!({ "updated": name }), || {
        format!("updated link {name}\n")
    })
}

pub async fn create(context: &Context, args: CreateArgs) -> Result<(), CliError> {
    let source = args.source.into_wire().ok_or_else(|| {
        CliError::Usage("name the source with --kafka, --imprint or --source".to_owned())
    })?;
    let request = v1::CreateLinkRequest {
        name: args.name,
        source: Some(source),
        topics: trimmed(args.topics),
        follow_trims: trimmed(args.follow_trims),
        bytes_per_second: args.rate.unwrap_or(0),
        from_timestamp_ms: args
            .from_time
            .map_or(0, |time| time.resolve(now_micros()) / 1000),
        replication: args.replication.unwrap_or(0),
        tiered: args.tiered,
        dry_run: args.dry_run,
        following: args.follow.into_wire()?,
    };
    send(context, request).await
}

/// Creates the link, and prints its plan.
pub(super) async fn send(
    context: &Context,
    request: v1::CreateLinkRequest,
) -> Result<(), CliError> {
    let (name, dry_run, tiered) = (request.name.clone(), request.dry_run, request.tiered);
    let looks_like_regex = request.topics.iter().any(|pattern| pattern.contains(".*"));
    let plan = context.client.mirrors().create_link(request).await?;
    let skipped = btree::map(&plan.skipped);
    let topics = plan.topics.iter().map(|topic| {
        json!({ "name": topic.name, "partitions": topic.partitions, "offsets": topic.offsets, "bytes": topic.bytes, "peak_bytes": topic.peak_bytes, "notes": topic.notes })
    });
    let value = json!({
        "name": name,
        "created": !dry_run,
        "source_cluster_id": plan.source_cluster_id,
        "topics": Vec::from_iter(topics),
        "skipped": skipped,
        "missing_rights": plan.missing_rights,
        "obstacles": plan.obstacles,
        "access_notes": plan.access_notes,
        "unsampled_partitions": plan.unsampled_partitions,
        "needed_bytes": plan.needed_bytes,
        "peak_bytes": plan.peak_bytes,
        "free_bytes": plan.free_bytes,
    });
    output::document(context.format, &value, || {
        let topics = table! {
            for topic in &plan.topics,
            "TOPIC" => topic.name,
            "PARTITIONS" => topic.partitions,
            "OFFSETS" => topic.offsets,
            "SIZE" => or_dash(topic.bytes.map(size)),
            "PEAK" => or_dash(topic.peak_bytes.map(size)),
        };
        let mut noted = BTreeMap::<&str, Vec<&str>>::new();
        for topic in &plan.topics {
            topic
                .notes
                .iter()
                .for_each(|note| noted.entry(note).or_default().push(&topic.name));
        }
        let notes = noted.iter().map(|(note, topics)| match topics[..] {
            [first, _, _, _, ..] => format!("{first} and {} more: {note}", topics.len() - 1),
            _ => format!("{}: {note}", topics.join(", ")),
        });
        let skipped = skipped
            .iter()
            .map(|(topic, why)| format!("{topic} is skipped: {why}"));
        let rights = plan
            .missing_rights
            .iter()
            .map(|right| format!("the link's user lacks {right}"));
        let peak = match plan.peak_bytes > plan.needed_bytes {
            true => format!(", up to {} after the promotion", size(plan.peak_bytes)),
            false => String::new(),
        };
        let space = format!(
            "all replicas need {}{peak}, and the disks have {} free",
            size(plan.needed_bytes),
            size(plan.free_bytes)
        );
        let end = match dry_run {
            true => "dry run: nothing was changed".to_owned(),
            false => format!("link {name} is copying; `imprint mirror status` shows how far it is"),
        };
        let unsampled = (plan.unsampled_partitions > 0).then(|| {
            format!("{} partition(s) were not sampled, so the sizes may be too low; a dry run of fewer topics samples more", plan.unsampled_partitions)
        });
        let problems = rights
            .chain(plan.obstacles.iter().cloned())
            .chain(plan.access_notes.iter().cloned())
            .chain(unsampled);
        topics + &lines(notes.chain(skipped).chain(problems).chain([space, end]))
    })?;
    if plan.topics.is_empty() && plan.obstacles.is_empty() {
        let hint = if looks_like_regex {
            "; a pattern is no regular expression, so '.*' needs a dot"
        } else {
            ""
        };
        output::say(&format!(
            "warning: no topic of the source matches yet{hint}"
        ));
    }
    if plan.needed_bytes > plan.free_bytes && !tiered {
        output::say(
            "warning: the copy does not fit; add disks, choose fewer topics, or see --tiered",
        );
    }
    match plan.missing_rights.len() {
        0 if dry_run && !plan.obstacles.is_empty() => Err(CliError::Unusable(format!(
            "{} problem(s) would stop the move",
            plan.obstacles.len()
        ))),
        0 => Ok(()),
        count => Err(CliError::Unusable(format!(
            "the link's user lacks {count} right(s) at the source"
        ))),
    }
}
