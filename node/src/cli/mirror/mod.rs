//! `imprint mirror`: links that copy topics from another cluster.

mod access;
mod fail_back;
mod follow;
mod follow_group;
mod link;
mod move_group;
mod status;
mod switch;
mod verdict;

pub(super) use verdict::warn_before_deletion;

use super::confirm::Confirmation;
use super::plan::outdated;
use super::{context::Context, exit::CliError, output};
use clap::{Args, Subcommand};
use imprint_client::v1;
use imprint_node_state::controller::mirrors::matches_any;
use serde_json::json;

/// What to do with a link or its mirrors.
#[derive(Debug, Subcommand)]
pub enum MirrorCommand {
    /// Create a link, which copies topics and group offsets from another cluster. They are read-only until promoted
    #[command(
        after_help = "  imprint mirror create old --kafka kafka1:9092 --topics '*' --dry-run"
    )]
    Create(link::CreateArgs),
    /// Show the state and lag of links and their mirrors
    #[command(alias = "list")]
    Status {
        /// Link [default: all]
        name: Option<String>,
    },
    /// Copy more topics through a link
    Add {
        /// Link
        name: String,
        /// Names, in which * stands for any text. A full name also brings back a mirror that was deleted here
        #[arg(required = true, value_name = "PATTERN", value_delimiter = ',')]
        topics: Vec<String>,
    },
    /// Change a link's rate, what it follows or excludes, or the address of its source
    Update(link::UpdateArgs),
    /// Compare mirrors with their source, record by record; exit status 5 if they differ
    Verify {
        #[command(flatten)]
        mirrors: Selection,
        /// Compare only about this much at the end of each partition, unless the mirror is suspect
        #[arg(long, value_name = "SIZE", value_parser = switch::size)]
        last: Option<u64>,
    },
    /// Copy the final offsets of consumer groups that are stopped on both sides
    MoveGroup(move_group::MoveGroupArgs),
    /// Give groups that were used here, as in a drill, the source's positions again, and go on copying those
    FollowGroup(follow_group::FollowGroupArgs),
    /// Make mirrors writable, once they equal a source that is no longer written; exit status 5 if they differ
    Promote(switch::PromoteArgs),
    /// Make mirrors writable without asking the source. What they have not copied is lost
    #[command(alias = "fail-over")]
    Failover(switch::FailoverArgs),
    /// After a failover, bring the old main site's records to the standby, and fill that site anew
    #[command(subcommand, alias = "failback")]
    FailBack(fail_back::FailBackCommand),
    /// Let halted or sealing mirrors go on
    Resume {
        #[command(flatten)]
        mirrors: Selection,
        /// Where the source has deleted records that were not copied, or has them in format 0 or 1, delete the older ones here and go on
        #[arg(long)]
        skip: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Apply the source's changes of settings that could delete records
    Accept {
        #[command(flatten)]
        mirrors: Selection,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Delete a link whose topics are all promoted or deleted
    Delete {
        /// Link
        name: String,
        /// Also after a failover or late writes at the source, although a fail-back can then no longer find the records that were not copied
        #[arg(long)]
        abandon_lag: bool,
    },
    /// Copy the source's rights and users, through a file that you can review
    #[command(subcommand)]
    Access(access::AccessCommand),
}

#[derive(Debug, Clone, Args)]
pub struct Selection {
    /// Mirrors, in whose names * stands for any text [default: all]
    #[arg(value_name = "TOPIC", value_delimiter = ',')]
    topics: Vec<String>,
    /// Only the mirrors of this link
    #[arg(long)]
    link: Option<String>,
}

impl Selection {
    fn to_wire(&self) -> Option<v1::MirrorSelection> {
        Some(v1::MirrorSelection {
            link: self.link.clone().unwrap_or_default(),
            topics: self.topics.clone(),
            ..Default::default()
        })
    }

    /// A promotion or failover cannot be undone, so it never selects all mirrors by default.
    fn check_given(&self) -> Result<(), CliError> {
        match self.topics.is_empty() && self.link.is_none() {
            true => Err(CliError::Usage(
                "name the topics, such as '*', or their link with --link".to_owned(),
            )),
            false => Ok(()),
        }
    }

    /// Only the mirrors with these topic ids, which a node before 0.1.9 does not tell.
    fn only(&self, topic_ids: Vec<u64>) -> Option<v1::MirrorSelection> {
        Some(v1::MirrorSelection {
            only: (!topic_ids.contains(&0)).then_some(v1::MirrorIds { topic_ids }),
            ..self.to_wire()?
        })
    }

    /// The selected mirrors for which `describe` has a line, by topic id.
    fn described(
        &self,
        links: &[v1::Link],
        describe: fn(&v1::Mirror) -> Option<String>,
    ) -> Vec<(u64, String)> {
        let mirrors = links.iter().flat_map(|link| &link.mirrors);
        let named =
            mirrors.filter(|one| self.topics.is_empty() || matches_any(&self.topics, &one.topic));
        Vec::from_iter(named.filter_map(|one| Some((one.topic_id, describe(one)?))))
    }

    /// Only prints what [`Selection::agreed`] would ask about.
    async fn preview(
        &self,
        context: &Context,
        describe: fn(&v1::Mirror) -> Option<String>,
    ) -> Result<(), CliError> {
        let request = v1::ListLinksRequest {
            name: self.link.clone().unwrap_or_default(),
        };
        let links = context.client.mirrors().list_links(request).await?.links;
        let shown = self
            .described(&links, describe)
            .into_iter()
            .map(|(_, line)| line);
        let shown = Vec::from_iter(shown.chain(links.iter().filter_map(status::hidden)));
        let value = serde_json::json!({ "dry_run": true, "mirrors": shown });
        output::document(context.format, &value, || {
            lines(shown) + "nothing was changed\n"
        })
    }

    /// Shows the mirrors for which `describe` has a line, and asks about them. Returns the selection that was agreed to.
    async fn agreed(
        &self,
        context: &Context,
        (question, yes): (&str, bool),
        describe: fn(&v1::Mirror) -> Option<String>,
    ) -> Result<Option<v1::MirrorSelection>, CliError> {
        let client = context.client.mirrors();
        let request = v1::ListLinksRequest {
            name: self.link.clone().unwrap_or_default(),
        };
        let plan = |links: &[v1::Link]| self.described(links, describe);
        let links = client.list_links(request.clone()).await?.links;
        let shown = plan(&links);
        shown.iter().for_each(|(_, line)| output::say(line));
        if yes {
            return Ok(self.to_wire());
        }
        for hidden in links.iter().filter_map(status::hidden) {
            output::say(&format!("{hidden}, which only --yes includes"));
        }
        if !shown.is_empty() {
            context.confirm(question, false)?;
            if plan(&client.list_links(request).await?.links) != shown {
                return Err(outdated("the mirrors have changed"));
            }
        }
        Ok(self.only(shown.iter().map(|(id, _)| *id).collect()))
    }
}

pub async fn run(context: &Context, command: MirrorCommand) -> Result<(), CliError> {
    let client = context.client.mirrors();
    match command {
        MirrorCommand::Create(args) => link::create(context, args).await,
        MirrorCommand::Status { name } => status::show(context, name.unwrap_or_default()).await,
        MirrorCommand::Add { name, topics } => {
            link::update(
                context,
                v1::UpdateLinkRequest {
                    name,
                    add_topics: link::trimmed(topics),
                    ..Default::default()
                },
            )
            .await
        }
        MirrorCommand::Update(args) => link::update(context, args.into_request()?).await,
        MirrorCommand::Verify { mirrors, last } => {
            switch::verify(context, &mirrors, last.unwrap_or(0)).await
        }
        MirrorCommand::MoveGroup(args) => move_group::run(context, args).await,
        MirrorCommand::FollowGroup(args) => follow_group::run(context, args).await,
        MirrorCommand::Promote(args) => switch::promote(context, args).await,
        MirrorCommand::Failover(args) => switch::fail_over(context, args).await,
        MirrorCommand::FailBack(command) => fail_back::run(context, command).await,
        MirrorCommand::Resume {
            mirrors,
            confirmation,
            ..
        } if confirmation.dry_run => mirrors.preview(context, status::stopped).await,
        MirrorCommand::Accept {
            mirrors,
            confirmation,
        } if confirmation.dry_run => mirrors.preview(context, status::pending).await,
        MirrorCommand::Resume {
            mirrors,
            skip,
            confirmation,
        } => {
            let question = (
                "Delete the records here that lie before a gap?",
                confirmation.yes,
            );
            let mirrors = match skip {
                true => mirrors.agreed(context, question, status::stopped).await?,
                false => mirrors.to_wire(),
            };
            let resumed = client
                .resume(v1::ResumeMirrorsRequest { mirrors, skip })
                .await?;
            print_changed(
                context,
                "resumed",
                &resumed.topics,
                "no mirror is halted or sealing",
            )
        }
        MirrorCommand::Accept {
            mirrors,
            confirmation,
        } => {
            let question = (
                "Apply these settings? They can delete records.",
                confirmation.yes,
            );
            let mirrors = mirrors.agreed(context, question, status::pending).await?;
            let accepted = client
                .accept_settings(v1::AcceptMirrorSettingsRequest { mirrors })
                .await?;
            print_changed(
                context,
                "accepted the settings of",
                &accepted.topics,
                "no setting waits",
            )
        }
        MirrorCommand::Delete { name, abandon_lag } => {
            client
                .delete_link(v1::DeleteLinkRequest {
                    name: name.clone(),
                    abandon_lag,
                })
                .await?;
            output::document(context.format, &json!({ "deleted": name }), || {
                format!("deleted link {name}\n")
            })
        }
        MirrorCommand::Access(command) => access::run(context, command).await,
    }
}

fn print_changed(
    context: &Context,
    verb: &str,
    topics: &[String],
    none: &str,
) -> Result<(), CliError> {
    output::document(
        context.format,
        &json!({ "topics": topics }),
        || match topics {
            [] => format!("{none}\n"),
            _ => lines(topics.iter().map(|topic| format!("{verb} {topic}"))),
        },
    )
}

/// Escapes and joins lines. They may hold a source's text, which must not begin a line of its own.
fn lines(lines: impl IntoIterator<Item = String>) -> String {
    lines
        .into_iter()
        .map(|line| imprint_node_base::support::escape::line(&line) + "\n")
        .collect()
}
