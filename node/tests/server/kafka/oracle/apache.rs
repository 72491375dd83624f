//! Two Apache Kafka brokers on loopback. The first is also the controller; the second exists so that leaders can change.

use super::{WORKERS, system::user_name};
use std::{
    fs::{self, File},
    net::TcpListener,
    process::{Child, Command},
};
use tempfile::TempDir;

/// For a quick start and little memory.
const JVM: [&str; 4] = [
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-Xmn128m",
    "-Xmx512m",
];

/// Kafka's defaults, except for what makes a seed slow or its outcome depend on time.
const PROPERTIES: &str = "
controller.listener.names=CONTROLLER
inter.broker.listener.name=PEER
listener.security.protocol.map=CLIENT:SASL_PLAINTEXT,PEER:PLAINTEXT,CONTROLLER:PLAINTEXT
sasl.enabled.mechanisms=PLAIN
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:root
auto.create.topics.enable=false
auto.leader.rebalance.enable=false
broker.session.timeout.ms=120000
controller.quorum.append.linger.ms=0
group.initial.rebalance.delay.ms=0
group.consumer.assignment.interval.ms=0
group.consumer.assignor.offload.enable=false
group.coordinator.append.linger.ms=0
group.share.assignment.interval.ms=0
group.share.assignor.offload.enable=false
initial.broker.registration.timeout.ms=300000
log.cleaner.threads=1
log.cleaner.backoff.ms=86400000
log.cleaner.dedupe.buffer.size=2097152
log.index.size.max.bytes=65536
log.retention.check.interval.ms=86400000
log.initial.task.delay.ms=86400000
log.segment.delete.delay.ms=1000
num.io.threads=4
num.network.threads=2
replica.fetch.backoff.ms=20
replica.fetch.wait.max.ms=100
replica.lag.time.max.ms=120000
offsets.topic.num.partitions=1
share.coordinator.append.linger.ms=0
share.coordinator.state.topic.num.partitions=1
share.coordinator.state.topic.min.isr=1
transaction.state.log.num.partitions=1
transaction.state.log.min.isr=1
";

pub struct Brokers {
    /// For clients, in the order of the broker ids.
    pub addresses: Vec<String>,
    processes: Vec<Child>,
    dir: TempDir,
}

fn stdout_of(command: &mut Command) -> String {
    let output = command.output().expect("the program is installed");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// The password of each user is its name.
fn logins() -> String {
    let users = (0..WORKERS).map(user_name).chain(["root".to_owned()]);
    let users: Vec<_> = users
        .map(|user| format!("user_{user}=\"{user}\""))
        .collect();
    format!(
        "listener.name.client.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required {};",
        users.join(" ")
    )
}

impl Brokers {
    /// Does not wait until they listen.
    pub fn start() -> Self {
        let script = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../cluster-tests/scripts/kafka-jars.sh"
        );
        let jars = format!("{}/*", stdout_of(&mut Command::new(script)));
        // Below the ephemeral range, since the brokers bind them only seconds later.
        let first = 31_000 + std::process::id() as u16 % 200 * 8;
        let free = (first..32_768).filter_map(|port| TcpListener::bind(("127.0.0.1", port)).ok());
        let free = free.map(|listener| listener.local_addr().expect("bound").to_string());
        let free: Vec<String> = free.take(5).collect();
        let (clients, peers, controller) = (&free[..2], &free[2..4], &free[4]);
        let mut brokers = Self {
            addresses: clients.to_vec(),
            processes: Vec::new(),
            dir: TempDir::new().expect("a directory"),
        };
        let dir = brokers.dir.path().to_owned();
        let java = || {
            let mut java = Command::new("java");
            java.args(JVM).args(["-cp", &jars]).current_dir(&dir);
            java
        };
        for (id, (client, peer)) in (1..).zip(clients.iter().zip(peers)) {
            let (roles, more) = match id {
                1 => ("broker,controller", format!(",CONTROLLER://{controller}")),
                _ => ("broker", String::new()),
            };
            let properties = format!(
                "node.id={id}\nprocess.roles={roles}\nlog.dirs=data-{id}\ncontroller.quorum.voters=1@{controller}\n\
                 listeners=CLIENT://{client},PEER://{peer}{more}\n{}{PROPERTIES}",
                logins()
            );
            let file = format!("{id}.properties");
            fs::write(dir.join(&file), properties).expect("a writable directory");
            let format = "kafka.tools.StorageTool format -t aW1wcmludC1iZW5jaG1hcg -c";
            stdout_of(java().args(format.split(' ')).arg(&file));
            let log = File::create(dir.join(format!("{id}.log"))).expect("a log file");
            let process = java()
                .args(["kafka.Kafka", &file])
                .stdout(log.try_clone().expect("a file"))
                .stderr(log)
                .spawn();
            brokers.processes.push(process.expect("Java is installed"));
        }
        brokers
    }

    pub fn log(&self, id: usize) -> String {
        fs::read_to_string(self.dir.path().join(format!("{id}.log"))).unwrap_or_default()
    }
}

impl Drop for Brokers {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // It may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
