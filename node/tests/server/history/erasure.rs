//! An erasure is done only when no file has the key's values.

use super::tiering::objects;
use super::*;
use imprint_client::v1::ErasureState;
use imprint_corpus::eventually;

/// It repeats no four bytes of itself, so compression keeps it whole where it first occurs.
const SECRET: &str = "Zq7-xK2_mW9+pJ4~vB6!hN3";
const KEY: &str = "person";

impl Cluster {
    /// Has the values of two keys in one Kafka batch.
    async fn with_secret(settings: &[(&str, &str)]) -> Self {
        let cluster = Self::new().await;
        cluster.alter(settings).await;
        let pairs = [(KEY, SECRET), ("other", "stays")];
        let pairs = pairs.map(|(key, value)| (key.to_owned(), Some(value.to_owned())));
        cluster.put(&mut BTreeMap::new(), &pairs).await;
        eventually!("every node has it", cluster.files_with_secret().len() >= 3).await;
        cluster
    }

    fn files_with_secret(&self) -> Vec<std::path::PathBuf> {
        let files = objects(self.dir.path()).into_iter();
        let files = files.filter(|path| !path.ends_with("reserve"));
        Vec::from_iter(files.filter(|path| {
            String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains(SECRET)
        }))
    }

    async fn erase(&self) -> u64 {
        let admin = self.client.admin();
        let begun = eventually!("it begins", admin.erase_key("t", KEY.as_bytes()).await).await;
        begun.erasure.unwrap().id
    }

    async fn wait_erasure(&self, id: u64, state: ErasureState, detail: &str) {
        let admin = self.client.admin();
        eventually!(
            format!("erasure {id} is {state:?}: {detail}"),
            admin.erasure("t", id).await.ok().flatten(),
            |now| now
                .as_ref()
                .is_some_and(|it| it.state() == state && it.detail.contains(detail))
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_waits_for_a_transaction_but_no_minimum_lag_and_spares_later_values() {
    let cluster = Cluster::with_secret(&[("cleanup_policy", "compact")]).await;
    let mut producer = start(&cluster.client, "open").await;
    let message = NewMessage {
        key: Some(KEY.as_bytes()),
        payload: SECRET.as_bytes(),
        ..NewMessage::default()
    };
    let sent = producer.topic("t").await.unwrap().send(message).await;
    sent.unwrap().wait().await.unwrap();

    let (id, running) = (cluster.erase().await, ErasureState::Running);
    let later = [(KEY.to_owned(), Some("later".to_owned()))];
    cluster.put(&mut BTreeMap::new(), &later).await;
    cluster
        .wait_erasure(id, running, "a transaction is open")
        .await;
    assert!(!cluster.files_with_secret().is_empty());
    producer.abort().await.unwrap();
    producer.close().await.unwrap();

    cluster.wait_erasure(id, ErasureState::Done, "").await;
    let left = cluster.files_with_secret();
    assert!(left.is_empty(), "{left:?}");
    let mut values = read(&cluster.client, "t").await;
    values.retain(|value| !value.is_empty());
    assert_eq!(values, ["stays", "later"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_waits_for_a_node_whose_replica_has_moved_away_and_covers_trimmed_values() {
    let settings = [
        ("cleanup_policy", "compact"),
        ("min_compaction_lag_ms", "0"),
    ];
    let mut cluster = Cluster::with_secret(&settings).await;
    cluster.compact().await;
    // The value is now in a compacted file, where no reader finds it.
    cluster.imprint("topic trim t --before 1 -y").unwrap();
    let away = cluster.partition().await.leader_node % 3 + 1;
    cluster.stop(&[away]).await;
    let admin = cluster.client.admin();
    // A lower factor drops the replica of a node that is down.
    eventually!("the move begins", {
        let status = admin.status().await.ok()?;
        status.nodes.iter().find(|node| !node.alive)?;
        admin.set_replication("t", 2, false).await.ok()
    })
    .await;
    eventually!(
        "the move ends",
        admin.list_moves().await.is_ok_and(|it| it.moves.is_empty())
    )
    .await;

    let (id, down) = (cluster.erase().await, format!("node {away} is down"));
    cluster.wait_erasure(id, ErasureState::Running, &down).await;
    assert!(!cluster.files_with_secret().is_empty());
    cluster.start(&[away]).await;
    cluster.wait_erasure(id, ErasureState::Done, "").await;
    let left = cluster.files_with_secret();
    assert!(left.is_empty(), "{left:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_rewrites_a_segment_that_only_the_bucket_has_and_stops_with_its_topic() {
    let cluster = Cluster::with_secret(&[("segment_bytes", "65536")]).await;
    cluster.set_bucket();
    let end = cluster.tier_all().await.end_offset;
    let id = cluster.erase().await;
    cluster
        .wait_erasure(id, ErasureState::Running, "late uploads")
        .await;
    assert_eq!(read(&cluster.client, "t").await, ["stays"]);
    assert_eq!(cluster.partition().await.end_offset, end);

    cluster.imprint("topic delete t -y").unwrap();
    cluster.imprint("topic create t").unwrap();
    let waited = cluster.imprint(&format!("topic erasures t --id {id} --wait"));
    assert!(waited.unwrap_err().contains("the topic was deleted"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_that_waits_for_more_bytes_is_answered_when_an_erasure_begins() {
    let cluster = Cluster::with_secret(&[("cleanup_policy", "delete")]).await;
    // The erasure waits for this transaction, so it cannot be done before the answer.
    let mut producer = start(&cluster.client, "open").await;
    let message = NewMessage {
        key: Some(KEY.as_bytes()),
        ..NewMessage::default()
    };
    let sent = producer.topic("t").await.unwrap().send(message).await;
    sent.unwrap().wait().await.unwrap();
    let (mut wire, request) = (cluster.connect(1).await, fetch_request("t", &[0], 0));
    let request = request.with_min_bytes(1 << 20).with_max_wait_ms(300_000);
    let waits = wire.fetch(12, &request);
    let (reply, _) = tokio::join!(
        tokio::time::timeout(std::time::Duration::from_secs(25), waits),
        cluster.erase()
    );
    assert!(!records_in(&reply.expect("before limits.max_wait")).is_empty());
}
