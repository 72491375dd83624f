//! `imprint topic options`, and the settings of one topic for people.

use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::output::{self, Table, table};
use imprint_client::v1;
use imprint_node_base::support::btree;
use imprint_node_base::support::suggest::suggest;
use imprint_node_state::controller::settings::{
    self, CLEANUP_POLICY, Kind, ROWS, Row, TRANSACTIONS, TopicSettings, Unit,
};
use serde_json::{Value, json};

/// Prints every setting that a topic may have.
pub(super) fn run(context: &Context) -> Result<(), CliError> {
    let value: Value = ROWS.iter().map(described).collect();
    output::document(context.format, &value, || {
        table! {
            for row in ROWS,
            "NAME" => row.name,
            "ALLOWED" => row.kind.allowed(),
            "DEFAULT" => default_text(row),
            "MEANING" => row.meaning,
        }
    })
}

/// What `imprint topic create` sets.
fn initial(row: &Row) -> &'static str {
    match row.name == TRANSACTIONS.name {
        true => "true",
        false => row.initial.unwrap_or(row.default),
    }
}

fn default_text(row: &Row) -> String {
    let [initial, unset] = [initial(row), row.default].map(|value| settings::show(row.name, value));
    match initial == unset {
        true => initial,
        false => format!("{initial}; if unset, {unset}"),
    }
}

fn described(row: &Row) -> Value {
    let mut value = match row.kind {
        Kind::Number(range) => {
            json!({"name": row.name, "unit": unit(range.unit), "min": range.min, "max": range.max})
        }
        Kind::Ratio => json!({"name": row.name, "unit": "ratio", "min": 0, "max": 1}),
        kind => {
            json!({"name": row.name, "unit": "choice", "min": null, "max": null, "values": kind.choices()})
        }
    };
    value["may_be_none"] = matches!(row.kind, Kind::Number(range) if range.may_be_none).into();
    value["default"] = row.default.into();
    value["initial"] = initial(row).into();
    value["meaning"] = row.meaning.into();
    value
}

fn unit(unit: Unit) -> &'static str {
    match unit {
        Unit::Bytes => "bytes",
        Unit::Milliseconds => "milliseconds",
    }
}

/// A topic's settings with their units; those left at their default are told apart.
pub(super) fn in_force(topic: &v1::Topic) -> Table {
    let mut table = Table::new(&["SETTING", "VALUE"]);
    let numbers = ROWS
        .iter()
        .filter(|row| matches!(row.kind, Kind::Number(_)));
    let known = numbers.map(|row| (row.name, None));
    let mut rows = btree::map(known);
    for (name, value) in &topic.settings {
        rows.insert(name, Some(value));
    }
    let parsed = TopicSettings::of(&topic.settings.clone().into_iter().collect());
    let is_held_back = parsed.cleanup_policy.compacts() && !parsed.is_compacted();
    for (name, value) in rows {
        let shown = match value {
            Some(value) if name == CLEANUP_POLICY.name && is_held_back => {
                format!(
                    "{value} (nothing is compacted until `{}`)",
                    suggest("topic alter")
                        .arg(&topic.name)
                        .flag("--set", "compaction=true")
                )
            }
            Some(value) => settings::show(name, value),
            None => {
                let row = ROWS.iter().find(|row| row.name == name);
                let default = row.map_or("", |row| row.default);
                format!("default: {}", settings::show(name, default))
            }
        };
        table.row([name.to_owned(), shown]);
    }
    table
}
