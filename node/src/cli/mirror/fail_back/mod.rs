//! `imprint mirror fail-back`: the way back to the old main site after a failover.
//!
//! `save` writes what the old cluster alone has into a `directory`, `append` brings that to the standby, and `copy` fills the emptied old
//! site from there. Each checks that the step before it has finished, and can be repeated. None deletes a record.

mod append;
mod directory;
mod keys;
mod line;
mod read;
mod records;
mod save;
mod schemas;

use super::{
    Selection,
    link::{self, SourceArgs},
    switch,
};
use crate::cli::{context::Context, exit::CliError, output, units};
use clap::{Args, Subcommand};
use directory::{Directory, Stage, is_same_cluster};
use imprint_client::v1;
use imprint_node_base::support::suggest::suggest;
use imprint_node_state::controller::mirrors::matches;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub enum FailBackCommand {
    /// At the standby: save the old cluster's lag and a backup of it, and delete the link
    #[command(
        after_help = "Start the old cluster with storage.pause_cleanup=true, where no application reaches it."
    )]
    Save(save::SaveArgs),
    /// At the standby: add the saved schemas, topics, partitions and records that it lacks
    Append(append::AppendArgs),
    /// At the emptied old site: create a link that follows all of the standby, and verify the copy
    Copy(CopyArgs),
}

#[derive(Debug, Args)]
pub struct CopyArgs {
    /// The directory of `save`
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    standby: SourceArgs,
    /// Name of the new link
    #[arg(long, default_value = "back")]
    link: String,
    /// Most bytes per second that each node fetches, such as 50MiB [default: unlimited]
    #[arg(long, value_name = "SIZE", value_parser = units::bytes)]
    rate: Option<u64>,
    /// Replicas of each partition [default: 3, or the number of nodes if fewer]
    #[arg(long, short = 'r', value_name = "N")]
    replication: Option<u32>,
    /// Upload the mirrors that are not compacted to the cluster's bucket
    #[arg(long)]
    tiered: bool,
}

fn is_named(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| matches(pattern, name))
}

pub async fn run(context: &Context, command: FailBackCommand) -> Result<(), CliError> {
    // Each part of a step prints a document.
    let context = &Context {
        format: context.streaming_format()?,
        ..context.clone()
    };
    match command {
        FailBackCommand::Save(args) => Box::pin(save::run(context, args)).await,
        FailBackCommand::Append(args) => Box::pin(append::run(context, args)).await,
        FailBackCommand::Copy(args) => copy(context, args).await,
    }
}

async fn copy(context: &Context, args: CopyArgs) -> Result<(), CliError> {
    let source = args
        .standby
        .into_wire()
        .ok_or_else(|| CliError::Usage("name the standby with --imprint or --source".to_owned()))?;
    let directory = Directory::open(&args.directory)?;
    directory.check_stage(Stage::Appended)?;
    let (plan, own) = (&directory.plan, context.admin().status().await?.cluster_id);
    if is_same_cluster(&own, &plan.standby_id) {
        return Err(CliError::Unusable(
            "this is the standby; name the old site with --server or --context".to_owned(),
        ));
    }
    if is_same_cluster(&own, &plan.old_id) {
        return Err(CliError::Unusable(
            "the old cluster still has its data, whose groups, users and schemas would win over the standby's: \
             stop it, move its data directories aside, and start it empty"
                .to_owned(),
        ));
    }
    let mirrors = context.client.mirrors();
    let links = mirrors
        .list_links(v1::ListLinksRequest::default())
        .await?
        .links;
    let has_begun = links.iter().any(|link| {
        link.name == args.link
            && is_same_cluster(&link.source_cluster_id, &plan.standby_id)
            && link
                .mirrors
                .iter()
                .all(|mirror| mirror.state() != v1::MirrorState::Promoted)
    });
    if !has_begun && context.admin().status().await?.topics > 0 {
        return Err(CliError::Unusable(
            "this cluster has topics, so it is not the emptied old site, or the switch is over"
                .to_owned(),
        ));
    }
    let request = |dry_run| v1::CreateLinkRequest {
        name: args.link.clone(),
        source: Some(source.clone()),
        topics: vec!["*".to_owned()],
        bytes_per_second: args.rate.unwrap_or(0),
        replication: args.replication.unwrap_or(0),
        tiered: args.tiered,
        dry_run,
        following: Some(v1::LinkFollowing {
            schemas: true,
            users: true,
            queues: true,
            all_resources: true,
            ..Default::default()
        }),
        ..Default::default()
    };
    let found = mirrors.create_link(request(true)).await?;
    directory.check_standby(&found.source_cluster_id)?;
    directory.warn_of_unreadable();
    link::send(context, request(false)).await?;
    let link = args.link;
    let all = Selection {
        topics: Vec::new(),
        link: Some(link.clone()),
    };
    switch::verify(context, &all, 0).await?;
    output::say(&format!(
        "next: stop the applications, and run `{}`",
        suggest("mirror promote")
            .flag("--link", link)
            .switch("--delete-link")
    ));
    Ok(())
}
