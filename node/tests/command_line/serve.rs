//! `imprint serve` as a process: its standard streams, its signals and its panics.

use super::*;
use imprint_corpus::eventually;
use imprint_node_base::config::ServeArgs;
use imprint_node_server::dev;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::net::TcpStream;
use std::os::{fd::OwnedFd, unix::net::UnixStream};
use std::path::Path;
use std::process::Child;
use std::time::Duration;

/// A cluster of one node, which is killed when this is dropped.
pub struct Served {
    child: Child,
    pub ports: dev::Ports,
    _data: TempDir,
}

impl Served {
    /// Runs `command` with the node's settings in its environment, and waits until the node is ready.
    pub fn start(command: &mut Command) -> Served {
        let (data, ports) = (TempDir::new().unwrap(), dev::ports(1, true).unwrap()[0]);
        let child = command
            .env("IMPRINT_DATA_DIR", data.path())
            .env("IMPRINT_LISTEN_CLIENT", loopback(ports.client))
            .env("IMPRINT_LISTEN_PEER", loopback(ports.peer))
            .env("IMPRINT_LISTEN_HTTP", loopback(ports.http))
            .spawn()
            .unwrap();
        let served = Served {
            child,
            ports,
            _data: data,
        };
        eventually!(blocking, "the node is ready", served.is_ready());
        served
    }

    pub fn run(&self, line: &str) -> Output {
        imprint(&line.split(' ').collect::<Vec<_>>())
            .args(["--server", &loopback(self.ports.client)])
            .output()
            .unwrap()
    }

    /// Kills the node and runs the command that started it again, without waiting.
    pub fn restart(&mut self, command: &mut Command) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        self.child = command.spawn().unwrap();
    }

    /// The response with its head; empty if the node does not answer.
    pub fn get(&self, path: &str) -> String {
        let mut page = String::new();
        let _ = TcpStream::connect(loopback(self.ports.http)).and_then(|mut stream| {
            stream.set_read_timeout(Some(PATIENCE))?;
            write!(stream, "GET {path} HTTP/1.0\r\n\r\n")?;
            stream.read_to_string(&mut page)
        });
        page
    }

    fn is_ready(&self) -> bool {
        self.get("/readyz").starts_with("HTTP/1.0 200")
    }

    fn has_lost_lines(&self) -> bool {
        let page = self.get("/metrics");
        let series = "imprint_log_lines_lost_total{log=\"other\"} ";
        page.lines()
            .find_map(|line| line.strip_prefix(series))
            .unwrap()
            != "0"
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    fn exit_code(&mut self) -> Option<i32> {
        eventually!(blocking, "the node exits", self.child.try_wait().unwrap()).code()
    }

    fn assert_works_and_stops(mut self) {
        let created = self.run("topic create t --timeout 60s");
        assert_eq!(status(&created), 0, "{}", stderr(&created));
        self.signal(Signal::TERM);
        assert_eq!(self.exit_code(), Some(0));
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

const PATIENCE: Duration = Duration::from_secs(60);

pub fn loopback(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

pub fn until_logged(log: &Path, text: &str) {
    eventually!(blocking, text, fs::read_to_string(log).unwrap(), |found| {
        found.contains(text)
    });
}

fn closed_pipe() -> Stdio {
    std::io::pipe().unwrap().1.into()
}

#[test]
fn a_node_whose_log_fails_loses_only_log_lines() {
    let mut logs = vec![closed_pipe()];
    if cfg!(target_os = "linux") {
        logs.push(
            File::options()
                .write(true)
                .open("/dev/full")
                .unwrap()
                .into(),
        );
    }
    for log in logs {
        let node = Served::start(imprint(&["serve"]).stderr(log));
        eventually!(blocking, "lost lines are counted", node.has_lost_lines());
        node.assert_works_and_stops();
    }
}

/// A socket whose writes fail until its other end is read, and that end.
fn full_socket() -> (UnixStream, UnixStream) {
    let (mut log, reader) = UnixStream::pair().unwrap();
    log.set_nonblocking(true).unwrap();
    for size in [1024, 1] {
        while log.write(&[b'\n'; 1024][..size]).is_ok() {}
    }
    (log, reader)
}

#[test]
fn a_node_whose_log_is_not_read_serves_and_stops() {
    let (log, _unread) = full_socket();
    log.set_nonblocking(false).unwrap();
    Served::start(imprint(&["serve"]).stderr(OwnedFd::from(log))).assert_works_and_stops();
}

#[test]
fn a_log_that_works_again_says_that_lines_were_lost() {
    let (log, mut reader) = full_socket();
    let node = Served::start(imprint(&["serve"]).stderr(OwnedFd::from(log)));
    eventually!(blocking, "lost lines are counted", node.has_lost_lines());
    reader.set_nonblocking(true).unwrap();
    let mut read = Vec::new();
    eventually!(blocking, "the loss is logged", {
        node.signal(Signal::HUP);
        // It ends with `WouldBlock`.
        let _ = reader.read_to_end(&mut read);

        eventually::check(String::from_utf8_lossy(&read).into_owned(), |found| {
            found.contains("log lines were lost audit=0 other=")
        })
    });
}

#[test]
fn dev_cleans_up_after_sighup() {
    let temporary = TempDir::new().unwrap();
    let mut dev = imprint(&["dev", "--ephemeral", "--nodes", "1"]);
    dev.env("TMPDIR", temporary.path()).stderr(closed_pipe());
    let mut child = dev.stdout(Stdio::piped()).spawn().unwrap();
    child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    kill_process(Pid::from_child(&child), Signal::HUP).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert_eq!(fs::read_dir(&temporary).unwrap().count(), 0);
}

#[test]
fn dev_and_the_printed_configuration_follow_the_output_format() {
    let json = |text: &[u8]| serde_json::from_slice::<serde_json::Value>(text).unwrap();
    let mut print = imprint(&["serve", "--print-config", "--node-id", "7", "-o", "json"]);
    let settings = json(&print.output().unwrap().stdout);
    assert_eq!(settings["node_id"]["value"], "7");
    assert_eq!(settings["node_id"]["origin"], "flag --node-id");
    assert_eq!(settings["storage.wal_bytes"]["origin"], "default");

    let mut dev = imprint(&["dev", "--ephemeral", "--nodes", "1", "-o", "json"]);
    let mut child = dev.stdout(Stdio::piped()).spawn().unwrap();
    let (mut stdout, mut line) = (
        std::io::BufReader::new(child.stdout.take().unwrap()),
        String::new(),
    );
    std::io::BufRead::read_line(&mut stdout, &mut line).unwrap();
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0));
    let about = json(line.as_bytes());
    for key in ["servers", "kafka", "console", "schema_registry"] {
        assert!(
            about[key].as_str().unwrap().contains("127.0.0.1:"),
            "{about}"
        );
    }
}

#[test]
fn a_clean_start_and_stop_of_dev_reports_no_dead_peer() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut dev = imprint(&["dev", "--ephemeral", "--log-level", "info"]);
    dev.stdout(Stdio::piped()).stderr(log.reopen().unwrap());
    let mut child = dev.spawn().unwrap();
    child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0));
    let log = fs::read_to_string(log.path()).unwrap();
    assert!(
        log.contains("stopping") && !log.contains("peer is dead"),
        "{log}"
    );
}

#[test]
fn a_node_continues_after_sighup() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let node = Served::start(imprint(&["serve"]).stderr(log.reopen().unwrap()));
    node.signal(Signal::HUP);
    until_logged(log.path(), "SIGHUP");
    node.assert_works_and_stops();
}

#[test]
fn closed_pipes_do_not_change_the_exit_code() {
    for (setting, code) in [("node_id=1", 0), ("node_id=none", 2)] {
        let mut print = imprint(&["serve", "--print-config", "--set", setting]);
        let ended = print.stdout(closed_pipe()).stderr(closed_pipe()).status();
        assert_eq!(ended.unwrap().code(), Some(code));
    }
}

/// No request is known to panic a node, so this test starts itself as one, with a task that panics for each line of its input.
#[test]
fn a_panic_ends_the_process_unless_it_is_contained() {
    const AS_NODE: &str = "TEST_AS_NODE";
    if std::env::var_os(AS_NODE).is_some() {
        std::thread::spawn(panic_on_request);
        _ = imprint_node_server::serve::run(ServeArgs::default(), None);
        return;
    }
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut node = Served::start(
        Command::new(std::env::current_exe().unwrap())
            .args(["a_panic_ends_the_process", "--nocapture"])
            .env(AS_NODE, "1")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log.reopen().unwrap()),
    );
    let mut requests = node.child.stdin.take().unwrap();
    for place in ["a request", "a stream", "a blocking job", "a library"] {
        writeln!(requests, "{place}").unwrap();
        until_logged(log.path(), &format!("a bug in {place}"));
        assert!(node.is_ready());
    }
    writeln!(requests, "a task").unwrap();
    assert_eq!(node.exit_code(), Some(14));
    until_logged(log.path(), "a bug in a task");
}

fn panic_on_request() {
    use imprint_raft::panics::{catch, catch_async, contain, contain_blocking};
    fn bug(place: &str) {
        panic!("a bug in {place}");
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for place in std::io::stdin().lines().map(Result::unwrap) {
        runtime.spawn(async move {
            match place.as_str() {
                "a request" => contain(async { bug(&place) }).await,
                "a stream" => {
                    if catch_async(async { bug("its handler") }).await.is_none() {
                        contain(async { bug(&place) }).await;
                    }
                }
                "a blocking job" => {
                    drop(tokio::task::spawn_blocking(contain_blocking(move || bug(&place))).await);
                }
                "a library" => drop(catch(|| bug(&place))),
                _ => bug(&place),
            }
        });
    }
}

#[test]
fn an_outage_of_the_coordinator_counts_no_delivery() {
    let mut serve = imprint(&["serve"]);
    let mut node = Served::start(serve.stderr(Stdio::null()));
    let dir = TempDir::new().unwrap();
    let file = |name: &str| dir.path().join(name);
    let server = loopback(node.ports.client);
    assert_eq!(status(&node.run("topic create t dead --timeout 60s")), 0);
    fs::write(file("in"), "healthy\n").unwrap();
    let mut produce = imprint(&["produce", "t", "--server", &server]);
    produce.stdin(File::open(file("in")).unwrap());
    assert_eq!(status(&produce.output().unwrap()), 0);

    let line = "consume t -g g -n 1 --max-deliveries 1 --dead-letter dead";
    let job = "if [ -e started ]; then cat; else : >started; exec sleep 120; fi";
    let mut consumer = imprint(&line.split(' ').collect::<Vec<_>>())
        .args(["--server", &server, "--exec", job])
        .current_dir(dir.path())
        .stdout(File::create(file("out")).unwrap())
        .stderr(File::create(file("err")).unwrap())
        .spawn()
        .unwrap();
    eventually!(blocking, "the job starts", file("started").exists());
    node.signal(Signal::STOP);
    until_logged(&file("err"), "another member may own");
    // A restarted coordinator gives its members a new session timeout.
    node.restart(&mut serve);
    eventually!(
        blocking,
        "the consumer exits",
        consumer.try_wait().unwrap().is_some()
    );
    let warnings = fs::read_to_string(file("err")).unwrap();
    assert!(consumer.wait().unwrap().success(), "{warnings}");
    let handled = fs::read_to_string(file("out")).unwrap();
    assert_eq!(handled.trim_end(), "healthy", "{warnings}");
}

#[test]
fn an_expired_issuer_makes_a_node_unready_only_if_its_chain_needs_it() {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
    let authority = |name: &str, last_year| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        params
    };
    let [root_key, issuer_key, key] = [(); 3].map(|()| KeyPair::generate().unwrap());
    let ca = authority("root", 4000).self_signed(&root_key).unwrap();
    let root = Issuer::new(authority("root", 4000), root_key);
    let [expired, renewed] = [2001, 4000].map(|last_year| {
        let signed = authority("issuer", last_year).signed_by(&issuer_key, &root);
        signed.unwrap().pem()
    });
    let issuer = Issuer::new(authority("issuer", 4000), issuer_key);
    let leaf = CertificateParams::new(["localhost".to_owned()]).unwrap();
    let leaf = leaf.signed_by(&key, &issuer).unwrap().pem();

    let dir = TempDir::new().unwrap();
    let write = |name: &str, pem: String| {
        let path = dir.path().join(name);
        fs::write(&path, pem).unwrap();
        path
    };
    let bundle = write("node.crt", format!("{leaf}{expired}{renewed}"));
    let node = Served::start(
        imprint(&["serve"])
            .env("IMPRINT_TLS_CERT", bundle)
            .env("IMPRINT_TLS_KEY", write("node.key", key.serialize_pem()))
            .env("IMPRINT_TLS_CA", write("ca.crt", ca.pem()))
            .env("IMPRINT_TLS_PEER", "off")
            .env("IMPRINT_TLS_HTTP", "off")
            .stderr(Stdio::null()),
    );
    write("node.crt", format!("{leaf}{expired}"));
    eventually!(
        blocking,
        "the node reports the expiry",
        node.get("/readyz"),
        |page| page.contains("certificate has expired")
    );
}
