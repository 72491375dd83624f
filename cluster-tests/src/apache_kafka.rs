//! Apache Kafka brokers on loopback, to compare against and as a mirror's source. They need Java and Maven.

use std::fs::File;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// For clients, the controller, and the listeners SASL_SSL and SSL.
const PORTS_PER_BROKER: usize = 4;
/// Between the ports of the Imprint clusters and the ephemeral range.
const PORTS: std::ops::Range<u16> = 30_720..32_768;
/// The JVM options of Kafka's own start script.
const JVM: &str = "-Xms1G -Xmx1G -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 \
                   -XX:+ExplicitGCInvokesConcurrent";
const SMALL_JVM: &str = "-Xmx512M -XX:+UseSerialGC -XX:TieredStopAtLevel=1";
const START_TIMEOUT: Duration = Duration::from_secs(180);

/// `java`, with Kafka's broker, tools and clients on the class path. The first call may download them.
pub fn java() -> Command {
    static JARS: LazyLock<String> = LazyLock::new(|| jars("pom.xml"));
    java_with(&JARS)
}

/// The directory with the jars of a POM in `apache-kafka`.
pub fn jars(pom: &str) -> String {
    let root = env!("CARGO_MANIFEST_DIR");
    let mut script = Command::new(format!("{root}/scripts/kafka-jars.sh"));
    stdout_of(script.arg(format!("{root}/apache-kafka/{pom}")))
        .trim()
        .to_owned()
}

fn java_with(jars: &str) -> Command {
    let mut java = Command::new("java");
    java.args(["-cp", &format!("{jars}/*:plugin")]);
    java
}

/// Compiles a source file in `apache-kafka` for the brokers that run in `dir`.
fn compile_plugin(source: &str, jars: &str, dir: &TempDir) {
    let options = "-J-XX:TieredStopAtLevel=1 -proc:none -Xlint:all,-path -Werror -d plugin -cp";
    let mut javac = Command::new("javac");
    javac.args(options.split(' ')).arg(format!("{jars}/*"));
    javac.arg(format!(
        "{}/apache-kafka/{source}",
        env!("CARGO_MANIFEST_DIR")
    ));
    stdout_of(javac.current_dir(dir));
}

/// Runs a command that has to succeed.
pub fn stdout_of(command: &mut Command) -> String {
    let output = command.output().expect("the program is installed");
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{command:?}: {stdout}{stderr}");
    stdout.into_owned()
}

/// What differs from three brokers of the current version.
#[derive(Clone, Copy)]
pub struct Setup<'a> {
    pub brokers: u64,
    /// In `apache-kafka`.
    pub pom: &'a str,
    /// A Java source file in `apache-kafka`, whose classes `properties` can name.
    pub plugin: Option<&'a str>,
    /// Lines to add to each broker's properties.
    pub properties: &'a str,
    /// Adds the listeners SASL_SSL and SSL, which `properties` must configure.
    pub is_secured: bool,
    /// Starts sooner and runs slower.
    pub is_small: bool,
}

impl Default for Setup<'_> {
    fn default() -> Self {
        Self {
            brokers: 3,
            pom: "pom.xml",
            plugin: None,
            properties: "",
            is_secured: false,
            is_small: false,
        }
    }
}

/// A KRaft cluster whose brokers are also its controllers. Topics default to a replica on each, and to a majority for
/// `min.insync.replicas`.
pub struct ApacheKafka {
    ports: Vec<u16>,
    processes: Vec<Option<Child>>,
    jars: String,
    jvm: &'static str,
    dir: TempDir,
}

impl ApacheKafka {
    /// Starts three brokers and waits until clients see all of them. `synced` sets `flush.messages=1` for all topics.
    pub fn start(synced: bool) -> ApacheKafka {
        let properties = if synced {
            "log.flush.interval.messages=1"
        } else {
            ""
        };
        Self::start_with(Setup {
            properties,
            ..Setup::default()
        })
    }

    /// Formats the data directories, starts the brokers and waits until clients see all of them.
    pub fn start_with(setup: Setup<'_>) -> ApacheKafka {
        // Another test may be looking for ports too.
        let first = rand::random_range(0..PORTS.len());
        let free = PORTS
            .cycle()
            .skip(first)
            .take(PORTS.len())
            .filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
        let (brokers, majority) = (setup.brokers, setup.brokers / 2 + 1);
        let mut kafka = ApacheKafka {
            ports: free.take(PORTS_PER_BROKER * brokers as usize).collect(),
            processes: (0..brokers).map(|_| None).collect(),
            jars: jars(setup.pom),
            jvm: if setup.is_small { SMALL_JVM } else { JVM },
            dir: TempDir::new().expect("a temporary directory"),
        };
        if let Some(source) = setup.plugin {
            compile_plugin(source, &kafka.jars, &kafka.dir);
        }
        let voters = Vec::from_iter(
            kafka
                .ids()
                .map(|id| format!("{id}@{}", kafka.address(id, 1))),
        )
        .join(",");
        for id in kafka.ids() {
            let listeners = ["PLAINTEXT", "CONTROLLER", "SASL_SSL", "SSL"]
                .into_iter()
                .take(if setup.is_secured { 4 } else { 2 });
            let listeners = Vec::from_iter(
                listeners
                    .enumerate()
                    .map(|(at, name)| format!("{name}://{}", kafka.address(id, at))),
            );
            let properties = format!(
                "process.roles=broker,controller\nnode.id={id}\ncontroller.quorum.voters={voters}\n\
                 listeners={}\ncontroller.listener.names=CONTROLLER\nlog.dirs=data-{id}\n\
                 listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL,SSL:SSL\n\
                 default.replication.factor={brokers}\nmin.insync.replicas={majority}\nauto.create.topics.enable=false\n\
                 offsets.topic.replication.factor={brokers}\ntransaction.state.log.replication.factor={brokers}\n\
                 transaction.state.log.min.isr={majority}\n{}\n",
                listeners.join(","),
                setup.properties,
            );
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
            stdout_of(java_with(&kafka.jars).args(format).current_dir(&kafka.dir));
        }
        kafka.ids().for_each(|id| kafka.start_node(id));
        kafka.wait_ready();
        kafka
    }

    /// Waits until clients see all brokers.
    pub fn wait_ready(&self) {
        let began = Instant::now();
        let mut list = java();
        list.args([
            "-XX:TieredStopAtLevel=1",
            "org.apache.kafka.tools.ClusterTool",
            "list-endpoints",
            "-b",
            &self.bootstrap(),
        ]);
        while stdout_of(&mut list).matches("127.0.0.1").count() < self.processes.len() {
            assert!(began.elapsed() < START_TIMEOUT, "Kafka did not start");
        }
    }

    fn ids(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.processes.len() as u64
    }

    fn address(&self, id: u64, listener: usize) -> String {
        format!(
            "127.0.0.1:{}",
            self.ports[(id as usize - 1) * PORTS_PER_BROKER + listener]
        )
    }

    /// The value for `bootstrap.servers`.
    pub fn bootstrap(&self) -> String {
        Vec::from_iter(self.ids().map(|id| self.address(id, 0))).join(",")
    }

    /// The first broker's listeners SASL_SSL and SSL.
    pub fn secured_addresses(&self) -> [String; 2] {
        [2, 3].map(|listener| self.address(1, listener))
    }

    /// The directory of a partition, such as `orders-0`, on one broker.
    pub fn log_dir(&self, id: u64, partition: &str) -> std::path::PathBuf {
        self.dir.path().join(format!("data-{id}/{partition}"))
    }

    /// What a broker has written to stderr since its start.
    pub fn log_of(&self, id: u64) -> String {
        std::fs::read_to_string(self.dir.path().join(format!("{id}.log"))).unwrap_or_default()
    }

    /// Starts a broker that is not running.
    pub fn start_node(&mut self, id: u64) {
        let log = File::create(self.dir.path().join(format!("{id}.log")));
        let process = java_with(&self.jars)
            .args(self.jvm.split_whitespace())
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
}

impl Drop for ApacheKafka {
    fn drop(&mut self) {
        self.ids().for_each(|id| self.kill(id));
        if std::thread::panicking() {
            self.ids()
                .for_each(|id| eprintln!("--- broker {id}\n{:.5000}", self.log_of(id)));
        }
    }
}
