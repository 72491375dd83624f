//! Fetch sessions. The oracle compares their protocol with Kafka's; the bounds are Imprint's own.

use super::{topic_ids::id_of, *};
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

        broker
            .client
            .admin()
            .delete_topic("t")
            .await
            .expect("deleted");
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
    let broker = Broker::start_with(1, &[("kafka.fetch_session_bytes", "1500")]).await;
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
        ("kafka.fetch_session_bytes", "1000"),
        ("kafka.idle_timeout", "2s"),
    ];
    let broker = Broker::start_with(1, &settings).await;
    broker.create_topic("t", 1).await;
    let mut wire = broker.connect().await;
    let mut first = Session::new(&mut wire, "t", 18).await;
    let mut second = first.clone();
    first.fetch(&mut wire, &[(0, 0)]).await.expect("a session");
    let mut wire = broker.connect().await;
    eventually("there is room", async || {
        second.fetch(&mut wire, &[(0, 0)]).await.expect("answered");
        (second.id != 0).then_some(())
    })
    .await;
    assert_eq!(first.fetch(&mut wire, &[]).await, Err(NOT_FOUND));
    assert_eq!(counts(&broker).await[..2], [1, 1]);
}
