//! Kafka's words for refusals that native calls share, since tools and scripts match on them.

use crate::{
    controller::{
        ControllerState,
        configs::{Definition, Values},
    },
    failure::{Argument, Failure, Reason},
};

pub(super) const UNKNOWN_TOPIC: &str = "This server does not host this topic-partition.";

/// For the creation of a topic.
pub(super) fn of_creation(
    failure: Failure,
    state: &ControllerState,
    topic: &str,
    replication: u32,
) -> Failure {
    let nodes = state.placeable_nodes().len();
    let message = match failure.reason {
        Reason::TopicExists => format!("Topic '{topic}' already exists."),
        Reason::NotEnoughNodes if replication as usize > nodes => format!(
            "Unable to replicate the partition {replication} time(s): The target replication factor of {replication} cannot be reached because only {nodes} broker(s) are registered."
        ),
        _ => return failure,
    };
    failure.with_message(message)
}

/// For raising a topic's partition count to `total`.
pub(super) fn of_growth(
    failure: Failure,
    state: &ControllerState,
    topic: &str,
    total: i32,
) -> Failure {
    let count = state
        .topics
        .get(topic)
        .map(|known| known.partitions.len() as i32);
    let is_count = failure.invalid_argument() == Some(Argument::PartitionCount);
    let message = match count.filter(|_| is_count) {
        Some(count) if total == count => format!("Topic already has {count} partition(s)."),
        Some(count) if total < count => format!(
            "The topic {topic} currently has {count} partition(s); {total} would not be an increase."
        ),
        _ => return failure,
    };
    failure.with_message(message)
}

/// For a value that [`Definition::check`] has refused with `problem`.
pub(super) fn invalid_value(config: &Definition, value: &str, problem: String) -> Failure {
    /// Leaves room in the message for the rule.
    const MAX_SHOWN_BYTES: usize = 200;

    let rule = broken_rule(config.values, value.trim()).unwrap_or(problem);
    let (name, value) = (
        config.name,
        &value[..value.floor_char_boundary(MAX_SHOWN_BYTES)],
    );
    let message = format!("Invalid value {value} for configuration {name}: {rule}");
    Failure::invalid_verbatim("configs", message)
}

fn broken_rule(values: Values, value: &str) -> Option<String> {
    let (kind, min, max): (_, i64, i64) = match values {
        Values::Int(min, max) => ("INT", min.into(), max.into()),
        Values::Long(min) => ("LONG", min, i64::MAX),
        Values::Ratio => ("DOUBLE", 0, 1),
        Values::Boolean => return Some("Expected value to be either true or false".to_owned()),
        Values::Choice(choices) | Values::List(choices) => {
            return Some(format!("String must be one of: {}", choices.join(", ")));
        }
        _ => return None,
    };
    Some(match value.parse::<f64>() {
        Ok(number) if number < min as f64 => format!("Value must be at least {min}"),
        Ok(number) if number > max as f64 => format!("Value must be no more than {max}"),
        _ => format!("Not a number of type {kind}"),
    })
}
