//! Everyday commands against real nodes.

mod apply;
mod changes;
mod clients;
mod cluster_file;
mod consuming;
mod erase;
mod exec;
mod figures;
mod habits;
mod json_input;
mod keys;
mod links;
mod meanwhile;
mod positions;
mod process;
mod questions;
mod queues;
mod quotas;
mod readers;
mod safeguards;
mod signals;
mod suggestions;
mod support_bundle;
mod tenants;

use super::*;
use imprint_node_base::config::Settings;
use imprint_node_server::dev::{self, DevCluster};
use serde_json::{Value, json};
use std::time::Duration;

struct Live {
    cluster: DevCluster,
    server: String,
    /// The user and password of each command.
    login: Option<(&'static str, &'static str)>,
    runtime: tokio::runtime::Runtime,
    _dir: TempDir,
}

impl Live {
    fn start(nodes: u16) -> Live {
        Live::start_at(&dev::ports(nodes, true).unwrap(), &[])
    }

    fn start_at(ports: &[dev::Ports], settings: &[(&str, &str)]) -> Live {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let dir = TempDir::new().unwrap();
        let configs = dev::configs(dir.path(), ports).into_iter();
        let configs = configs.map(|mut config| {
            config.settings = Settings::from_pairs(settings).unwrap();
            // Beside a build, a sync can take over a second, which health rightly reports as a slow disk.
            config.storage.slow_sync = Duration::from_secs(15);
            config
        });
        imprint_node_base::file_limit::raise();
        // Nodes wait for each other without a limit.
        let start = DevCluster::start(configs.collect());
        let start = async { tokio::time::timeout(Duration::from_secs(120), start).await };
        let cluster = runtime.block_on(start).expect("ready in time").unwrap();
        Live {
            server: cluster.servers(),
            login: None,
            cluster,
            runtime,
            _dir: dir,
        }
    }

    /// Runs a command line, split at spaces, with `input` on stdin.
    fn run(&self, line: &str, input: &str) -> Output {
        let stdin = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&stdin, input).unwrap();
        self.command(line)
            .stdin(stdin.reopen().unwrap())
            .output()
            .unwrap()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = imprint(&line.split(' ').collect::<Vec<_>>());
        command
            .env("IMPRINT_SERVER", &self.server)
            .env("IMPRINT_TIMEOUT", "30s");
        if let Some((user, password)) = self.login {
            command
                .env("IMPRINT_USER", user)
                .env("IMPRINT_PASSWORD", password);
        }
        command
    }

    /// Runs a script in a shell that finds this `imprint`, and returns its stdout.
    fn shell(&self, script: &str) -> String {
        let binary = std::path::Path::new(env!("CARGO_BIN_EXE_imprint"));
        let (own, others) = (
            binary.parent().unwrap().display(),
            std::env::var("PATH").unwrap(),
        );
        let output = Command::new("bash")
            .args(["-ec", script])
            .env("PATH", format!("{own}:{others}"))
            .env("IMPRINT_SERVER", &self.server)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        assert_eq!(status(&output), 0, "{script}: {}", stderr(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    fn pipe(&self, line: &str, input: &str) -> String {
        let output = self.run(line, input);
        // Health prints its findings to stdout.
        let printed = String::from_utf8_lossy(&output.stdout);
        assert_eq!(status(&output), 0, "{line}: {}{printed}", stderr(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    fn ok(&self, line: &str) -> String {
        self.pipe(line, "")
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} -o JSON"))).unwrap()
    }

    fn client(&self) -> imprint_client::Client {
        let _runtime = self.runtime.enter();
        imprint_client::Client::connect(&Vec::from_iter(self.server.split(',')), Default::default())
            .unwrap()
    }

    /// Repeats a command, whatever its exit status, until its stdout has the text.
    #[track_caller]
    fn until_says(&self, line: &str, text: &str) -> String {
        let said = || String::from_utf8(self.run(line, "").stdout).unwrap();
        imprint_corpus::eventually!(
            blocking,
            within = Duration::from_secs(40),
            text,
            said(),
            |found| found.contains(text)
        )
    }

    fn sorted(&self, line: &str) -> Vec<String> {
        let mut lines: Vec<_> = self.ok(line).lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }
}

#[track_caller]
fn assert_reports(output: &Output, exit_status: i32, text: &str) {
    assert_eq!(status(output), exit_status, "{}", stderr(output));
    assert!(stderr(output).contains(text), "{}", stderr(output));
}

#[test]
fn several_topics_are_created_and_deleted_idempotently() {
    let live = Live::start(1);
    let topic = live.json("topic create a --set retention.ms=1w --set segment.bytes=64M");
    assert_eq!(topic["settings"]["retention_ms"], "604800000");
    assert_eq!(topic["settings"]["segment_bytes"], "64000000");
    assert_reports(&live.run("topic create a b", ""), 1, "1 of 2 failed");
    let topics = live.json("topic create b c --if-not-exists");
    assert_eq!(topics[0]["created"], false);
    assert_eq!(topics[1]["created"], true);
    assert_reports(&live.run("topic delete x a -y", ""), 3, "1 of 2 failed");
    assert_eq!(
        live.ok("topic delete a b c -y --if-exists"),
        "deleted topic b\ndeleted topic c\n"
    );
}

#[test]
fn several_topics_are_consumed_with_and_without_a_group() {
    let live = Live::start(1);
    live.ok("topic create a b -p 2");
    live.pipe("produce a -p 0", "1\n");
    live.pipe("produce b -p 0", "2\n3\n");
    for flags in [
        "--from earliest",
        "--from -1h",
        "--from @2024-01-01",
        "-g g",
    ] {
        let read = live.sorted(&format!(r"consume a b a -e -f %t%v\n {flags}"));
        assert_eq!(read, ["a1", "b2", "b3"], "{flags}");
    }
    assert_eq!(live.ok("consume a b -e -g g"), "");
    assert_eq!(live.ok("consume a b -e --from latest"), "");
    assert_eq!(live.sorted("consume a b -n 2").len(), 2);
}

#[test]
fn a_partition_overrides_the_key_and_ranges_select_partitions() {
    let live = Live::start(1);
    live.ok("topic create t -p 4");
    for partition in 0..4 {
        live.pipe(&format!("produce t --file - -k k -p {partition}"), "v\n");
    }
    assert_eq!(
        live.sorted(r"consume t -e -p 0-2,1, -f %p%k\n"),
        ["0k", "1k", "2k"]
    );
}

#[test]
fn lines_carry_their_own_keys() {
    let live = Live::start(1);
    live.ok("topic create t");
    let output = live.run("produce t -K :", "\u{feff}a:1:2\n\n:3\nb:\nno key\nc:4\n");
    assert_reports(&output, 2, "line 5: no key delimiter \":\"");
    assert_eq!(live.ok("consume t -e -f %K,%k,%v;"), "1,a,1:2;-1,,3;1,b,;");
}

#[test]
fn json_copies_key_typed_headers_and_binary_payload() {
    let live = Live::start(1);
    live.ok("topic create a b -p 3");
    let count = json!({ "key": "n", "value_kind": "uint32", "value_text": "3" });
    let message = json!({ "key_base64": "/w==", "payload_base64": "/wAK", "headers": [count] });
    live.pipe(
        "produce a --input json -H c=red",
        &format!("\u{feff}{message}\r\n\r\n"),
    );
    live.pipe("produce b --input json", &live.ok("consume a -e -o json"));
    let copy = live.json("consume b -e");
    assert_eq!(copy["key_base64"], "/w==");
    assert_eq!(copy["payload_base64"], "/wAK");
    assert_eq!(
        copy["partition"],
        imprint_client::Partitioner::Murmur2.partition(&[0xff], 3)
    );
    let headers = json!([
        { "key": "imprint.key", "value_kind": "raw", "value_base64": "/w==" },
        { "key": "n", "value_kind": "uint32", "value": "\u{3}\0\0\0", "value_text": "3" },
        { "key": "c", "value_kind": "string", "value": "red" },
    ]);
    assert_eq!(copy["headers"], headers);
    assert_reports(
        &live.run("produce b --input json", "\n{\n"),
        2,
        "line 2: invalid JSON",
    );
}

#[test]
fn a_json_line_may_be_longer_than_a_batch() {
    let live = Live::start(1);
    live.ok("topic create t --set max_batch_bytes=4Ki");
    let line = json!({ "payload": "\0".repeat(3000) });
    live.pipe("produce t --input json", &line.to_string());
    assert_eq!(live.ok("consume t -e -f %S"), "3000");
}

#[test]
fn a_range_that_was_trimmed_is_reported() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe("produce t", &"m\n".repeat(10));
    live.ok("topic trim t --before 7 -y");
    for to in [4, 7] {
        let output = live.run(&format!("consume t --to {to}"), "");
        assert_reports(&output, 1, &format!("removed {to} unread offset(s)"));
    }
    assert_reports(
        &live.run("consume t --to 4 --on-trimmed start", ""),
        0,
        "starts at offset 7",
    );
    assert_eq!(live.ok("consume t --to 8 -f %o"), "7");
}

#[test]
fn trimming_before_a_future_time_is_refused() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe("produce t", "kept\n");
    let trim = |time: &str| live.run(&format!("topic trim t -y --before {time}"), "");
    for time in ["@1700000000000s", "@2999-01-01"] {
        let output = trim(time);
        assert_ne!(status(&output), 0);
        assert!(stderr(&output).contains("in the future"), "{time}");
    }
    assert_eq!(stderr(&trim("-7d")), "");
    assert_eq!(live.ok("consume t -e"), "kept\n");
}

#[test]
fn seeking_creates_a_consumer_group() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe("produce t", "a\nb\nc\n");
    assert_eq!(
        live.json("group seek g t --to -1 --dry-run")[0]["next_offset"],
        2
    );
    assert_eq!(live.json("group list"), json!([]));
    live.ok("group seek g t --to 1 -y");
    assert_eq!(live.ok("consume t -g g -e"), "b\nc\n");
}

#[test]
fn a_member_name_cannot_control_the_terminal() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.ok("consume t -g g -e --static-name n\x1b[31m\nX");
    let table = live.ok("group describe g");
    assert!(table.contains(r"n\u{1b}[31m\nX"), "{table}");
    assert!(!table.contains('\x1b') && !table.contains("\nX"), "{table}");
    let error = stderr(&live.run("topic delete -y a\x1b[31m\nX b", ""));
    assert!(error.contains(r"a\u{1b}[31m\nX"), "{error}");
    assert!(!error.contains('\x1b') && !error.contains("\nX"), "{error}");
}

#[test]
fn a_server_may_be_a_url_and_a_wrong_port_is_named() {
    let live = Live::start(1);
    let (_reserved, closed) = closed_port();
    let output = live.run(
        &format!("topic list --server {closed},http://{},", live.server),
        "",
    );
    assert_eq!((status(&output), stderr(&output)), (0, String::new()));
    let http = &live.cluster.nodes[0].addresses().http;
    let error = stderr(&live.run(&format!("topic list --timeout 3s --server {http}"), ""));
    assert!(
        error.contains("HTTP port") && !error.contains("compression"),
        "{error}"
    );
}

#[test]
fn health_fails_when_a_node_is_down() {
    let mut live = Live::start(3);
    live.ok("topic create t");
    live.ok("cluster wait-ready");
    // A loaded machine can delay a ping or a sync, which is reported too.
    let health = |live: &Live, exit_status, text: &str| {
        (0..100).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(100));
            let output = live.run("cluster health", "");
            status(&output) == exit_status && String::from_utf8_lossy(&output.stdout).contains(text)
        })
    };
    assert!(health(&live, 0, "healthy: 3 node(s)"));
    live.runtime
        .block_on(live.cluster.nodes.pop().unwrap().shutdown());
    live.server = live.cluster.servers();
    assert!(health(&live, 4, "node 3 is down"));
    // Its replicas are counted in that line.
    assert!(health(&live, 4, "replica(s)"));
    assert!(
        !String::from_utf8_lossy(&live.run("cluster health", "").stdout)
            .contains("replica on node 3")
    );
    let is_degraded = || {
        live.ok("cluster status")
            .contains("degraded: no heartbeat from node 3")
    };
    imprint_corpus::eventually!(
        blocking,
        "the status says that it still serves",
        is_degraded()
    );
}

#[test]
fn an_open_loop_sends_no_more_than_its_rate_and_times_every_message() {
    let live = Live::start(1);
    live.ok("topic create t");
    let result =
        live.json("bench produce --topic t --rate 20 --producers 2 --seconds 2 --warm-up 0");
    assert_eq!(result["conditions"]["loop"], "open");
    let stored = live.ok("consume t --exit-at-end -o json").lines().count();
    assert!((1..=40).contains(&stored), "{stored}");
    assert_eq!(result["latency_us"]["count"], stored);
}

#[test]
fn the_end_to_end_benchmark_times_only_its_own_messages() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe("produce t", "earlier\n");
    let result = live.json("bench end-to-end --topic t --seconds 1 --warm-up 0");
    let stored = live.ok("consume t --exit-at-end -o json").lines().count();
    assert!(stored > 1);
    assert_eq!(result["latency_us"]["count"], stored - 1);
    assert_eq!(result["acknowledgement_us"]["count"], stored - 1);
}

#[test]
fn an_added_node_that_has_not_started_is_waited_for() {
    let live = Live::start(1);
    let (_reserved, closed) = closed_port();
    live.ok(&format!("member add 2 {closed}"));
    let absent = "node 2 has not joined, and waits for the node to start";
    assert_reports(&live.run("cluster wait-ready --timeout 1s", ""), 4, absent);
    assert_reports(&live.run("cluster rebalance --plan", ""), 0, absent);
    live.ok("cluster wait-ready --local");
    live.ok("member remove 2 --yes --wait");
    live.ok("cluster wait-ready");
}

#[test]
fn the_listed_defaults_are_those_of_a_new_topic() {
    let live = Live::start(1);
    let settings = &live.json("topic create t")["settings"];
    let options = live.json("topic options");
    for name in ["transactions", "compression", "segment_ms"] {
        let mut all = options.as_array().unwrap().iter();
        assert_eq!(
            all.find(|one| one["name"] == name).unwrap()["initial"],
            settings[name]
        );
    }
    assert!(
        live.ok("topic options")
            .contains("producer; if unset, uncompressed")
    );
}

#[test]
fn a_bad_flag_is_explained_in_its_own_terms() {
    for (line, says) in [
        ("group configure q --lock-time 2h", "allowed: 1s to 1h"),
        ("group configure q --max-deliveries 1", "allowed: 2 to 25"),
        (
            "group configure q --max-in-flight 5",
            "allowed: 100 to 10000",
        ),
        ("topic list --server ::1:7460", "as in [::1]:7460"),
    ] {
        let (_reserved, closed) = closed_port();
        let mut command = imprint(&Vec::from_iter(line.split(' ')));
        assert_reports(
            &command.env("IMPRINT_SERVER", closed).output().unwrap(),
            2,
            says,
        );
    }
}

#[test]
fn a_topic_with_one_replica_may_go_offline_while_the_rest_is_checked() {
    let live = Live::start(3);
    live.ok("topic create single -p 3 -r 1");
    live.ok("topic create safe");
    live.ok("member can-stop 1 --wait --allow-offline");
    let blockers = |line: &str| {
        let output = live.run(line, "");
        assert_eq!(status(&output), 4, "{}", stderr(&output));
        String::from_utf8(output.stdout).unwrap()
    };
    let said = blockers("member can-stop 1");
    assert!(
        said.contains("single/") && said.contains("--allow-offline"),
        "{said}"
    );
    let said = blockers("member can-stop 1,2 --allow-offline");
    assert!(
        said.contains("safe/0") && !said.contains("single/"),
        "{said}"
    );
    assert_reports(&live.run("member drain 1", ""), 1, "QUORUM_AT_RISK");
    live.ok("member drain 1 --allow-offline");
    assert_reports(
        &live.run("member drain 2 --allow-offline", ""),
        1,
        "QUORUM_AT_RISK",
    );
}
