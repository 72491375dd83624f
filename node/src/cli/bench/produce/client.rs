//! The load of an application: a producer of the client, message by message.
//!
//! With several batches under way, an application doesn't wait for each: it hands messages over until the producer's buffer
//! holds it back, so the next batches gather while others are on their way. Here as many gather as are on their way. With one
//! under way nothing is handed over before its answer.

use super::load::{Load, Measured, Window};
use crate::cli::bench::args::BenchProduceArgs;
use crate::cli::exit::CliError;
use imprint_client::{Delivery, NewMessage, ProducerOptions};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::time::Instant;

/// What a message takes in the buffer beside its payload, at most.
const OVERHEAD_BYTES: u64 = 256;

/// Messages of one batch that were handed over: when the first was sent, and the answer of the last.
type UnderWay = (Instant, Delivery);

pub async fn produce(load: Arc<Load>, number: u32, window: Window) -> Result<Measured, CliError> {
    let options = options(&load);
    let producer = load.client.producer(&load.topic, options).await?;
    let partition = Some(load.partition_of(number));
    let mut measured = Measured::new()?;
    let mut under_way: VecDeque<UnderWay> = VecDeque::new();
    let accepted = accepted(&load.args) as usize;
    // Producers begin at different places of the noise.
    let mut next = number as usize * 7919;
    while !window.is_over() {
        if under_way.len() >= accepted {
            wait(&mut under_way, &mut measured, &window).await?;
        }
        let sent = Instant::now();
        let mut last = None;
        for _ in 0..load.args.batch {
            next = next.wrapping_add(1);
            let message = NewMessage {
                partition,
                payload: load.payload(next),
                ..NewMessage::default()
            };
            last = Some(producer.send(message).await?);
        }
        under_way.extend(last.map(|last| (sent, last)));
    }
    while !under_way.is_empty() {
        wait(&mut under_way, &mut measured, &window).await?;
    }
    Ok(measured)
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
    ProducerOptions {
        batch_messages: args.batch,
        batch_bytes: load.limits.max_batch_bytes,
        in_flight: args.in_flight as usize,
        buffer_bytes: defaults.buffer_bytes.max(needed.min(u32::MAX >> 3)),
        ..defaults
    }
}

async fn wait(
    under_way: &mut VecDeque<UnderWay>,
    measured: &mut Measured,
    window: &Window,
) -> Result<(), CliError> {
    let Some((sent, last)) = under_way.pop_front() else {
        return Ok(());
    };
    match last.wait().await {
        Ok(_) => measured.acknowledged(window, sent),
        Err(error) => measured.failed(error)?,
    }
    Ok(())
}
