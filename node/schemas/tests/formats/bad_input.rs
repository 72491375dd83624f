//! Each test runs on a stack of 2 MiB, as a node's blocking threads do.

use super::*;
use Format::*;
use base64::{Engine, engine::general_purpose::STANDARD};
use imprint_schemas::{Dependency, Error};
use serde_json::{Value, json};

fn refusal(format: Format, text: &str) -> String {
    Schema::parse(format, text, &[])
        .and_then(|schema| schema.check_new())
        .expect_err("refused")
        .to_string()
}

fn nested(open: &str, core: &str, close: &str, depth: usize) -> String {
    format!("{}{core}{}", open.repeat(depth), close.repeat(depth))
}

fn fields(count: usize, kind: &str) -> String {
    (1..=count)
        .map(|at| format!("optional {kind} f{at} = {at};"))
        .collect()
}

/// A record whose fields define the types T0 to Tn, each of which has these fields of the type before it.
fn avro_chain(length: usize, fields: &[&str]) -> String {
    let types = (0..length).map(|at| {
        let inner = fields.iter().filter(|_| at > 0).map(|name| json!({ "name": name, "type": format!("T{}", at - 1), "default": {} }));
        json!({ "name": format!("f{at}"), "type": { "type": "record", "name": format!("T{at}"), "fields": Value::from_iter(inner) } })
    });
    json!({ "type": "record", "name": "All", "fields": Value::from_iter(types) }).to_string()
}

#[test]
fn malformed_oversized_deep_and_cyclic_schemas_are_refused() {
    let options = r#"import "confluent/meta.proto"; option (confluent.file_meta)"#;
    for (format, text, expected) in [
        (Avro, String::new(), "not JSON"),
        (Avro, r#"{"type":"fixed","name":"int","size":1}"#.into(), "the primitive int"),(Protobuf, " \n".into(), "it is empty"),
    (Avro, r#"[{"type":"fixed","name":"F","size":1},{"type":"array","items":{"type":"fixed","name":"F","size":2}}]"#.into(), "F has two different definitions"),
    (Protobuf, "message M { repeated E e = 1; message E { option map_entry = true; } }".into(), "the map entry M.E must have"),
    (Protobuf, format!("message M {{\n{} }}", fields(8000, "Nowhere")), "line 2:10: name 'Nowhere' is not defined"),
    (Protobuf, format!("message M {{ {} {} }}", fields(2000, "bool"), "reserved 1 to max;".repeat(2000)), "the limit is 20000000"),
        (
            Avro,
            r#"{"type":"record","name":"R","fields":[{"name":"a","type":"Nowhere"}]}"#.into(),
            "Nowhere",
        ),
        (
            Avro,
            r#"{"type":"record","name":"R","fields":[{"name":"a","type":"R","default":{}}]}"#
                .into(),
            "nests deeper",
        ),
        (Avro, avro_chain(60, &["a", "b"]), "more than 5000000 steps"),
        (
            Avro,
            nested(r#"{"type":"array","items":"#, "\"int\"", "}", 5000),
            "recursion limit",
        ),
        (
            Avro,
            format!(
                r#"{{"type":"fixed","size":1,"name":"F","namespace":"{}"}}"#,
                "n".repeat(256)
            ),
            "256 bytes; the limit is 255",
        ),
        (
            Avro,
            " ".repeat((1 << 20) + 1),
            "1048577 bytes; the limit is 1048576",
        ),
        (
            Protobuf,
            "syntax = \"proto3\";\nmessage M { int32 a = ; }".into(),
            "line 2:",
        ),
        (
            Protobuf,
            r#"import "/etc/passwd"; message M {}"#.into(),
            "line 1:8",
        ),
        (
            Protobuf,
            r#"import "Cargo.toml"; message M {}"#.into(),
            "name it in the references",
        ),
        (
            Protobuf,
            r#"import "schema-in-registry.proto";"#.into(),
            "cycle",
        ),
        (Protobuf, r#"edition = "2023";"#.into(), "edition"),
        (
            Protobuf,
            nested("message M {", "", "}", 5000),
            "nests deeper",
        ),
        (
            Protobuf,
            format!("{options} = {};", nested("{ rules ", "{}", "}", 50_000)),
            "nests deeper",
        ),
        (
            Protobuf,
            format!("{options} = {{ {} }};", nested("rules <", "", ">", 50_000)),
            "nests deeper",
        ),
        (
            Protobuf,
            format!("{options}{} = 1;", ".rules".repeat(50_000)),
            "nests deeper",
        ),
        (
            Protobuf,
            STANDARD.encode([0xff; 40]),
            "neither a .proto file nor a descriptor",
        ),
        (
            Json,
            r#"{"type":"strnig"}"#.into(),
            "type must be one or more of",
        ),
        (
            Json,
            r##"{"anyOf":[{"not":{"$ref":"#"}}]}"##.into(),
            "leads back to itself",
        ),
        (
            Json,
            r#"{"$ref":"file:///etc/passwd"}"#.into(),
            "no URL is fetched",
        ),
        (
            Json,
            nested(r#"{"not":"#, "{}", "}", 5000),
            "recursion limit",
        ),
    ] {
        let found = refusal(format, &text);
        assert!(
            found.contains(expected) && found.len() < 2000,
            "{text:.200}: {found:.2000}"
        );
    }
    let cycle = [
        Dependency {
            name: "a.proto",
            text: r#"import "b.proto";"#,
        },
        Dependency {
            name: "b.proto",
            text: r#"import "a.proto";"#,
        },
    ];
    assert!(Schema::parse(Protobuf, r#"import "a.proto";"#, &cycle).is_err());
}

#[test]
fn the_deepest_schemas_that_parse_can_be_compared_and_used() {
    let arrays = parse(
        Avro,
        &nested(r#"{"type":"array","items":"#, "\"int\"", "}", 126),
    );
    let objects = parse(Json, &nested(r#"{"items":"#, "{}", "}", 126));
    let messages = parse(Protobuf, &nested("message M {", "", "}", 31));
    for schema in [&arrays, &objects, &messages] {
        assert_eq!(verdict(schema, schema), "");
    }
    let lists = nested("[", "", "]", 90);
    assert_eq!(
        [&arrays, &objects].map(|schema| round_trip(schema, &lists)),
        [Ok(lists.clone()), Ok(lists)]
    );
    let chain = |at| {
        format!(
            "import \"{}.proto\"; message M{at} {{ optional M{0} m = 1; }}",
            at - 1
        )
    };
    assert_eq!(with_imports(chain).err(), None);
}

/// The last of 201 files. The first has the message `M0`.
fn with_imports(text_of: impl Fn(usize) -> String) -> Result<Schema, Error> {
    let names = Vec::from_iter((0..200).map(|at| format!("{at}.proto")));
    let texts = Vec::from_iter(
        ["message M0 {}".to_owned()]
            .into_iter()
            .chain((1..200).map(&text_of)),
    );
    let files = Vec::from_iter(
        names
            .iter()
            .zip(&texts)
            .map(|(name, text)| Dependency { name, text }),
    );
    Schema::parse(Protobuf, &text_of(200), &files)
}

#[test]
fn public_imports_with_too_many_paths_are_refused() {
    let all_before = |at| {
        (0..at)
            .map(|other| format!("import public \"{other}.proto\";"))
            .collect()
    };
    let error = with_imports(all_before).err().unwrap();
    assert!(
        error.to_string().contains("more than 1000 paths"),
        "{error}"
    );
}

#[test]
fn a_check_that_would_not_end_is_a_refusal() {
    let chain = |length: usize, step: &dyn Fn(Value) -> Value| {
        let steps = (0..length).map(|at| {
            (
                at.to_string(),
                step(json!({ "$ref": format!("#/definitions/{}", at + 1) })),
            )
        });
        let all =
            Value::from_iter(steps.chain([(length.to_string(), json!({ "type": "string" }))]));
        parse(
            Json,
            &json!({ "$ref": "#/definitions/0", "definitions": all }).to_string(),
        )
    };
    for schema in [
        chain(60, &|next| json!({ "anyOf": [next, next] })),
        chain(5000, &|next| json!({ "anyOf": [next] })),
        chain(5000, &|next| json!({ "not": next })),
        chain(5000, &|next| json!({ "properties": { "a": next } })),
    ] {
        assert!(verdict(&schema, &schema).contains("TOO_COMPLEX"));
    }
    assert!(
        chain(60, &|next| json!({ "anyOf": [next, next] }))
            .encode(1, None, "1")
            .is_err()
    );
    let mut reversed: Value = serde_json::from_str(&avro_chain(3000, &["a"])).unwrap();
    let writer = reversed.to_string();
    reversed["fields"]
        .as_array_mut()
        .unwrap()
        .iter_mut()
        .take(2999)
        .for_each(|field| {
            (field["name"], field["default"]) = (
                format!("other_{}", field["name"].as_str().unwrap()).into(),
                json!({}),
            );
        });
    assert!(
        verdict(&parse(Avro, &reversed.to_string()), &parse(Avro, &writer)).contains("TOO_COMPLEX")
    );
}

#[test]
fn malformed_deep_and_inflating_records_are_refused() {
    let list = parse(
        Avro,
        r#"{"type":"record","name":"L","fields":[{"name":"next","type":["null","L"]}]}"#,
    );
    let nulls = parse(Avro, r#"{"type":"array","items":"null"}"#);
    let tree = parse(
        Protobuf,
        r#"syntax = "proto3"; import "google/protobuf/any.proto"; message T { T t = 1; google.protobuf.Any any = 2; }"#,
    );
    let field = |tag: u32, body: Vec<u8>| {
        let mut bytes = Vec::new();
        prost::encoding::bytes::encode(tag, &body, &mut bytes);
        bytes
    };
    let any_in_any = (0..3000).fold(Vec::new(), |inner, _| {
        [field(1, b"x/google.protobuf.Any".into()), field(2, inner)].concat()
    });
    for (schema, body, expected) in [
        (&list, vec![2; 100_000], "deeper than 100 levels"),
        (&list, vec![0, 0], "1 bytes follow"),
        (&list, vec![], ""),
        (
            &nulls,
            vec![0xfe, 0xff, 0xff, 0xff, 0x0f],
            "exceeds 16777216 bytes",
        ),
        (
            &nulls,
            vec![0; 3 << 20],
            "the limit for converting one is 2097152",
        ),
        (
            &tree,
            [
                vec![0],
                (0..3000).fold(Vec::new(), |inner, _| field(1, inner)),
            ]
            .concat(),
            "recursion limit",
        ),
        (
            &tree,
            [vec![0], field(2, any_in_any)].concat(),
            "nests deeper",
        ),
        (&tree, vec![2, 8], "no message at the indexes [4]"),
        (&tree, vec![0xfe, 0xff, 0x7f], "message indexes"),
        (&parse(Json, "{}"), vec![b'['; 100_000], "recursion limit"),
    ] {
        let error = decode(schema, &[&[0, 0, 0, 0, 1][..], &body].concat()).unwrap_err();
        assert!(
            error.to_lowercase().contains(expected),
            "{expected}: {error}"
        );
    }
    assert!(Framed::of(b"\0\0\0\0\0\0\0\x07", None).is_none() && Framed::of(b"{}", None).is_none());
}

#[test]
fn mutated_schemas_and_records_cause_no_panic() {
    let avro = r#"{"type":"record","name":"R","fields":[{"name":"a","type":["null","R",{"type":"fixed","name":"F","size":3,"logicalType":"decimal","precision":4,"scale":1}],"default":null},{"name":"t","type":{"type":"long","logicalType":"timestamp-millis"}}]}"#;
    let proto = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; message M { map<string, M> a = 1; google.protobuf.Timestamp t = 2; oneof o { E e = 3; } enum E { Z = 0; } }"#;
    let json = r##"{"properties":{"a":{"$ref":"#"},"t":{"type":["integer"],"multipleOf":2}},"items":[true],"patternProperties":{"^x":{}}}"##;
    let mut rng = StdRng::seed_from_u64(0);
    let mut mutated = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        for _ in 0..rng.random_range(1..3) {
            let (at, other) = (rng.random_range(0..bytes.len()), any(&mut rng, &bytes));
            bytes[at] = if rng.random() { other } else { rng.random() };
        }
        bytes
    };
    for (format, text, record) in [
        (Avro, avro, r#"{"a":"1.5","t":7}"#),
        (
            Protobuf,
            proto,
            r#"{"a":{"k":{"t":"2026-01-01T00:00:00Z"}}}"#,
        ),
        (Json, json, r#"{"t":2}"#),
    ] {
        let schema = parse(format, text);
        let (encoded, descriptor) = (
            schema.encode(1, None, record).unwrap(),
            schema
                .descriptor()
                .unwrap()
                .map(|text| STANDARD.decode(text).unwrap()),
        );
        for round in 0..400 {
            let text = match descriptor.as_ref().filter(|_| round % 4 > 0) {
                Some(descriptor) => STANDARD.encode(mutated(descriptor)),
                None => String::from_utf8_lossy(&mutated(text.as_bytes())).into_owned(),
            };
            if let Ok(other) = Schema::parse(format, &text, &[]) {
                drop((
                    verdict(&other, &schema),
                    other.check_new(),
                    (
                        other.reprinted(),
                        other.as_text(),
                        other.as_normalized_text(),
                        other.descriptor(),
                    ),
                    decode(&other, &encoded),
                    other.encode(1, None, record),
                ));
            }
            drop(decode(
                &schema,
                &[&encoded[..5], &mutated(&encoded[5..])].concat(),
            ));
        }
        assert!(decode(&schema, &encoded).is_ok());
    }
}
