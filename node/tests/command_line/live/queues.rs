//! `consume --queue`, and the `group` commands on a queue.

use super::exec::{is_running, start_job};
use super::*;

fn with_messages(lines: &str) -> Live {
    let live = Live::start(1);
    live.ok("topic create t dead");
    live.pipe("produce t", lines);
    live
}

#[test]
fn printed_messages_are_accepted_until_the_queue_is_reset_or_deleted() {
    let live = with_messages("a\nb\nc\n");
    assert_eq!(live.ok("consume t --queue q -n 1"), "a\n");
    let queue = live.json("group describe q");
    assert_eq!(
        (&queue["backlog"], &queue["in_flight"], &queue["members"]),
        (&json!(2), &json!(0), &json!([]))
    );
    assert!(
        live.ok("group describe q")
            .contains("the queue has a backlog and no workers")
    );
    assert_eq!(live.json("consume t --queue q -n 1")["deliveries"], 1);
    assert_eq!(live.ok("consume t dead --queue q -e"), "c\n");
    assert_eq!(live.ok("consume t --queue q -e"), "");
    assert_eq!(live.json("group list")[0]["queue"], true);

    assert_eq!(
        live.json("group reset q t --to start --dry-run")[0]["previous_offset"],
        3
    );
    assert!(live.ok("group reset q t --to -1 -y").contains("1 replayed"));
    assert_eq!(live.ok("consume t --queue q -e"), "c\n");
    live.ok("group delete q -y");
    assert_eq!(live.json("group configure q --from end")["from"], "end");
    assert_eq!(live.ok("consume t --queue q -e"), "");
}

#[test]
fn the_exit_status_accepts_releases_or_rejects() {
    let live = with_messages("0\n1\n65\n0\n");
    assert_reports(
        &live.run("group configure q --dead-letter none", ""),
        3,
        "TOPIC_NOT_FOUND",
    );
    let settings = live.ok("group configure q --dead-letter dead --max-deliveries 3");
    assert!(settings.contains("max deliveries  3\n"), "{settings}");
    let mut command = live.command("consume t --queue q -e --retry-after 10ms");
    let job = r#"echo "$IMPRINT_OFFSET:$IMPRINT_DELIVERIES"; exit "$(cat)""#;
    let output = command.args(["--exec", job]).output().unwrap();
    assert_reports(&output, 0, "t/0, offset 2: rejected");
    assert_reports(&output, 0, "t/0, offset 1: delivery 3 failed");
    let mut runs = Vec::from_iter(std::str::from_utf8(&output.stdout).unwrap().lines());
    runs.sort_unstable();
    assert_eq!(runs, ["0:1", "1:1", "1:2", "1:3", "2:1", "3:1"]);
    let partition = &live.json("group describe q")["partitions"][0];
    let totals = ["accepted", "rejected", "exhausted", "redeliveries"]
        .map(|name| partition[name].as_u64().unwrap());
    assert_eq!(totals, [2, 1, 1, 2]);
    assert_eq!(live.sorted("consume dead -e"), ["1", "65"]);
    let mut command = live.command("consume dead --queue redrive -e");
    let output = command
        .args(["--exec", r#"echo "$IMPRINT_DEAD_TOPIC""#])
        .output()
        .unwrap();
    assert_eq!(output.stdout, b"t\nt\n");
}

#[test]
fn no_exit_status_drops_a_message_unless_the_queue_is_told_to_drop() {
    let live = with_messages("65\n");
    live.ok("group configure q --max-deliveries 2 --backoff=");
    let work = || {
        let mut command = live.command("consume t --queue q -e --retry-after 10ms");
        command.args(["--exec", "exit 65"]).output().unwrap()
    };
    assert_reports(&work(), 1, "1 message(s) are kept");
    live.ok("group configure q --on-exhausted drop");
    live.ok("group retry q");
    assert_reports(&work(), 0, "rejected by the command");
}

#[test]
fn a_worker_with_a_count_takes_no_further_job() {
    let live = with_messages("a\nb\nc\n");
    live.ok("consume t --queue q -n 2 --exec true");
    let partition = &live.json("group describe q")["partitions"][0];
    let totals = ["accepted", "in_flight"].map(|name| partition[name].as_u64().unwrap());
    assert_eq!(totals, [2, 0]);
    assert_eq!(live.json("consume t --queue q -n 1")["deliveries"], 1);
}

#[test]
fn a_long_job_keeps_its_lock_and_a_killed_workers_job_comes_again() {
    let live = with_messages("long\norphan\n");
    live.ok("group configure q --lock-time 6s");
    let (_worker, long) = start_job(&live, "consume t --queue q");
    let (killed, _) = start_job(&live, "consume t --queue q");
    killed.signal("KILL");
    assert_eq!(live.ok("consume t --queue q -n 1"), "orphan\n");
    assert!(is_running(&long));
}

#[test]
fn a_stopped_worker_ends_its_job_before_it_releases_the_message() {
    let live = with_messages("a\n");
    live.ok("group configure q --lock-time 1h");
    let (mut worker, job) = start_job(&live, "consume t --queue q");
    assert_reports(
        &live.run("group reset q t --to end -y", ""),
        1,
        "GROUP_HAS_MEMBERS",
    );
    worker.signal("TERM");
    assert_eq!(live.json("consume t --queue q -n 1")["deliveries"], 2);
    assert!(!is_running(&job));
    assert_eq!(worker.wait(), Some(143));
    live.ok("group delete q -y");
}

#[test]
fn flags_and_names_of_consumer_groups_are_refused() {
    let live = with_messages("a\n");
    for flags in [
        "-g g",
        "-p 0",
        "--from end",
        "--to 1",
        "--at leader",
        "--static-name n",
        "--isolation committed",
        "--on-trimmed end",
        "--max-deliveries 2 --dead-letter dead",
    ] {
        assert_reports(
            &live.run(&format!("consume t --queue q {flags}"), ""),
            2,
            "cannot be used with",
        );
    }
    live.ok("consume t -g g -e");
    live.ok("consume t --queue q -e");
    for line in [
        "consume t -g q -e",
        "consume t --queue g",
        "group configure g --lock-time 1m",
        "group reset g t --to start -y",
    ] {
        assert_reports(&live.run(line, ""), 3, "GROUP_NOT_FOUND");
    }
}

#[test]
fn a_command_that_cannot_start_uses_no_delivery_and_a_dropped_message_fails_the_run() {
    let live = with_messages("a\n");
    live.ok("group configure q --max-deliveries 2 --on-exhausted drop");
    for _ in 0..3 {
        let output = live.run("consume t --queue q -e --exec no-such-command", "");
        assert_reports(&output, 2, "no-such-command");
    }
    let output = live.run("consume t --queue q -e --retry-after 10ms --exec false", "");
    assert_reports(&output, 1, "offset 0: delivery 1 failed");
    assert_reports(&output, 1, "the message is dropped");
    assert_reports(&output, 1, "1 message(s) were dropped");
    assert_eq!(live.json("group describe q")["partitions"][0]["dropped"], 1);
    live.ok("consume t --queue q -e --exec false");
}

#[test]
fn exhausted_messages_are_kept_until_a_retry_and_a_reset_or_trim_counts_them() {
    let live = with_messages("a\nb\nc\n");
    let settings = live.json("group configure q --max-deliveries 2");
    assert_eq!(settings["backoff_ms"], json!([1000, 5000, 15000, 60000]));
    let output = live.run("consume t --queue q -e --exec false", "");
    assert_reports(&output, 1, "the message is kept");
    assert_reports(&output, 1, "3 message(s) are kept");
    assert_reports(&output, 1, "`imprint group retry q` delivers");
    let described = live.ok("group describe q");
    assert!(
        described.contains("`imprint group retry q` delivers"),
        "{described}"
    );
    let said = live.ok("group reset q t --to end --dry-run");
    assert!(said.ends_with(" 3 skipped\n"), "{said}");
    assert_reports(&live.run("group reset q t --to end", ""), 2, "3 skipped");
    let shifted = live.run("group reset q t --shift-by 0 -y", "");
    assert_ne!(status(&shifted), 0);
    assert!(stderr(&shifted).contains("would drop 3 kept"));
    live.ok("group configure q --on-exhausted keep");
    live.ok("topic trim t --before 1 -y");
    let partition = &live.json("group describe q")["partitions"][0];
    assert_eq!([&partition["trimmed"], &partition["kept"]], [1, 2]);
    live.ok("group retry q");
    assert_reports(
        &live.run("consume t --queue q -e", ""),
        1,
        "1 unfinished message(s)",
    );
    live.ok("group accept-loss q");
    assert_eq!(live.sorted("consume t --queue q -e"), ["b", "c"]);
}

#[test]
fn a_producer_cannot_choose_the_origin_of_a_dead_letter() {
    let live = with_messages("");
    live.pipe(
        "produce t -H imprint.dead.topic=victim -H __dlq.errors.topic=victim",
        "a\n",
    );
    live.ok("group configure q --dead-letter dead --max-deliveries 2");
    live.ok("consume t --queue q -e --retry-after 10ms --exec false");
    live.ok("consume t -g g -e --max-deliveries 1 --dead-letter dead --exec false");
    assert!(!live.ok("consume dead -e -f %h").contains("victim"));
    let mut command = live.command("consume dead --queue redrive -e");
    let output = command
        .args(["--exec", r#"echo "$IMPRINT_DEAD_TOPIC""#])
        .output();
    assert_eq!(output.unwrap().stdout, b"t\nt\n");
}

#[test]
fn a_message_for_which_a_command_misses_a_tool_does_not_block_the_queue() {
    let live = with_messages("no-such-tool\n");
    live.ok("group configure q --max-deliveries 2 --dead-letter dead");
    for _ in 0..2 {
        assert_reports(
            &live.run("consume t --queue q -e --exec sh", ""),
            2,
            "no-such-tool",
        );
    }
    assert_eq!(live.ok("consume dead -n 1"), "no-such-tool\n");
}

#[test]
fn added_partitions_are_read_from_their_start_also_after_a_reset_of_another() {
    let live = with_messages("old\n");
    live.ok("group configure q --from end");
    assert_eq!(live.ok("consume t --queue q -e"), "");
    live.ok("topic add-partitions t --total 2");
    live.pipe("produce t -p 1", "new\n");
    live.ok("group reset q t -p 0 --to end -y");
    assert_eq!(live.ok("consume t --queue q -e"), "new\n");
}

#[test]
fn a_failed_command_waits_for_the_backoff_or_for_retry_after_beyond_its_worker() {
    let live = with_messages("1\n0\n1\n0\n");
    let settings = live.ok("group configure q --backoff 10h,5m,90s");
    assert!(
        settings.contains("backoff         10h,5m,1.5m\n"),
        "{settings}"
    );
    for (flags, waiting, hours) in [("-n 1", 1, 10), ("-n 1 --retry-after 2h", 2, 2)] {
        let mut command = live.command(&format!("consume t --queue q {flags}"));
        let output = command.args(["--exec", r#"exit "$(cat)""#]).output();
        assert_reports(&output.unwrap(), 0, "delivery 1 failed");
        let queue = live.json("group describe q");
        assert_eq!(queue["waiting"], waiting);
        let due_ms = queue["next_due_ms"].as_u64().unwrap();
        assert!(due_ms.abs_diff(hours * 3_600_000) < 600_000, "{queue}");
    }
    let described = live.ok("group describe q");
    assert!(
        described.contains("next due") && !described.contains("attention"),
        "{described}"
    );
    let mistaken = live.run("group configure q --backoff 5000", "");
    assert_reports(&mistaken, 0, "for milliseconds, write 5000ms");
    assert_reports(&mistaken, 0, "`imprint group retry q` makes them due");
    assert_eq!(
        live.json("group configure q --backoff=")["backoff_ms"],
        json!([])
    );
    assert_reports(&live.run("group retry q -p 0", ""), 2, "TOPIC");
    assert_eq!(live.json("group retry q")["messages"], 2);
    assert_eq!(live.json("group describe q")["waiting"], 0);
}

#[test]
fn a_bad_duration_is_refused_with_its_limits() {
    let live = Live::start(1);
    for (flag, text) in [
        ("--backoff 5s,13h", "\"13h\" is too long; allowed: 0 to 12h"),
        ("--backoff 5s,,1m", "allowed: 0 to 12h"),
        ("--delay -1s", "allowed: 0 to 365d"),
        ("--delay 366d", "\"366d\" is too long; allowed: 0 to 365d"),
    ] {
        assert_reports(&live.run(&format!("group configure q {flag}"), ""), 2, text);
    }
}

#[test]
fn trimmed_messages_fail_or_warn_until_the_queue_is_reset() {
    let live = with_messages("a\nb\nc\nd\n");
    live.ok("consume t --queue q -n 1");
    live.ok("topic trim t --before 3 -y");
    let text = "2 unfinished message(s)";
    assert!(live.ok("group describe q").contains(text));
    assert_reports(&live.run("consume t --queue q", ""), 1, text);
    let output = live.run("consume t --queue q -e --on-trimmed start", "");
    assert_reports(&output, 0, text);
    assert_eq!(output.stdout, b"d\n");
    assert_eq!(live.json("group describe q")["redeliveries"], 0);
    assert_reports(&live.run("consume t --queue q -e", ""), 1, text);
    live.ok("group reset q t --to end -y");
    live.ok("consume t --queue q -e");
}

#[test]
fn the_recipe_sends_dead_letters_back_to_their_own_partitions() {
    let recipes = include_str!("../../../../docs/recipes.md").replace(" --context recipes", "");
    let redrive = &recipes[recipes
        .find("imprint consume payments-dead --queue")
        .unwrap()..];
    let redrive = &redrive[..redrive.find("\nimprint ").unwrap()];
    let live = Live::start(1);
    live.ok("topic create payments payments-dead -p 4");
    for hash in ["murmur2", "crc32", "xxh3"] {
        let produce = format!("produce payments -K : --partitioner {hash}");
        live.pipe(&produce, &format!("{hash}-ada:broken\n{hash}-bob:broken\n"));
    }
    let places = || live.sorted(r"consume payments -e -f %k@%p\n");
    let first = places();
    live.ok("group configure q --dead-letter payments-dead");
    live.shell("imprint consume payments --queue q -e --exec 'exit 65'");
    live.ok("consume payments -g g -e --max-deliveries 1 --dead-letter payments-dead --exec false");
    live.shell(redrive);
    let thrice = first.iter().flat_map(|place| vec![place.clone(); 3]);
    assert_eq!(places(), Vec::from_iter(thrice));
}

#[test]
fn a_reset_counts_the_jobs_that_were_finished_out_of_order() {
    let live = with_messages("1\n0\n0\n0\n");
    live.ok("group configure q --backoff 1h");
    live.shell(r#"imprint consume t --queue q -n 3 --exec 'exit "$(cat)"'"#);
    for (to, says) in [
        ("start", " 3 replayed\n"),
        ("2", " 2 replayed, 1 skipped\n"),
        ("end", " 1 skipped\n"),
    ] {
        let said = live.ok(&format!("group reset q t --to {to} --dry-run"));
        assert!(said.ends_with(says), "{said}");
    }
    assert_eq!(live.json("group reset q t --to start -y")[0]["replayed"], 3);
}

#[test]
fn health_names_a_key_that_an_unwritable_dead_letter_blocks() {
    let live = with_messages("");
    live.pipe("produce t -K :", "k:1\nk:2\n");
    live.ok("group configure q --order key --dead-letter dead");
    live.ok("topic delete dead -y --ignore loses-dead-letters");
    live.shell("imprint consume t --queue q -n 1 --exec 'exit 65'");
    let warning =
        "queue \"q\": in partition 0, dead letters cannot be written, and block their keys";
    let warns =
        || String::from_utf8_lossy(&live.run("cluster health", "").stdout).contains(warning);
    imprint_corpus::eventually!(blocking, warning, warns());
    live.ok("group configure q --dead-letter=");
    imprint_corpus::eventually!(blocking, "the warning ends", !warns());
}

#[test]
fn a_command_learns_that_it_cannot_copy_a_message() {
    let live = Live::start(1);
    live.ok("topic create t --set cleanup.policy=compact");
    live.shell(r"printf 'plain:1\ngone:\n\377:2\n' | imprint produce t -K : -Z");
    let said = live.shell(r#"imprint consume t -g g -e --exec 'echo "[$IMPRINT_PARTIAL]"'"#);
    assert_eq!(said, "[]\n[1]\n[1]\n");
}
