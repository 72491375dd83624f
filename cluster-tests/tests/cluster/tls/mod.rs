//! TLS: refusals, changes under load, the set-up commands, and its cost.

mod bench;
mod changes;
mod company;
mod expiry;
mod foreign;
mod refusals;
mod setup;

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_corpus::eventually;

/// A command that runs in `dir`, keeps its contexts there and inherits no variables.
fn command(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(binary().canonicalize().expect("the binary"));
    command
        .args(line.split_whitespace())
        .current_dir(dir)
        .stdin(Stdio::null());
    command.env_clear().env("XDG_CONFIG_HOME", dir);
    command
}

/// Checks the exit status, and that stdout or stderr contains `text`. Returns both.
#[track_caller]
fn expect(command: &mut Command, status: i32, text: &str) -> String {
    let Output {
        status: exit,
        stdout,
        stderr,
    } = command.output().expect("the binary runs");
    let output = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
    assert!(
        exit.code() == Some(status) && output.contains(text),
        "{command:?}: expected {status} and {text:?}, got {exit}: {output}"
    );
    output
}

#[track_caller]
fn run(dir: &Path, line: &str, status: i32, text: &str) -> String {
    expect(&mut command(dir, line), status, text)
}

/// A second CA with its own certificates, in the directory `other`.
fn other_ca(cluster: &Cluster) -> PathBuf {
    run(cluster.dir(), "tls init other", 0, "ca.crt");
    cluster.dir().join("other")
}

/// Waits for a line with all of `parts` in a node's log.
async fn logged(cluster: &Cluster, id: u64, parts: &[&str]) {
    eventually!(
        format!("node {id} logs {parts:?}"),
        cluster
            .log_of(id)
            .lines()
            .any(|line| parts.iter().all(|part| line.contains(part)))
    )
    .await;
}
