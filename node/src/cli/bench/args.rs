//! Arguments of `imprint bench`.

use crate::cli::args::PartitionArgs;
use crate::cli::units;
use clap::{Args, Subcommand};

/// What to measure.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Measure produce throughput and latency, in a closed loop or at a fixed rate
    Produce(BenchProduceArgs),
    /// Measure consume throughput from the start of a topic
    Consume(BenchConsumeArgs),
    /// Measure the time from sending a message until a consumer has it
    EndToEnd(BenchEndToEndArgs),
}

/// `imprint bench produce`.
#[derive(Debug, Clone, Args)]
pub struct BenchProduceArgs {
    /// Topic to append to [default: a new one that is deleted at the end]
    #[arg(long, value_name = "NAME")]
    pub topic: Option<String>,
    /// Partitions of the new topic; producers are assigned round-robin
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = units::count::<{ u32::MAX }>)]
    pub partitions: u32,
    /// Replication factor of the new topic; 0 means 3, or the number of nodes if fewer
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub replication: u32,
    /// Payload bytes of a message, such as 1024 or 1KiB; random, so that nothing compresses
    #[arg(long, default_value = "1024", value_name = "BYTES", value_parser = units::bytes)]
    pub size: u64,
    /// Messages per batch
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = units::count::<{ u32::MAX }>)]
    pub batch: u32,
    /// Concurrent producers
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = units::count::<10_000>)]
    pub producers: u32,
    /// Batches in flight per producer; above 1, as many more are buffered
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = units::count::<1000>)]
    pub in_flight: u32,
    /// Open loop: offer this many messages a second over all producers, whatever the latency. Batches that queue are merged
    #[arg(long, value_name = "N", conflicts_with = "raw", value_parser = units::count::<100_000_000>)]
    pub rate: Option<u32>,
    /// Seconds to measure
    #[arg(long, default_value_t = 10, value_name = "S", value_parser = units::seconds::<1>)]
    pub seconds: u64,
    /// Seconds of warm-up, not measured
    #[arg(long, default_value_t = 2, value_name = "S", value_parser = units::seconds::<0>)]
    pub warm_up: u64,
    /// Alternate with a baseline that sends prebuilt batches over one bare gRPC stream per producer, and report the
    /// ratio
    #[arg(long)]
    pub raw: bool,
    /// Number of rounds; reports the median, minimum and maximum
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = units::count::<1000>)]
    pub rounds: u32,
    /// Keep the new topic
    #[arg(long)]
    pub keep: bool,
}

/// `imprint bench end-to-end`.
#[derive(Debug, Clone, Args)]
pub struct BenchEndToEndArgs {
    /// Topic whose partition 0 is appended to [default: a new one that is deleted at the end]
    #[arg(long, value_name = "NAME")]
    pub topic: Option<String>,
    /// Payload bytes of a message
    #[arg(long, default_value = "1024", value_name = "BYTES", value_parser = units::bytes)]
    pub size: u64,
    /// Read from this node's replica [default: the leader]
    #[arg(long, value_name = "NODE")]
    pub at: Option<u64>,
    /// Seconds to measure
    #[arg(long, default_value_t = 10, value_name = "S", value_parser = units::seconds::<1>)]
    pub seconds: u64,
    /// Seconds of warm-up, not measured
    #[arg(long, default_value_t = 2, value_name = "S", value_parser = units::seconds::<0>)]
    pub warm_up: u64,
}

/// `imprint bench consume`.
#[derive(Debug, Clone, Args)]
pub struct BenchConsumeArgs {
    /// Topic to read
    pub topic: String,
    #[command(flatten)]
    pub partitions: PartitionArgs,
    /// Read from this node's replicas
    #[arg(long, value_name = "NODE")]
    pub at: Option<u64>,
    /// Bytes per poll
    #[arg(long, default_value = "4MiB", value_name = "BYTES", value_parser = units::bytes)]
    pub poll_bytes: u64,
    /// Stop after this many seconds even if the end is not reached
    #[arg(long, default_value_t = 60, value_name = "S", value_parser = units::seconds::<1>)]
    pub seconds: u64,
}
