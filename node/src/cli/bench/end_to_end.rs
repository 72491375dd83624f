//! `imprint bench end-to-end`: the time from sending a message until a consumer has it, one message at a time.

use super::args::BenchEndToEndArgs;
use super::topic::BenchTopic;
use super::{Latencies, latency_line, lines, noise};
use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::output;
use imprint_client::{
    Ambient, Consumer, ConsumerOptions, NewMessage, Position, ProducerOptions, ReadFrom,
    ReadOptions, SystemAmbient,
};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

pub async fn run(context: &Context, args: BenchEndToEndArgs) -> Result<(), CliError> {
    let topic = BenchTopic::open(context, args.topic.as_deref(), 1, 0).await?;
    let value = topic
        .run(context, measure(context, &args, &topic.name))
        .await?;
    output::document(context.format, &value, || {
        let from = args
            .at
            .map_or("the leader".to_owned(), |node| format!("node {node}"));
        let conditions = format!(
            "one message of {} B at a time, read from {from}, {} s after {} s warm-up",
            args.size, args.seconds, args.warm_up
        );
        lines(&[
            ("conditions", conditions),
            ("messages", value["latency_us"]["count"].to_string()),
            (
                "until acknowledged",
                latency_line(&value["acknowledgement_us"]),
            ),
            ("until consumed", latency_line(&value["latency_us"])),
        ])
    })
}

async fn measure(
    context: &Context,
    args: &BenchEndToEndArgs,
    topic: &str,
) -> Result<Value, CliError> {
    let client = &context.client;
    let size = usize::try_from(args.size).unwrap_or(usize::MAX);
    let payload = &noise(size)?[..size];
    let ends = client.confirmed_ends(topic, &[0]).await?;
    let options = ConsumerOptions {
        partitions: vec![0],
        from: Position::Offset(ends.get(&0).copied().unwrap_or(0)),
        reading: ReadOptions {
            from: args.at.map_or(ReadFrom::Leader, ReadFrom::Node),
            ..ReadOptions::default()
        },
        ..ConsumerOptions::default()
    };
    let mut consumer = client.consumer(topic, options).await?;
    let producer = client.producer(topic, ProducerOptions::default()).await?;
    let (mut acknowledgements, mut latencies) = (Latencies::new()?, Latencies::new()?);
    let begin = Instant::now() + Duration::from_secs(args.warm_up);
    while begin.elapsed().as_secs() < args.seconds {
        // The key tells this message from those of other producers.
        let key = SystemAmbient.random_u64().to_le_bytes();
        let message = NewMessage {
            partition: Some(0),
            key: Some(&key),
            payload,
            ..NewMessage::default()
        };
        let sent = Instant::now();
        let acknowledged = async {
            producer.send(message).await?.wait().await?;
            Ok(Instant::now())
        };
        let (acknowledged, consumed) =
            tokio::try_join!(acknowledged, arrival(&mut consumer, &key))?;
        if sent >= begin {
            acknowledgements.record(acknowledged - sent);
            latencies.record(consumed - sent);
        }
    }
    Ok(json!({
        "conditions": {
            "topic": topic,
            "at_node": args.at,
            "payload_bytes": args.size,
            "warm_up_seconds": args.warm_up,
            "seconds": args.seconds,
        },
        "acknowledgement_us": acknowledgements.value(),
        "latency_us": latencies.value(),
    }))
}

async fn arrival(consumer: &mut Consumer, key: &[u8]) -> Result<Instant, CliError> {
    loop {
        let fetched = consumer
            .next()
            .await
            .expect("a consumer without an end offset ends only after an error")?;
        if fetched.records().any(|record| record.key() == Some(key)) {
            return Ok(Instant::now());
        }
    }
}
