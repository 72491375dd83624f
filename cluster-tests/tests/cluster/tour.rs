//! What the documentation shows, run as it stands there: the tour, the example programs and the recipes.

use std::path::Path;
use std::process::{Command, Stdio};

use imprint_cluster_tests::cluster::{Cluster, binary};

/// The programs of the client guide, which are the client's examples.
mod produce {
    include!("../../../client/examples/produce.rs");

    pub fn run() -> Result<(), Box<dyn std::error::Error>> {
        main()
    }
}

mod consume {
    include!("../../../client/examples/consume.rs");

    pub fn run() -> Result<(), Box<dyn std::error::Error>> {
        main()
    }
}

/// A file of the repository.
pub fn document(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    std::fs::read_to_string(path).expect("it is in the repository")
}

/// The contents of all blocks with this fence, one after the other.
pub fn blocks(document: &str, fence: &str) -> String {
    let mut script = String::new();
    let mut inside = false;
    for line in document.lines() {
        match (inside, line.trim_end()) {
            (false, line) if line == fence => inside = true,
            (true, "```") => inside = false,
            (true, line) => {
                script.push_str(line);
                script.push('\n');
            }
            (false, _) => {}
        }
    }
    script
}

/// Runs a script with `imprint` on its path; gives stdout and stderr. It must succeed.
pub fn run(script: &str) -> (String, String) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = std::env::var("PATH").expect("a PATH");
    let bin_dir = tempfile::tempdir().expect("a temporary directory");
    std::os::unix::fs::symlink(binary(), bin_dir.path().join("imprint")).expect("a link");
    let bin_dir = bin_dir.path().display();
    let output = Command::new("bash")
        .args(["-euo", "pipefail", "-c", script])
        .current_dir(dir.path())
        .env("PATH", format!("{bin_dir}:{path}"))
        .env("XDG_CONFIG_HOME", dir.path().join(".config"))
        .env_remove("IMPRINT_SERVER")
        .stdin(Stdio::null())
        .output()
        .expect("bash runs");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        output.status.success(),
        "{script}\n---\n{stdout}\n---\n{stderr}"
    );
    (stdout, stderr)
}

#[test]
fn the_readme_leads_to_a_first_message() {
    let script = blocks(&document("README.md"), "```sh first-message");
    let _one_cluster_at_a_time = Cluster::lock();
    let (stdout, _) = run(&format!("trap 'kill %1; wait %1' EXIT\n{script}"));
    assert!(stdout.lines().any(|line| line == "hello"), "{stdout}");
}

#[test]
fn the_tour_runs_as_it_stands() {
    let script = blocks(&document("docs/tour.md"), "```sh tour");
    assert!(script.contains("imprint dev"), "there is no tour");
    let _one_cluster_at_a_time = Cluster::lock();
    let (stdout, _) = run(&script);
    assert!(stdout.contains("apple\nbanana\ncherry\n"), "{stdout}");
    assert!(stdout.contains("partition 0, offset 1: banana"), "{stdout}");
    assert!(stdout.lines().any(|line| line == "BANANA"), "{stdout}");
}

/// Starts a cluster with the tour's topic and group, which the current context and the environment lead to.
const PRODUCTION: &str = r#"
    (timeout 300 imprint dev --nodes 1 --ephemeral --context prod >prod.log 2>&1 & echo $! >prod.pid)
    imprint cluster wait-ready --context prod --timeout 30s
    imprint context use prod
    export IMPRINT_SERVER=$(grep -m 1 '^127.0.0.1:' prod.log)
    imprint topic create orders
    printf 'read\nunread\n' | imprint produce orders
    imprint consume orders --group billing -n 1
"#;

#[test]
fn the_tour_leaves_the_current_cluster_alone() {
    let tour = blocks(&document("docs/tour.md"), "```sh tour");
    let afterwards = r#"
        imprint topic delete orders 2>&1 || true
        imprint consume orders --group billing --exit-at-end
        kill $(cat prod.pid)"#;
    let _one_cluster_at_a_time = Cluster::lock();
    let (stdout, _) = run(&format!("{PRODUCTION}{tour}{afterwards}"));
    assert!(stdout.ends_with("\nunread\n"), "{stdout}");
    assert!(stdout.contains("Cluster prod (127.0.0.1:"), "{stdout}");
}

#[test]
fn the_walkthrough_of_transactions_reaches_only_the_tours_cluster() {
    let walkthrough = blocks(&document("docs/transactions.md"), "```sh transactions");
    let script = format!(
        "imprint dev --nodes 1 --ephemeral --context tour >&2 &
        trap 'kill %1; wait %1' EXIT
        imprint --context tour cluster wait-ready --timeout 30s >&2
        export IMPRINT_SERVER=127.0.0.1:1
        {walkthrough}"
    );
    let (stdout, _) = run(&script);
    assert!(stdout.ends_with("debit 5\ncredit 5\n"), "{stdout}");
}

#[test]
fn the_context_of_dev_ends_with_it_and_replaces_no_other() {
    let (stdout, _) = run(r#"
        imprint context set mine --server localhost:1 >&2
        ! imprint dev --nodes 1 --ephemeral --context mine 2>&1
        imprint dev --nodes 1 --ephemeral --data data --context tour >&2 &
        IMPRINT_CONTEXT=tour imprint cluster wait-ready --timeout 30s >&2
        imprint context use tour >&2
        kill -KILL %1
        wait
        imprint --server localhost:1 --timeout 1ms topic list >&2 || echo "other servers: $?"
        imprint --context tour topic list 2>&1 || true
        imprint context list"#);
    assert!(
        stdout.contains("already have a context named mine"),
        "{stdout}"
    );
    assert!(stdout.contains("no context named \"tour\""), "{stdout}");
    assert!(stdout.contains("other servers: 4"), "{stdout}");
    assert!(
        stdout.contains("localhost:1") && !stdout.contains("127.0.0.1"),
        "{stdout}"
    );
}

#[test]
fn every_command_of_a_page_that_starts_a_cluster_names_it() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    let mut commands = 0;
    for entry in docs.read_dir().expect("the manual") {
        let path = entry.expect("a file").path();
        let page = std::fs::read_to_string(&path).unwrap_or_default();
        if !page.contains("\nimprint dev --data") {
            continue;
        }
        for block in page.split("\n```").skip(1).step_by(2) {
            for command in block.split("imprint ").skip(1) {
                let line = command.lines().next().unwrap_or_default();
                assert!(line.contains("--context "), "{}: {line}", path.display());
                commands += 1;
            }
        }
    }
    assert!(commands > 50, "{commands}");
}

#[test]
#[ignore = "needs grpcurl"]
fn the_tour_ends_with_grpcurl() {
    let tour = document("docs/tour.md");
    let script = blocks(&tour, "```sh tour") + &blocks(&tour, "```sh grpcurl");
    let _one_cluster_at_a_time = Cluster::lock();
    let (stdout, _) = run(&script);
    for line in [
        r#""name": "notes""#,
        r#""text": "hello""#,
        r#""commitOffset": "1""#,
        r#""status": "SERVING""#,
    ] {
        assert!(stdout.contains(line), "{line} is not in\n{stdout}");
    }
}

#[test]
fn the_recipes_run_as_they_stand() {
    let script = blocks(&document("docs/recipes.md"), "```sh recipe");
    assert!(script.contains("imprint dev"), "there are no recipes");
    let _one_cluster_at_a_time = Cluster::lock();
    let (stdout, stderr) = run(&script);
    assert!(stdout.contains("order 1\norder 2\n"), "{stdout}");
    assert_eq!(stdout.matches(" resized ").count(), 6, "{stdout}");
    assert!(stdout.contains("__dlq.errors.offset=1"), "{stdout}");
    assert!(stdout.contains("imprint.dead.offset=1"), "{stdout}");
    assert!(stdout.ends_with("bedroom: wake up\n"), "{stdout}");
    assert!(
        stderr.contains("dead-lettered after 3 deliveries"),
        "{stderr}"
    );
}

#[test]
fn the_example_programs_run_as_they_stand() {
    let guide = document("docs/clients.md");
    for example in ["produce", "consume"] {
        let program = document(&format!("client/examples/{example}.rs"));
        assert!(
            guide.contains(&program),
            "docs/clients.md shows another {example}.rs"
        );
    }
    let _one_cluster_at_a_time = Cluster::lock();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let imprint = |args: &[&str]| {
        let mut command = Command::new(binary());
        command.args(args).current_dir(dir.path());
        command.env_remove("IMPRINT_SERVER").stdin(Stdio::null());
        command
    };
    let mut cluster = imprint(&["dev", "--data", "data"]);
    let mut cluster = Ended(cluster.stderr(Stdio::null()).spawn().expect("it starts"));
    let ready = imprint(&["cluster", "wait-ready"]).output();
    assert!(ready.expect("it runs").status.success());
    let created = imprint(&["topic", "create", "orders", "-p", "3"]).output();
    assert!(created.expect("it runs").status.success());
    produce::run().expect("the producer ends well");
    consume::run().expect("the consumer ends well");
    let described = imprint(&["group", "describe", "billing", "-o", "json"]).output();
    let described = described.expect("it runs").stdout;
    let described: serde_json::Value = serde_json::from_slice(&described).expect("JSON");
    let partitions = described["partitions"].as_array().expect("partitions");
    let read = partitions
        .iter()
        .filter_map(|one| one["next_offset"].as_u64());
    assert_eq!(read.sum::<u64>(), 100, "{described:#}");
    cluster.0.kill().expect("it runs still");
}

/// A process that does not outlive the test.
struct Ended(std::process::Child);

impl Drop for Ended {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
