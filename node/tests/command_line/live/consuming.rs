//! `consume` skips nothing unasked: trimmed messages, added partitions, and pipes.

use super::process::{PATIENCE, Process};
use super::*;
use imprint_corpus::eventually;

const MEMBERS: [&str; 2] = ["--group g", "--queue q"];

fn numbers(range: std::ops::Range<u32>) -> String {
    range.map(|number| format!("{number}\n")).collect()
}

fn with_numbers(count: u32) -> Live {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe("produce t", &numbers(0..count));
    live
}

#[test]
fn a_group_that_was_passed_by_a_trim_fails_until_it_is_told_to_skip() {
    let live = Live::start(1);
    live.ok("topic create t -p 2");
    live.ok("group seek g t --to 0 -y");
    for partition in 0..2 {
        live.pipe(&format!("produce t -p {partition}"), &numbers(0..10));
        live.ok(&format!("topic trim t -p {partition} --before 9 -y"));
    }
    for _ in 0..2 {
        let output = live.run("consume t -g g -e", "");
        assert_reports(&output, 1, "removed 18 offset(s) in 2 partition(s)");
        assert_reports(&output, 1, "--on-trimmed start");
        assert_eq!(output.stdout, b"");
    }
    assert_eq!(live.ok("consume t -g g -e --on-trimmed start"), "9\n9\n");
    assert_eq!(live.ok("consume t -g g -e"), "");
}

#[test]
fn a_group_fails_at_a_partition_that_was_added_and_trimmed_while_it_was_stopped() {
    let live = with_numbers(1);
    assert_eq!(live.ok("consume t -g g -e"), "0\n");
    // The second partition's id directly follows the first's.
    for partition in 1..3 {
        live.ok(&format!("topic add-partitions t --total {}", partition + 1));
        live.pipe(&format!("produce t -p {partition}"), &numbers(0..10));
        live.ok(&format!("topic trim t -p {partition} --before 9 -y"));
        for _ in 0..2 {
            assert_reports(&live.run("consume t -g g -e", ""), 1, "removed 9 ");
        }
        assert_eq!(live.ok("consume t -g g -e --on-trimmed start"), "9\n");
        assert_eq!(live.ok("consume t -g g -e"), "");
        live.ok(&format!("topic create other-{partition}"));
    }
    assert_eq!(live.sorted("consume t -g new -e").len(), 3);
    // This one begins after the topic grew, and has a commit in one partition only.
    live.ok("group seek partly t -p 0 --to 1 -y");
    assert_eq!(live.ok("consume t -g partly -e"), "9\n9\n");
}

fn compacted(messages: &str) -> Live {
    let live = Live::start(1);
    live.ok("topic create t --set cleanup.policy=compact");
    live.pipe("produce t -K : -Z", messages);
    live
}

/// Lets the tombstones expire, and waits until `left` is what the topic holds.
fn expire_tombstones(live: &Live, left: &str) {
    live.ok("topic alter t --set delete.retention.ms=0 --yes");
    eventually!(
        blocking,
        within = PATIENCE,
        "the tombstones are removed",
        live.ok("consume t -e --on-trimmed start"),
        |read| read == left
    );
}

#[test]
fn a_group_misses_nothing_if_no_last_tombstone_has_expired() {
    let live = compacted("a:1\n");
    assert_eq!(live.ok("consume t -g g -e"), "1\n");
    live.pipe("produce t -K : -Z", "a:2\na:\na:3\nb:4\n");
    live.ok("topic compact t --wait");
    expire_tombstones(&live, "3\n4\n");
    assert_eq!(live.ok("consume t -g g -e"), "3\n4\n");
}

#[test]
fn a_group_that_resumes_before_expired_tombstones_fails_until_it_is_told_to_skip() {
    let live = compacted("gone:1\na:2\nb:3\n");
    live.ok("group seek unstarted t --to 0 -y");
    live.ok("group seek moved t --to 1 -y");
    for group in ["prompt", "late", "lagging"] {
        assert_eq!(live.ok(&format!("consume t -g {group} -n 1")), "1\n");
    }
    live.pipe("produce t -K : -Z", "gone:\nc:4\nd:5\n");
    live.ok("topic compact t --wait");
    assert_eq!(live.ok("consume t -g prompt -n 3"), "2\n3\n\n");
    for group in ["lagging", "between"] {
        assert_eq!(live.ok(&format!("consume t -g {group} -n 1")), "2\n");
    }

    expire_tombstones(&live, "2\n3\n4\n5\n");
    for group in ["late", "late", "lagging", "moved"] {
        let output = live.run(&format!("consume t -g {group} -e"), "");
        assert_reports(&output, 1, "may miss that keys were deleted");
        assert_reports(&output, 1, "--on-trimmed start");
        assert_eq!(output.stdout, b"");
    }
    assert_eq!(live.ok("consume t -g late -n 1 --on-trimmed start"), "2\n");
    live.ok("group seek moved t --to 2 -y");
    // These have never seen the deleted value.
    for group in ["new", "unstarted"] {
        assert_eq!(live.ok(&format!("consume t -g {group} -n 1")), "2\n");
    }
    for group in ["late", "moved", "between", "new", "unstarted"] {
        assert_eq!(live.ok(&format!("consume t -g {group} -e")), "3\n4\n5\n");
    }
    assert_eq!(live.ok("consume t -g prompt -e"), "4\n5\n");
}

#[test]
fn a_trimmed_position_fails_without_a_group_too() {
    let live = with_numbers(10);
    live.ok("topic trim t --before 7 -y");
    let output = live.run("consume t --from 2", "");
    assert_reports(&output, 1, "removed 5 unread offset(s) of t/0");
    assert_reports(&output, 1, "--on-trimmed start");
    assert!(!stderr(&output).contains("OnTrimmed"));
    assert_eq!(live.ok("consume t -e"), numbers(7..10));
}

#[test]
fn a_start_in_the_future_is_refused() {
    let live = with_numbers(3);
    for flags in ["--from @1700000000000s -g g", "--from @2999-01-01"] {
        let output = live.run(&format!("consume t -e {flags}"), "");
        assert_reports(&output, 2, "--from is in the future");
    }
    assert_eq!(live.ok("consume t -e -g g"), numbers(0..3));
}

#[test]
fn an_added_partition_is_read_from_its_beginning() {
    let live = with_numbers(1);
    let spawn = |line| Process::spawn(&mut live.command(line));
    let (mut all, chosen) = (spawn("consume t --from -1 -n 51"), spawn("consume t -p 0"));
    let shows = |process: &Process, expected: &str| {
        eventually!(
            blocking,
            within = PATIENCE,
            "the messages are written",
            process.stdout(),
            |stdout| *stdout == expected
        )
    };
    shows(&all, "0\n");
    shows(&chosen, "0\n");
    live.ok("topic add-partitions t --total 2");
    live.pipe("produce t -p 1", &numbers(1..51));
    assert_eq!((all.wait(), all.stdout()), (Some(0), numbers(0..51)));
    live.pipe("produce t -p 0", "last\n");
    shows(&chosen, "0\nlast\n");
}

#[test]
fn only_what_has_left_the_pipe_is_finished() {
    let live = with_numbers(1000);
    for member in MEMBERS {
        let mut taken = String::new();
        for (flags, reader) in [
            // It reads ahead, so it must not be given more.
            ("", "head -1"),
            ("-e", "{ read -r line; echo $line; sleep 0.3; }"),
            // It leaves in the middle of a batch.
            ("", "for _ in {1..100}; do read -r line; echo $line; done"),
            (
                "--exec 'cat; echo'",
                "{ read -r line; echo $line; sleep 0.3; }",
            ),
            ("-n 5", "sleep 0.5"),
        ] {
            taken += &live.shell(&format!("imprint consume t {member} {flags} | {reader}"));
        }
        assert_eq!(taken, numbers(0..103), "{member}");
        let rest = live.ok(&format!("consume t {member} -e"));
        assert_eq!(rest, numbers(103..1000), "{member}");
    }
    assert_eq!(live.json("group describe q")["redeliveries"], 0);
}

#[test]
fn a_signal_finishes_nothing_that_is_still_in_the_pipe() {
    let live = with_numbers(3);
    for member in MEMBERS {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let line = format!("consume t {member}");
        let mut child = live.command(&line).stdout(writer).spawn().unwrap();
        // The first message, and half of the second.
        reader.read_exact(&mut [0; 3]).unwrap();
        kill("TERM", child.id());
        assert_eq!(child.wait().unwrap().code(), Some(143));
        assert_eq!(live.ok(&format!("{line} -e")), "1\n2\n", "{member}");
    }
}
