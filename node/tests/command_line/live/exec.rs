//! `consume --exec`: no job outlives its consumer's claim to the message, and limits count as failed deliveries.

use super::process::{PATIENCE, Process};
use super::*;
use imprint_corpus::eventually;

/// A job whose work ignores SIGTERM, in the process group that `timeout` makes. It writes its pid to `$PID_FILE`.
const STUBBORN: &str =
    r#"timeout 120 sh -c 'trap "" TERM; echo $$ >"$PID_FILE"; exec sleep 120' & wait"#;

fn with_one_message() -> Live {
    let live = Live::start(1);
    live.ok("topic create t dead");
    live.pipe("produce t", "a\n");
    live
}

/// A consumer in the middle of a [`STUBBORN`] job, and the pid of that job's work.
pub fn start_job(live: &Live, line: &str) -> (Process, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut command = live.command(line);
    let consumer = Process::spawn(
        command
            .args(["--exec", STUBBORN])
            .env("PID_FILE", file.path()),
    );
    let pid = || std::fs::read_to_string(&file).unwrap();
    eventually!(
        blocking,
        within = PATIENCE,
        "the job starts",
        pid(),
        |pid| pid.ends_with('\n')
    );
    let pid = pid().trim().to_owned();
    assert!(is_running(&pid));
    (consumer, pid)
}

/// An orphan may stay a zombie in a container.
pub fn is_running(pid: &str) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
    stat.is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
fn a_stopped_consumer_ends_its_job_before_it_leaves_the_group() {
    let live = with_one_message();
    let (mut consumer, job) = start_job(&live, "consume t -g g");
    consumer.signal("TERM");
    eventually!(
        blocking,
        within = PATIENCE,
        "the member leaves",
        live.json("group describe g")["members"] == json!([])
    );
    assert!(!is_running(&job));
    assert_eq!(consumer.wait(), Some(143));
    assert_eq!(live.ok("consume t -g g -e"), "a\n");
}

#[test]
fn a_job_ends_when_its_consumer_is_killed() {
    let live = with_one_message();
    let (consumer, job) = start_job(&live, "consume t -g g");
    consumer.signal("KILL");
    eventually!(
        blocking,
        within = PATIENCE,
        "the job ends",
        !is_running(&job)
    );
}

#[test]
fn a_job_ends_when_its_consumer_is_fenced() {
    let live = with_one_message();
    let (mut consumer, job) = start_job(&live, "consume t -g g --static-name n");
    assert_eq!(live.ok("consume t -g g --static-name n -e"), "a\n");
    eventually!(
        blocking,
        within = PATIENCE,
        "the job ends",
        !is_running(&job)
    );
    assert_eq!(consumer.wait(), Some(1));
    assert!(consumer.stderr().contains("another member may own"));
}

#[test]
fn a_job_over_its_time_limit_is_stopped_and_dead_lettered() {
    let live = with_one_message();
    let line = "consume t -g g -e --exec-timeout 1s --max-deliveries 2 --dead-letter dead";
    let output = live
        .command(line)
        .args(["--exec", "exec sleep 120"])
        .output()
        .unwrap();
    let why = "the command was stopped after 1s (--exec-timeout)";
    assert_reports(&output, 0, &format!("offset 0: {why}"));
    assert_reports(
        &output,
        0,
        &format!("dead-lettered after 2 deliveries: {why}"),
    );
    assert_eq!(live.ok("consume dead -e"), "a\n");
}

#[test]
fn a_key_too_long_for_the_environment_is_dead_lettered() {
    let live = Live::start(1);
    live.ok("topic create t dead");
    live.pipe(
        "produce t -K :",
        &format!("{}:long\nk:short\n", "k".repeat(200_000)),
    );
    let output = live.run(
        "consume t -g g -e --exec cat --max-deliveries 1 --dead-letter dead",
        "",
    );
    assert_reports(&output, 0, "IMPRINT_KEY would have 200000 bytes");
    assert_reports(&output, 0, "128 KiB");
    assert_eq!(output.stdout, b"short");
    assert_eq!(live.ok("consume dead -e -f %K%s"), "200000long");
}
