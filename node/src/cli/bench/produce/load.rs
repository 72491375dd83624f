//! What both loads have in common: their messages, the window in which answers count, and what they measured.

use super::super::{Latencies, NOISE_BYTES, noise, processor_time};
use crate::cli::bench::args::BenchProduceArgs;
use crate::cli::exit::CliError;
use imprint_client::v1::GetLimitsResponse;
use imprint_client::{
    Ambient, BatchBuilder, BatchLimits, Client, Message, ProduceError, ProducerBatch, SystemAmbient,
};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// When measuring begins and ends.
#[derive(Debug, Clone, Copy)]
pub struct Window {
    begin: Instant,
    pub end: Instant,
    is_open_loop: bool,
}

impl Window {
    pub fn is_over(&self) -> bool {
        Instant::now() >= self.end
    }
}

/// What one producer measured, or all of them.
#[derive(Debug)]
pub struct Measured {
    /// Acknowledged in the window.
    pub batches: u64,
    pub failures: u64,
    pub first_failure: Option<String>,
    pub latencies: Latencies,
    /// Includes acknowledgements after the window, so that a stall at its end shows.
    pub longest_wait: Duration,
    /// Processor time that the load itself took in the window.
    pub busy: Option<Duration>,
}

impl Measured {
    pub fn new() -> Result<Measured, CliError> {
        Ok(Measured {
            batches: 0,
            failures: 0,
            first_failure: None,
            latencies: Latencies::new()?,
            longest_wait: Duration::ZERO,
            busy: None,
        })
    }

    /// An acknowledgement after the window is not its throughput. In an open loop its latency counts, as the backlog is the result.
    pub fn acknowledged(&mut self, window: &Window, sent: Instant) {
        let now = Instant::now();
        if now < window.begin {
            return;
        }
        self.longest_wait = self.longest_wait.max(now - sent);
        self.batches += u64::from(now < window.end);
        if now < window.end || window.is_open_loop {
            self.latencies.record(now - sent);
        }
    }

    /// Counts a failure, unless it would come again for ever.
    pub fn failed(&mut self, error: ProduceError) -> Result<(), CliError> {
        match &error {
            ProduceError::Call(call) if call.is_transient() => {
                self.lost(1, &error);
                Ok(())
            }
            _ => Err(error.into()),
        }
    }

    /// Counts batches that may or may not be stored.
    pub fn lost(&mut self, batches: usize, error: &dyn Display) {
        self.failures += batches as u64;
        self.first_failure.get_or_insert_with(|| error.to_string());
    }

    fn add(&mut self, other: Measured) -> Result<(), CliError> {
        self.batches += other.batches;
        self.failures += other.failures;
        self.longest_wait = self.longest_wait.max(other.longest_wait);
        self.first_failure = self.first_failure.take().or(other.first_failure);
        self.latencies.add(&other.latencies)
    }
}

/// What all producers are told.
#[derive(Debug)]
pub struct Load {
    pub client: Client,
    pub topic: String,
    pub limits: BatchLimits,
    pub args: BenchProduceArgs,
    partitions: u32,
    size: usize,
    noise: Vec<u8>,
}

impl Load {
    pub fn new(
        client: &Client,
        topic: &str,
        partitions: u32,
        args: &BenchProduceArgs,
        limits: &GetLimitsResponse,
    ) -> Result<Load, CliError> {
        let size = usize::try_from(args.size).unwrap_or(usize::MAX);
        let load = Load {
            client: client.clone(),
            topic: topic.to_owned(),
            limits: BatchLimits {
                max_batch_bytes: limits.max_batch_bytes,
                max_messages: limits.max_messages_per_batch,
                ..BatchLimits::default()
            },
            args: args.clone(),
            partitions,
            size,
            noise: noise(size)?,
        };
        // Refused before any load is made, if the batch is too large.
        load.build(0)?;
        Ok(load)
    }

    /// Runs all producers through warm-up and window.
    pub async fn measure<F>(
        self: &Arc<Self>,
        produce: fn(Arc<Load>, u32, Window) -> F,
    ) -> Result<Measured, CliError>
    where
        F: Future<Output = Result<Measured, CliError>> + Send + 'static,
    {
        let begin = Instant::now() + Duration::from_secs(self.args.warm_up);
        let end = begin + Duration::from_secs(self.args.seconds);
        let window = Window {
            begin,
            end,
            is_open_loop: self.args.rate.is_some(),
        };
        let mut producers = JoinSet::new();
        for number in 0..self.args.producers {
            producers.spawn(produce(Arc::clone(self), number, window));
        }
        tokio::time::sleep_until(begin).await;
        let before = processor_time();
        tokio::time::sleep_until(end).await;
        let busy = processor_time().zip(before);
        let mut all = Measured::new()?;
        while let Some(ended) = producers.join_next().await {
            let measured = ended.map_err(|error| CliError::Usage(error.to_string()))??;
            all.add(measured)?;
        }
        all.busy = busy.map(|(after, before)| after.saturating_sub(before));
        Ok(all)
    }

    /// Producers go to the partitions in turn.
    pub fn partition_of(&self, producer: u32) -> u32 {
        producer % self.partitions.max(1)
    }

    /// A payload that differs from its neighbours'.
    pub fn payload(&self, number: usize) -> &[u8] {
        let start = number.wrapping_mul(61) % NOISE_BYTES;
        &self.noise[start..start + self.size]
    }

    /// A batch of messages, each with an id and a time of its own.
    pub fn build(&self, first: usize) -> Result<ProducerBatch, ProduceError> {
        let mut builder = BatchBuilder::new(self.limits);
        for index in 0..self.args.batch {
            builder.push(Message {
                id: u128::from(SystemAmbient.random_u64()),
                origin_timestamp_us: SystemAmbient.wall_micros(),
                payload: self.payload(first.wrapping_add(index as usize)),
                headers: &[],
            })?;
        }
        Ok(builder.build()?)
    }
}
