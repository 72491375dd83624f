//! Each bad certificate or connection is refused, and the client's message or the node's log names the cause.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use imprint_client::{
    Ambient, Client, ClientOptions, Dial, Outcome, Security, SystemAmbient, TLS_FAILED, TcpDial,
    tls,
};
use imprint_cluster_tests::cluster::{
    Cluster, PATIENCE,
    tls::{TlsUse, tls_from},
};
use imprint_corpus::eventually;
use imprint_proto::ids::NodeId;
use imprint_raft::rpc::{CallOptions, Class, Hello, PeerTable, RpcConfig, TableParts, methods};
use imprint_raft::seams::{BoxStream, Listener, Net, TcpNet, Wrap};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::{ClientConfig, sign::SingleCertAndKey};

use super::{logged, other_ca, run};

const EXPIRED: &str = "its certificate has expired";
const FOREIGN: &str = "its certificate is not signed by a trusted CA";
const PLAINTEXT: &str = "the other side speaks plaintext, not TLS";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_certificates_and_plaintext_are_refused_with_their_cause() {
    let mut cluster = Cluster::prepare().await;
    cluster.enable_kafka();
    cluster.use_tls(TlsUse::NodesAndClients);
    cluster.start_all().await;
    other_ca(&cluster);
    cluster.issue(&["--client=late", "--node=7", "--valid-for=1s"]);
    let expiry = tokio::time::sleep(Duration::from_secs(2));
    clients_refuse_servers(&cluster).await;
    http_needs_tls(&cluster).await;
    kafka_needs_tls(&cluster).await;
    expiry.await;
    nodes_refuse_clients(&cluster).await;
    nodes_refuse_peers(&cluster).await;
    a_node_refuses_its_own_bad_files(&cluster);
    cluster.create_topic("unharmed", &[]).await;

    cluster.kill(3);
    cluster.set(&[("IMPRINT_TLS_MODE", "off")]);
    cluster.start_node(3);
    logged(&cluster, 2, &["no hello", PLAINTEXT]).await;
    logged(&cluster, 2, &["as a node without TLS does"]).await;
    let line = format!(
        "topic list --tls-ca tls/ca.crt --server {}",
        cluster.node(3).client
    );
    run(cluster.dir(), &line, 4, PLAINTEXT);
}

async fn clients_refuse_servers(cluster: &Cluster) {
    let server = &cluster.node(1).client;
    let line = format!("topic list --server https://{server} --tls-ca");
    run(cluster.dir(), &format!("{line} tls/ca.crt"), 0, "");
    let output = run(cluster.dir(), &format!("{line} other/ca.crt"), 4, FOREIGN);
    assert!(!output.contains("attempts"), "{output}");

    let later = ClientOptions {
        ambient: Arc::new(InTwoYears),
        ..ClientOptions::default()
    };
    let wrong_name = "not valid for name \"wrong.invalid\"";
    for (name, options, cause) in [
        ("localhost", later, EXPIRED),
        ("wrong.invalid", ClientOptions::default(), wrong_name),
    ] {
        let security = Security::default().with_tls(tls_from(&cluster.tls_dir(), None));
        let client = Client::connect_secure_with(
            &[name],
            options,
            security,
            Arc::new(Alias(server.clone())),
        );
        let error = client
            .expect("a name")
            .admin()
            .status()
            .await
            .expect_err(cause);
        assert_eq!(
            (error.reason(), error.outcome()),
            (Some(TLS_FAILED), Outcome::NotSent),
            "{error}"
        );
        assert!(error.message().contains(cause), "{error}");
    }
}

async fn nodes_refuse_clients(cluster: &Cluster) {
    let presenting =
        |files| format!("--tls-ca tls/ca.crt --tls-cert {files}.crt --tls-key {files}.key");
    for (flags, message, log) in [
        (
            presenting("tls/late"),
            "rejects our certificate as expired",
            EXPIRED,
        ),
        (
            presenting("other/admin"),
            "does not trust the CA of our certificate",
            FOREIGN,
        ),
        (String::new(), "the other side requires TLS", PLAINTEXT),
    ] {
        let line = format!("topic list --server {} {flags}", cluster.node(1).client);
        let output = run(cluster.dir(), &line, 4, message);
        let hint = match log {
            EXPIRED => "hint: renew the certificate of --tls-cert",
            _ => "hint: a secured cluster needs --tls-ca",
        };
        assert!(output.contains(hint), "{output}");
        logged(cluster, 1, &["refused a client", log]).await;
    }
}

async fn nodes_refuse_peers(cluster: &Cluster) {
    for (files, claimed, cause) in [
        (
            "tls/admin",
            2,
            "the other side presented the client certificate of",
        ),
        (
            "tls/node-3",
            2,
            "node 2 presented the certificate of node 3",
        ),
        ("other/node-2", 2, FOREIGN),
        ("tls/node-7", 7, EXPIRED),
    ] {
        refused_as_peer(cluster, files, claimed, cause).await;
    }
    let line = format!(
        "topic list --tls-ca tls/ca.crt --server {}",
        cluster.peer_listener(1)
    );
    run(cluster.dir(), &line, 4, "this may be the peer port");
    logged(cluster, 1, &["the other side presented no certificate"]).await;
}

/// Dials node 1 with these files as the node `claimed`.
pub async fn refused_as_peer(cluster: &Cluster, files: &str, claimed: u64, cause: &str) {
    let peer = peer(Presenting::new(cluster.dir(), files), NodeId(claimed));
    let options = CallOptions {
        timeout: PATIENCE,
        class: Class::Bulk,
        compress: false,
    };
    let address = cluster.peer_listener(1);
    let call = peer.call_address(&address, methods::PING, bytes::Bytes::new().into(), options);
    call.await.expect_err(cause);
    peer.close();
    logged(cluster, 1, &["no hello", cause]).await;
}

fn a_node_refuses_its_own_bad_files(cluster: &Cluster) {
    // The ports are taken, so a node that wrongly accepts its files exits too.
    let taken = cluster.peer_listener(1);
    let serve = format!("serve --data-dir refused --listen-peer {taken}");
    for (id, files, more, cause) in [
        (7, "tls/node-7", "", "has expired"),
        (1, "tls/node-2", "", "not for node 1"),
        (1, "other/node-1", "", FOREIGN),
        (
            1,
            "tls/node-1",
            "--advertise-peer 127.0.0.2:1",
            "not valid for name",
        ),
        (
            1,
            "tls/node-1",
            "--set tls.key=tls/admin.key",
            "does not belong to the certificate",
        ),
        (
            1,
            "tls/node-1",
            "--set tls.ca=tls/ca.key",
            "expected PEM certificates",
        ),
        (
            1,
            "tls/node-1",
            "--set tls.ca=",
            "must be set, since tls.cert is",
        ),
        (1, "missing", "", "missing.crt"),
    ] {
        let files =
            format!("--set tls.ca=tls/ca.crt --set tls.cert={files}.crt --set tls.key={files}.key");
        run(
            cluster.dir(),
            &format!("{serve} --node-id {id} {files} {more}"),
            2,
            cause,
        );
    }
    run(
        cluster.dir(),
        &format!("{serve} --set tls.mode=required"),
        2,
        "tls.cert",
    );
    run(
        cluster.dir(),
        &format!("{serve} --tls-cert tls/node-1.crt"),
        2,
        "for client commands",
    );
}

async fn http_needs_tls(cluster: &Cluster) {
    let plaintext = cluster.metrics(1);
    assert!(
        plaintext.starts_with("HTTP/1.1 400") && plaintext.ends_with("use https://\n"),
        "{plaintext}"
    );
    let address = &cluster.node(1).http;
    // A connection that never starts its handshake holds up nobody.
    let _silent = TcpNet.dial(address).await.expect("it listens");
    let stream = TcpNet.dial(address).await.expect("it listens");
    let client = Presenting::new(cluster.dir(), "tls/admin");
    let mut stream = client.outgoing(address, stream).await.expect("a handshake");
    stream
        .write_all(b"GET /metrics HTTP/1.0\r\n\r\n")
        .await
        .expect("sent");
    let mut page = String::new();
    stream.read_to_string(&mut page).await.expect("a page");
    assert!(
        page.contains("imprint_tls_handshake_failures_total{port=\"http\"} 1\n"),
        "{page}"
    );
}

async fn kafka_needs_tls(cluster: &Cluster) {
    // ApiVersions v0 with correlation id 7 and an empty client id.
    const REQUEST: &[u8] = &[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 7, 0, 0];
    let correlation_id = async |mut stream: BoxStream| -> io::Result<i32> {
        stream.write_all(REQUEST).await?;
        let _length = stream.read_i32().await?;
        stream.read_i32().await
    };
    let address = cluster.kafka_address(3);
    let client = Presenting::new(cluster.dir(), "tls/admin");
    eventually!("the Kafka listener replies", {
        let stream = TcpNet.dial(&address).await.expect("it listens");
        match client.outgoing(&address, stream).await {
            Ok(stream) => correlation_id(stream).await.is_ok_and(|id| id == 7),
            Err(_) => false,
        }
    })
    .await;
    let plaintext = TcpNet.dial(&address).await.expect("it listens");
    correlation_id(plaintext).await.expect_err("only an alert");
    logged(cluster, 3, &["kafka", PLAINTEXT]).await;
}

#[derive(Debug)]
struct InTwoYears;

impl Ambient for InTwoYears {
    fn random_u64(&self) -> u64 {
        0
    }

    fn wall_micros(&self) -> u64 {
        SystemAmbient.wall_micros() + 730 * 86_400_000_000
    }
}

/// Every name leads to this address.
#[derive(Debug)]
struct Alias(String);

impl Dial for Alias {
    fn dial(&self, _: &str) -> BoxFuture<'static, io::Result<imprint_client::BoxStream>> {
        TcpDial { timeout: PATIENCE }.dial(&self.0)
    }
}

/// The internal RPC of a node that says it is `node_id`.
fn peer(net: Presenting, node_id: NodeId) -> Arc<PeerTable> {
    let hello = move || Hello {
        cluster_id: None,
        node_id,
        storage_id: [1; 16],
        incarnation: 1,
        earliest_version: 1,
        latest_version: imprint_node_base::version::LATEST,
        peer_address: String::new(),
        client_address: String::new(),
        seeds_hash: 0,
        starts: Vec::new(),
    };
    PeerTable::new(TableParts {
        net: Arc::new(net),
        node_id,
        hello: Arc::new(hello),
        check: Arc::new(|_| Ok(())),
        config: RpcConfig {
            connect_timeout: PATIENCE,
            ..RpcConfig::default()
        },
    })
}

/// Dials with any certificate, which a real node refuses to do.
#[derive(Debug, Clone)]
struct Presenting(Arc<ClientConfig>);

impl Presenting {
    fn new(dir: &Path, files: &str) -> Presenting {
        let read = |file: &str| std::fs::read(dir.join(file)).expect("an issued file");
        let identity = tls::identity(
            &read(&format!("{files}.crt")),
            &read(&format!("{files}.key")),
        );
        let other = std::fs::read(dir.join("other/ca.crt")).unwrap_or_default();
        let config = ClientConfig::builder_with_provider(tls::provider())
            .with_safe_default_protocol_versions()
            .expect("supported")
            .with_root_certificates(
                tls::roots(&[read("tls/ca.crt"), other].concat()).expect("a CA"),
            )
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.expect("a pair"))));
        Presenting(Arc::new(config))
    }
}

#[async_trait]
impl Net for Presenting {
    fn wrap(&self) -> Option<Arc<dyn Wrap>> {
        Some(Arc::new(self.clone()))
    }

    async fn dial(&self, addr: &str) -> io::Result<BoxStream> {
        TcpNet.dial(addr).await
    }

    async fn listen(&self, _: &str) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[async_trait]
impl Wrap for Presenting {
    async fn outgoing(&self, addr: &str, stream: BoxStream) -> io::Result<BoxStream> {
        let connector = TlsConnector::from(Arc::clone(&self.0));
        Ok(Box::new(
            connector.connect(tls::server_name(addr)?, stream).await?,
        ))
    }

    async fn incoming(&self, _: SocketAddr, _: BoxStream) -> io::Result<BoxStream> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
