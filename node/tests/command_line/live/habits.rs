//! What users of Kafka's tools and of rpk do, and what they must be told.

use super::*;

#[test]
fn the_commands_and_json_of_rpk_work() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe(
        "topic produce t --input json",
        r#"{"key": "k", "value": "v"}"#,
    );
    assert_eq!(live.ok("topic consume t -e -f %k%s"), "kv");
    assert!(live.ok("cluster info").contains("controller"));
}

#[test]
fn produce_refuses_to_miss_the_values_of_producers_that_ignore_the_partitioner() {
    let live = Live::start(1);
    let lines = String::from_iter((0..60).map(|key| format!("{key}:v\n")));
    live.ok("topic create log -p 6");
    live.ok("topic create table older -p 6 --set cleanup.policy=compact");
    live.ok("topic alter older --unset partitioner");
    live.pipe("produce older -k first --partitioner xxh3", "v\n");
    for topic in ["log", "table"] {
        live.pipe(&format!("produce {topic} -k first"), "v\n");
    }
    for topic in ["log", "table", "older"] {
        live.pipe(&format!("produce {topic} -K : --partitioner crc32"), &lines);
    }
    for (rest, exit_status) in [
        ("log", 1),
        ("table -Z", 1),
        ("table", 1),
        ("table --transactional-id x", 1),
        ("older", 1),
    ] {
        let output = live.run(&format!("produce -K : {rest}"), "7:\n");
        assert_reports(&output, exit_status, "use --partitioner crc32");
    }
    assert_eq!(live.sorted(r"consume table -e -f %k\n").len(), 61);
}

#[test]
fn produce_suggests_no_hash_that_fits_its_keys_by_chance() {
    let live = Live::start(1);
    live.ok("topic create t -p 2 --set cleanup.policy=compact");
    let mut keys = (0..).map(|number| format!("key{number}"));
    let fits_all = |key: &String| {
        let mut hashes = imprint_client::Partitioner::NAMED.iter();
        hashes.all(|(_, hash)| hash.partition(key.as_bytes(), 2) == 0)
    };
    let produce = format!("produce t -k {}", keys.find(fits_all).unwrap());
    live.pipe(&produce, "v\n");
    let output = live.run(&produce, "v\n");
    let said = stderr(&output);
    assert!(status(&output) == 0 && !said.contains("warning"), "{said}");
}

#[test]
fn a_terminal_gets_no_escape_code_and_a_pipe_gets_every_byte() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe("produce t -k \x1b[2J", "\x1b[31mred\n");
    assert_eq!(live.ok("consume t -e"), "\x1b[31mred\n");
    for format in ["", "-f %k%s", "-o json"] {
        let line = format!("{} consume t -e {format}", env!("CARGO_BIN_EXE_imprint"));
        let mut script = Command::new("script");
        script
            .args(["-qec", &line, "/dev/null"])
            .env("IMPRINT_SERVER", &live.server);
        let shown = script
            .stdin(std::process::Stdio::null())
            .output()
            .unwrap()
            .stdout;
        let shown = String::from_utf8(shown).unwrap();
        assert!(
            shown.contains("[31mred") && !shown.contains('\x1b'),
            "{shown:?}"
        );
    }
}

#[test]
fn a_json_line_of_many_values_is_refused_within_little_memory() {
    let live = Live::start(1);
    live.ok("topic create t");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        &file,
        format!("{{\"payload\": [{}0]}}\n", "0,".repeat(5_000_000)),
    )
    .unwrap();
    let line = format!(
        "ulimit -d 140000; exec {} produce t --input json",
        env!("CARGO_BIN_EXE_imprint")
    );
    let mut shell = Command::new("sh");
    shell
        .args(["-c", &line])
        .env("IMPRINT_SERVER", &live.server);
    let output = shell.stdin(file.reopen().unwrap()).output().unwrap();
    assert_reports(&output, 2, "limit 4190208");
}
