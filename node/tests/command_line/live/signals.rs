//! SIGHUP and closed pipes.

use super::process::{PATIENCE, Process};
use super::*;
use imprint_corpus::eventually;

/// Starts a transactional `produce` that has stored one message and waits for more input.
fn open_transaction(live: &Live, mut command: Command) -> Process {
    live.ok("topic create t --set transactions=true");
    let mut producer = Process::spawn(command.stdin(Stdio::piped()));
    producer
        .child
        .stdin
        .as_mut()
        .unwrap()
        .write_all(b"a\n")
        .unwrap();
    eventually!(
        blocking,
        within = PATIENCE,
        "the message is stored",
        live.ok("consume t -e --isolation uncommitted"),
        |found| *found == "a\n"
    );
    producer
}

#[test]
fn sighup_aborts_a_transaction_even_if_it_also_ends_the_input() {
    let live = Live::start(1);
    let mut producer = open_transaction(&live, live.command("produce t --transactional-id x"));
    producer.signal("HUP");
    producer.child.stdin = None;
    assert_eq!(producer.wait(), Some(143));
    assert!(producer.stderr().contains("nothing was committed"));
    // An open transaction would hold this back.
    live.pipe("produce t", "b\n");
    assert_eq!(live.ok("consume t -e"), "b\n");
}

#[test]
fn sighup_stays_ignored_under_nohup() {
    let live = Live::start(1);
    let mut command = Command::new("nohup");
    command.arg(env!("CARGO_BIN_EXE_imprint"));
    command.args([
        "produce",
        "t",
        "--transactional-id",
        "x",
        "--server",
        &live.server,
    ]);
    let mut producer = open_transaction(&live, command);
    producer.signal("HUP");
    producer.child.stdin = None;
    assert_eq!(producer.wait(), Some(0));
    assert_eq!(live.ok("consume t -e"), "a\n");
}

#[test]
fn sighup_makes_a_group_member_commit_and_leave() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe("produce t", "a\n");
    let mut consumer = Process::spawn(&mut live.command("consume t -g g"));
    eventually!(
        blocking,
        within = PATIENCE,
        "the message is written",
        consumer.stdout(),
        |stdout| *stdout == "a\n"
    );
    consumer.signal("HUP");
    assert_eq!(consumer.wait(), Some(143));
    let group = live.json("group describe g");
    assert_eq!(group["members"], json!([]));
    assert_eq!(group["partitions"][0]["next_offset"], 1);
}

#[test]
fn commands_exit_quietly_when_their_output_is_closed() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe("produce t", "a\n");
    // A consumer may notice its closed output before it has created the group.
    live.ok("group seek g t --to 0 -y");
    for line in [
        "--help",
        "version",
        "explain",
        "completion bash",
        "topic options",
        "topic describe t -o yaml",
        "cluster status",
        "member list",
        "verify",
        "consume t -o json",
        "consume t -g g --exec cat",
        "group describe g",
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = live.command(line).stdout(writer).output().unwrap();
        assert_eq!(
            (status(&output), stderr(&output)),
            (0, String::new()),
            "{line}"
        );
    }
}
