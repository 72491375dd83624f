//! `imprint topic move`, `topic set-replication`, `cluster moves`, `cluster rebalance` and `cluster restore-replication`, and waiting for moves.

use super::args::PartitionArgs;
use super::context::Context;
use super::exit::CliError;
use super::output::{self, or_dash, table};
use super::progress::Progress;
use super::units;
use clap::{Args, Subcommand};
use imprint_client::{ClientError, v1};
use imprint_node_base::support::btree;
use imprint_node_state::retention::format;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const POLL_EVERY: Duration = Duration::from_millis(200);

// The flags of every long operation. A doc comment would replace the help of the commands that flatten this.
#[derive(Debug, Clone, Copy, Args)]
pub struct LongArgs {
    /// Show the plan without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Wait for completion, at most for --timeout if that is given. Interrupting the wait does not cancel the operation
    #[arg(long, conflicts_with = "dry_run")]
    pub wait: bool,
}

#[derive(Debug, Subcommand)]
pub enum ReplicaCommand {
    /// Move the replicas of partitions to other nodes
    Move {
        /// Topic
        name: String,
        #[command(flatten)]
        partitions: PartitionArgs,
        /// Node IDs, as many as the replication factor
        #[arg(long, required = true, value_name = "NODE,...", value_delimiter = ',')]
        to: Vec<u64>,
        #[command(flatten)]
        long: LongArgs,
    },
    /// Change the replication factor of a topic
    SetReplication {
        /// Topic
        name: String,
        /// Replication factor
        replication: u32,
        #[command(flatten)]
        long: LongArgs,
    },
}

#[derive(Debug, Clone, Args)]
pub struct MovesArgs {
    /// Wait until the listed moves are complete, at most for --timeout if that is given
    #[arg(long)]
    wait: bool,
    #[command(subcommand)]
    change: Option<MovesChange>,
}

#[derive(Debug, Clone, Subcommand)]
enum MovesChange {
    /// Return moving partitions to their original nodes; completed moves stay
    Cancel {
        /// Topic [default: all moves, and all removals of members]
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        topic: Option<String>,
        #[command(flatten)]
        partitions: PartitionArgs,
        #[command(flatten)]
        long: LongArgs,
    },
    /// Limit what each node sends to new replicas on top of new writes, also for moves in progress
    Throttle {
        /// Bytes per second, such as 100MiB; 0 means no limit
        #[arg(value_parser = units::bytes)]
        rate: u64,
    },
}

#[derive(Debug, Clone, Args)]
pub struct RebalanceArgs {
    /// The same as --dry-run
    #[arg(long, conflicts_with = "wait")]
    plan: bool,
    #[command(flatten)]
    long: LongArgs,
}

pub async fn run_topic(context: &Context, command: ReplicaCommand) -> Result<(), CliError> {
    let admin = context.admin();
    let (started, long) = match command {
        ReplicaCommand::Move {
            name,
            partitions,
            to,
            long,
        } => {
            let numbers = context.partitions(&name, &partitions).await?;
            let assign = |partition| v1::ReplicaAssignment {
                topic: name.clone(),
                partition,
                nodes: to.clone(),
            };
            let moves = numbers.into_iter().map(assign).collect();
            (admin.move_replicas(moves, long.dry_run).await, long)
        }
        ReplicaCommand::SetReplication {
            name,
            replication,
            long,
        } => {
            let started = admin.set_replication(&name, replication, long.dry_run);
            (started.await, long)
        }
    };
    finish(context, started?, long).await
}

pub async fn run_cluster(context: &Context, args: MovesArgs) -> Result<(), CliError> {
    let admin = context.admin();
    let mut status = match args.change {
        None => admin.list_moves().await?,
        Some(MovesChange::Throttle { rate }) => admin.set_move_throttle(rate).await?,
        Some(MovesChange::Cancel {
            topic,
            partitions,
            long,
        }) => {
            let status = admin
                .cancel_moves(
                    &topic.unwrap_or_default(),
                    partitions.numbers(),
                    long.dry_run,
                )
                .await?;
            return finish(context, status, long).await;
        }
    };
    if args.wait {
        Waiter::new(context).moves(&mut status).await?;
    }
    let throttle = match status.throttle_bytes_per_second {
        0 => "none".to_owned(),
        rate => format!("{}/s per node", format::size(rate)),
    };
    output::document(context.format, &value(&status), || {
        format!("{}throttle: {throttle}\n", table(&status))
    })
}

pub async fn rebalance(context: &Context, args: RebalanceArgs) -> Result<(), CliError> {
    let (admin, mut long) = (context.admin(), args.long);
    long.dry_run |= args.plan;
    if let Some(joining) = super::cluster::ready::joining(&admin).await? {
        output::say(&format!(
            "warning: {joining}; `imprint cluster wait-ready` waits until it can get replicas"
        ));
    }
    let plan = admin.plan_rebalance().await?;
    for line in &plan.skipped {
        output::say(&format!("skipped: {line}"));
    }
    let status = admin.apply_rebalance(plan, long.dry_run).await?;
    finish(context, status, long).await
}

pub async fn restore(context: &Context, long: LongArgs) -> Result<(), CliError> {
    let status = context.admin().restore_replication(long.dry_run).await?;
    finish(context, status, long).await
}

/// Prints the moves that a call has started or planned, after waiting for them if asked to.
pub async fn finish(
    context: &Context,
    mut status: v1::MovesStatus,
    long: LongArgs,
) -> Result<(), CliError> {
    let mut hint = "";
    if long.dry_run {
        hint = "dry run: nothing was changed\n";
    } else if long.wait {
        Waiter::new(context).moves(&mut status).await?;
        check_arrived(context, &status).await?;
    } else if !status.moves.is_empty() {
        hint = "started: follow with `imprint cluster moves --wait`\n";
    }
    let mut value = value(&status);
    value["dry_run"] = long.dry_run.into();
    output::document(context.format, &value, || table(&status) + hint)
}

/// A move also ends when somebody else cancels it.
async fn check_arrived(context: &Context, status: &v1::MovesStatus) -> Result<(), CliError> {
    for moves in status.moves.chunk_by(|a, b| a.topic == b.topic) {
        let topic = context.admin().get_topic(&moves[0].topic).await?;
        for one in moves {
            let partition = topic
                .partitions
                .get(one.partition as usize)
                .cloned()
                .unwrap_or_default();
            let has = |node: &u64| {
                partition
                    .replicas
                    .iter()
                    .any(|replica| replica.node_id == *node)
            };
            let shrinks = one.to_nodes.len() < one.from_nodes.len();
            if !one.to_nodes.iter().all(has)
                || (shrinks && topic.replication as usize > one.to_nodes.len())
            {
                return Err(cancelled(&format!(
                    "the move of {}/{}",
                    one.topic, one.partition
                )));
            }
        }
    }
    Ok(())
}

pub fn cancelled(what: &str) -> CliError {
    CliError::Io(std::io::Error::other(format!(
        "{what} was cancelled or changed by another request"
    )))
}

/// Polls a long operation, through failovers.
pub struct Waiter<'a> {
    context: &'a Context,
    began: Instant,
    pub progress: Progress,
}

impl<'a> Waiter<'a> {
    pub fn new(context: &'a Context) -> Self {
        Self {
            context,
            began: Instant::now(),
            progress: Progress::default(),
        }
    }

    /// Sleeps until the next poll, or fails with `pending` once the timeout has passed.
    pub async fn pause(&self, pending: &str) -> Result<(), CliError> {
        if self
            .context
            .timeout
            .is_some_and(|timeout| self.began.elapsed() >= timeout)
        {
            return Err(CliError::NotInTime(format!(
                "timed out, and the operation continues: {pending}"
            )));
        }
        tokio::time::sleep(POLL_EVERY).await;
        Ok(())
    }

    /// The reply; `None`, after a pause, if the cluster is unavailable for now.
    pub async fn tolerate<T>(
        &mut self,
        reply: Result<T, ClientError>,
    ) -> Result<Option<T>, CliError> {
        match reply {
            Err(error) if error.is_transient() => {
                self.progress.note(&format!("retrying: {error}"));
                self.pause(&error.to_string()).await.map(|()| None)
            }
            reply => Ok(Some(reply?)),
        }
    }

    /// Waits until none of these partitions is moving, and marks them as done.
    pub async fn moves(&mut self, status: &mut v1::MovesStatus) -> Result<(), CliError> {
        let key = |one: &v1::ReplicaMove| (one.topic.clone(), one.partition);
        let mut copied_before = None;
        loop {
            let reply = self.context.admin().list_moves().await;
            let Some(listed) = self.tolerate(reply).await? else {
                continue;
            };
            let mut listed = btree::map(listed.moves.into_iter().map(|one| (key(&one), one)));
            let (mut left, mut blocker) = (0, None);
            for one in &mut status.moves {
                let Some(now) = listed.remove(&key(one)) else {
                    (one.state, one.copied_bytes) = ("done".to_owned(), one.total_bytes);
                    one.blocked_by.clear();
                    continue;
                };
                left += 1;
                one.total_bytes = one.total_bytes.max(now.total_bytes);
                one.copied_bytes = one.copied_bytes.max(now.copied_bytes);
                if !now.blocked_by.is_empty() {
                    blocker.get_or_insert(format!(
                        "{}/{} is blocked: {}",
                        now.topic, now.partition, now.blocked_by
                    ));
                }
            }
            if left == 0 {
                return Ok(());
            }
            let copied: u64 = status.moves.iter().map(|one| one.copied_bytes).sum();
            let total: u64 = status.moves.iter().map(|one| one.total_bytes).sum();
            let rate = copied.saturating_sub(*copied_before.get_or_insert(copied)) as f64
                / self.began.elapsed().as_secs_f64();
            let mut pending = format!("{left} move(s) left");
            if rate >= 1.0 {
                let eta_us = total.saturating_sub(copied) as f64 / rate * 1e6;
                pending += &format!(
                    ", {}/s, ETA {}",
                    format::size(rate as u64),
                    format::duration(eta_us as u64)
                );
            }
            if let Some(blocker) = &blocker {
                self.progress.note(blocker);
            }
            self.progress.show(copied, total, &pending);
            self.pause(&blocker.unwrap_or(pending)).await?;
        }
    }
}

pub fn table(status: &v1::MovesStatus) -> String {
    if status.moves.is_empty() {
        return "no moves\n".to_owned();
    }
    let copied = |one: &v1::ReplicaMove| {
        let (copied, total) = (one.copied_bytes, one.total_bytes);
        format!("{} of {}", format::size(copied), format::size(total))
    };
    table! {
        for one in &status.moves,
        "PARTITION" => format!("{}/{}", one.topic, one.partition),
        "FROM" => output::joined(&one.from_nodes, ","),
        "TO" => output::joined(&one.to_nodes, ","),
        "STATE" => one.state,
        "COPIED" => or_dash((one.total_bytes > 0).then(|| copied(one))),
        "BLOCKED BY" => one.blocked_by,
    }
}

pub fn value(status: &v1::MovesStatus) -> Value {
    let moves = status.moves.iter().map(|one| {
        json!({
            "topic": one.topic,
            "partition": one.partition,
            "from_nodes": one.from_nodes,
            "to_nodes": one.to_nodes,
            "state": one.state,
            "blocked_by": (!one.blocked_by.is_empty()).then_some(&one.blocked_by),
            "copied_bytes": one.copied_bytes,
            "total_bytes": one.total_bytes,
        })
    });
    json!({ "moves": Vec::from_iter(moves), "throttle_bytes_per_second": status.throttle_bytes_per_second })
}
