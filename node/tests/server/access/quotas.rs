//! Quotas. At one byte per second, a first batch uses up the quota for longer than a test runs.

use super::{Secured, User, X};
use crate::kafka::{self, fetch_request, produce_request, record, records_in};
use crate::streams::batch;
use imprint_proto::v1::{
    self,
    AclResource::Topic,
    AclRight::{Admin, Read, Write},
    log_service_client::LogServiceClient,
    position::At,
};
use std::time::Duration;
use tokio::time::timeout;

const PAYLOAD: &[u8] = &[7; 1000];
const A_WHILE: Duration = Duration::from_millis(300);

pub(super) async fn set_quotas(secured: &Secured, user: &User, bytes: u64) {
    let request = v1::UpdateUserRequest {
        name: user.name.clone(),
        write_bytes_per_second: Some(bytes),
        read_bytes_per_second: Some(bytes),
        ..Default::default()
    };
    secured.admin.access().update_user(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn both_protocols_share_a_quota_which_holds_back_only_its_user() {
    let mut secured = Secured::start(1).await;
    let first = secured.user_with(&[(Read, Topic), (Write, Topic)]).await;
    let second = secured.user_with(&[(Admin, Topic)]).await;
    let mut log = LogServiceClient::new(secured.channels().remove(0));
    let send = v1::SendRequest {
        topic: X.into(),
        batch: batch(PAYLOAD),
        ..Default::default()
    };
    let streamed = v1::SendStreamRequest {
        topic: X.into(),
        batch: batch(PAYLOAD),
        ..Default::default()
    };
    let position = Some(v1::Position {
        at: Some(At::Offset(0)),
    });
    let poll = v1::PollRequest {
        topic: X.into(),
        position,
        ..Default::default()
    };
    let produce = produce_request(X, 0, kafka::batch(&[record(1, PAYLOAD)]));
    let fetch = fetch_request(X, &[0], 0).with_max_wait_ms(0);

    set_quotas(&secured, &first, 1).await;
    set_quotas(&secured, &second, 1).await;
    log.send(first.request(send.clone())).await.unwrap();
    assert_eq!(
        log.poll(first.request(poll.clone()))
            .await
            .unwrap()
            .get_ref()
            .next_offset,
        1
    );
    let mut wire = secured.kafka(1, &second).await;
    assert!(wire.call(9, &produce).await.throttle_time_ms > 0);
    assert_eq!(records_in(&wire.fetch(12, &fetch).await).len(), 1);

    for (user, raised) in [(first, 0), (second, 1 << 20)] {
        let refused = log.send(user.request(send.clone())).await.unwrap_err();
        assert_eq!(
            refused.metadata().get("imprint-reason").unwrap(),
            "QUOTA_EXCEEDED"
        );
        let polled = log
            .poll(user.request(poll.clone()))
            .await
            .unwrap()
            .into_inner();
        assert_eq!((polled.batches.len(), polled.next_offset), (0, 0));
        let mut wire = secured.kafka(1, &user).await;
        assert!(records_in(&wire.fetch(12, &fetch).await).is_empty());
        wire.send(9, &produce).await;
        let stream = log
            .send_stream(user.request(tokio_stream::once(streamed.clone())))
            .await;
        let mut stream = stream.unwrap().into_inner();
        assert!(timeout(A_WHILE, stream.message()).await.is_err());
        assert!(timeout(A_WHILE, wire.receive_frame()).await.is_err());

        set_quotas(&secured, &user, raised).await;
        assert_eq!(wire.acknowledgement(9).await.0, 0);
        while stream.message().await.unwrap().is_some() {}
        let records = records_in(&wire.fetch(12, &fetch).await);
        assert_eq!(records.len() as u64, polled.commit_offset + 2);
    }
}
