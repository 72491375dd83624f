//! What a client produces in each codec is what every replica serves, byte for byte.

use std::process::Command;
use std::sync::Arc;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::kafka_batches::{CODECS, fetch};
use imprint_node_base::version::LATEST;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::support::run;

pub const ALL: &[&str] = &["none", "gzip", "snappy", "lz4", "zstd"];
const RECORDS: usize = 300;
/// In a batch. The broker sets the offset and the leader epoch, which come before it.
const MAGIC_AT: usize = 16;

/// The bytes that clients have sent, by connection.
type Sent = Arc<Mutex<Vec<Vec<u8>>>>;

/// Relays in front of the Kafka listeners.
pub struct Tap {
    sent: Sent,
    _relays: JoinSet<()>,
}

impl Tap {
    /// Starts a cluster that advertises the relays.
    pub async fn start() -> (Cluster, Self) {
        let (mut cluster, sent, mut relays) =
            (Cluster::prepare().await, Sent::default(), JoinSet::new());
        cluster.enable_kafka();
        for id in 1..=3 {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            cluster.advertise_kafka(id, listener.local_addr().unwrap().to_string());
            relays.spawn(accept(
                listener,
                cluster.kafka_address(id),
                Arc::clone(&sent),
            ));
        }
        cluster.start_all().await;
        cluster.wait_version(LATEST).await;
        (
            cluster,
            Self {
                sent,
                _relays: relays,
            },
        )
    }

    /// `producer` gives the command that produces its input to a topic with a codec.
    pub async fn check(
        &self,
        cluster: &Cluster,
        codecs: &[&str],
        producer: impl Fn(&str, &str) -> Command,
    ) {
        let line =
            |n| format!("key-{n}\t1700000000000\th=v\t{{\"order\":{n},\"state\":\"paid\"}}\n");
        let input: String = (0..RECORDS).map(line).collect();
        for (name, codec) in CODECS.into_iter().filter(|(name, _)| codecs.contains(name)) {
            let topic = format!("with-{name}");
            cluster.create_topic(&topic, &[]).await;
            run(&mut producer(&topic, name), &input).await;
            for node in 1..=3 {
                let fetched = fetch(cluster, node, &topic, RECORDS).await;
                // A client may leave a small batch uncompressed.
                assert!(
                    fetched.iter().any(|(_, set)| set.compression == codec),
                    "{name}"
                );
                for (batch, _) in fetched {
                    assert!(
                        self.saw(&batch[MAGIC_AT..]),
                        "{name} on node {node}: {batch:?}"
                    );
                }
            }
        }
    }

    fn saw(&self, bytes: &[u8]) -> bool {
        let has = |sent: &Vec<u8>| sent.windows(bytes.len()).any(|window| window == bytes);
        self.sent.lock().iter().any(has)
    }
}

async fn accept(listener: TcpListener, node: String, sent: Sent) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        connections.spawn(relay(client, node.clone(), Arc::clone(&sent)));
    }
}

async fn relay(mut client: TcpStream, node: String, sent: Sent) -> std::io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let number = {
        let mut sent = sent.lock();
        sent.push(Vec::new());
        sent.len() - 1
    };
    let ((mut from_client, mut to_client), (mut from_node, mut to_node)) =
        (client.split(), node.split());
    let requests = async {
        let mut chunk = vec![0; 64 << 10];
        while let length @ 1.. = from_client.read(&mut chunk).await? {
            sent.lock()[number].extend_from_slice(&chunk[..length]);
            to_node.write_all(&chunk[..length]).await?;
        }
        Ok(())
    };
    tokio::select! {
        result = requests => result,
        result = tokio::io::copy(&mut from_node, &mut to_client) => result.map(drop),
    }
}
