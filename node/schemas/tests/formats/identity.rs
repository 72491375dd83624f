//! Which schemas are the same, and how their messages are numbered. The values are those of Confluent's Java client 8.3.1.

use super::*;
use imprint_schemas::{Dependency, Numbering};

const NESTED: &str = "message Credit { int64 credit = 1; } message Debit { int64 debit = 1; }";
const CREDIT: &str = r#"{"credit":"5"}"#;

fn folded() -> Schema {
    proto3(&format!(
        "message M {{ map<string, string> tags = 1; {NESTED} }}"
    ))
}

fn spelled_out() -> Schema {
    let entry = "message TagsEntry { option map_entry = true; string key = 1; string value = 2; }";
    proto3(&format!(
        "message M {{ repeated TagsEntry tags = 1; {entry} {NESTED} }}"
    ))
}

fn from_file(file: &FileDescriptorProto) -> Schema {
    parse(Format::Protobuf, &STANDARD.encode(file.encode_to_vec()))
}

fn served(text: Result<Option<String>, imprint_schemas::Error>) -> Schema {
    parse(Format::Protobuf, &text.unwrap().unwrap())
}

fn credit_record(index: u8) -> [u8; 10] {
    [0, 0, 0, 0, 1, 4, 0, 2 * index, 8, 5]
}

#[test]
fn records_the_served_text_and_the_served_descriptor_have_the_writers_indexes() {
    let mut file = file_of(&spelled_out());
    let pythons = from_file(&file);
    file.name = Some("default".into());
    for (schema, index) in [
        (folded(), 0),
        (spelled_out(), 1),
        (served(pythons.as_text()), 1),
        (served(pythons.as_normalized_text()), 1),
        (served(spelled_out().as_normalized_text()), 0),
        (served(from_file(&file).as_normalized_text()), 0),
    ] {
        assert_eq!(
            schema.encode(1, Some("Credit"), CREDIT).unwrap(),
            credit_record(index)
        );
        assert_eq!(
            decode(&schema, &credit_record(index)).as_deref(),
            Ok(CREDIT)
        );
        assert_eq!(
            file_of(&schema).message_type[0].nested_type[usize::from(index)].name(),
            "Credit"
        );
        let other = if index == 0 { spelled_out() } else { folded() };
        assert_ne!(schema.canonical(), other.canonical());
        assert_ne!(schema.reprinted(), other.reprinted());
        assert_ne!(schema.normalized(), other.normalized());
    }
    assert!(
        decode(&spelled_out(), &credit_record(0))
            .unwrap_err()
            .contains("no message at the indexes [0, 0]")
    );
}

#[test]
fn a_reader_can_name_another_numbering() {
    for schema in [folded(), spelled_out()] {
        assert!(schema.has_several_numberings());
        for (numbering, index) in [(Numbering::WithMaps, 1), (Numbering::WithoutMaps, 0)] {
            let record = credit_record(index);
            let mut framed = Framed::of(&record, None).unwrap();
            framed.numbering = numbering;
            assert_eq!(schema.decode(framed).as_deref(), Ok(CREDIT));
        }
    }
}

#[test]
fn a_descriptor_whose_indexes_no_text_has_stays_a_descriptor() {
    let mut file = file_of(&parse(
        Format::Protobuf,
        "message M { optional group G = 1 {} message N {} }",
    ));
    assert!(from_file(&file).as_text().unwrap().is_some());
    file.message_type[0].nested_type.reverse();
    assert_eq!(from_file(&file).as_text().unwrap(), None);
}

#[test]
fn an_entry_that_no_map_uses_is_part_of_the_identity() {
    let [one, other] = ["int32", "sint32"].map(|kind| proto3(&format!(
        "message M {{ message E {{ option map_entry = true; string key = 1; {kind} value = 2; }} E e = 1; }}"
    )));
    assert_ne!(one.canonical(), other.canonical());
    assert_ne!(one.reprinted().unwrap(), other.reprinted().unwrap());
}

#[test]
fn a_file_with_only_a_public_import_has_its_messages() {
    let wrapper = proto3(r#"import public "google/type/decimal.proto";"#);
    assert_eq!(
        round_trip(&wrapper, r#"{"value":"1"}"#).as_deref(),
        Ok(r#"{"value":"1"}"#)
    );
}

#[test]
fn a_file_with_one_numbering_keeps_the_canonical_text_of_earlier_releases() {
    let schema = proto3(
        r#"option go_package = "é"; message M { message N {} oneof o { N n = 2; } map<int32, N> m = 1; }"#,
    );
    assert!(!schema.has_several_numberings());
    assert_eq!(
        schema.canonical(),
        "syntax = \"proto3\";\noption go_package = \"\\303\\251\";\n\nmessage M {\n  oneof o {\n    .M.N n = 2;\n  }\n  message N {\n  }\n  map<int32, .M.N> m = 1;\n}\n"
    );
}

#[test]
fn javas_order_does_not_count_and_that_of_fields_only_without_normalizing() {
    let [given, javas, reordered] = [
        "message N {} oneof o { N n = 3; } map<string, N> m = 2; bool b = 1;",
        "map<string, N> m = 2; bool b = 1; oneof o { N n = 3; } message N {}",
        "bool b = 1; map<string, N> m = 2; oneof o { N n = 3; } message N {}",
    ]
    .map(|body| proto3(&format!("message M {{ {body} }}")));
    assert_eq!(given.reprinted(), javas.reprinted());
    assert_ne!(given.reprinted(), reordered.reprinted());
    assert_eq!(given.normalized(), reordered.normalized());
    assert_eq!(given.as_normalized_text(), reordered.as_normalized_text());
    assert_ne!(
        proto3("message A {} message B {}").normalized(),
        proto3("message B {} message A {}").normalized()
    );
}

#[test]
fn a_table_from_connect_is_accepted_and_keeps_its_names_and_options() {
    let table = proto3(
        r#"package io.confluent.shop; import "confluent/type/decimal.proto"; message Row {
        int32 small = 1 [(confluent.field_meta) = { params: [{ key: "connect.type", value: "int8" }] }];
        string user_name = 2; string username = 3; string userName = 4; int32 _id = 5; optional int32 id = 6;
        confluent.type.Decimal price = 7; }"#,
    );
    let row = r#"{"small":1,"user_name":"a","username":"b","userName":"c","_id":2,"id":3}"#;
    for schema in [
        &served(parse(Format::Protobuf, &descriptor(&table)).as_text()),
        &served(table.as_normalized_text()),
        &table,
    ] {
        assert_eq!(round_trip(schema, row).as_deref(), Ok(row));
        assert_eq!(schema.reprinted(), table.reprinted());
        assert!(schema.canonical().contains("int8"));
    }
    let [one, two] =
        [1, 2].map(|value| proto3(&format!("message M {{ option (undefined) = {value}; }}")));
    assert_ne!(one.normalized(), two.normalized());
    assert_eq!(one.as_normalized_text(), Ok(None));
}

#[test]
fn an_avro_schema_equals_what_java_prints_for_it() {
    let symbols = r#"{"type":"enum","name":"E","symbols":["A"]}"#;
    let money = r#"{"type":"fixed","name":"Money","namespace":"","size":1}"#;
    let record = |fields: &str, dependencies: &[Dependency]| {
        let text = format!(r#"{{"type":"record","name":"n.R","fields":[{fields}]}}"#);
        let schema = Schema::parse(Format::Avro, &text, dependencies).unwrap();
        schema.check_new().unwrap();
        schema
    };
    let one = |rest: &str| format!(r#"{{"name":"a","type":{rest}}}"#);
    let two = |a: &str, b: &str| format!(r#"{},{{"name":"b","type":{b}}}"#, one(a));
    for (given, javas, value) in [
        (
            one(r#""int","order":"ascending","aliases":[],"doc":null"#),
            one(r#""int""#),
            r#"{"a":1}"#,
        ),
        (
            one(r#"{"type":"int","doc":"// x"} /* " */"#) + "// y\n",
            one(r#""int""#),
            r#"{"a":1}"#,
        ),
        (
            one(r#"{"type":"array","name":"L","items":"int"}"#),
            one(r#"{"type":"array","items":"int"}"#),
            r#"{"a":[1]}"#,
        ),
        (
            one(r#""double","default":"0.0""#),
            one(r#""double","default":0.0"#),
            r#"{"a":0.5}"#,
        ),
        (
            two("\"E\"", symbols),
            two(symbols, "\"E\""),
            r#"{"a":"A","b":"A"}"#,
        ),
        (
            two(symbols, symbols),
            two(symbols, "\"E\""),
            r#"{"a":"A","b":"A"}"#,
        ),
        (
            two("\"Money\"", "\"Money\""),
            two(money, "\"Money\""),
            r#"{"a":"x","b":"y"}"#,
        ),
    ] {
        let schemas = [
            record(
                &given,
                &[Dependency {
                    name: "Money",
                    text: money,
                }],
            ),
            record(&javas, &[]),
        ];
        assert_eq!(schemas[0].reprinted(), schemas[1].reprinted());
        for schema in schemas {
            assert_eq!(round_trip(&schema, value).as_deref(), Ok(value));
        }
    }
    for other in [
        r#""order":"descending""#,
        r#""doc":"x""#,
        r#""default":0"#,
        r#""own":1"#,
    ] {
        assert_ne!(
            record(&one(&format!(r#""int",{other}"#)), &[]).reprinted(),
            record(&one(r#""int""#), &[]).reprinted()
        );
    }
}

#[test]
fn a_forbidden_avro_name_is_refused_only_in_a_new_schema() {
    let schema = parse(
        Format::Avro,
        r#"{"type":"record","name":"R","namespace":"db-1.shop","fields":[{"name":"a b","type":["null","R"]}]}"#,
    );
    assert!(
        schema
            .check_new()
            .unwrap_err()
            .to_string()
            .contains("\"db-1\"")
    );
    let value = r#"{"a b":{"a b":null}}"#;
    assert_eq!(round_trip(&schema, value).as_deref(), Ok(value));
}
