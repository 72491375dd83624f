//! `imprint audit`: record a workload in a ledger, then check every replica against it.

mod history;
mod workload;

use super::context::{Context, interrupted};
use super::exit::{CliError, file_error};
use super::{output, units};
use crate::audit::{AuditError, audit};
use clap::{Args, Subcommand, value_parser};
use history::History;
use imprint_client::{Client, NewTopic};
use serde_json::{Value, json};
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use workload::{Workload, read_newest};

/// The pause before replicas that lag are read again.
const RETRY_AFTER: Duration = Duration::from_millis(250);

#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Create a topic and record appends and linearizable reads while you inject faults
    Run(RunArgs),
    /// Check every replica against a ledger; exit status 5 on a finding
    Verify(VerifyArgs),
}

#[derive(Debug, Args)]
pub struct RunArgs {
    /// The topic to create, with one partition
    topic: String,
    /// The ledger file to create
    #[arg(long, value_name = "FILE")]
    ledger: PathBuf,
    /// How long to run; Ctrl-C ends the run earlier and leaves a valid ledger
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = units::timeout)]
    duration: Duration,
    /// Concurrent producers
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = units::count::<64>)]
    producers: u32,
    /// Concurrent readers
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = value_parser!(u32).range(0..=32))]
    readers: u32,
    /// Each client's pause between a reply and its next request
    #[arg(long, value_name = "TIME", default_value = "10ms", value_parser = units::duration)]
    pause: Duration,
    /// Replicas of the topic; 0: three, or the number of nodes if fewer
    #[arg(long, short = 'r', value_name = "N", default_value_t = 0)]
    replication: u32,
}

#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// The file that `audit run` wrote
    #[arg(long, value_name = "FILE")]
    ledger: PathBuf,
    /// How long to retry replicas that lag or are down
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = units::duration)]
    wait: Duration,
    /// Accept that the oldest messages were trimmed or have expired
    #[arg(long)]
    allow_trims: bool,
}

/// Runs an audit command.
pub async fn run(context: &Context, command: AuditCommand) -> Result<(), CliError> {
    match command {
        AuditCommand::Run(args) => record(context, &args).await,
        AuditCommand::Verify(args) => tokio::select! {
            ended = verify(context, &args) => ended,
            ended = interrupted() => Err(ended),
        },
    }
}

async fn record(context: &Context, args: &RunArgs) -> Result<(), CliError> {
    let in_ledger = |error| file_error(&args.ledger, error);
    let file = File::create_new(&args.ledger).map_err(in_ledger)?;
    let topic = NewTopic {
        name: args.topic.clone(),
        partitions: 1,
        replication: args.replication,
        ..NewTopic::default()
    };
    if let Err(error) = context.admin().create_topic(topic).await {
        std::fs::remove_file(&args.ledger).map_err(in_ledger)?;
        return Err(error.into());
    }
    let workload = Workload::begin(&context.client, args, file).map_err(in_ledger)?;
    output::say("recording: inject faults now, then run `imprint audit verify`");
    let ended = tokio::select! {
        full = workload.run() => full
            .map(|()| output::say("the ledger is full: the run ends early"))
            .map_err(in_ledger),
        () = sleep(args.duration) => Ok(()),
        signal = interrupted() => Err(signal),
    };
    workload.finish().map_err(in_ledger)?;
    show(context, counts(&load(&args.ledger)?))?;
    ended
}

async fn verify(context: &Context, args: &VerifyArgs) -> Result<(), CliError> {
    let mut history = load(&args.ledger)?;
    if args.allow_trims {
        history.ledger.allow_trims();
    }
    let topic = context.admin().get_topic(&history.topic).await?;
    let replicas = topic.partitions.iter().take(1).flat_map(|p| &p.replicas);
    let nodes: Vec<u64> = replicas.map(|replica| replica.node_id).collect();
    let began = Instant::now();
    let (verdict, ended) = loop {
        match check(&context.client, &nodes, &history).await {
            Ok(()) if history.end == 0 => {
                let why = "no append was acknowledged, so there is nothing to check";
                break ("incomplete", Err(CliError::Incomplete(why.to_owned())));
            }
            Ok(()) => break ("passed", Ok(())),
            Err(AuditError::Broken(finding)) => break ("failed", Err(CliError::Fault(finding))),
            Err(AuditError::Behind(_)) if began.elapsed() < args.wait => sleep(RETRY_AFTER).await,
            Err(AuditError::Behind(why)) => break ("incomplete", Err(CliError::Incomplete(why))),
        }
    };
    let mut report = counts(&history);
    report["nodes"] = json!(nodes);
    report["verdict"] = json!(verdict);
    report["problem"] = json!(ended.as_ref().err().map(ToString::to_string));
    let shown = show(context, report);
    ended.and(shown)
}

/// A short replica may only be lagging. A leader that has confirmed its leadership is not: what it lacks is lost.
async fn check(client: &Client, nodes: &[u64], history: &History) -> Result<(), AuditError> {
    if let Some(finding) = &history.stale_read {
        return Err(AuditError::Broken(finding.clone()));
    }
    if let Ok(newest) = read_newest(client, &history.topic).await
        && newest.commit_offset < history.end
    {
        return Err(AuditError::Broken(format!(
            "committed offsets {} to {} are lost",
            newest.commit_offset,
            history.end - 1
        )));
    }
    let audited = audit(client, &history.topic, nodes, &history.ledger).await;
    audited.map(drop)
}

fn load(path: &Path) -> Result<History, CliError> {
    File::open(path)
        .and_then(|file| History::read(BufReader::new(file)))
        .map_err(|error| file_error(path, error))
}

fn counts(history: &History) -> Value {
    let refused = history.ledger.count_refused();
    json!({
        "topic": history.topic,
        "acknowledged": history.acknowledged,
        "refused": refused,
        "unknown": history.sent - history.acknowledged - refused,
        "reads": history.reads,
    })
}

fn show(context: &Context, report: Value) -> Result<(), CliError> {
    output::document(context.format, &report, || {
        let names = [
            "acknowledged",
            "refused",
            "unknown",
            "reads",
            "nodes",
            "verdict",
        ];
        let lines = names.into_iter().filter_map(|name| {
            let value = report.get(name)?.to_string();
            Some(format!("{name:<14}{}\n", value.trim_matches('"')))
        });
        lines.collect()
    })
}
