use super::*;
use imprint_schemas::Dependency;
use serde_json::{Value, json};
use std::process::Command;

fn avro(text: &str) -> Schema {
    parse(Format::Avro, text)
}

fn record(fields: &str) -> Schema {
    avro(&format!(
        r#"{{"type":"record","name":"R","fields":[{fields}]}}"#
    ))
}

#[test]
fn a_refusal_names_the_field_and_the_rule() {
    let nested = |kind: &str| {
        format!(
            r#"{{"name":"a","type":["null",{{"type":"record","name":"A","fields":[{{"name":"b","type":"{kind}"}}]}}]}}"#
        )
    };
    assert_verdicts(
        record,
        &[
            (
                r#"{"name":"a","type":"long"}"#,
                r#"{"name":"a","type":"int"}"#,
                "",
            ),
            (
                r#"{"name":"b","type":"int","aliases":["a"]}"#,
                r#"{"name":"a","type":"int"}"#,
                "",
            ),
            (
                r#"{"name":"a","type":"int"}"#,
                "",
                "field a: the writer lacks it, and the reader has no default (READER_FIELD_MISSING_DEFAULT_VALUE)",
            ),
            (
                &nested("int"),
                &nested("string"),
                "field a.b: the reader's int cannot read the writer's string (TYPE_MISMATCH)",
            ),
        ],
    );
}

#[test]
fn layout_and_the_spelling_of_names_do_not_count_but_docs_and_defaults_do() {
    let short = r#"{"type":"record","name":"R","namespace":"n","fields":[{"name":"a","type":["null","R"],"default":null}]}"#;
    let long = r#"{ "name":"n.R", "type":"record", "fields":[{"default":null,"type":[{"type":"null"},"n.R"],"name":"a"}] }"#;
    assert_eq!(avro(short).canonical(), avro(long).canonical());
    for other in [
        short.replace(r#","default":null"#, ""),
        short.replace(r#""name":"a""#, r#""name":"a","doc":"x""#),
    ] {
        assert_ne!(avro(short).canonical(), avro(&other).canonical());
    }
}

#[test]
fn records_round_trip_through_json() {
    let money = r#"{"type":"record","name":"a.Money","fields":[{"name":"amount","type":{"type":"bytes","logicalType":"decimal","precision":6,"scale":2}}]}"#;
    let fields = json!([
        { "name": "z", "type": "long" },
        { "name": "at", "type": { "type": "long", "logicalType": "timestamp-millis" } },
        { "name": "day", "type": { "type": "int", "logicalType": "date" } },
        { "name": "note", "type": ["null", "string"], "default": null },
        { "name": "either", "type": ["int", "a.Money"] },
        { "name": "tags", "type": { "type": "map", "values": { "type": "array", "items": "float" } }, "default": {} },
        { "name": "kind", "type": { "type": "enum", "name": "K", "symbols": ["X", "Y"] }, "default": "Y" },
        { "name": "raw", "type": { "type": "fixed", "name": "F", "size": 2 }, "default": "\u{0}\u{ff}" },
    ]);
    let text = json!({ "type": "record", "name": "Order", "fields": fields }).to_string();
    let schema = Schema::parse(
        Format::Avro,
        &text,
        &[Dependency {
            name: "a.Money",
            text: money,
        }],
    )
    .unwrap();
    schema.check_new().unwrap();
    let shown = r#"{"z":9007199254740993,"at":"2026-01-31T10:00:00.5Z","day":"1969-12-31","note":null,"either":{"a.Money":{"amount":"-0.50"}},"tags":{},"kind":"Y","raw":"\u0000ÿ"}"#;
    let typed = r#"{"z":9007199254740993,"at":1769853600500,"day":-1,"either":{"amount":-0.5}}"#;
    for json in [shown, typed] {
        assert_eq!(round_trip(&schema, json).as_deref(), Ok(shown));
    }
    for (from, to, problem) in [
        (
            "-0.5",
            "0.125",
            "field either.amount: 0.125 is no decimal(6, 2)",
        ),
        ("\"day\"", "\"dya\"", "field dya: Order has no such field"),
        ("\"day\":-1,", "", "field day: it is missing"),
    ] {
        assert!(
            round_trip(&schema, &typed.replace(from, to))
                .unwrap_err()
                .contains(problem),
            "{problem}"
        );
    }
    assert_eq!(
        avro(r#""string""#).encode(1, None, "user-7"),
        Ok(b"\0\0\0\0\x01\x0cuser-7".to_vec())
    );
}

#[test]
fn a_number_is_not_rounded_if_its_type_could_hold_it() {
    let decimal = r#"{"type":"array","items":{"type":"bytes","logicalType":"decimal","precision":38,"scale":18}}"#;
    for (schema, json, expected) in [
        (
            decimal,
            "[0.123456789012345678]",
            Err("give it as a string"),
        ),
        (
            decimal,
            r#"["0.123456789012345678"]"#,
            Ok(r#"["0.123456789012345678"]"#),
        ),
        (r#""float""#, "1e40", Err("is no float")),
        (
            r#"["float","long"]"#,
            "16777217",
            Ok(r#"{"long":16777217}"#),
        ),
        (r#"["float","double"]"#, "0.1", Ok(r#"{"double":0.1}"#)),
    ] {
        match (round_trip(&avro(schema), json), expected) {
            (Err(problem), Err(part)) => assert!(problem.contains(part), "{problem}"),
            (found, expected) => assert_eq!(found.as_deref().ok(), expected.ok(), "{json}"),
        }
    }
}

#[test]
fn a_wrong_default_is_refused_only_in_a_new_schema() {
    let schema = record(r#"{"name":"a","type":"string","default":null}"#);
    assert!(
        schema
            .check_new()
            .unwrap_err()
            .to_string()
            .contains("field a: null is no string")
    );
    assert_eq!(
        round_trip(&schema, r#"{"a":"x"}"#).as_deref(),
        Ok(r#"{"a":"x"}"#)
    );
}

/// `names` are the types that are defined so far.
fn generate(dice: &mut Dice, depth: u32, names: &mut Vec<String>) -> Value {
    let mut named = |dice: &mut Dice, kind: &str| {
        let name = format!(
            "{}.{}",
            dice.pick(&["p", "p", "q"]),
            dice.pick(&["A", "B", "C", "D", "E", "F"])
        );
        let aliases = Vec::from_iter(
            dice.one_in(3)
                .then_some(dice.pick(&["A", "p.B", "q.C", "D"])),
        );
        let is_new = !names.contains(&name);
        names.push(name.clone());
        if is_new {
            json!({ "type": kind, "name": name, "aliases": aliases })
        } else {
            name.into()
        }
    };
    let kind = if depth == 3 {
        9
    } else {
        dice.below(if depth == 0 { 6 } else { 11 })
    };
    let mut schema = match kind {
        0..=2 => dice
            .pick(&[
                "null", "boolean", "int", "long", "float", "double", "bytes", "string",
            ])
            .into(),
        3 => dice.pick(&[
            json!({ "type": "int", "logicalType": "date" }),
            json!({ "type": "long", "logicalType": "timestamp-millis" }),
            json!({ "type": "string", "logicalType": "uuid" }),
            json!({ "type": "bytes", "logicalType": "decimal", "precision": 6, "scale": 2 }),
            json!({ "type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 3 }),
        ]),
        4 => named(dice, "enum"),
        5 => named(dice, "fixed"),
        6 => json!({ "type": "array" }),
        7 => json!({ "type": "map" }),
        8 => json!([]),
        _ => named(dice, "record"),
    };
    let mut inner = |dice: &mut Dice| generate(&mut dice.fork(), depth - 1, names);
    match kind {
        _ if schema.is_string() => {}
        4 => {
            schema["symbols"] = Value::from_iter(
                ["X", "Y", "Z"]
                    .into_iter()
                    .filter(|symbol| *symbol == "X" || !dice.one_in(3)),
            );
            if dice.one_in(4) {
                schema["default"] = "X".into();
            }
        }
        5 => schema["size"] = dice.pick(&[4, 8]).into(),
        6 => schema["items"] = inner(dice),
        7 => schema["values"] = inner(dice),
        8 => schema = (0..2 + dice.below(2)).map(|_| inner(dice)).collect(),
        9.. => {
            let fields = ["a", "b", "c", "d"].into_iter().filter_map(|name| {
                let dice = &mut dice.fork();
                let (is_there, has_default, alias) = (
                    !dice.one_in(4),
                    dice.one_in(2),
                    dice.pick(&["a", "b", "e", "f"]),
                );
                // Java has no verdict on a field that is its own alias: it throws.
                let aliases = Vec::from_iter((dice.one_in(12) && alias != name).then_some(alias));
                let mut field = is_there
                    .then(|| json!({ "name": name, "aliases": aliases, "type": inner(dice) }))?;
                if has_default {
                    field["default"] = Value::Null;
                }
                Some(field)
            });
            schema["fields"] = fields.collect();
        }
        _ => {}
    }
    schema
}

#[test]
#[ignore = "needs Java and Maven"]
fn long_ten_thousand_generated_pairs_get_the_verdict_of_java() {
    let pairs = (0..).filter_map(|seed| {
        let [reader, writer] =
            Dice::pair(seed).map(|mut dice| generate(&mut dice, 3, &mut Vec::new()).to_string());
        let parsed = |text| Schema::parse(Format::Avro, text, &[]).ok();
        (reader != writer).then_some(())?;
        Some((
            verdict(&parsed(&reader)?, &parsed(&writer)?),
            format!("{reader}\t{writer}"),
        ))
    });
    let pairs = Vec::from_iter(pairs.take(12_500));
    let input = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("avro-pairs.tsv");
    std::fs::write(
        &input,
        Vec::from_iter(pairs.iter().map(|(_, line)| line.as_str())).join("\n"),
    )
    .unwrap();
    let stdout = |command: &mut Command| {
        let output = command.output().unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    };
    let dir = stdout(
        Command::new(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../cluster-tests/scripts/kafka-clients.sh"
        ))
        .arg("avro"),
    );
    let verdicts = stdout(
        Command::new("java")
            .args(["-cp", &format!("{0}:{0}/jars/*", dir.trim()), "Verdicts"])
            .arg(input),
    );
    assert_eq!(verdicts.lines().count(), pairs.len());
    // Java throws on ambiguous aliases, even in a union's branch that has another name than the writer's.
    let judged = Vec::from_iter(
        pairs
            .iter()
            .zip(verdicts.lines())
            .filter(|(_, java)| java.ends_with("COMPATIBLE")),
    );
    assert!(judged.len() >= 10_000, "only {} verdicts", judged.len());
    let differing = Vec::from_iter(
        judged
            .iter()
            .filter(|((ours, _), java)| ours.is_empty() != (*java == "COMPATIBLE")),
    );
    assert!(
        differing.is_empty(),
        "{} differ, such as {:?}",
        differing.len(),
        differing.iter().min_by_key(|((_, line), _)| line.len())
    );
    let compatible = judged
        .iter()
        .filter(|((ours, _), _)| ours.is_empty())
        .count();
    assert!(
        (2000..8000).contains(&compatible),
        "{compatible} are compatible"
    );
    println!("{compatible} of {} are compatible", judged.len());
}
