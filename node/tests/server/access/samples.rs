//! How well a topic compresses would let a writer test guesses at other users' records.

use super::{Secured, X};
use imprint_client::ProducerOptions;
use imprint_proto::v1::{
    AclResource::Topic,
    AclRight::{Read, Write},
};

#[tokio::test(flavor = "multi_thread")]
async fn only_a_reader_of_a_topic_gets_a_sample_of_its_compression() {
    let mut secured = Secured::start(1).await;
    let writer = secured.user_with(&[(Write, Topic)]).await;
    let reader = secured.user_with(&[(Read, Topic)]).await;
    let producer = secured.admin.producer(X, ProducerOptions::default()).await;
    crate::transactions::store(&producer.unwrap(), "a secret").await;
    for (user, has_sample) in [(writer, false), (reader, true)] {
        let admin = secured.client(&user).admin();
        let described = admin.describe_partitions_with_sample(X).await.unwrap();
        assert_eq!(described.compression.is_some(), has_sample);
        assert!(!described.partitions.is_empty());
    }
}
