//! The alert rules and the dashboard in `docs/observe`, against a real Prometheus.

mod quiet;

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use imprint_cluster_tests::apache_kafka::stdout_of;
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::load::{Load, Pace};
use imprint_corpus::eventually;
use serde_json::{Value, json};

fn docs(path: &str) -> PathBuf {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs")).join(path)
}

fn read(path: &str) -> String {
    fs::read_to_string(docs(path)).expect(path)
}

fn tool(name: &str) -> Command {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/prometheus.sh");
    Command::new(Path::new(stdout_of(&mut Command::new(script)).trim()).join(name))
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_default()
}

/// Each part of `text` between `open` and `close`.
fn between<'a>(text: &'a str, open: &'a str, close: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(open)
        .skip(1)
        .filter_map(move |rest| rest.split(close).next())
}

/// The metrics and labels in a PromQL expression.
fn names_in(query: &str) -> impl Iterator<Item = &str> {
    const KEYWORDS: [&str; 10] = [
        "and",
        "by",
        "count",
        "group_left",
        "max",
        "min",
        "on",
        "or",
        "sum",
        "unless",
    ];
    let ends_word = |c: char| !c.is_alphanumeric() && c != '_';
    let unquoted = query.split('"').step_by(2);
    unquoted
        .flat_map(move |part| part.split_inclusive(ends_word))
        .filter(|word| word.starts_with(char::is_alphabetic) && !word.ends_with('('))
        .map(move |word| word.trim_end_matches(ends_word))
        .filter(|word| !KEYWORDS.contains(word))
}

struct Prometheus {
    process: Child,
    address: String,
}

impl Prometheus {
    /// Runs the secure configuration with the cluster's addresses and certificates, and shorter intervals.
    async fn start(cluster: &Cluster, rules: String) -> Self {
        let dir = cluster.dir().join("prometheus");
        let config = read("observe/prometheus.secure.yml")
            .replace("/tls", &cluster.tls_dir().to_string_lossy())
            .replace(": 15s", ": 1s")
            .replace(": 5s", ": 1s");
        let targets: Vec<_> = cluster.nodes.iter().map(|node| &node.http).collect();
        fs::create_dir(&dir).expect("a directory");
        for (name, content) in [
            ("prometheus.yml", config),
            ("targets.yml", json!([{ "targets": targets }]).to_string()),
            ("alerts.yml", rules),
        ] {
            fs::write(dir.join(name), content).expect(name);
        }
        let process = tool("prometheus")
            .args([
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=data",
                "--web.listen-address=127.0.0.1:0",
            ])
            .current_dir(&dir)
            .stderr(fs::File::create(dir.join("log")).expect("a log"))
            .spawn();
        let mut this = Self {
            process: process.expect("Prometheus starts"),
            address: String::new(),
        };
        eventually!("Prometheus is ready", {
            let log = fs::read_to_string(dir.join("log")).expect("a log");
            assert!(matches!(this.process.try_wait(), Ok(None)), "{log}");
            let words = between(&log, "\"Listening on\"", "\n").flat_map(str::split_whitespace);
            this.address = words
                .filter_map(|word| word.strip_prefix("address="))
                .collect();
            !this.address.is_empty() && log.contains("Server is ready")
        })
        .await;
        this
    }

    fn get(&self, path: &str) -> Value {
        let mut stream = TcpStream::connect(&self.address).expect("Prometheus listens");
        write!(stream, "GET /api/v1/{path} HTTP/1.0\r\n\r\n").expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        let (_, body) = response.split_once("\r\n\r\n").expect("a body");
        let mut body: Value = serde_json::from_str(body).expect(body);
        assert_eq!(body["status"], "success", "{body}");
        body["data"].take()
    }

    fn query(&self, query: &str) -> Value {
        let encoded: Vec<_> = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        self.get(&format!("query?query={}", encoded.concat()))["result"].take()
    }

    /// Waits until a query has results, and returns their label names.
    async fn labels_of(&self, query: &str) -> BTreeSet<String> {
        let mut result = Value::Null;
        eventually!(query, {
            result = self.query(query);
            items(&result).any(|series| series["value"][1] != "NaN")
        })
        .await;
        let labels = items(&result).filter_map(|series| series["metric"].as_object());
        labels.flat_map(|labels| labels.keys().cloned()).collect()
    }

    /// Checks that each metric among `names` is scraped, and has the other names as labels.
    async fn check_names(&self, names: Vec<&str>) {
        let is_metric = |name: &&str| name.contains('_') || ["up", "ALERTS"].contains(name);
        let (metrics, labels): (Vec<_>, Vec<_>) = names.into_iter().partition(is_metric);
        assert!(!metrics.is_empty(), "no metric among {labels:?}");
        for metric in metrics {
            let scraped = self.labels_of(metric).await;
            for label in &labels {
                assert!(scraped.contains(*label), "{metric} has no label {label}");
            }
        }
    }

    async fn check_rules(&self) {
        let loaded = self.get("rules");
        let rules: Vec<_> = items(&loaded["groups"])
            .flat_map(|group| items(&group["rules"]))
            .collect();
        assert_eq!(
            rules.len(),
            read("observe/alerts.yml").matches("- alert:").count()
        );
        for rule in rules {
            assert_ne!(rule["health"], "err", "{rule}");
            let shown = between(text(&rule["annotations"]["summary"]), "$labels.", " ");
            self.check_names(names_in(text(&rule["query"])).chain(shown).collect())
                .await;
        }
    }

    async fn check_dashboard(&self) {
        let dashboard = read("observe/grafana/dashboards/imprint.json")
            .replace("$job", "imprint")
            .replace("$topic", ".*")
            .replace("$group", ".*")
            .replace("$__rate_interval", "1m");
        let dashboard: Value = serde_json::from_str(&dashboard).expect("JSON");
        for variable in items(&dashboard["templating"]["list"]).filter(|one| one["type"] == "query")
        {
            self.check_names(names_in(text(&variable["query"])).collect())
                .await;
        }
        let targets: Vec<_> = items(&dashboard["panels"])
            .flat_map(|panel| items(&panel["targets"]))
            .collect();
        assert!(!targets.is_empty());
        for target in targets {
            let query = text(&target["expr"]);
            self.check_names(names_in(query).collect()).await;
            let labels = self.labels_of(query).await;
            for label in between(text(&target["legendFormat"]), "{{", "}}") {
                assert!(labels.contains(label), "{query} has no label {label}");
            }
        }
    }

    /// Waits until these alerts are pending or firing.
    async fn wait_alerts(&self, names: &[&str]) {
        for name in names {
            self.labels_of(&format!("ALERTS{{alertname='Imprint{name}'}}"))
                .await;
        }
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn every_alert_has_a_remedy_and_a_firing_and_a_quiet_case() {
    let (rules, cases) = (read("observe/alerts.yml"), read("observe/alerts.test.yml"));
    let (manual, errors) = (read("monitoring.md"), read("reference/errors.md"));
    assert_eq!(
        rules.matches("- alert: ").count(),
        manual.matches("\n| `Imprint").count()
    );
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().expect("a name");
        let anchor = between(rule, "runbook_url: docs/monitoring.md#", "\n")
            .next()
            .expect(name);
        let heading = format!("{}\n", anchor.replace('-', " "));
        let section =
            between(&manual, "\n### ", "\n#").find(|one| one.to_lowercase().starts_with(&heading));
        assert!(
            section.expect(anchor).contains(&format!("| `{name}` |")),
            "{name} has no remedy"
        );
        assert!(
            cases.contains(&format!("- alertname: {name}\n")),
            "{name} never fires"
        );
        assert!(
            cases.contains(&format!("- {{alertname: {name},")),
            "{name} is never quiet"
        );
    }
    for matcher in between(&rules, "imprint_errors_total{reason=", "}") {
        for reason in matcher.trim_matches(['~', '"']).split('|') {
            assert!(
                errors.contains(&format!("| `{reason}` |")),
                "no reason {reason}"
            );
        }
    }
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_configuration_and_passes_the_rule_tests() {
    for args in [
        ["check", "config", "prometheus.yml"],
        ["test", "rules", "alerts.test.yml"],
    ] {
        stdout_of(tool("promtool").args(args).current_dir(docs("observe")));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs prometheus"]
async fn the_rules_and_the_dashboard_work_on_a_real_scrape() {
    let _pair = Cluster::lock_pair();
    let mut source = Cluster::prepare_growing(1, 0).await;
    source.start_all().await;
    source.imprint_ok(&["topic", "create", "far"]);
    let mut cluster = Cluster::start_tls(&[("IMPRINT_AUTH_REQUIRED", "true")]).await;
    cluster.wait_version(3).await;
    cluster.issue(&["--client", "prometheus"]);
    let prometheus = Prometheus::start(&cluster, read("observe/alerts.yml")).await;
    // Errors and refusals have no series before the first one.
    prometheus.wait_alerts(&["ClusterDown"]).await;
    assert!(
        !cluster
            .imprint(&["topic", "describe", "t"])
            .status
            .success()
    );
    let bucket = cluster.dir().join("bucket");
    std::fs::create_dir(&bucket).expect("a directory of ours");
    for command in [
        format!("cluster tiering {}", bucket.display()).as_str(),
        "topic create archive --partitions 3 --set tiered=true",
        "user create prometheus --no-password",
        "acl grant prometheus describe --cluster",
        "topic create t",
        "tenant set jobs --max-bytes 1GiB",
        "topic create table --partitions 3 --set cleanup_policy=compact",
        "group seek g t --to start --yes",
        "topic create jobs",
        "group reset q jobs --to start --yes",
        &format!(
            "mirror create far --imprint {} --topics far",
            source.servers()[0]
        ),
    ] {
        cluster.imprint_ok(&command.split(' ').collect::<Vec<_>>());
    }
    let pace = Pace {
        payload_bytes: 100,
        pause: Duration::from_millis(50),
    };
    let load = Load::start_paced(&cluster, "t", 1, pace);
    prometheus
        .labels_of("count(count_over_time(imprint_ready[1m]) > 2) == 3")
        .await;
    // The disk is the machine's, and the start had elections.
    prometheus
        .labels_of("absent(ALERTS{alertname!~'Imprint(Disk.*|FrequentElections)'})")
        .await;
    cluster.issue(&["--node", "1", "--valid-for", "1d"]);
    prometheus.wait_alerts(&["CertificateExpiring"]).await;
    // Findings have no series before the first one.
    let quarantine = cluster.node(1).data_dir.join("quarantine");
    fs::create_dir_all(&quarantine).expect("a directory of ours");
    fs::write(quarantine.join("1-in-doubt-1"), "entries").expect("written");
    prometheus.wait_alerts(&["QuarantineHasMessages"]).await;
    prometheus.check_rules().await;
    prometheus.check_dashboard().await;
    load.finish().await;

    cluster.kill(3);
    prometheus
        .wait_alerts(&["NodeDown", "PartitionsUnderReplicated"])
        .await;
    cluster.kill(cluster.leader_of("t").await);
    prometheus
        .wait_alerts(&[
            "PartitionsLeaderless",
            "ControllerLeaderless",
            "NodeNotReady",
        ])
        .await;
}
