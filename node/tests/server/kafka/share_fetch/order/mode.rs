//! Turning the order on and off.

use super::*;
use imprint_client::{ClientError, SeekGroup};
use kafka_protocol::messages::{AlterConfigsRequest, alter_configs_request as replace};

const ORDER: &str = "imprint.share.order";
const WAY_ON: &str = "imprint group reset";

impl Queue<'_> {
    async fn set_order(&self, order: QueueOrder) -> Result<v1::QueueSettings, ClientError> {
        configure(&self.broker.client, &self.name, |to| to.set_order(order)).await
    }

    /// By IncrementalAlterConfigs, where `None` deletes the config. Returns the refusal.
    async fn alter_order(&self, value: Option<&str>) -> Option<String> {
        const DELETE: i8 = 1;
        let mut request = set_group_configs(&self.name, &[(ORDER, value.unwrap_or_default())]);
        if value.is_none() {
            request.resources[0].configs[0].config_operation = DELETE;
        }
        let mut wire = self.broker.connect().await;
        let response = wire.call(1, &request).await.responses.remove(0);
        (response.error_code != 0).then(|| response.error_message.unwrap().to_string())
    }

    /// The mode of its settings and of its partition.
    async fn assert_order(&self, order: QueueOrder) {
        let queues = self.broker.client.queues();
        let described = queues.describe(&self.name).await.unwrap();
        assert_eq!(described.settings.unwrap().order(), order);
        assert_eq!(described.partitions[0].ordered, order == QueueOrder::Key);
    }
}

#[track_caller]
fn assert_says(refusal: Option<impl ToString>, text: &str) {
    let refusal = refusal.expect("a refusal").to_string();
    assert!(refusal.contains(text), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mode_changes_under_running_workers_only_while_nothing_is_begun() {
    for_each_kind(&[], async |queue, mut one, _| {
        queue.write("a0 a1").await;
        one.expect("a0").await;
        assert_says(queue.set_order(QueueOrder::None).await.err(), WAY_ON);
        assert_says(queue.alter_order(Some("none")).await, WAY_ON);
        assert_says(queue.alter_order(None).await, WAY_ON);
        let queues = queue.broker.client.queues();
        let replaced = queues.replace_settings(&queue.name, Default::default());
        assert_says(replaced.await.err(), WAY_ON);
        let resource = replace::AlterConfigsResource::default()
            .with_resource_type(32)
            .with_resource_name(queue.name.clone().into());
        let request = AlterConfigsRequest::default().with_resources(vec![resource]);
        let mut response = queue.broker.connect().await.call(2, &request).await;
        assert_says(response.responses.remove(0).error_message, WAY_ON);
        let validated = set_group_configs(&queue.name, &[(ORDER, "none")]).with_validate_only(true);
        let mut response = queue.broker.connect().await.call(1, &validated).await;
        assert_says(response.responses.remove(0).error_message, WAY_ON);
        assert_says(queue.alter_order(Some("keys")).await, "keys");
        queue.set_order(QueueOrder::Key).await.unwrap();
        queue.assert_order(QueueOrder::Key).await;

        one.step(Accept, "a0", "a1").await;
        one.finish(Accept, "a1").await;
        let response = queue.broker.connect().await.call(1, &validated).await;
        assert_eq!(response.responses[0].error_code, 0);
        queue.assert_order(QueueOrder::Key).await;
        queue.write("a2 a3").await;
        queue.set_order(QueueOrder::None).await.unwrap();
        queue.assert_order(QueueOrder::None).await;
        one.expect("a2 a3").await;
        one.finish(Accept, "a3").await;
        assert_says(queue.set_order(QueueOrder::Key).await.err(), WAY_ON);
        assert_says(queue.alter_order(Some("key")).await, WAY_ON);
        queue.assert_order(QueueOrder::None).await;

        one.finish(Accept, "a2").await;
        queue.write("a4 a5").await;
        assert_eq!(queue.alter_order(Some("key")).await, None);
        queue.assert_order(QueueOrder::Key).await;
        one.expect("a4").await;
        one.step(Accept, "a4", "a5").await;
        one.finish(Accept, "a5").await;
        assert_eq!(queue.alter_order(None).await, None);
        queue.assert_order(QueueOrder::Unspecified).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_to_the_start_offset_lets_a_stuck_queue_change_its_mode() {
    let broker = Broker::start().await;
    let (queue, queues) = (
        Queue::create(&broker, "t", &[]).await,
        broker.client.queues(),
    );
    queue.set_order(QueueOrder::None).await.unwrap();
    queue.back_off().await;
    queue.write("a0 a1 a2").await;
    let mut member = queue.member(Kind::Grpc, "one").await;
    member.expect("a0 a1 a2").await;
    for (action, name) in [(Accept, "a0"), (Release, "a1"), (Accept, "a2")] {
        member.finish(action, name).await;
    }
    queues.leave(member.worker.clone()).await.unwrap();
    assert_says(queue.set_order(QueueOrder::Key).await.err(), WAY_ON);

    let reset = async |offset| {
        let seek = SeekGroup {
            group: "t".into(),
            topic: "t".into(),
            partitions: Vec::new(),
            to: Position::Offset(offset),
            dry_run: false,
        };
        queues.reset(seek).await.unwrap();
    };
    reset(queue.state().await.start_offset()).await;
    queue.set_order(QueueOrder::Key).await.unwrap();
    member.expect("a1").await;
    member.step(Accept, "a1", "a2").await;

    // The dispatcher has seen these offsets finished.
    queues.leave(member.worker.clone()).await.unwrap();
    reset(0).await;
    member.expect("a0").await;
    member.step(Accept, "a0", "a1").await;
}
