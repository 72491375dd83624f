//! A figure in the JSON of the command line and the console.

use imprint_proto::v1::Figure;
use serde_json::{Value, json};

/// `value` is null if it is unknown. `missing` is null if it is exact, and otherwise the reason.
pub fn to_json(figure: Figure) -> Value {
    json!({ "value": figure.value, "missing": figure.missing().words() })
}
