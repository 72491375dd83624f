//! Turns an entry of a topic's `config` in a file into a setting, also if Kafka's tools or Helm wrote it.

use imprint_node_state::controller::configs::{self, Definition};
use imprint_node_state::controller::settings::MAX_BATCH_BYTES;

/// A value that only Kafka allows becomes the nearest one, as in CreateTopics. What is invalid stays, for the caller to refuse.
pub(super) fn setting(
    (name, text): (String, String),
    max_batch_bytes: u64,
    warnings: &mut Vec<String>,
) -> (String, String) {
    let Some(config) = Definition::find(configs::TOPIC, &name) else {
        return (name, whole_number(&text).unwrap_or(text));
    };
    let kafkas = config.check(&text).ok();
    let kafkas = kafkas.or_else(|| config.check(&whole_number(&text)?).ok());
    let Some(row) = config.row else {
        return (config.key(), kafkas.unwrap_or(text));
    };
    // The limit of a batch is not in its row, but in the node's settings.
    let is_allowed = row.kind.canonical(&text).is_ok() && row.name != MAX_BATCH_BYTES.name;
    match kafkas.filter(|_| !is_allowed) {
        Some(kafkas) => {
            let nearest = row.nearest_to_kafka(&kafkas, max_batch_bytes);
            if nearest != kafkas && nearest.parse::<u64>().is_ok() {
                warnings.push(format!(
                    "{name}={kafkas} becomes {nearest}, the nearest value that this cluster allows"
                ));
            }
            (name, nearest)
        }
        None => (name, text),
    }
}

/// Helm holds numbers as floats, so it writes `6.048e+08`, and 9223372036854776000 for Java's `Long.MAX_VALUE`.
pub(super) fn whole_number(text: &str) -> Option<String> {
    if text.parse::<i64>().is_ok() {
        return None;
    }
    let number: f64 = text.parse().ok()?;
    // The cast saturates, which undoes the rounding of that maximum.
    (number.fract() == 0.0 && number.abs() <= i64::MAX as f64).then(|| (number as i64).to_string())
}
