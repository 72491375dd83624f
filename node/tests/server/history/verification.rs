//! Verifications that take longer than a call may.

use super::*;
use imprint_proto::v1::operations_service_client::OperationsServiceClient;
use std::time::Duration;

/// With its burst, a verification of [`BYTES`] takes about four seconds.
const RATE: &str = "128KiB";
const BYTES: usize = 768 << 10;

impl Cluster {
    /// Nodes that read slowly for a verification, and end an ordinary call within two seconds.
    async fn slow_to_verify() -> Self {
        let mut cluster = Self::new().await;
        let producer = cluster.client.producer("t", ProducerOptions::default());
        let producer = producer.await.unwrap();
        for _ in 0..BYTES >> 15 {
            store(&producer, &"x".repeat(1 << 15)).await;
        }
        cluster.stop(&NODES).await;
        let settings = Settings::from_pairs(&[("storage.verify_bytes_per_second", RATE)]).unwrap();
        let configs = cluster.configs.iter().cloned().map(|mut config| {
            config.limits.max_deadline = Duration::from_secs(1);
            config.limits.default_deadline = Duration::from_secs(1);
            config.limits.max_wait = Duration::from_secs(1);
            (config, settings.clone())
        });
        let started = crate::nodes::start_with(configs.collect()).await;
        cluster.nodes.extend(NODES.into_iter().zip(started.nodes));
        eventually!("all replicas have the records", {
            let partition = cluster.partition().await;
            let mut replicas = partition.replicas.iter();
            replicas.all(|replica| replica.commit_offset == (BYTES >> 15) as u64)
        })
        .await;
        cluster
    }

    async fn poll_at(
        &self,
        node: u64,
        request: &v1::PollVerificationRequest,
    ) -> v1::VerificationProgress {
        let address = format!(
            "http://{}",
            self.configs[node as usize - 1].listeners[0].listen
        );
        let mut client = OperationsServiceClient::connect(address).await.unwrap();
        let reply = client.poll_verification(request.clone()).await;
        reply.unwrap().into_inner()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_verification_shows_progress_outlasts_any_call_and_blames_nobody_for_its_time() {
    let mut cluster = Cluster::slow_to_verify().await;
    let admin = cluster.client.admin();
    let short = admin.verify_with_progress("t", Some(Duration::from_millis(500)), |_, _| ());
    let short = short.await.unwrap().remove(0);
    assert!(short.incomplete, "{short:?}");
    assert!(short.problem.starts_with("the time ran out"), "{short:?}");

    let mut read = Vec::new();
    let report = |_, progress: &v1::VerificationProgress| {
        read.extend((!progress.done).then_some((progress.bytes_read, progress.bytes_to_read)));
    };
    let polled = admin.verify_with_progress("t", None, report).await;
    let polled = polled.unwrap().remove(0);
    assert!(polled.equal, "{polled:?}");
    assert!(read.is_sorted() && read.first() < read.last(), "{read:?}");
    assert!(read.last().unwrap().1 >= 3 * BYTES as u64, "{read:?}");

    // One call of an earlier client gets the time that the client asks for.
    let at_once = admin.verify("t", Duration::from_secs(120)).await.unwrap();
    assert_eq!(at_once, [polled]);

    // Any node finds the verification, but only under its topic, and only while its node is up.
    let mut request = v1::PollVerificationRequest {
        topic: "t".into(),
        ..Default::default()
    };
    let started = cluster.poll_at(1, &request).await;
    (request.id, request.node_id) = (started.id, started.node_id);
    let followed = cluster.poll_at(2, &request).await;
    assert_eq!((followed.id, followed.node_id), (started.id, 1));
    let other_topic = v1::PollVerificationRequest {
        topic: "u".into(),
        ..request.clone()
    };
    assert_eq!(cluster.poll_at(1, &other_topic).await.id, 0);
    cluster.stop(&[1]).await;
    assert_eq!(cluster.poll_at(2, &request).await.id, 0);
}
