//! What is printed: the median round, each figure with its conditions.

use super::super::{latency_line, lines, percent, round};
use super::Measured;
use crate::cli::bench::args::BenchProduceArgs;
use crate::cli::output::say;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// One after the other, under the same conditions.
#[derive(Debug)]
pub struct Round {
    pub client: Measured,
    pub raw: Option<Measured>,
}

impl Round {
    /// What the client reaches of what the raw load does.
    fn ratio(&self) -> Option<f64> {
        let raw = self.raw.as_ref()?.batches;
        Some(self.client.batches as f64 / raw.max(1) as f64)
    }
}

pub fn value(args: &BenchProduceArgs, topic: &str, partitions: u32, rounds: &[Round]) -> Value {
    let mut by_rate: Vec<&Round> = rounds.iter().collect();
    by_rate.sort_by_key(|round| round.client.batches);
    let mut value = Map::new();
    let conditions = json!({
        "loop": if args.rate.is_some() { "open" } else { "closed" },
        "offered_messages_per_second": args.rate,
        "topic": topic,
        "partitions": partitions,
        "payload_bytes": args.size,
        "messages_per_batch": args.batch,
        "producers": args.producers,
        "in_flight_per_producer": args.in_flight,
        "warm_up_seconds": args.warm_up,
        "seconds": args.seconds,
        "rounds": rounds.len(),
    });
    value.insert("conditions".into(), conditions);
    if let Some(median) = by_rate.get(by_rate.len() / 2) {
        value.extend(figures(args, &median.client));
    }
    if let (Some(least), Some(most)) = (by_rate.first(), by_rate.last()) {
        let rate = |round: &Round| per_second(args, &round.client);
        value.insert("least_messages_per_second".into(), json!(rate(least)));
        value.insert("most_messages_per_second".into(), json!(rate(most)));
    }
    let mut raw: Vec<&Measured> = rounds
        .iter()
        .filter_map(|round| round.raw.as_ref())
        .collect();
    raw.sort_by_key(|measured| measured.batches);
    if let Some(median) = raw.get(raw.len() / 2) {
        value.insert("raw".into(), figures(args, median).into());
        value.insert("client_to_raw".into(), ratios(rounds));
        value.insert("by_round".into(), by_round(args, rounds));
    }
    Value::Object(value)
}

/// Messages a second of each load in each round.
fn by_round(args: &BenchProduceArgs, rounds: &[Round]) -> Value {
    let of = |round: &Round| {
        let raw = round.raw.as_ref().map(|raw| per_second(args, raw));
        json!({ "client": per_second(args, &round.client), "raw": raw })
    };
    rounds.iter().map(of).collect()
}

fn ratios(rounds: &[Round]) -> Value {
    let all = |load: fn(&Round) -> Option<&Measured>| -> u64 {
        let measured = rounds.iter().filter_map(load);
        measured.map(|measured| measured.batches).sum()
    };
    let client = all(|round| Some(&round.client));
    let raw = all(|round| round.raw.as_ref());
    let mut ratios: Vec<f64> = rounds.iter().filter_map(Round::ratio).collect();
    ratios.sort_by(f64::total_cmp);
    let thousandths = |ratio: f64| (ratio * 1000.0).round() / 1000.0;
    let at = |index: usize| ratios.get(index).copied().map(thousandths);
    json!({
        "all_rounds": thousandths(client as f64 / raw.max(1) as f64),
        "median": at(ratios.len() / 2),
        "least": at(0),
        "most": at(ratios.len().saturating_sub(1)),
    })
}

fn per_second(args: &BenchProduceArgs, measured: &Measured) -> f64 {
    let messages = measured.batches * u64::from(args.batch);
    round(messages as f64 / args.seconds as f64)
}

fn figures(args: &BenchProduceArgs, measured: &Measured) -> Map<String, Value> {
    if let Some(first) = &measured.first_failure {
        let failures = measured.failures;
        say(&format!(
            "warning: {failures} batches failed; the first: {first}"
        ));
    }
    let messages = measured.batches * u64::from(args.batch);
    let megabytes = (messages * args.size) as f64 / args.seconds as f64 / 1e6;
    let pairs = [
        ("messages", json!(messages)),
        ("batches", json!(measured.batches)),
        ("failed_batches", json!(measured.failures)),
        ("messages_per_second", json!(per_second(args, measured))),
        ("megabytes_per_second", json!(round(megabytes))),
        ("latency_us", measured.latencies.value()),
        (
            "longest_wait_us",
            json!(measured.longest_wait.as_micros() as u64),
        ),
        (
            "load_processor_percent",
            json!(percent(measured.busy, Duration::from_secs(args.seconds))),
        ),
    ];
    pairs
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

pub fn described(value: &Value) -> String {
    let conditions = &value["conditions"];
    let pace = match conditions["offered_messages_per_second"].as_u64() {
        Some(rate) => format!("open loop at {rate} msg/s"),
        None => "closed loop".to_owned(),
    };
    let mut pairs = vec![(
        "conditions",
        format!(
            "{pace}, {} producer(s) with {} x {} messages of {} B in flight each, {} partition(s), \
             {} s after {} s warm-up, {} round(s)",
            conditions["producers"],
            conditions["in_flight_per_producer"],
            conditions["messages_per_batch"],
            conditions["payload_bytes"],
            conditions["partitions"],
            conditions["seconds"],
            conditions["warm_up_seconds"],
            conditions["rounds"],
        ),
    )];
    pairs.extend(described_load(value));
    if let Some(raw) = value.get("raw") {
        let ratio = &value["client_to_raw"];
        pairs.push((
            "raw load",
            format!(
                "{} msg/s, {} MB/s of payload; {}",
                raw["messages_per_second"],
                raw["megabytes_per_second"],
                processor(raw)
            ),
        ));
        pairs.push(("its latency", latency_line(&raw["latency_us"])));
        pairs.push((
            "client to raw",
            format!(
                "{} over all rounds, {} to {} in one",
                ratio["all_rounds"], ratio["least"], ratio["most"]
            ),
        ));
    }
    lines(&pairs)
}

fn described_load(value: &Value) -> Vec<(&'static str, String)> {
    vec![
        (
            "acknowledged",
            format!(
                "{} messages in {} batches' worth",
                value["messages"], value["batches"]
            ),
        ),
        (
            "rate",
            format!(
                "{} msg/s ({} to {}), {} MB/s of payload",
                value["messages_per_second"],
                value["least_messages_per_second"],
                value["most_messages_per_second"],
                value["megabytes_per_second"]
            ),
        ),
        ("batch latency", latency_line(&value["latency_us"])),
        ("failed batches", value["failed_batches"].to_string()),
        ("processor", processor(value)),
    ]
}

fn processor(value: &Value) -> String {
    match value["load_processor_percent"].as_f64() {
        Some(percent) => format!("{percent} % of one core for the load generator"),
        None => "CPU time unknown".to_owned(),
    }
}
