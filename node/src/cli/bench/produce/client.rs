//! The load of an application: a producer of the client, message by message.
//!
//! With several batches under way, an application doesn't wait for each: it hands messages over until the producer's buffer
//! holds it back, so the next batches gather while others are on their way. Here as many gather as are on their way. With one
//! under way nothing is handed over before its answer.

use super::load::{Load, Measured, Window};
use crate::cli::bench::args::BenchProduceArgs;
use crate::cli::exit::CliError;
use imprint_client::{Delivery, NewMessage, Producer, ProducerOptions};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// What a message takes in the buffer beside its payload, at most.
const OVERHEAD_BYTES: u64 = 256;

/// When a batch's first message was sent, and the delivery of its last.
type InFlight = (Instant, Delivery);

/// One producer and its position in the noise.
struct Sender {
    load: Arc<Load>,
    producer: Producer,
    partition: u32,
    next: usize,
}

impl Sender {
    async fn send_batch(&mut self) -> Result<Delivery, CliError> {
        let mut last = None;
        for _ in 0..self.load.args.batch {
            self.next = self.next.wrapping_add(1);
            let message = NewMessage {
                partition: Some(self.partition),
                payload: self.load.payload(self.next),
                ..NewMessage::default()
            };
            last = Some(self.producer.send(message).await?);
        }
        Ok(last.expect("--batch is at least 1"))
    }
}

pub async fn produce(load: Arc<Load>, number: u32, window: Window) -> Result<Measured, CliError> {
    let mut sender = Sender {
        producer: load.client.producer(&load.topic, options(&load)).await?,
        partition: load.partition_of(number),
        next: number as usize * 7919,
        load: Arc::clone(&load),
    };
    match load.args.rate {
        None => closed_loop(&mut sender, window).await,
        Some(rate) => open_loop(&mut sender, window, number, rate).await,
    }
}

async fn closed_loop(sender: &mut Sender, window: Window) -> Result<Measured, CliError> {
    let mut measured = Measured::new()?;
    let mut in_flight = VecDeque::new();
    while !window.is_over() {
        if in_flight.len() >= accepted(&sender.load.args) as usize
            && let Some(oldest) = in_flight.pop_front()
        {
            wait(oldest, &mut measured, &window).await?;
        }
        in_flight.push_back((Instant::now(), sender.send_batch().await?));
    }
    for batch in in_flight {
        wait(batch, &mut measured, &window).await?;
    }
    Ok(measured)
}

/// Latency counts from when a batch was due, so back-pressure is part of it. A late timer is not.
async fn open_loop(
    sender: &mut Sender,
    window: Window,
    number: u32,
    rate: u32,
) -> Result<Measured, CliError> {
    // The producer's buffer bounds it.
    let (queue, mut in_flight) = mpsc::unbounded_channel();
    let send = async move {
        let interval = f64::from(sender.load.args.batch) / f64::from(rate);
        let first = Instant::now();
        let mut woke = first;
        for slot in (u64::from(number)..).step_by(sender.load.args.producers as usize) {
            let due = first + Duration::from_secs_f64(slot as f64 * interval);
            if due >= window.end || window.is_over() {
                break;
            }
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
                woke = Instant::now();
            }
            let _ = queue.send((due.max(woke), sender.send_batch().await?));
        }
        drop(queue);
        Ok::<(), CliError>(())
    };
    let collect = async {
        let mut measured = Measured::new()?;
        while let Some(batch) = in_flight.recv().await {
            wait(batch, &mut measured, &window).await?;
        }
        Ok(measured)
    };
    Ok(tokio::try_join!(send, collect)?.1)
}

/// Batches' worth of messages that are handed over and not answered.
fn accepted(args: &BenchProduceArgs) -> u32 {
    match args.in_flight {
        1 => 1,
        several => 2 * several,
    }
}

fn options(load: &Load) -> ProducerOptions {
    let defaults = ProducerOptions::default();
    let args = &load.args;
    let batch = u64::from(args.batch) * (args.size + OVERHEAD_BYTES);
    let needed = u32::try_from(batch * (u64::from(accepted(args)) + 1)).unwrap_or(u32::MAX >> 3);
    let (batch_messages, linger) = match args.rate {
        None => (args.batch, defaults.linger),
        Some(_) => (defaults.batch_messages.max(args.batch), Duration::ZERO),
    };
    ProducerOptions {
        batch_messages,
        linger,
        batch_bytes: load.limits.max_batch_bytes,
        in_flight: args.in_flight as usize,
        buffer_bytes: defaults.buffer_bytes.max(needed.min(u32::MAX >> 3)),
        ..defaults
    }
}

async fn wait(
    (sent, last): InFlight,
    measured: &mut Measured,
    window: &Window,
) -> Result<(), CliError> {
    match last.wait().await {
        Ok(_) => measured.acknowledged(window, sent),
        Err(error) => measured.failed(error)?,
    }
    Ok(())
}
