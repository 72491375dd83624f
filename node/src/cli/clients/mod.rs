//! `imprint client` and `imprint top`.

mod table;
pub mod top;

use super::confirm::Confirmation;
use super::context::Context;
use super::exit::CliError;
use super::output::{self, say};
use super::units;
use clap::{Args, Subcommand, ValueEnum};
use imprint_client::v1::{self, ClientGrouping, ClientOrder};
use imprint_node_base::clients::{PROTOCOLS, json};
use serde_json::json;

#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// List the open connections of all nodes, with what each has done since it began
    List {
        #[command(flatten)]
        filter: FilterArgs,
        /// Show sums instead of single connections
        #[arg(long, value_name = "WHAT", value_enum, ignore_case = true)]
        by: Option<By>,
        /// Also count connections that ended in the last 15 minutes, such as those of failed logins
        #[arg(long)]
        ended: bool,
        /// Put the highest of this first
        #[arg(long, value_name = "COLUMN", value_enum, ignore_case = true, default_value_t = Sort::Bytes)]
        sort: Sort,
        /// Show only this many rows [default: as many as fit 3 MiB]
        #[arg(long, value_name = "N", value_parser = units::count::<1_000_000>)]
        limit: Option<u32>,
    },
    /// Close the connections that `client list` shows for the same filters; their clients may connect again
    Disconnect {
        #[command(flatten)]
        filter: FilterArgs,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

// The user is positional, since `--user` is the caller's own login.
#[derive(Debug, Args)]
pub struct FilterArgs {
    /// Only connections that have logged in as this user
    #[arg(value_name = "USER")]
    of_user: Option<String>,
    /// Only connections from this IP address, with or without a port
    #[arg(long, value_name = "ADDRESS")]
    address: Option<String>,
    /// Only connections with this Kafka client ID
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Only connections that have written or read this topic
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Only connections that have used this consumer group or queue
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Only connections of this protocol
    #[arg(long, value_name = "PROTOCOL", value_parser = PROTOCOLS, ignore_case = true)]
    protocol: Option<String>,
    /// Only connections to this node
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
}

impl From<FilterArgs> for v1::ClientFilter {
    fn from(args: FilterArgs) -> Self {
        Self {
            user: args.of_user,
            address: args.address,
            client_id: args.client_id,
            topic: args.topic,
            group: args.group,
            protocol: args.protocol.map(|name| name.to_ascii_lowercase()),
            node_id: args.node,
        }
    }
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum By {
    User,
    Address,
    Client,
    Topic,
}

impl From<By> for ClientGrouping {
    fn from(by: By) -> Self {
        match by {
            By::User => Self::User,
            By::Address => Self::Address,
            By::Client => Self::Client,
            By::Topic => Self::Topic,
        }
    }
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Sort {
    Bytes,
    In,
    Out,
    Requests,
    Errors,
    FailedLogins,
    Throttled,
    Connections,
    Opened,
    Age,
    Idle,
}

impl From<Sort> for ClientOrder {
    fn from(sort: Sort) -> Self {
        match sort {
            Sort::Bytes => Self::Unspecified,
            Sort::In => Self::BytesIn,
            Sort::Out => Self::BytesOut,
            Sort::Requests => Self::Requests,
            Sort::Errors => Self::Errors,
            Sort::FailedLogins => Self::FailedLogins,
            Sort::Throttled => Self::Throttled,
            Sort::Connections => Self::Connections,
            Sort::Opened => Self::Opened,
            Sort::Age => Self::Age,
            Sort::Idle => Self::Idle,
        }
    }
}

pub async fn run(context: &Context, command: ClientCommand) -> Result<(), CliError> {
    match command {
        ClientCommand::List {
            filter,
            by,
            ended,
            sort,
            limit,
        } => {
            let grouping = by.map_or(ClientGrouping::Unspecified, ClientGrouping::from);
            let request = v1::ListClientsRequest {
                filter: Some(filter.into()),
                group_by: grouping.into(),
                order: ClientOrder::from(sort).into(),
                limit: limit.unwrap_or(0),
                window_ms: 0,
                include_ended: ended,
            };
            let listing = context.admin().list_clients(request).await?;
            output::document(context.format, &json::listing(&listing), || {
                table::rows(&listing, grouping) + &table::total(&listing)
            })?;
            warn_of(&listing.unanswered);
            Ok(())
        }
        ClientCommand::Disconnect {
            filter,
            confirmation,
        } if confirmation.dry_run => {
            let list = ClientCommand::List {
                filter,
                by: None,
                ended: false,
                sort: Sort::Bytes,
                limit: None,
            };
            Box::pin(run(context, list)).await
        }
        ClientCommand::Disconnect {
            filter,
            confirmation,
        } => disconnect(context, filter.into(), confirmation.yes).await,
    }
}

fn warn_of<'a>(unanswered: impl IntoIterator<Item = &'a v1::UnansweredNode>) {
    for one in unanswered {
        say(&format!(
            "warning: node {} did not answer: {} (reason {})",
            one.node_id, one.message, one.reason
        ));
    }
}

async fn disconnect(
    context: &Context,
    filter: v1::ClientFilter,
    yes: bool,
) -> Result<(), CliError> {
    let node = filter.node_id.map(|node| node.to_string());
    let conditions = [
        ("user", &filter.user),
        ("address", &filter.address),
        ("client ID", &filter.client_id),
        ("topic", &filter.topic),
        ("group", &filter.group),
        ("protocol", &filter.protocol),
        ("node", &node),
    ];
    let given = conditions
        .into_iter()
        .filter_map(|(name, value)| Some(format!("{name} {:?}", value.as_ref()?)));
    let given = output::joined(given, " and ");
    if given.is_empty() {
        return Err(CliError::Usage(
            "say whose connections to close, as in `imprint client disconnect USER`; --user is your own login"
                .to_owned(),
        ));
    }
    context.confirm(&format!("Close all connections with {given}?"), yes)?;
    let done = context.admin().disconnect_clients(filter).await?;
    let closed = done.disconnected.unwrap_or_default();
    let value = json!({
        "disconnected": imprint_node_base::support::figure::to_json(closed),
        "closing": done.closing,
        "undecided": done.undecided,
        "unanswered": json::unanswered(&done.unanswered),
    });
    output::document(context.format, &value, || {
        format!("connections closed: {closed}\n")
    })?;
    warn_of(&done.unanswered);
    let problem = match (done.unanswered.len(), done.undecided, done.closing) {
        (0, 0, 0) => return Ok(()),
        (0, 0, closing) => format!("{closing} more connection(s) are cut, but have not closed yet"),
        (0, undecided, _) => format!(
            "{undecided} connection(s) that may match stay open, since they have used more topics, groups or users than a node remembers: close them by --address"
        ),
        (nodes, ..) => format!("the connections to {nodes} node(s) may still be open"),
    };
    Err(CliError::Incomplete(problem))
}
