//! One run of a scenario against one system: its connections, its random choices and its recording.

use super::{
    requests,
    system::{ROOT, System},
    tree::{Aliases, Tree},
};
use crate::kafka::{Wire, topic_ids::id_of, topic_name};
use imprint_corpus::eventually;
use kafka_protocol::{
    messages::{ApiKey, DeleteTopicsRequest, DescribeTransactionsRequest},
    protocol::Request,
};
use rand::{
    RngExt, SeedableRng,
    distr::uniform::{SampleRange, SampleUniform},
    rngs::StdRng,
};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    fmt::{self, Debug},
    ops::RangeInclusive,
};
use uuid::Uuid;

/// The codes that mean "not yet": LEADER_NOT_AVAILABLE, the three of a coordinator, CONCURRENT_TRANSACTIONS and
/// OFFSET_NOT_AVAILABLE. They depend on timing, so the request is repeated.
const TRANSIENT: [i16; 6] = [5, 14, 15, 16, 51, 78];

pub struct Step {
    /// The API and the scenario's name for the case.
    pub title: String,
    pub request: String,
    pub response: Tree,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}\n  > {}\n  < {}",
            self.title, self.request, self.response
        )
    }
}

pub struct Side<'a> {
    pub system: &'a System,
    pub worker: usize,
    /// Where requests go, and as whom.
    pub node: i32,
    pub user: String,
    pub aliases: Aliases,
    pub steps: Vec<Step>,
    /// To delete at the end.
    pub topics: Vec<String>,
    topic_ids: BTreeMap<String, Uuid>,
    /// Only some seeds do, since zstd rules out the older versions of Produce and Fetch.
    pub sends_zstd: bool,
    /// Like a client, a seed names its topics in one way. A connection tells retries apart by that name or id.
    pub produces_by_id: bool,
    wires: BTreeMap<(i32, String), Wire>,
    random: RefCell<StdRng>,
}

impl<'a> Side<'a> {
    /// The run's names begin with `label` and the seed.
    pub fn new(system: &'a System, label: &str, seed: u64, worker: usize) -> Self {
        Self {
            system,
            worker,
            node: 1,
            user: ROOT.into(),
            aliases: Aliases::new(format!("{label}{seed}-")),
            steps: Vec::new(),
            topics: Vec::new(),
            topic_ids: BTreeMap::new(),
            // The divisor has no factor in common with the number of scenarios.
            sends_zstd: seed % 5 < 2,
            produces_by_id: seed.is_multiple_of(3),
            wires: BTreeMap::new(),
            random: RefCell::new(StdRng::seed_from_u64(seed)),
        }
    }

    /// The full name of one of this seed's topics, groups or transactional ids.
    pub fn name(&self, short: &str) -> String {
        format!("{}{short}", self.aliases.prefix)
    }

    pub fn within<T: SampleUniform>(&self, range: impl SampleRange<T>) -> T {
        self.random.borrow_mut().random_range(range)
    }

    pub fn one_in(&self, times: u32) -> bool {
        self.within(0..times) == 0
    }

    pub fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.within(0..choices.len())].clone()
    }

    pub async fn wire(&mut self) -> &mut Wire {
        let key = (self.node, self.user.clone());
        if !self.wires.contains_key(&key) {
            let wire = self.system.connect(self.node, &self.user).await;
            self.wires.insert(key.clone(), wire);
        }
        self.wires.get_mut(&key).expect("just connected")
    }

    /// Raises a version to the first that can carry this seed's codecs.
    pub fn usable_version<R: Request>(&self, version: i16) -> i16 {
        match ApiKey::try_from(R::KEY) {
            Ok(ApiKey::Produce) if self.sends_zstd => version.max(7),
            Ok(ApiKey::Fetch) if self.sends_zstd => version.max(10),
            _ => version,
        }
    }

    /// A request that is not recorded.
    pub async fn ask<R: Request<Response: Debug>>(
        &mut self,
        version: i16,
        request: &R,
    ) -> R::Response {
        eventually!(
            "the response has no transient error",
            self.wire().await.call(version, request).await,
            |response| {
                let text = format!("{response:?}");
                !TRANSIENT
                    .iter()
                    .any(|code| text.contains(&format!("error_code: {code},")))
            }
        )
        .await
    }

    /// A recorded request, in any of these versions.
    pub async fn step<R: Request<Response: Debug> + Debug>(
        &mut self,
        case: &str,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> R::Response {
        let version = self.usable_version::<R>(self.within(versions));
        let response = self.ask(version, request).await;
        self.record(case, version, request, &response);
        response
    }

    pub fn record<R: Request + Debug>(
        &mut self,
        case: &str,
        version: i16,
        request: &R,
        response: &dyn Debug,
    ) {
        let api = ApiKey::try_from(R::KEY).expect("a known API");
        let mut request =
            format!("v{version} {request:?}").replace(", unknown_tagged_fields: {}", "");
        request.truncate(request.floor_char_boundary(900));
        self.steps.push(Step {
            title: format!("{api:?} {case}").trim_end().to_owned(),
            request,
            response: Tree::of(response, &mut self.aliases),
        });
    }

    /// Returns the topic's full name, once its leader serves. Requests then go to that leader.
    pub async fn create_topic(
        &mut self,
        short: &str,
        partitions: i32,
        replicas: i16,
        configs: &[(&str, &str)],
    ) -> String {
        let (system, name) = (self.system, self.name(short));
        let topic = requests::new_topic(&name, partitions, replicas, configs);
        system.create_topic(self.wire().await, topic).await;
        self.topics.push(name.clone());
        self.aliases.leader_epochs.clear();
        self.follow_leader(&name, partitions, None).await;
        let id = id_of(self.wire().await, &name).await;
        self.topic_ids.insert(name.clone(), id);
        if replicas > 1 {
            self.await_follower(&name).await;
        }
        name
    }

    /// The id of a topic from [`Self::create_topic`], or else one that no topic has.
    pub fn topic_id(&self, topic: &str) -> Uuid {
        self.topic_ids
            .get(topic)
            .copied()
            .unwrap_or(Uuid::from_u128(7))
    }

    pub async fn move_leader(&mut self, topic: &str) {
        let (system, to) = (self.system, 3 - self.node);
        system.move_leader(self.wire().await, topic, to).await;
        self.follow_leader(topic, 1, Some(to)).await;
        self.await_follower(topic).await;
    }

    async fn await_follower(&mut self, topic: &str) {
        self.node = 3 - self.node;
        let (epoch, request) = (self.leader_epoch(), requests::metadata(Some(&[topic])));
        eventually!("the follower knows the leader", {
            let seen = self.ask(12, &request).await.topics.remove(0).partitions;
            let refused = self.ask(7, &requests::list_offsets(topic, 0, -1, -1)).await;
            (seen.first()?.leader_epoch == epoch && refused.topics[0].partitions[0].error_code == 6)
                .then_some(())
        })
        .await;
        self.node = 3 - self.node;
    }

    pub fn leader_epoch(&self) -> i32 {
        *self.aliases.leader_epochs.last().expect("a topic")
    }

    async fn follow_leader(&mut self, topic: &str, partitions: i32, expected: Option<i32>) {
        let request = requests::metadata(Some(&[topic]));
        let epoch = eventually!("the leader serves", {
            let described = self.ask(12, &request).await.topics.remove(0).partitions;
            let leader = described.first()?.leader_id.0;
            self.node =
                Some(leader).filter(|leader| expected.is_none_or(|node| node == *leader))?;
            let epoch = described[0].leader_epoch;
            for index in 0..partitions {
                let listed = self
                    .ask(7, &requests::list_offsets(topic, index, -1, epoch))
                    .await;
                (listed.topics[0].partitions[0].error_code == 0).then_some(())?;
            }
            Some(epoch)
        })
        .await;
        self.aliases.leader_epochs.push(epoch);
    }

    pub async fn await_markers(&mut self, transactional_id: &str) {
        let request = DescribeTransactionsRequest::default()
            .with_transactional_ids(vec![requests::text(transactional_id)]);
        eventually!(
            "the markers are written",
            self.ask(0, &request).await.transaction_states.remove(0),
            |described| !described.transaction_state.starts_with("Prepare")
        )
        .await;
    }

    pub async fn barrier(&mut self) {
        let (system, worker) = (self.system, self.worker);
        system.barrier(self.wire().await, worker).await;
    }

    pub async fn delete_topics(&mut self) {
        self.user = ROOT.into();
        let names = self.topics.iter().map(|name| topic_name(name)).collect();
        let request = DeleteTopicsRequest::default()
            .with_topic_names(names)
            .with_timeout_ms(30_000);
        self.ask(5, &request).await;
    }
}
