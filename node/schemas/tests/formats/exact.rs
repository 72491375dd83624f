//! A value comes back exact, or is refused with its cause.

use super::*;

/// `expected` is the JSON that comes back, or a part of the refusal.
fn check(schema: &Schema, json: &str, expected: Result<&str, &str>) {
    match (round_trip(schema, json), expected) {
        (Err(problem), Err(part)) => assert!(problem.contains(part), "{problem}"),
        (found, _) => assert_eq!(found.as_deref().map_err(String::as_str), expected),
    }
}

#[test]
fn avro_dates_and_decimals_keep_their_whole_range() {
    let date = r#""type":"int","logicalType":"date""#;
    let time = r#""type":"long","logicalType":"timestamp-micros""#;
    let decimal =
        r#""type":"fixed","name":"D","size":9,"logicalType":"decimal","precision":20,"scale":8"#;
    for (schema, json, expected) in [
        (date, "2932896", Ok(r#""9999-12-31""#)),
        (date, "9999-12-31", Ok(r#""9999-12-31""#)),
        (date, "2147483647", Ok("2147483647")),
        (date, r#""2026-01-01T10:00""#, Err("is no date")),
        (
            time,
            "9999-12-31T22:59:59.999999-01:00",
            Ok(r#""9999-12-31T23:59:59.999999Z""#),
        ),
        (time, "-9223372036854775808", Ok("-9223372036854775808")),
        (time, r#""2026-01-01T00:00:00.0000001Z""#, Err("precision")),
        (decimal, "0.000001", Ok(r#""0.00000100""#)),
        (decimal, r#""-1E-8""#, Ok(r#""-0.00000001""#)),
        (decimal, "1e-9", Err("no decimal(20, 8)")),
        (decimal, r#""1e12""#, Err("no decimal(20, 8)")),
        (r#""type":"string""#, "\u{feff}\"a\"", Ok("\"a\"")),
    ] {
        check(
            &parse(Format::Avro, &format!("{{{schema}}}")),
            json,
            expected,
        );
    }
}

#[test]
fn protobuf_numbers_are_neither_clamped_nor_dropped() {
    for (kind, value, expected) in [
        (
            "uint64",
            "18446744073709551615",
            Some("\"18446744073709551615\""),
        ),
        ("uint64", "18446744073709551616", None),
        ("int64", "-9223372036854775809", None),
        ("google.protobuf.Int64Value", "9007199254740993.0", None),
        ("int64", "1e3", Some("\"1000\"")),
        ("double", "1e+300", Some("1e+300")),
        ("double", "-0.0", Some("-0.0")),
        ("float", "\"-0\"", Some("-0.0")),
        ("map<string, float>", r#"{"k":-0.0}"#, Some(r#"{"k":-0.0}"#)),
        ("google.protobuf.DoubleValue", "-0.0", Some("-0.0")),
    ] {
        let schema = proto3(&format!(
            r#"import "google/protobuf/wrappers.proto"; message M {{ {kind} a = 1; }}"#
        ));
        let record = |value| format!(r#"{{"a":{value}}}"#);
        check(
            &schema,
            &record(value),
            expected.map(record).as_deref().ok_or("out of range"),
        );
    }
}

#[test]
fn an_avro_record_may_be_as_large_and_deep_as_the_limits_say() {
    let list = parse(
        Format::Avro,
        r#"{"type":"record","name":"L","fields":[{"name":"next","type":["null","L"]}]}"#,
    );
    let nested = |depth| format!("{}null{}", r#"{"next":"#.repeat(depth), "}".repeat(depth));
    check(&list, &nested(100), Ok(&nested(100)));
    check(&list, &nested(101), Err("deeper than 100 levels"));
    let numbers = parse(Format::Avro, r#"{"type":"array","items":["null","int"]}"#);
    let long = format!("[{}1]", "1,".repeat(400_000));
    assert!(round_trip(&numbers, &long) == Ok(long));
    // Two blocks, of which the first has its size.
    assert_eq!(
        decode(&numbers, &[0, 0, 0, 0, 1, 1, 4, 2, 3, 2, 0, 0]).as_deref(),
        Ok("[-2,null]")
    );
}
