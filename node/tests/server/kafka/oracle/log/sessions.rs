//! A fetch session over a topic that is written and trimmed, and then deleted by id.

use super::super::{
    requests::{self, some_records},
    side::Side,
};
use crate::kafka::{
    batch,
    fetch_sessions::Session,
    produce_request,
    topic_ids::{delete_by_id, fetch_by_id},
    topic_name,
};
use kafka_protocol::messages::{
    DeleteTopicsRequest, DescribeClusterRequest, MetadataRequest,
    metadata_request::MetadataRequestTopic,
};
use uuid::Uuid;

const STEPS: usize = 30;
const PARTITIONS: i32 = 3;

pub async fn run(side: &mut Side<'_>) {
    let topic = side
        .create_topic("s", PARTITIONS, 1, &[requests::ONE_SEGMENT])
        .await;
    let version =
        side.usable_version::<kafka_protocol::messages::FetchRequest>(side.within(7..=18));
    let mut session = Session::new(side.wire().await, &topic, version).await;
    let mut ends = [0; PARTITIONS as usize];
    for _ in 0..STEPS {
        let index = side.within(0..PARTITIONS);
        let end = &mut ends[index as usize];
        match side.within(0..12) {
            0..3 => {
                let request = produce_request(&topic, index, batch(&some_records(side, 1)));
                requests::produce(side, "plain", &request).await;
                *end += 1;
            }
            3 => {
                _ = side
                    .ask(2, &requests::delete_records(&topic, index, *end / 2))
                    .await
            }
            4 => misuse(side, &session).await,
            _ => fetch(side, &mut session, &ends).await,
        }
    }
    describe_cluster(side).await;
    delete(side, &topic).await;
}

async fn fetch(side: &mut Side<'_>, session: &mut Session, ends: &[i64]) {
    let (mut offsets, mut forget) = (Vec::new(), Vec::new());
    for (end, index) in ends.iter().zip(0..) {
        match side.within(0..8) {
            0 if session.id != 0 => forget.push(index),
            1..4 => offsets.push((index, (end + side.pick(&[-1, 0, 0, 0, 2])).max(0))),
            _ if session.id == 0 => offsets.push((index, *end)),
            _ => {}
        }
    }
    if side.one_in(12) && !offsets.is_empty() {
        session.epoch = side.pick(&[0, -1]);
        forget.clear();
    }
    // With room for one batch, the order of the partitions shows.
    session.max_bytes = side.pick(&[1, i32::MAX]);
    let request = session.request(&offsets, &forget);
    let response = requests::fetch(side, "session", session.version, request).await;
    session.note(&response).expect("the session is known");
}

async fn misuse(side: &mut Side<'_>, session: &Session) {
    let (mut request, mut version) = (session.request(&[], &[]), session.version);
    let case = side.pick(&["unknown-session", "wrong-epoch", "other-naming"]);
    match case {
        _ if session.id == 0 => return,
        "unknown-session" => request.session_id = 0,
        "wrong-epoch" => request.session_epoch += 1,
        _ => version = if version < 13 { 13 } else { 12 },
    }
    requests::fetch(side, case, version, request).await;
}

async fn describe_cluster(side: &mut Side<'_>) {
    let request = DescribeClusterRequest::default().with_endpoint_type(side.within(0..4));
    side.step("", 1..=2, &request).await;
}

async fn delete(side: &mut Side<'_>, topic: &str) {
    let id = side.topic_id(topic);
    let mut wrong = delete_by_id(id);
    let case = side.pick(&["id-twice", "name-and-id", "neither", "name-twice"]);
    match case {
        "id-twice" => wrong.topics.extend(wrong.topics.clone()),
        "name-and-id" => wrong.topics[0].name = Some(topic_name(topic)),
        "neither" => wrong.topics[0].topic_id = Uuid::nil(),
        _ => wrong = DeleteTopicsRequest::default().with_topic_names(vec![topic_name(topic); 2]),
    }
    let version = if wrong.topics.is_empty() { 5 } else { 6 };
    side.step(case, version..=version, &wrong.with_timeout_ms(30_000))
        .await;
    let by_id = MetadataRequestTopic::default()
        .with_name(None)
        .with_topic_id(id);
    let metadata = MetadataRequest::default().with_topics(Some(vec![by_id]));
    for case in ["by-id", "by-deleted-id"] {
        side.step(case, 12..=13, &metadata).await;
        side.step(case, 6..=6, &delete_by_id(id).with_timeout_ms(30_000))
            .await;
        side.barrier().await;
    }
    let version = side.within(13..=18);
    requests::fetch(side, "by-deleted-id", version, fetch_by_id(id, 0)).await;
}
