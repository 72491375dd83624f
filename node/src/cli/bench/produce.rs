//! `imprint bench produce`: a closed loop. Each producer keeps a fixed number of batches under way and
//! sends the next ones when an acknowledgement comes, so latency is that of a system as busy as this load
//! makes it, not of one that more load arrives at meanwhile.
//!
//! `client` is the load that the client makes; `raw` sends what was built before over bare gRPC streams, and
//! so shows what the servers take if the load costs next to nothing. Measured in turns, their ratio is the
//! client's own share.

mod client;
mod load;
mod raw;
mod report;

use super::super::context::{Context, interrupted};
use super::super::exit::CliError;
use super::super::output::{self, say};
use super::args::BenchProduceArgs;
use imprint_client::{Ambient, NewTopic, SystemAmbient};
use load::{Load, Measured};
use report::Round;
use serde_json::Value;
use std::sync::Arc;

/// Measures and prints.
pub async fn run(context: &Context, args: BenchProduceArgs) -> Result<(), CliError> {
    let (topic, partitions, temporary) = topic(context, &args).await?;
    let measured = tokio::select! {
        measured = measure(context, &args, &topic, partitions) => measured,
        ended = interrupted() => Err(ended),
    };
    if temporary && !args.keep {
        let deleted = context.admin().delete_topic(&topic).await;
        if let Err(error) = deleted {
            say(&format!("warning: topic {topic} was not deleted: {error}"));
        }
    }
    let value = measured?;
    output::document(context.format, &value, || report::described(&value))
}

/// Name, partitions, and whether it was made here.
async fn topic(
    context: &Context,
    args: &BenchProduceArgs,
) -> Result<(String, u32, bool), CliError> {
    let admin = context.admin();
    if let Some(name) = &args.topic {
        let partitions = admin.get_topic(name).await?.partitions.len();
        let partitions = u32::try_from(partitions).unwrap_or(u32::MAX);
        return Ok((name.clone(), partitions, false));
    }
    let new = NewTopic {
        name: format!("bench-{:016x}", SystemAmbient.random_u64()),
        partitions: args.partitions,
        replication: args.replication,
        ..NewTopic::default()
    };
    let name = new.name.clone();
    admin.create_topic(new).await?;
    Ok((name, args.partitions, true))
}

/// Many disks get slower while they are written to, fast at first and less later. Where every second round has the other order, and
/// every second pair of rounds, and so on, neither load is better off, after four rounds and each multiple of it.
fn is_raw_first(round: u32) -> bool {
    round.count_ones().is_multiple_of(2)
}

async fn measure(
    context: &Context,
    args: &BenchProduceArgs,
    topic: &str,
    partitions: u32,
) -> Result<Value, CliError> {
    let limits = context.admin().limits().await?;
    let load = Arc::new(Load::new(
        &context.client,
        topic,
        partitions,
        args,
        &limits,
    )?);
    let mut rounds = Vec::new();
    for round in 0..args.rounds {
        let (client, raw) = match (args.raw, is_raw_first(round)) {
            (false, _) => (load.measure(client::produce).await?, None),
            (true, true) => {
                let raw = load.measure(raw::produce).await?;
                (load.measure(client::produce).await?, Some(raw))
            }
            (true, false) => {
                let client = load.measure(client::produce).await?;
                (client, Some(load.measure(raw::produce).await?))
            }
        };
        rounds.push(Round { client, raw });
    }
    Ok(report::value(args, topic, partitions, &rounds))
}
