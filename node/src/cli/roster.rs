//! `imprint member list`, `add` and `remove`.

use super::context::Context;
use super::exit::CliError;
use super::moves::{self, LongArgs, Waiter};
use super::output::{self, table, yes_no};
use super::plan::check_unchanged;
use clap::Subcommand;
use imprint_client::v1;
use imprint_node_base::support::suggest::quote;
use serde_json::json;

#[derive(Debug, Subcommand)]
pub enum RosterCommand {
    /// List the members, and what those that are joining or leaving wait for
    List,
    /// Allow a node to join; then start it on an empty data directory, with any members as its seeds
    Add {
        /// Node ID
        node: u64,
        /// The node's advertised peer address, as HOST:PORT
        peer_address: String,
        #[command(flatten)]
        long: LongArgs,
    },
    /// Move a node's replicas away, then remove it; the node may be down
    Remove {
        /// Node ID
        node: u64,
        /// Cancel a removal in progress
        #[arg(long)]
        cancel: bool,
        /// Skip the confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        #[command(flatten)]
        long: LongArgs,
    },
}

pub async fn run(context: &Context, command: RosterCommand) -> Result<(), CliError> {
    match command {
        RosterCommand::List => list(context).await,
        RosterCommand::Add {
            node,
            peer_address,
            long,
        } => add(context, node, &peer_address, long).await,
        RosterCommand::Remove {
            node,
            cancel: true,
            long,
            ..
        } => {
            let status = context
                .admin()
                .cancel_member_removal(node, long.dry_run)
                .await?;
            moves::finish(context, status, long).await
        }
        RosterCommand::Remove {
            node, yes, long, ..
        } => remove(context, node, yes, long).await,
    }
}

async fn list(context: &Context) -> Result<(), CliError> {
    let members = context.admin().list_members().await?;
    let values = members.iter().map(|member| {
        json!({
            "node_id": member.node_id,
            "state": member.state,
            "alive": member.alive,
            "controller_voter": member.controller_voter,
            "replicas": member.replicas,
            "peer_address": member.peer_address,
            "waiting_for": (!member.waiting_for.is_empty()).then_some(&member.waiting_for),
        })
    });
    let text = table! {
        for member in &members,
        "NODE" => member.node_id,
        "STATE" => member.state,
        "ALIVE" => yes_no(member.alive),
        "CONTROLLER VOTER" => yes_no(member.controller_voter),
        "REPLICAS" => member.replicas,
        "PEER ADDRESS" => member.peer_address,
        "WAITING FOR" => member.waiting_for,
    };
    output::document(context.format, &values.collect(), || text)
}

async fn add(context: &Context, node: u64, address: &str, long: LongArgs) -> Result<(), CliError> {
    let seeds = context
        .admin()
        .add_member(node, address, long.dry_run)
        .await?
        .seeds;
    let mut text = format!(
        "node {node} may join: start it on an empty data directory with --node-id {node} --seeds {}",
        quote(&seeds.join(","))
    );
    if long.dry_run {
        text = format!("node {node} would be added at {address}");
    } else if long.wait {
        output::say(&text);
        let is_joining = |member: &v1::ClusterMember| member.state == "joining" || !member.alive;
        if wait_while(context, Waiter::new(context), node, is_joining)
            .await?
            .is_none()
        {
            return Err(moves::cancelled(&format!("the addition of node {node}")));
        }
        text = format!("node {node} has joined; `imprint cluster rebalance` gives it replicas");
    }
    let value = json!({ "node_id": node, "peer_address": address, "seeds": seeds, "dry_run": long.dry_run });
    output::document(context.format, &value, || text + "\n")
}

async fn remove(context: &Context, node: u64, yes: bool, long: LongArgs) -> Result<(), CliError> {
    let mut status = context.admin().remove_member(node, true).await?;
    let mut outcome = "would be removed";
    if !long.dry_run {
        let count = status.moves.len();
        context.confirm(
            &format!(
                "Move {count} replica(s) away and remove node {node}? Its data directory can never rejoin."
            ),
            yes,
        )?;
        if !yes {
            let now = context.admin().remove_member(node, true).await?;
            let shown = status.moves.iter().map(|it| (&it.topic, it.partition));
            let same = shown.eq(now.moves.iter().map(|it| (&it.topic, it.partition)));
            check_unchanged(same, "the node's replicas have changed")?;
        }
        status = context.admin().remove_member(node, false).await?;
        outcome = "is leaving: follow with `imprint member list`";
    }
    if long.wait {
        let mut waiter = Waiter::new(context);
        waiter.moves(&mut status).await?;
        if wait_while(context, waiter, node, |member| member.state == "leaving")
            .await?
            .is_some()
        {
            return Err(moves::cancelled(&format!("the removal of node {node}")));
        }
        outcome = "is removed";
    }
    let mut value = moves::value(&status);
    value["node_id"] = node.into();
    value["dry_run"] = long.dry_run.into();
    output::document(context.format, &value, || {
        format!("{}node {node} {outcome}\n", moves::table(&status))
    })
}

/// Returns the member once it is no longer `pending`, or `None` once it is gone.
async fn wait_while(
    context: &Context,
    mut waiter: Waiter<'_>,
    node: u64,
    pending: fn(&v1::ClusterMember) -> bool,
) -> Result<Option<v1::ClusterMember>, CliError> {
    loop {
        let Some(members) = waiter
            .tolerate(context.admin().list_members().await)
            .await?
        else {
            continue;
        };
        let note = match members.into_iter().find(|member| member.node_id == node) {
            Some(member) if pending(&member) && member.waiting_for.is_empty() => {
                format!("node {node}: waiting for it to answer")
            }
            Some(member) if pending(&member) => {
                format!("node {node}: waiting for {}", member.waiting_for)
            }
            settled => return Ok(settled),
        };
        waiter.progress.note(&note);
        waiter.pause(&note).await?;
    }
}
