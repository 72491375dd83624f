//! Three Apache Kafka brokers on loopback, for benchmarks that compare against them. They need Java and Maven.

use std::fs::File;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tempfile::TempDir;

const BROKERS: [u64; 3] = [1, 2, 3];
/// Between the ports of the Imprint clusters and the ephemeral range.
const PORTS: std::ops::Range<u16> = 30_720..32_768;
/// The JVM options of Kafka's own start script.
const JVM: &str = "-Xms1G -Xmx1G -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 \
                   -XX:+ExplicitGCInvokesConcurrent";
const START_TIMEOUT: Duration = Duration::from_secs(180);

/// `java`, with Kafka's broker, tools and clients on the class path. The first call may download them.
pub fn java() -> Command {
    static JARS: LazyLock<String> = LazyLock::new(|| {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/kafka-jars.sh");
        stdout_of(&mut Command::new(script)).trim().to_owned()
    });
    let mut java = Command::new("java");
    java.args(["-cp", &format!("{}/*", *JARS)]);
    java
}

/// Runs a command that has to succeed.
pub fn stdout_of(command: &mut Command) -> String {
    let output = command.output().expect("the program is installed");
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{command:?}: {stdout}{stderr}");
    stdout.into_owned()
}

/// A KRaft cluster whose brokers are also its controllers. Topics default to three replicas and `min.insync.replicas=2`.
pub struct ApacheKafka {
    /// The client ports, then the controller ports.
    ports: Vec<u16>,
    processes: [Option<Child>; 3],
    dir: TempDir,
}

impl ApacheKafka {
    /// Formats the data directories, and starts no broker. `synced` sets `flush.messages=1` for all topics.
    pub fn prepare(synced: bool) -> ApacheKafka {
        let free = PORTS.filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
        let kafka = ApacheKafka {
            ports: free.take(2 * BROKERS.len()).collect(),
            processes: Default::default(),
            dir: TempDir::new().expect("a temporary directory"),
        };
        let controller = |id: u64| format!("127.0.0.1:{}", kafka.ports[id as usize + 2]);
        let voters = BROKERS
            .map(|id| format!("{id}@{}", controller(id)))
            .join(",");
        for id in BROKERS {
            let mut properties = format!(
                "process.roles=broker,controller\nnode.id={id}\ncontroller.quorum.voters={voters}\n\
                 listeners=PLAINTEXT://{},CONTROLLER://{}\ncontroller.listener.names=CONTROLLER\nlog.dirs=data-{id}\n\
                 default.replication.factor=3\nmin.insync.replicas=2\nauto.create.topics.enable=false\n",
                kafka.address(id),
                controller(id),
            );
            if synced {
                properties += "log.flush.interval.messages=1\n";
            }
            let file = format!("{id}.properties");
            std::fs::write(kafka.dir.path().join(&file), properties).expect("a writable directory");
            let format = [
                "-XX:TieredStopAtLevel=1",
                "kafka.tools.StorageTool",
                "format",
                "-t",
                "aW1wcmludC1iZW5jaG1hcg",
                "-c",
                &file,
            ];
            stdout_of(java().args(format).current_dir(&kafka.dir));
        }
        kafka
    }

    /// Starts three brokers and waits until clients see all of them.
    pub fn start(synced: bool) -> ApacheKafka {
        let mut kafka = ApacheKafka::prepare(synced);
        for id in BROKERS {
            kafka.start_node(id);
        }
        let began = Instant::now();
        let mut list = java();
        list.args([
            "-XX:TieredStopAtLevel=1",
            "org.apache.kafka.tools.ClusterTool",
            "list-endpoints",
            "-b",
            &kafka.bootstrap(),
        ]);
        while stdout_of(&mut list).matches("127.0.0.1").count() < BROKERS.len() {
            assert!(began.elapsed() < START_TIMEOUT, "Kafka did not start");
        }
        kafka
    }

    fn address(&self, id: u64) -> String {
        format!("127.0.0.1:{}", self.ports[id as usize - 1])
    }

    /// The value for `bootstrap.servers`.
    pub fn bootstrap(&self) -> String {
        BROKERS.map(|id| self.address(id)).join(",")
    }

    /// Starts a broker that is not running.
    pub fn start_node(&mut self, id: u64) {
        let log = File::create(self.dir.path().join(format!("{id}.log")));
        let process = java()
            .args(JVM.split_whitespace())
            .args(["kafka.Kafka", &format!("{id}.properties")])
            .current_dir(&self.dir)
            .stdout(Stdio::null())
            .stderr(log.expect("a log file"))
            .spawn();
        self.processes[id as usize - 1] = Some(process.expect("Java is installed"));
    }

    /// SIGKILL, if the broker is running.
    pub fn kill(&mut self, id: u64) {
        if let Some(mut process) = self.processes[id as usize - 1].take() {
            process.kill().expect("SIGKILL is delivered");
            process.wait().expect("a killed process ends");
        }
    }

    /// Process ids of the running brokers.
    pub fn pids(&self) -> Vec<u32> {
        self.processes.iter().flatten().map(Child::id).collect()
    }
}

impl Drop for ApacheKafka {
    fn drop(&mut self) {
        for id in BROKERS {
            self.kill(id);
        }
    }
}
