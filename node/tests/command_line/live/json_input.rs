//! `produce --input json` with what people and other tools write.

use super::*;

#[test]
fn payloads_and_keys_that_are_not_strings_keep_their_text() {
    let live = Live::start(1);
    live.ok("topic create t");
    let input = r#"{"payload": {"z": 1.10, "a": [12345678901234567890123, "}"]}, "key": 7}
        { "key" : {"id":1} , "pay\u006coad" : true }
        {"payload": "first", "payload": []}"#;
    live.pipe("produce t --input json", input);
    let expected = r#"7={"z": 1.10, "a": [12345678901234567890123, "}"]};{"id":1}=true;=[];"#;
    assert_eq!(live.ok("consume t -e -f %k=%s;"), expected);
    assert_reports(
        &live.run("produce t --input json", r#"[{"payload":1}]"#),
        2,
        "jq -c '.[]'",
    );
}

#[test]
fn headers_may_be_a_flat_array_or_an_object() {
    let live = Live::start(1);
    live.ok("topic create t");
    let input = r#"{"payload": "", "headers": ["z", "1", "a", "2", "z", "3"]}
        {"payload": "", "headers": {"z": 1, "a": "2", "z": "3"}}"#;
    live.pipe("produce t --input json", input);
    assert_eq!(live.ok("consume t -e -f %h;"), "z=1,a=2,z=3;".repeat(2));
}

#[test]
fn producer_times_are_kept_on_request() {
    let live = Live::start(1);
    live.ok("topic create a b now");
    let input = r#"{"payload": "", "ts": 1700000000001}
        {"payload": "", "timestamp": 1600000000002}
        {"payload": "", "timestamp": "2020-09-13T14:26:40.003+02:00"}
        {"payload": "", "timestamp": "1600000001s"}
        {"payload": "", "origin_timestamp_us": 4000, "timestamp_us": 5000}"#;
    live.pipe("produce a --input json --keep-timestamps", input);
    let copy = live.ok("consume a -e -o json");
    live.pipe("produce b --input json --keep-timestamps", &copy);
    let expected = "1700000000001,1600000000002,1600000000003,1600000001000,4,";
    assert_eq!(live.ok("consume b -e -f %P,"), expected);

    let output = live.run("produce now --input json", input);
    assert_reports(
        &output,
        0,
        r#"line 1: "ts" is ignored without --keep-timestamps"#,
    );
    assert!(
        live.json("consume now -n 1")["origin_timestamp_us"].as_u64() > Some(1_710_000_000_000_000)
    );
    assert!(!stderr(&live.run("produce now --input json", &copy)).contains("warning"));

    for (time, problem) in [
        ("1700000000", "expected milliseconds"),
        ("1700000000.5", "expected a whole number"),
        (r#""2024-01-02 03:04:05""#, "the time needs a UTC offset"),
    ] {
        let line = format!(r#"{{"payload": "", "timestamp": {time}}}"#);
        let output = live.run("produce a --input json --keep-timestamps", &line);
        assert_reports(
            &output,
            2,
            &format!(r#"line 1: "timestamp" is {time}: {problem}"#),
        );
    }
}

#[test]
fn tombstones_differ_from_empty_payloads_and_survive_a_copy() {
    let live = Live::start(1);
    live.ok("topic create a --set cleanup.policy=compact");
    live.ok("topic create b");
    live.pipe("produce a -K :", "empty:\n");
    live.pipe("produce a -K : -Z -H why=gone", "deleted:\nkept:value\n");
    live.pipe(
        "produce a --input json",
        r#"{"key": "null", "payload": null}"#,
    );
    live.pipe("produce b --input json", &live.ok("consume a -e -o json"));
    for topic in ["a", "b"] {
        let lines = live.ok(&format!("consume {topic} -e -o json"));
        let marked = lines
            .lines()
            .map(|line| line.contains(r#""tombstone":true"#));
        assert!(marked.eq([false, true, false, true]), "{lines}");
    }
    assert_reports(
        &live.run("produce a --input json -Z", ""),
        2,
        "null payload",
    );
}

#[test]
fn a_file_from_powershell_is_decoded() {
    let (live, file) = (Live::start(1), tempfile::NamedTempFile::new().unwrap());
    live.ok("topic create t");
    let text = "\u{feff}{\"payload\": \"é\"}\r\n";
    let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [text.into(), utf16] {
        std::fs::write(&file, bytes).unwrap();
        live.ok(&format!(
            "produce t --input json --file {}",
            file.path().display()
        ));
    }
    assert_eq!(live.ok("consume t -e"), "é\né\n");
}
