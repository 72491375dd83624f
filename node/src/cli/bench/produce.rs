//! `imprint bench produce`. In the closed loop, each producer keeps a fixed number of batches in flight, so the load slows down with
//! the cluster. In the open loop of `--rate`, batches are due on a schedule, and latency includes the time that they queue.
//!
//! `client` is the load that the client makes; `raw` sends what was built before over bare gRPC streams, and
//! so shows what the servers take if the load costs next to nothing. Measured in turns, their ratio is the
//! client's own share.

mod client;
mod load;
mod raw;
mod report;

use super::super::context::Context;
use super::super::exit::CliError;
use super::super::output;
use super::args::BenchProduceArgs;
use super::topic::BenchTopic;
use load::{Load, Measured};
use report::Round;
use serde_json::Value;
use std::sync::Arc;

/// Measures and prints.
pub async fn run(context: &Context, args: BenchProduceArgs) -> Result<(), CliError> {
    let mut topic = BenchTopic::open(
        context,
        args.topic.as_deref(),
        args.partitions,
        args.replication,
    )
    .await?;
    topic.is_temporary &= !args.keep;
    let measure = measure(context, &args, &topic.name, topic.partitions);
    let value = topic.run(context, measure).await?;
    output::document(context.format, &value, || report::described(&value))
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
