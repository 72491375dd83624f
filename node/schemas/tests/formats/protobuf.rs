use super::*;
use imprint_schemas::Dependency;
use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MessageDescriptor, ReflectMessage, Value,
};

#[test]
fn a_refusal_names_the_field_and_the_rule() {
    assert_verdicts(
        |fields| proto3(&format!("message M {{ {fields} }} message N {{}}")),
        &[
            ("int64 b = 1; string c = 2;", "int32 a = 1; bool d = 3;", ""),
            (
                "map<string, int64> b = 1; bytes s = 2;",
                "map<string, int32> a = 1; string s = 2;",
                "",
            ),
            ("oneof o { int32 a = 1; int32 b = 2; }", "int32 a = 1;", ""),
            (
                "string a = 1;",
                "int32 a = 1;",
                "field M.a: the reader's string cannot read the writer's int32 (FIELD_KIND_CHANGED)",
            ),
            ("string a = 1;", "bytes a = 1;", "FIELD_KIND_CHANGED"),
            ("M a = 1;", "N a = 1;", "FIELD_NAMED_TYPE_CHANGED"),
            (
                "int32 a = 1;",
                "repeated int32 a = 1;",
                "FIELD_NUMERIC_LABEL_CHANGED",
            ),
            (
                "oneof o { int32 a = 1; }",
                "oneof o { int32 a = 1; int32 b = 2; }",
                "M.b: the reader lacks this member",
            ),
            (
                "oneof o { int32 a = 1; int32 b = 2; }",
                "int32 a = 1; int32 b = 2;",
                "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
            ),
            ("", "message Inner {}", "lacks the message M.Inner"),
        ],
    );
    assert_verdicts(proto3, &[("package a;", "package b;", "PACKAGE_CHANGED")]);
    assert_verdicts(
        |fields| parse(Format::Protobuf, &format!("message M {{ {fields} }}")),
        &[
            (
                "required int32 a = 1;",
                "optional int32 a = 1;",
                "REQUIRED_FIELD_ADDED",
            ),
            ("", "required int32 a = 1;", "REQUIRED_FIELD_REMOVED"),
        ],
    );
}

#[test]
fn a_change_in_an_import_counts() {
    let with = |fields: &str| {
        let text = format!("syntax = \"proto3\"; message Money {{ {fields} }}");
        let order =
            r#"syntax = "proto3"; import "money.proto"; message Order { Money total = 1; }"#;
        Schema::parse(
            Format::Protobuf,
            order,
            &[Dependency {
                name: "money.proto",
                text: &text,
            }],
        )
        .unwrap()
    };
    assert_verdicts(
        with,
        &[("double units = 1;", "int64 units = 1;", "field Money.units")],
    );
}

const EVERYTHING: &str = r#"
    syntax = "proto2";
    package shop.v1;
    import public "google/type/money.proto";
    import "confluent/meta.proto";
    import "google/protobuf/descriptor.proto";
    option java_package = "com.example\"s";
    extend google.protobuf.FieldOptions { optional double weight = 5000; }
    // A comment.
    message Order {
      option (confluent.message_meta) = { doc: "é" params { key: "b" value: "2" } params { key: "a" value: "1" } tags: ["x", "y"] };
      message First {}
      map<string, First> by_name = 7;
      message Second { required int32 n = 1 [default = -3, (weight) = 1.5]; }
      optional string note = 2 [default = "a\n\"b", json_name = "remark", deprecated = true];
      optional bytes raw = 3 [default = "\000\xff"];
      repeated group Line = 4 { optional google.type.Money price = 1; }
      oneof payment { Kind kind = 5; float cash = 6 [default = inf]; }
      enum Kind { option allow_alias = true; CARD = 1; CREDIT = 1; reserved 5 to 9; reserved "OLD"; }
      extensions 100 to max;
      reserved 20, 30 to 40;
      reserved "gone";
    }
    service Orders { rpc Watch(Order) returns (stream Order.Second) { option deprecated = true; } }
"#;

#[test]
fn a_descriptor_and_its_text_are_one_schema() {
    let plain = r#"syntax = "proto3"; message A { optional int32 a_b = 1; int32 _x = 4; oneof o { A c = 3; } repeated int32 d = 2 [packed = false]; }"#;
    for text in [EVERYTHING, plain] {
        let from_text = parse(Format::Protobuf, text);
        let from_descriptor = parse(Format::Protobuf, &descriptor(&from_text));
        assert_eq!(from_text.as_text(), Ok(None));
        let served = parse(
            Format::Protobuf,
            &from_descriptor.as_text().unwrap().unwrap(),
        );
        assert_eq!(served.canonical(), from_descriptor.canonical());
        assert_eq!(served.reprinted(), from_text.reprinted());
        assert_eq!(file_of(&served), file_of(&from_text));
    }
    assert!(
        parse(Format::Protobuf, EVERYTHING)
            .canonical()
            .contains(r#"params: { key: "a" value: "1" } params: { key: "b""#)
    );
}

#[test]
fn a_record_names_its_message_by_indexes() {
    let schema = parse(Format::Protobuf, EVERYTHING);
    let record = schema.encode(1, Some("Second"), r#"{"n":5}"#).unwrap();
    assert_eq!(record, b"\0\0\0\0\x01\x04\0\x02\x08\x05");
    assert_eq!(decode(&schema, &record).as_deref(), Ok(r#"{"n":5}"#));
    let guid = [&[1][..], &[9; 16], b"\x04\0\x02"].concat();
    assert_eq!(
        schema
            .decode(Framed::of(b"\x08\x05", Some(&guid)).unwrap())
            .as_deref(),
        Ok(r#"{"n":5}"#)
    );
    assert!(
        schema
            .encode(1, Some("Second"), "{}")
            .unwrap_err()
            .to_string()
            .contains("required field shop.v1.Order.Second.n")
    );
    assert_eq!(
        round_trip(
            &proto3("message M { bool is_paid = 1; int64 n = 2; }"),
            r#"{"n":7}"#
        )
        .as_deref(),
        Ok(r#"{"is_paid":false,"n":"7"}"#)
    );
}

fn generate(dice: &mut Dice) -> String {
    let mut text = "enum E { ZERO = 0; ONE = 1; }".to_owned();
    for message in ["A", "B"] {
        let (mut plain, mut oneof) = (String::new(), String::new());
        for number in 1..=4 {
            let dice = &mut dice.fork();
            let kind = dice.pick(&[
                "int32", "uint64", "sint64", "bool", "E", "fixed32", "float", "double", "string",
                "bytes", "string", "A", "B",
            ]);
            match dice.pick(&[
                "optional", "optional", "repeated", "required", "oneof", "map", "absent",
            ]) {
                "absent" => {}
                "oneof" => oneof += &format!("{kind} f{number} = {number};"),
                "map" => plain += &format!("map<string, {kind}> f{number} = {number};"),
                "required" if ["A", "B"].contains(&kind) => {}
                label => plain += &format!("{label} {kind} f{number} = {number};"),
            }
        }
        text += &format!(
            "message {message} {{ {plain} {} }}",
            if oneof.is_empty() {
                oneof
            } else {
                format!("oneof o {{ {oneof} }}")
            }
        );
    }
    text
}

fn message_of(schema: &Schema) -> MessageDescriptor {
    let mut pool = DescriptorPool::new();
    pool.add_file_descriptor_proto(file_of(schema)).unwrap();
    pool.get_message_by_name("A").unwrap()
}

fn fill(descriptor: MessageDescriptor, depth: u32, rng: &mut StdRng) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields() {
        if !field.is_required() && (depth == 0 || rng.random_bool(0.3)) {
            continue;
        }
        let kind = field
            .kind()
            .as_message()
            .filter(|_| field.is_map())
            .map_or(field.kind(), |entry| entry.map_entry_value_field().kind());
        let value = match kind {
            Kind::Message(inner) => Value::Message(fill(inner, depth - 1, rng)),
            Kind::Bytes => Value::Bytes(vec![0xff, rng.random()].into()),
            Kind::String => Value::String("é".into()),
            Kind::Uint64 => Value::U64(rng.random()),
            Kind::Int32 => Value::I32(rng.random()),
            other => Value::default_value(&other),
        };
        message.set_field(
            &field,
            match () {
                () if field.is_map() => {
                    Value::Map([(prost_reflect::MapKey::String("k".into()), value)].into())
                }
                () if field.is_list() => Value::List(vec![value; 2]),
                () => value,
            },
        );
    }
    message
}

/// It has its required fields, and each field that was written and that it knows.
fn is_whole(read: &DynamicMessage, written: &DynamicMessage) -> bool {
    read.descriptor().fields().all(|field| {
        let was_written = written.has_field_by_number(field.number());
        let inner = (
            read.get_field(&field),
            written.get_field_by_number(field.number()),
        );
        let nested = inner
            .0
            .as_message()
            .zip(inner.1.as_ref().and_then(|value| value.as_message()))
            .filter(|_| was_written);
        read.has_field(&field) == (was_written || field.is_required())
            && nested.is_none_or(|(read, written)| is_whole(read, written))
    })
}

#[test]
fn a_compatible_reader_accepts_the_writers_generated_records() {
    let mut compatible = 0;
    for seed in 0..1000 {
        let texts = Dice::pair(seed).map(|mut dice| generate(&mut dice));
        let [reader, writer] = texts.each_ref().map(|text| parse(Format::Protobuf, text));
        if texts[0] == texts[1] || !verdict(&reader, &writer).is_empty() {
            continue;
        }
        compatible += 1;
        let (mut rng, read_as, written_as) = (
            StdRng::seed_from_u64(seed),
            message_of(&reader),
            message_of(&writer),
        );
        for _ in 0..20 {
            let written = fill(written_as.clone(), 2, &mut rng);
            let read = DynamicMessage::decode(read_as.clone(), &written.encode_to_vec()[..]);
            assert!(
                read.is_ok_and(|read| is_whole(&read, &written)),
                "{texts:?}: {written}"
            );
        }
    }
    assert!(compatible > 100, "{compatible}");
}
