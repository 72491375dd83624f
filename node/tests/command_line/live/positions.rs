//! Where readers start and stop while topics grow, gain partitions or are restored.

use super::process::{PATIENCE, Process};
use super::*;
use imprint_corpus::eventually;

#[test]
fn a_group_stops_at_the_end_offsets_of_its_start() {
    let live = Live::start(1);
    live.ok("topic create t -p 2 --set transactions=true");
    live.pipe("produce t -p 0 --transactional-id x", "a\nb\n");
    // Each message causes two more, so the topic never stops growing.
    let exec = r#"cat; for p in 0 1; do echo later | "$IMPRINT" produce t -p $p; done"#;
    let mut command = live.command("consume t -g g -e");
    command
        .args(["--exec", exec])
        .env("IMPRINT", env!("CARGO_BIN_EXE_imprint"));
    let mut consumer = Process::spawn(&mut command);
    assert_eq!((consumer.wait(), consumer.stdout()), (Some(0), "ab".into()));
    assert_eq!(live.ok("consume t -g g -e"), "later\n".repeat(4));
}

#[test]
fn a_partition_added_to_a_stopped_group_starts_at_its_beginning() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe("produce t", "old\n");
    assert_eq!(live.ok("consume t -g g --from end -e"), "");
    live.ok("topic add-partitions t --total 3");
    live.pipe("produce t -p 2", "a\nb\n");
    assert_eq!(live.ok("consume t -g g --from end -e"), "a\nb\n");
    assert_eq!(live.ok("consume t -g new --from end -e"), "");
}

#[test]
fn an_old_partition_without_a_commit_starts_at_the_configured_position() {
    let live = Live::start(1);
    live.ok("topic create t -p 2");
    live.pipe("produce t -p 1", "a\nb\n");
    live.ok("group seek g t -p 0 --to end -y");
    assert_eq!(live.ok("consume t -g g --from -1 -e"), "b\n");
}

#[test]
fn a_plus_counts_from_the_present_offset_or_is_refused() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe("produce t", &"m\n".repeat(100));
    for verb in ["seek g", "reset q"] {
        let line = |to: &str| format!("group {verb} t {to} -y");
        let moved = |to| live.json(&line(to))[0]["next_offset"].clone();
        let refuses = |to, words| {
            let output = live.run(&line(to), "");
            assert_ne!(status(&output), 0, "{to}");
            assert!(stderr(&output).contains(words), "{}", stderr(&output));
        };
        refuses("--to +1", "no offset in t/0 to count from");
        assert_eq!(moved("--to 50"), 50);
        assert_eq!(moved("--to +1 --dry-run"), 51);
        assert_eq!(moved("--to +1"), 51);
        assert_eq!(moved("--shift-by -11"), 40);
        refuses("--to +61", "101 is outside of t/0");
        refuses("--shift-by -41", "outside of t/0");
        refuses("--to +1h", "a number of offsets");
        refuses("--to @1700000000000s", "in the future");
        assert_eq!(moved("--to +0"), 40);
        assert_eq!(moved("--to -1"), 99);
    }
    for line in [
        "consume t -e --from +1",
        "consume t --from 3 --to +5",
        "topic trim t -y --before +5",
    ] {
        assert_reports(&live.run(line, ""), 2, "only `imprint group seek`");
    }
}

#[test]
fn a_seek_to_a_time_needs_its_clock_only_where_the_two_are_far_apart() {
    let live = Live::start(1);
    live.ok("topic create t");
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    let import = |ago_ms: u128| {
        let line = format!(r#"{{"payload": "m", "ts": {}}}"#, now - ago_ms);
        live.pipe("produce t --input json --keep-timestamps", &line);
    };
    import(86_400_000);
    import(20_000);
    for verb in ["seek g", "reset q"] {
        let line = |flags: &str| format!("group {verb} t -y --to @{}ms {flags}", now - 10_000);
        let refused = live.run(line("").trim_end(), "");
        assert_reports(&refused, 2, "0 by --time server, and 2 by --time record");
        assert_eq!(live.json(&line("--time server"))[0]["next_offset"], 0);
        assert_eq!(live.json(&line("--time record"))[0]["next_offset"], 2);
    }
    live.ok("topic trim t -y --before 1");
    let line = format!("group seek g t -y --to @{}ms", now - 10_000);
    assert_eq!(live.json(&line)[0]["next_offset"], 1);
}

#[test]
fn a_queue_that_starts_at_the_end_gets_all_of_an_open_transaction() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe("produce t", "old\n");
    live.ok("group configure q --from end");
    let client = imprint_client::Client::connect(&[&live.server], Default::default()).unwrap();
    let mut producer = live.runtime.block_on(async {
        let producer = client.transactional_producer("id", Default::default());
        let mut producer = producer.await.unwrap();
        let message = imprint_client::NewMessage {
            payload: b"open",
            ..Default::default()
        };
        let sent = producer.topic("t").await.unwrap().send(message).await;
        sent.unwrap().wait().await.unwrap();
        producer
    });
    let mut worker = Process::spawn(&mut live.command("consume t --queue q -n 1"));
    eventually!(
        blocking,
        within = PATIENCE,
        "the queue has started",
        live.run("group reset q t --to start --dry-run -o json", "")
            .stdout,
        |found| serde_json::from_slice::<Value>(found)
            .is_ok_and(|results| results[0]["previous_offset"].is_u64())
    );
    live.runtime.block_on(producer.commit()).unwrap();
    assert_eq!((worker.wait(), worker.stdout()), (Some(0), "open\n".into()));
}

#[test]
fn a_partition_added_during_a_members_last_message_starts_at_its_beginning() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe("produce t", "last\n");
    let exec = r#""$IMPRINT" topic add-partitions t --total 2 && echo added | "$IMPRINT" produce t -p 1 &&
        until "$IMPRINT" group describe g | grep -E '^t +1 ' | grep -qv none; do sleep 0.1; done; sleep 0.5"#;
    let mut command = live.command("consume t -g g --from -1 -n 1");
    command
        .args(["--exec", exec])
        .env("IMPRINT", env!("CARGO_BIN_EXE_imprint"));
    assert_eq!(Process::spawn(&mut command).wait(), Some(0));
    assert_eq!(live.ok("consume t -g g --from end -e"), "added\n");
}

#[test]
fn readers_that_outlive_a_restore_fail_only_if_it_ends_before_their_position() {
    let ports = dev::ports(1, true).unwrap();
    let live = Live::start_at(&ports, &[]);
    let store = TempDir::new().unwrap();
    let store = store.path().display();
    live.ok("topic create cut whole");
    live.pipe("produce cut", "0\n");
    live.pipe("produce whole", "0\n");
    live.ok(&format!("backup {store}"));
    live.pipe("produce cut", "1\n2\n");
    let mut ahead = Process::spawn(&mut live.command("consume cut"));
    let mut within = Process::spawn(&mut live.command("consume whole -n 2"));
    eventually!(
        blocking,
        within = PATIENCE,
        "both have read everything",
        ahead.stdout() == "0\n1\n2\n" && within.stdout() == "0\n"
    );
    let client = imprint_client::Client::connect(&[&live.server], Default::default()).unwrap();
    let from_end = imprint_client::ConsumerOptions {
        from: imprint_client::Position::Last(0),
        ..Default::default()
    };
    // Its tasks run only inside `block_on`, so it sleeps through the restore as the stopped processes do.
    let paused = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let mut idle = paused.block_on(client.consumer("cut", from_end)).unwrap();
    assert_eq!(
        paused.block_on(idle.next()).unwrap().unwrap().next_offset,
        3
    );
    ahead.signal("STOP");
    within.signal("STOP");

    live.runtime.block_on(live.cluster.shutdown());
    drop(live.runtime);
    let live = Live::start_at(&ports, &[]);
    live.ok(&format!("restore {store}"));
    live.pipe("produce cut", "a\nb\nc\n");
    live.pipe("produce whole", "a\n");
    ahead.signal("CONT");
    within.signal("CONT");

    assert_eq!(
        (ahead.wait(), ahead.stdout()),
        (Some(5), "0\n1\n2\n".into())
    );
    assert!(ahead.stderr().contains("offsets 1..3"));
    assert_eq!((within.wait(), within.stdout()), (Some(0), "0\na\n".into()));
    let error = loop {
        match paused.block_on(idle.next()).unwrap() {
            Ok(fetched) => assert_eq!(fetched.records().count(), 0),
            Err(error) if error.is_transient() => {}
            Err(error) => break error,
        }
    };
    assert!(error.to_string().contains("offsets 1..3"), "{error}");
}
