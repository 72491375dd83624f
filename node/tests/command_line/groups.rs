//! The verbs about consumer groups: what they show, what they change, and how they fail.

use super::*;
use serde_json::Value;
use std::time::Duration;

/// A stage with a topic of so many lines, whose only partition goes to whoever joins.
fn stage_of(lines: &[u8]) -> Stage {
    let stage = Stage::new();
    assert_eq!(status(&stage.produce(lines, &["--batch", "1"])), 0);
    stage.log.lock().unwrap().groups.share_for_all = vec![0];
    stage
}

fn committed(stage: &Stage) -> u64 {
    stage.log.lock().unwrap().groups.committed[&0].0
}

const READ: &[&str] = &["consume", "t", "--group", "g"];

#[test]
fn a_group_goes_on_where_it_was() {
    let stage = stage_of(b"a\nb\nc\nd\n");
    assert_eq!(stage.stdout(&[READ, &["-n", "2"]].concat()), b"a\nb\n");
    assert_eq!(committed(&stage), 2);
    let rest = stage.stdout(&[READ, &["--exit-at-end", "-o", "json"]].concat());
    let rest = String::from_utf8(rest).unwrap();
    let rest: Vec<Value> = rest
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!((rest.len(), &rest[0]["payload"]), (2, &"c".into()));
    assert_eq!(rest[0]["deliveries"], 1);
    assert_eq!(stage.stdout(&[READ, &["--exit-at-end"]].concat()), b"");
    assert_eq!(committed(&stage), 4);
}

#[test]
fn who_is_asked_to_terminate_commits_and_leaves() {
    let stage = stage_of(b"a\nb\nc\nd\n");
    let mut command = stage.command(READ);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut all = [0; 8];
    let stdout = child.stdout.as_mut().unwrap();
    stdout.read_exact(&mut all).unwrap();
    kill("TERM", child.id());
    assert_eq!(child.wait().unwrap().code(), Some(143));
    assert_eq!(committed(&stage), 4);
}

#[test]
fn what_a_closed_pipe_did_not_take_is_not_finished() {
    let line = [[b'x'; 1023].as_slice(), b"\n"].concat();
    let stage = stage_of(&line.repeat(4000));
    let output = stage.read_a_little(READ);
    assert_eq!((status(&output), stderr(&output)), (0, String::new()));
    assert!(committed(&stage) < 4000);
}

#[test]
fn a_command_handles_messages_and_what_it_can_t_goes_aside() {
    let stage = stage_of(b"good 1\nbad\ngood 2\n");
    let exec = ["--exec", "grep good", "-n", "2"];
    let letters = ["--max-deliveries", "2", "--dead-letter", "dead"];
    let output = stage.run(&[READ, &exec, &letters].concat());
    assert_eq!(status(&output), 0, "{}", stderr(&output));
    assert_eq!(output.stdout, b"good 1\ngood 2\n");
    assert!(
        stderr(&output).contains("offset 1: dead-lettered after 2 deliveries"),
        "{}",
        stderr(&output)
    );
    // The fake has one log for all topics.
    let letter = stage.stdout(&["consume", "dead", "--from", "3", "-e", "-f", "%s %h"]);
    let letter = String::from_utf8(letter).unwrap();
    assert!(letter.starts_with("bad "), "{letter}");
    assert!(letter.contains("imprint.dead.offset=1"), "{letter}");
}

#[test]
fn a_mistyped_command_gives_no_message_up() {
    let stage = stage_of(b"a\nb\n");
    let letters = ["--max-deliveries", "1", "--dead-letter", "dead"];
    for mistyped in ["no-such-program", "/etc/passwd", "grep a |", "(("] {
        let output = stage.run(&[READ, &["--exec", mistyped], &letters].concat());
        assert_eq!(status(&output), 2, "{}", stderr(&output));
        assert!(stderr(&output).contains(mistyped), "{}", stderr(&output));
    }
    let handled = stage.stdout(&[READ, &["--exec", "cat", "-n", "2"], &letters].concat());
    assert_eq!(handled, b"ab");
}

#[test]
fn groups_are_listed_and_described() {
    let stage = stage_of(b"a\nb\nc\n");
    stage.stdout(&[READ, &["-n", "2"]].concat());
    let text = |arguments: &[&str]| String::from_utf8(stage.stdout(arguments)).unwrap();
    let list = text(&["group", "list"]);
    assert!(list.starts_with("GROUP  MEMBERS"), "{list}");
    let described = text(&["group", "describe", "g"]);
    for expected in [
        "lag          1 messages, the oldest 1m old\n",
        "attention    the consumer group has no members\n",
        "t      0          2          3    1    1m      none\n",
    ] {
        assert!(described.contains(expected), "{expected}\n{described}");
    }
    let value: Value =
        serde_json::from_str(&text(&["group", "describe", "g", "-o", "json"])).unwrap();
    assert_eq!(value["partitions"][0]["lag_messages"], 1);
}

#[test]
fn a_seek_says_what_it_does_and_what_it_could_not() {
    let stage = stage_of(b"a\nb\nc\n");
    stage.stdout(&[READ, &["-n", "2"]].concat());
    let seek = ["group", "seek", "g", "t", "--to", "0"];
    let dry = stage.stdout(&[&seek[..], &["--dry-run"]].concat());
    let dry = String::from_utf8(dry).unwrap();
    assert!(
        dry.contains("t      0          2       0         2 replayed"),
        "{dry}"
    );
    assert_eq!(committed(&stage), 2);

    let two = ["--yes", "-p", "0,9", "-o", "json"];
    let output = stage.run(&[&seek[..], &two].concat());
    assert_eq!(status(&output), 1, "{}", stderr(&output));
    let results: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(results[0]["next_offset"], 0);
    assert_eq!(results[1]["reason"], "PARTITION_OWNED");
    assert!(
        stderr(&output).contains("1 of 2 failed"),
        "{}",
        stderr(&output)
    );
    assert_eq!(committed(&stage), 0);
}

#[test]
fn failures_have_their_exit_codes() {
    let stage = stage_of(b"a\n");
    for (arguments, expected) in [
        (&["group", "describe", "missing"][..], 3),
        (&["group", "seek", "missing", "t", "--to", "0", "--yes"], 3),
        (&["group", "delete", "missing", "--yes"], 3),
        (&["group", "delete", "g", "missing", "--yes"], 3),
        (&["group", "delete", "g", "--yes"], 0),
        (&["consume", "missing", "--group", "g"], 3),
    ] {
        let output = stage.run(arguments);
        assert_eq!(
            status(&output),
            expected,
            "{arguments:?}: {}",
            stderr(&output)
        );
    }
    for arguments in [
        &["group", "list"][..],
        &["group", "describe", "g"],
        &["group", "delete", "g", "--yes"],
        READ,
    ] {
        let (_reserved, address) = closed_port();
        let nobody = ["--server", &address, "--timeout", "300ms"];
        let output = imprint(&[arguments, &nobody].concat()).output().unwrap();
        assert_eq!(status(&output), 4, "{arguments:?}: {}", stderr(&output));
        assert!(output.stdout.is_empty());
    }
}

/// As after the death of the only other member: its share comes when its session has ended.
#[test]
fn the_end_is_where_the_whole_group_has_read_everything() {
    let stage = stage_of(b"a\nb\n");
    stage.log.lock().unwrap().groups.share_for_all.clear();
    let mut command = stage.command(&[READ, &["--exit-at-end"]].concat());
    let child = command.stdout(Stdio::piped()).spawn().unwrap();
    let is_heard = || {
        let log = stage.log.lock().unwrap();
        let members = log.groups.members.values();
        members.into_iter().any(|member| member.heartbeats > 0)
    };
    while !is_heard() {
        std::thread::sleep(Duration::from_millis(5));
    }
    stage.log.lock().unwrap().groups.give(&[0]);
    let output = child.wait_with_output().unwrap();
    assert_eq!((status(&output), &output.stdout[..]), (0, &b"a\nb\n"[..]));
}

#[test]
fn a_job_that_a_command_leaves_behind_holds_nothing_up() {
    let stage = stage_of(b"a\nb\n");
    let exec = "sleep 900 2>/dev/null & echo $!";
    let jobs = stage.stdout(&[READ, &["-n", "2", "--exec", exec]].concat());
    let jobs = String::from_utf8(jobs).unwrap();
    assert_eq!(jobs.lines().count(), 2);
    for job in jobs.lines() {
        // Still there: nobody waited for it.
        kill("TERM", job);
    }
}
