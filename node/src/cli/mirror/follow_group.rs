//! `imprint mirror follow-group`.

use super::{lines, outdated, switch::WaitReporter};
use crate::cli::{context::Context, exit::CliError, output};
use clap::Args;
use imprint_client::v1;
use serde_json::json;

#[derive(Debug, Args)]
pub struct FollowGroupArgs {
    /// Groups or queues of the source, in whose names * stands for any text. One that was moved must be named in full
    #[arg(required = true, value_name = "GROUP")]
    groups: Vec<String>,
    /// Link [default: the only one]
    #[arg(long)]
    link: Option<String>,
    /// Show the groups without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

pub async fn run(context: &Context, args: FollowGroupArgs) -> Result<(), CliError> {
    let mirrors = context.client.mirrors();
    let request = |dry_run, only: &[String]| v1::FollowGroupsRequest {
        link: args.link.clone().unwrap_or_default(),
        groups: args.groups.clone(),
        dry_run,
        only: only.to_vec(),
    };
    let groups = mirrors.follow_groups(request(true, &[])).await?.groups;
    if !args.dry_run && !groups.is_empty() {
        let names = output::joined(groups.iter().map(|group| format!("{group:?}")), ", ");
        let question = format!("Replace the positions of {names} here with the source's?");
        context.confirm(&question, args.yes)?;
        if !args.yes && mirrors.follow_groups(request(true, &[])).await?.groups != groups {
            return Err(outdated("the groups that were used here have changed"));
        }
        let mut waiting = WaitReporter::new(context);
        loop {
            match mirrors.follow_groups(request(false, &groups)).await? {
                followed if followed.done => break,
                followed => waiting.report(&followed.waiting_for, None)?,
            }
        }
    }
    let value = json!({ "followed": !args.dry_run, "groups": groups });
    output::document(context.format, &value, || {
        let verb = if args.dry_run {
            "would follow"
        } else {
            "following"
        };
        match &groups[..] {
            [] => "each matching group is followed already, or was moved\n".to_owned(),
            _ => lines(groups.iter().map(|group| format!("{verb} {group}"))),
        }
    })
}
