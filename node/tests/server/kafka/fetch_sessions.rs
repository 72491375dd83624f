//! Fetch sessions. The oracle compares their protocol with Kafka's; the bounds are Imprint's own.

use super::{topic_ids::id_of, *};
use imprint_corpus::eventually;
use kafka_protocol::messages::{FetchResponse, fetch_request::ForgottenTopic};
use uuid::Uuid;

const NOT_FOUND: i16 = 70;

/// A consumer of one topic.
#[derive(Clone)]
pub struct Session {
    topic: String,
    topic_id: Uuid,
    pub version: i16,
    pub id: i32,
    pub epoch: i32,
    pub max_bytes: i32,
}

impl Session {
    pub async fn new(wire: &mut Wire, topic: &str, version: i16) -> Self {
        Self {
            topic: topic.to_owned(),
            topic_id: id_of(wire, topic).await,
            version,
            id: 0,
            epoch: 0,
            max_bytes: i32::MAX,
        }
    }

    /// The next request, which sets the offsets of some partitions and forgets others. It does not wait.
    pub fn request(&self, offsets: &[(i32, i64)], forget: &[i32]) -> FetchRequest {
        let topics = offsets
            .iter()
            .flat_map(|(index, offset)| fetch_request(&self.topic, &[*index], *offset).topics);
        let forgotten = ForgottenTopic::default()
            .with_topic(topic_name(&self.topic))
            .with_topic_id(self.topic_id)
            .with_partitions(forget.to_vec());
        FetchRequest::default()
            .with_session_id(self.id)
            .with_session_epoch(self.epoch)
            .with_max_bytes(self.max_bytes)
            .with_topics(
                topics
                    .map(|topic| topic.with_topic_id(self.topic_id))
                    .collect(),
            )
            .with_forgotten_topics_data(vec![forgotten])
    }

    /// Moves on as a client does. Returns each partition of the response with its number of records, or its negated error code.
    pub fn note(&mut self, response: &FetchResponse) -> Result<Vec<(i32, i32)>, i16> {
        if response.error_code != 0 {
            return Err(response.error_code);
        }
        self.id = response.session_id;
        self.epoch = if self.id == 0 { 0 } else { self.epoch + 1 };
        let partitions = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions);
        let brief = |one: &PartitionData| match one.error_code {
            0 => (one.partition_index, records_in(one).len() as i32),
            code => (one.partition_index, -i32::from(code)),
        };
        Ok(partitions.map(brief).collect())
    }

    pub async fn fetch(
        &mut self,
        wire: &mut Wire,
        offsets: &[(i32, i64)],
    ) -> Result<Vec<(i32, i32)>, i16> {
        let request = self.request(offsets, &[]);
        self.note(&wire.call(self.version, &request).await)
    }
}

/// A session whose partitions are all idle at `offset`.
async fn idle_session(wire: &mut Wire, partitions: i32, offset: i64) -> Session {
    let mut session = Session::new(wire, "t", 18).await;
    let all: Vec<_> = (0..partitions).map(|index| (index, offset)).collect();
    eventually!("every partition is served", {
        (session.id, session.epoch) = (0, 0);
        eventually::check(
            session.fetch(wire, &all).await.expect("a session"),
            |news| news.iter().all(|(_, records)| *records == 0),
        )
    })
    .await;
    assert_eq!(session.fetch(wire, &[]).await, Ok(vec![]));
    session
}

/// Starts a fetch that waits as long as the node allows.
async fn start_waiting(wire: &mut Wire, session: &Session, min_bytes: i32) {
    let request = session.request(&[], &[]).with_min_bytes(min_bytes);
    wire.send(18, &request.with_max_wait_ms(i32::MAX)).await;
}

async fn write(wire: &mut Wire, partition: i32) {
    let written = wire
        .produce("t", partition, batch(&[record(0, &[7; 5000])]))
        .await;
    assert_eq!(written.0, 0);
}

/// Open sessions, evicted ones and declined ones.
async fn counts(broker: &Broker) -> [u64; 3] {
    let page = crate::console::request(broker, "/metrics", "").await.1;
    ["", "_evicted_total", "_declined_total"].map(|suffix| {
        let name = format!("imprint_kafka_fetch_sessions{suffix} ");
        let value = page.lines().find_map(|line| line.strip_prefix(&name));
        value.expect("the metric").parse().expect("a number")
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incremental_fetch_waits_for_all_its_partitions_and_names_those_with_news() {
    let broker = Broker::start().await;
    let (mut wire, mut writer) = (broker.connect().await, broker.connect().await);
    for version in [7, 12, 13, 18] {
        broker.create_topic("t", 3).await;
        let mut session = Session::new(&mut wire, "t", version).await;
        let first = session.fetch(&mut wire, &[(0, 0), (1, 0), (2, 0)]).await;
        assert_eq!(first, Ok(vec![(0, 0), (1, 0), (2, 0)]));
        assert_eq!(session.fetch(&mut wire, &[]).await, Ok(vec![]));

        let waiting = session
            .request(&[], &[2])
            .with_min_bytes(1)
            .with_max_wait_ms(30_000);
        wire.send(version, &waiting).await;
        write(&mut writer, 2).await;
        write(&mut writer, 1).await;
        assert_eq!(
            session.note(&wire.receive::<FetchRequest>(version).await),
            Ok(vec![(1, 1)])
        );
        assert_eq!(
            session.fetch(&mut wire, &[(1, 1), (2, 1)]).await,
            Ok(vec![(2, 0)])
        );

        // An error is repeated, and its end is reported.
        assert_eq!(session.fetch(&mut wire, &[(0, 9)]).await, Ok(vec![(0, -1)]));
        assert_eq!(session.fetch(&mut wire, &[]).await, Ok(vec![(0, -1)]));
        assert_eq!(session.fetch(&mut wire, &[(0, 0)]).await, Ok(vec![(0, 0)]));

        let mut wrong = session.clone();
        wrong.epoch -= 1;
        assert_eq!(wrong.fetch(&mut wire, &[]).await, Err(71));
        (wrong.epoch, wrong.version) = (session.epoch, if version < 13 { 13 } else { 12 });
        assert_eq!(wrong.fetch(&mut wire, &[]).await, Err(106));

        broker.delete_topic("t").await;
        let code = if version < 13 { -3 } else { -100 };
        assert_eq!(
            session.fetch(&mut wire, &[]).await,
            Ok(vec![(0, code), (1, code), (2, code)])
        );
        let closing = session.request(&[], &[]).with_session_epoch(-1);
        assert_eq!(wire.call(version, &closing).await.session_id, 0);
        assert_eq!(session.fetch(&mut wire, &[]).await, Err(NOT_FOUND));
    }
    assert_eq!(counts(&broker).await, [0, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_fetch_has_the_new_records_of_every_idle_partition() {
    // More than tokio lets a task receive without yielding.
    const PARTITIONS: i32 = 140;
    let broker = Broker::start().await;
    broker.create_topic("t", PARTITIONS as u32).await;
    let mut wire = broker.connect().await;
    let mut session = idle_session(&mut wire, PARTITIONS, 0).await;
    let mut request = produce_request("t", 0, batch(&[record(0, b"v")]));
    let data = &mut request.topic_data[0].partition_data;
    *data = (0..PARTITIONS)
        .map(|index| data[0].clone().with_index(index))
        .collect();
    wire.call(9, &request).await;
    let all: Vec<_> = (0..PARTITIONS).map(|index| (index, 1)).collect();
    // Until the client moves on, it gets them again.
    for _ in 0..2 {
        assert_eq!(session.fetch(&mut wire, &[]).await, Ok(all.clone()));
    }
    let moved: Vec<_> = (0..PARTITIONS).map(|index| (index, 1)).collect();
    assert_eq!(session.fetch(&mut wire, &moved).await, Ok(vec![]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_fetch_collects_from_idle_partitions_and_reports_a_deletion() {
    // Longer than the test's patience.
    let broker = Broker::start_with(1, &[("limits.max_wait", "300s")]).await;
    broker.create_topic("t", 3).await;
    let (mut wire, mut writer) = (broker.connect().await, broker.connect().await);
    let mut session = idle_session(&mut wire, 3, 0).await;
    start_waiting(&mut wire, &session, 15_000).await;
    for partition in [2, 0, 2] {
        write(&mut writer, partition).await;
    }
    let response = wire.receive::<FetchRequest>(18).await;
    assert_eq!(session.note(&response), Ok(vec![(0, 1), (2, 2)]));
    assert_eq!(
        session.fetch(&mut wire, &[(0, 1), (2, 2)]).await,
        Ok(vec![])
    );

    start_waiting(&mut wire, &session, 1).await;
    broker.delete_topic("t").await;
    let response = wire.receive::<FetchRequest>(18).await;
    let mut news = session.note(&response).expect("the session");
    // A closed replica ends the wait, and the next fetch has the reason.
    if news.is_empty() {
        news = session.fetch(&mut wire, &[]).await.expect("the session");
    }
    assert_eq!(news, [(1, -100), (0, -100), (2, -100)]);

    // Nothing is left to wait for.
    start_waiting(&mut wire, &session, 1).await;
    let response = wire.receive::<FetchRequest>(18).await;
    assert_eq!(session.note(&response), Ok(news));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_stays_open_is_read_from_the_clients_offset() {
    let broker = Broker::start().await;
    broker.create_topic("t", 1).await;
    let wire = &mut broker.connect().await;
    let mut session = idle_session(wire, 1, 0).await;
    // Several times, since the periodic check of all partitions may hide a miss.
    for end in (2..=10).step_by(2) {
        write(wire, 0).await;
        assert_eq!(session.fetch(wire, &[]).await, Ok(vec![(0, 1)]));
        // The client has dropped that response.
        assert_eq!(session.fetch(wire, &[]).await, Ok(vec![(0, 1)]));
        assert_eq!(session.fetch(wire, &[(0, end - 2)]).await, Ok(vec![(0, 1)]));
        write(wire, 0).await;
        assert_eq!(session.fetch(wire, &[(0, end - 1)]).await, Ok(vec![(0, 1)]));
        assert_eq!(session.fetch(wire, &[(0, end)]).await, Ok(vec![]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_partition_reports_a_trim() {
    let broker = Broker::start().await;
    broker.create_topic("t", 2).await;
    let mut wire = broker.connect().await;
    for partition in [0, 1] {
        write(&mut wire, partition).await;
    }
    let mut session = idle_session(&mut wire, 2, 1).await;
    broker.trim("t", 1, 1).await;
    let response = wire.call(18, &session.request(&[], &[])).await;
    assert_eq!(session.note(&response), Ok(vec![(1, 0)]));
    assert_eq!(response.responses[0].partitions[0].log_start_offset, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_partition_reports_a_new_leader_to_a_waiting_fetch() {
    const FENCED: i32 = 74;
    let broker = Broker::start_with(3, &[("balance.leaders", "false")]).await;
    broker.create_topic("t", 1).await;
    let mut wire = broker.connect().await;
    let (mut session, leader) = eventually!("a session in the current epoch", {
        // Every term is above 0, so the answer names the leader.
        let mut session = Session::new(&mut wire, "t", 18).await;
        let mut request = session.request(&[(0, 0)], &[]);
        request.topics[0].partitions[0].current_leader_epoch = 0;
        let leader = wire.fetch(18, &request).await.current_leader;
        request.topics[0].partitions[0].current_leader_epoch = leader.leader_epoch;
        let news = session.note(&wire.call(18, &request).await);

        (leader.leader_id.0 > 0 && news == Ok(vec![(0, 0)]))
            .then_some((session, leader.leader_id.0))
    })
    .await;
    start_waiting(&mut wire, &session, 1).await;
    let (admin, next) = (broker.client.admin(), leader as u64 % 3 + 1);
    let moved = admin.transfer_leader("t", 0, Some(next), false).await;
    moved.expect("transferred");
    let response = wire.receive::<FetchRequest>(18).await;
    assert_eq!(session.note(&response), Ok(vec![(0, -FENCED)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_take_turns_in_a_small_response() {
    let broker = Broker::start().await;
    broker.create_topic("t", 3).await;
    let mut wire = broker.connect().await;
    let mut session = Session::new(&mut wire, "t", 18).await;
    session
        .fetch(&mut wire, &[(0, 0), (1, 0), (2, 0)])
        .await
        .expect("a session");
    for partition in [0, 0, 1, 1, 2, 2] {
        write(&mut wire, partition).await;
    }
    session.max_bytes = 1;
    let (mut moved, mut served) = (Vec::new(), Vec::new());
    for turn in 0..6 {
        let mut news = session.fetch(&mut wire, &moved).await.expect("the session");
        news.retain(|(_, records)| *records > 0);
        moved = vec![(news[0].0, turn / 3 + 1)];
        served.extend(news);
    }
    assert_eq!(served, [0, 1, 2, 0, 1, 2].map(|index| (index, 1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_cache_declines_new_sessions_and_keeps_those_in_use() {
    // For one session of three partitions.
    let broker = Broker::start_with(1, &[("kafka.fetch_session_bytes", "4400")]).await;
    broker.create_topic("t", 4).await;
    let (mut wire, mut other) = (broker.connect().await, broker.connect().await);
    let mut first = Session::new(&mut wire, "t", 18).await;
    let mut second = first.clone();
    // Those that a client never uses replace each other.
    for _ in 0..3 {
        first.id = 0;
        first.epoch = 0;
        first
            .fetch(&mut wire, &[(0, 0), (1, 0), (2, 0)])
            .await
            .expect("answered");
        assert_ne!(first.id, 0);
    }
    let forgetting = first.request(&[], &[1, 2]);
    assert_eq!(first.note(&wire.call(18, &forgetting).await), Ok(vec![]));

    write(&mut wire, 3).await;
    assert_eq!(second.fetch(&mut other, &[(3, 0)]).await, Ok(vec![(3, 1)]));
    assert_eq!(second.id, 0);
    assert_eq!(
        first.fetch(&mut wire, &[(1, 0), (2, 0)]).await,
        Ok(vec![(1, 0), (2, 0)])
    );
    assert_eq!(counts(&broker).await, [1, 0, 1]);
    assert_eq!(first.fetch(&mut wire, &[(3, 0)]).await, Err(NOT_FOUND));
    assert_eq!(counts(&broker).await, [0, 0, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_session_gives_way() {
    let settings = [
        ("kafka.fetch_session_bytes", "3000"),
        ("kafka.idle_timeout", "2s"),
    ];
    let broker = Broker::start_with(1, &settings).await;
    broker.create_topic("t", 1).await;
    let mut wire = broker.connect().await;
    let mut first = Session::new(&mut wire, "t", 18).await;
    let mut second = first.clone();
    first.fetch(&mut wire, &[(0, 0)]).await.expect("a session");
    let mut wire = broker.connect().await;
    eventually!("there is room", {
        second.fetch(&mut wire, &[(0, 0)]).await.expect("answered");
        eventually::check(second.id, |id| *id != 0)
    })
    .await;
    assert_eq!(first.fetch(&mut wire, &[]).await, Err(NOT_FOUND));
    assert_eq!(counts(&broker).await[..2], [1, 1]);
}
