//! The procedures of `docs/security.md`, under a load in which every write must succeed.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use imprint_client::{
    Ambient, Client, ClientOptions, NewMessage, ProducerOptions, Security, SystemAmbient,
    TLS_FAILED, v1,
};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::cluster::tls::{TlsUse, tls_from};
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::ledger::Ledger;
use imprint_corpus::eventually;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::{logged, other_ca, run};

const TOPIC: &str = "audited";

/// An idempotent producer that panics on any failed write.
struct Writer {
    topic: v1::Topic,
    ledger: Arc<Mutex<Ledger>>,
    /// The producer moves to each client that it gets, and stops when this closes.
    clients: mpsc::UnboundedSender<Client>,
    task: JoinHandle<()>,
}

impl Writer {
    async fn start(cluster: &Cluster) -> Writer {
        cluster.wait_version(2).await;
        let topic = cluster.create_topic(TOPIC, &[]).await;
        let (clients, next) = mpsc::unbounded_channel();
        let ledger = Arc::<Mutex<Ledger>>::default();
        let task = tokio::spawn(write(next, Arc::clone(&ledger)));
        let writer = Writer {
            topic,
            ledger,
            clients,
            task,
        };
        writer.reconnect(cluster).await;
        writer
    }

    async fn reconnect(&self, cluster: &Cluster) {
        self.clients
            .send(cluster.client())
            .expect("no write failed");
        self.progress().await;
    }

    async fn progress(&self) {
        let goal = self.ledger.lock().count() + 10;
        eventually!("writes are acknowledged", {
            assert!(!self.task.is_finished(), "a write failed");
            eventually::check(self.ledger.lock().count(), |count| *count >= goal)
        })
        .await;
    }

    async fn audit(self, cluster: &Cluster) {
        drop(self.clients);
        self.task.await.expect("no write failed");
        let ledger = self.ledger.lock().clone();
        hold_audit(cluster, &self.topic, &ledger).await;
    }
}

async fn write(mut clients: mpsc::UnboundedReceiver<Client>, ledger: Arc<Mutex<Ledger>>) {
    let mut sequence = 0;
    while let Some(client) = clients.recv().await {
        let producer = client
            .producer(TOPIC, ProducerOptions::default())
            .await
            .expect("a producer");
        while clients.is_empty() && !clients.is_closed() {
            // Some messages exceed the TLS buffers.
            let padding = if sequence % 100 == 0 { 600_000 } else { 0 };
            let text = format!("{sequence}{}", ".".repeat(padding));
            sequence += 1;
            ledger.lock().sent(1, &text);
            let message = NewMessage {
                payload: text.as_bytes(),
                ..NewMessage::default()
            };
            let delivered = producer
                .send(message)
                .await
                .expect("queued")
                .wait()
                .await
                .expect("stored");
            ledger
                .lock()
                .acknowledged(delivered.offset.expect("an offset"), &text);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

async fn rolling_restart(cluster: &mut Cluster, writer: &Writer) {
    for id in 1..=3 {
        assert_eq!(cluster.stop(id), Some(0));
        writer.progress().await;
        cluster.start_node(id);
        cluster.imprint_ok(&["cluster", "wait-ready"]);
    }
}

fn metric(cluster: &Cluster, id: u64, name: &str) -> u64 {
    let (page, prefix) = (cluster.metrics(id), format!("imprint_tls_{name} "));
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(&prefix)?.parse().ok());
    value.unwrap_or_else(|| panic!("no {prefix} in {page}"))
}

fn plaintext_connections(cluster: &Cluster, port: &str) -> u64 {
    let name = format!("plaintext_connections{{port=\"{port}\"}}");
    (1..=3).map(|id| metric(cluster, id, &name)).sum()
}

async fn wait_for_days_left(cluster: &Cluster, days: u64) {
    let expected = SystemAmbient.wall_micros() / 1_000_000 + days * 86_400;
    let expiry = |id| {
        metric(
            cluster,
            id,
            "expiry_timestamp_seconds{certificate=\"node\"}",
        )
    };
    eventually!(
        "the nodes use the certificates",
        (1..=3).all(|id| expiry(id).abs_diff(expected) < 3600)
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_move_from_plaintext_fails_no_write() {
    let mut cluster = Cluster::start_direct().await;
    let writer = Writer::start(&cluster).await;

    cluster.use_tls(TlsUse::Nodes);
    cluster.set(&[("IMPRINT_TLS_MODE", "optional")]);
    rolling_restart(&mut cluster, &writer).await;
    assert!(plaintext_connections(&cluster, "client") > 0);

    cluster.use_tls(TlsUse::NodesAndClients);
    writer.reconnect(&cluster).await;
    let plaintext = || ["client", "peer"].map(|port| plaintext_connections(&cluster, port));
    eventually!("nobody uses plaintext", plaintext(), |open| *open == [0, 0]).await;

    cluster.set(&[]);
    rolling_restart(&mut cluster, &writer).await;
    let plaintext = format!("topic list --server {}", cluster.servers().join(","));
    run(cluster.dir(), &plaintext, 4, "the other side requires TLS");
    writer.audit(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotating_certificates_and_the_ca_fails_no_write() {
    let mut cluster = Cluster::start_tls(&[("IMPRINT_TLS_HTTP", "off")]).await;
    let (dir, other) = (cluster.tls_dir(), other_ca(&cluster));
    let install = |file: &str| fs::copy(other.join(file), dir.join(file)).expect("copied");
    let writer = Writer::start(&cluster).await;
    wait_for_days_left(&cluster, 365).await;

    // A key without its certificate is not used.
    install("node-1.key");
    logged(
        &cluster,
        1,
        &["keeping the previous ones", "does not belong"],
    )
    .await;
    eventually!(
        "the metric shows it",
        metric(&cluster, 1, "reload_failed"),
        |value| *value == 1
    )
    .await;
    assert!(cluster.imprint_at(1, &["topic", "list"]).status.success());

    // Everybody trusts both CAs, and the old one renews the nodes' certificates.
    let bundle = [&other, &dir].map(|dir| fs::read(dir.join("ca.crt")).expect("a CA"));
    fs::write(dir.join("ca.crt"), bundle.concat()).expect("written");
    cluster.issue(&["--node=1", "--node=2", "--node=3", "--valid-for=30d"]);
    wait_for_days_left(&cluster, 30).await;
    writer.reconnect(&cluster).await;
    assert_eq!(metric(&cluster, 1, "reload_failed"), 0);
    let old = Security::default().with_tls(tls_from(&dir, Some("admin")));

    for holder in ["node-1", "node-2", "node-3", "admin"] {
        install(&format!("{holder}.key"));
        install(&format!("{holder}.crt"));
    }
    wait_for_days_left(&cluster, 365).await;
    writer.reconnect(&cluster).await;

    install("ca.crt");
    eventually!("the old CA's certificates are refused", {
        let client =
            Client::connect_secure(&cluster.servers(), ClientOptions::default(), old.clone());
        let status = client.expect("addresses").admin().status().await;
        status.is_err_and(|error| error.reason() == Some(TLS_FAILED))
    })
    .await;
    // Nodes that never restarted now use their new certificates with each other.
    rolling_restart(&mut cluster, &writer).await;
    writer.audit(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_with_a_certificate_issued_later() {
    let mut cluster = Cluster::prepare_growing(3, 1).await;
    cluster.use_tls(TlsUse::NodesAndClients);
    cluster.set(&[("IMPRINT_AUTH_REQUIRED", "true")]);
    cluster.start_all().await;
    cluster
        .wait_version(imprint_node_base::version::LATEST)
        .await;
    cluster.issue(&["--node=4"]);
    cluster.add_node(4, 1);
    let created = cluster.imprint_at(4, &["topic", "create", TOPIC, "-p", "4"]);
    assert!(created.status.success(), "{created:?}");
}
