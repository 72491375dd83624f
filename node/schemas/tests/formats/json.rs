use super::*;
use imprint_schemas::Dependency;
use serde_json::{Map, Value, json};

fn schema(text: &str) -> Schema {
    parse(Format::Json, text)
}

#[test]
fn a_refusal_names_the_field_and_the_rule() {
    let object = |rest: &str| schema(&format!(r#"{{"type":"object",{rest}}}"#));
    let closed =
        |properties: &str| format!(r#""additionalProperties":false,"properties":{{{properties}}}"#);
    assert_verdicts(
        object,
        &[
            (
                &closed(r#""a":{"type":"number"},"b":{}"#),
                &closed(r#""a":{"type":"integer","minimum":1}"#),
                "",
            ),
            (
                &closed(r#""a":{"oneOf":[{"type":"null"},{"type":"string"}]}"#),
                &closed(r#""a":{"type":"string"}"#),
                "",
            ),
            (
                &closed(r##""a":{"$ref":"#"},"b":{}"##),
                &closed(r##""a":{"$ref":"#"}"##),
                "",
            ),
            (
                r#""not":{"required":["a"]},"title":"x""#,
                r#""not":{"required":["a"]}"#,
                "",
            ),
            (
                r#""properties":{"a":{"type":"string"}}"#,
                r#""title":"x""#,
                "field a: the writer allows any value",
            ),
            (
                &closed(""),
                &closed(r#""a":{"type":"string"}"#),
                "field a: the writer allows the type string, and the reader does not (type)",
            ),
            (
                r#""required":["a"]"#,
                r#""title":"x""#,
                "field a: the reader requires it",
            ),
            (
                &closed(r#""a":{"enum":[1,2]}"#),
                &closed(r#""a":{"enum":[1,3]}"#),
                "field a: 3 is none of [1,2] (enum)",
            ),
            (
                &closed(r#""a":{"items":{"maxLength":3}}"#),
                &closed(r#""a":{"items":{"maxLength":4}}"#),
                "field a[]: the reader has a constraint",
            ),
            (
                &closed(r#""a":{"format":"email"}"#),
                &closed(r#""a":{}"#),
                "",
            ),
        ],
    );
}

#[test]
fn a_tagged_union_can_gain_a_branch() {
    let union = |tags: &str| {
        let branch = |tag: char| json!({ "type": "object", "required": ["kind"], "properties": { "kind": { "const": tag } } });
        schema(&json!({ "oneOf": Value::from_iter(tags.chars().map(branch)) }).to_string())
    };
    assert_verdicts(union, &[("abc", "ab", ""), ("ab", "abc", "field kind")]);
}

#[test]
fn references_resolve_by_name_id_and_anchor_and_fetch_nothing() {
    let money = r##"{"$id":"https://example.invalid/v1/money.json","definitions":{"units":{"$id":"#units","type":"integer"}},"$ref":"#units"}"##;
    for target in [
        "money",
        "https://example.invalid/v1/money.json#/definitions/units",
        "money.json#units",
    ] {
        let text = json!({ "properties": { "total": { "$ref": target } } }).to_string();
        let schema = Schema::parse(
            Format::Json,
            &text,
            &[Dependency {
                name: "money",
                text: money,
            }],
        )
        .unwrap();
        assert_eq!(
            round_trip(&schema, "{ \"total\": 5,\n \"a\": \"x \\\" y\" }").as_deref(),
            Ok(r#"{"total":5,"a":"x \" y"}"#)
        );
        assert!(
            round_trip(&schema, r#"{"total":"5"}"#)
                .is_err_and(|error| error.contains("field total")),
            "{target}"
        );
        assert!(
            Schema::parse(Format::Json, &text, &[])
                .is_err_and(|error| error.to_string().contains("no URL is fetched"))
        );
    }
}

const NAMES: [&str; 3] = ["a", "b", "xa"];

fn generate(dice: &mut Dice, depth: u32, is_inside: bool) -> Value {
    let mut schema = Map::new();
    let inner =
        |dice: &mut Dice, is_inside| generate(&mut dice.fork(), depth.saturating_sub(1), is_inside);
    match dice.below(14) {
        0 => return (!dice.one_in(3)).into(),
        1 if is_inside => return json!({ "$ref": "#" }),
        _ => {}
    }
    let kind = dice.pick(&[
        "object", "object", "array", "string", "integer", "number", "boolean", "",
    ]);
    for keyword in [
        "type",
        "enum",
        "minimum",
        "exclusiveMaximum",
        "multipleOf",
        "minLength",
        "maxLength",
        "pattern",
        "minItems",
        "maxItems",
        "uniqueItems",
        "required",
        "maxProperties",
        "items",
        "additionalItems",
        "contains",
        "properties",
        "patternProperties",
        "additionalProperties",
        "propertyNames",
        "dependencies",
        "allOf",
        "anyOf",
        "oneOf",
        "not",
        "if",
        "then",
    ] {
        let dice = &mut dice.fork();
        let is_usual = match kind {
            "object" => [
                "required",
                "properties",
                "additionalProperties",
                "patternProperties",
            ]
            .contains(&keyword),
            "array" => keyword.to_lowercase().contains("items"),
            "" => keyword.ends_with("Of"),
            _ => [
                "minimum",
                "exclusiveMaximum",
                "multipleOf",
                "minLength",
                "maxLength",
                "pattern",
            ]
            .contains(&keyword),
        };
        let is_there = if keyword == "type" {
            !kind.is_empty()
        } else {
            dice.one_in(if is_usual { 2 } else { 40 })
        };
        let value = match keyword {
            _ if !is_there => continue,
            "type" if dice.one_in(5) => json!([kind, "null"]),
            "type" => kind.into(),
            "enum" => dice.pick(&[
                json!([1, "a"]),
                json!([1, "a", null, 2.5]),
                json!([{}, "a"]),
            ]),
            "minimum" | "exclusiveMaximum" => dice.pick(&[0.0, 1.0, 2.5, 4.0]).into(),
            "multipleOf" => dice.pick(&[json!(0.5), json!(2), json!(4)]),
            "minLength" | "maxLength" | "minItems" | "maxItems" | "maxProperties" => {
                dice.below(3).into()
            }
            "pattern" => dice.pick(&["^a", "\\d"]).into(),
            "uniqueItems" => dice.one_in(2).into(),
            "required" => NAMES.into_iter().filter(|_| dice.one_in(3)).collect(),
            "dependencies" => json!({ "a": [dice.pick(&["b", "xa"])] }),
            _ if depth == 0 => continue,
            "properties" => NAMES
                .into_iter()
                .filter_map(|name| {
                    let property = (name, inner(dice, true));
                    (!dice.one_in(3)).then_some(property)
                })
                .collect(),
            "patternProperties" => json!({ dice.pick(&["^x", "a$"]): inner(dice, true) }),
            "additionalProperties" if dice.one_in(2) => false.into(),
            "items" if dice.one_in(3) => json!([inner(dice, true)]),
            "allOf" | "anyOf" | "oneOf" => (0..2).map(|_| inner(dice, is_inside)).collect(),
            "not" | "if" | "then" => inner(dice, is_inside),
            _ => inner(dice, true),
        };
        schema.insert(keyword.into(), value);
    }
    schema.into()
}

fn value(rng: &mut StdRng, depth: u32) -> Value {
    match rng.random_range(0..if depth == 0 { 4 } else { 8 }) {
        0 => any(rng, &[Value::Null, true.into(), false.into()]),
        1 | 2 => any(
            rng,
            &[
                json!(-2),
                json!(0),
                json!(0.25),
                json!(1),
                json!(2),
                json!(2.5),
                json!(3),
                json!(4),
                json!(8),
            ],
        ),
        3 => any(rng, &["", "a", "é7", "abc"]).into(),
        4 => (0..rng.random_range(0..4))
            .map(|_| value(rng, depth - 1))
            .collect(),
        _ => ["a", "b", "xa", "xy", "c"]
            .into_iter()
            .filter_map(|name| {
                let inner = rng.random_bool(0.3).then(|| value(rng, depth - 1))?;
                Some((name, inner))
            })
            .collect(),
    }
}

#[test]
fn a_compatible_reader_accepts_the_writers_generated_records() {
    let mut rng = StdRng::seed_from_u64(0);
    let values = Vec::from_iter((0..600).map(|_| value(&mut rng, 2)));
    let (mut compatible, mut accepted) = (0, 0);
    for seed in 0..2000 {
        let documents = Dice::pair(seed).map(|mut dice| {
            dice.strays = 0.015;
            generate(&mut dice, 2, false)
        });
        let [reader, writer] = documents
            .each_ref()
            .map(|document| schema(&document.to_string()));
        assert_eq!(
            verdict(&reader, &schema(&documents[0].to_string())),
            "",
            "{} does not read itself",
            documents[0]
        );
        if documents[0] == documents[1] || !verdict(&reader, &writer).is_empty() {
            continue;
        }
        compatible += 1;
        let [reads, writes] = documents
            .each_ref()
            .map(|document| jsonschema::draft7::new(document).unwrap());
        for (at, value) in values.iter().enumerate() {
            let is_written = writes.is_valid(value);
            accepted += usize::from(is_written);
            assert!(
                !is_written || reads.is_valid(value),
                "{} does not read {value} of {}",
                documents[0],
                documents[1]
            );
            if at % 20 == 0 {
                let encoded = writer
                    .encode(1, None, &value.to_string())
                    .is_ok_and(|record| record[5..] == *value.to_string().as_bytes());
                assert_eq!(encoded, is_written, "{value} in {}", documents[1]);
            }
        }
    }
    assert!(
        compatible > 300 && accepted > 30 * compatible,
        "{compatible} pairs, {accepted} records"
    );
}
