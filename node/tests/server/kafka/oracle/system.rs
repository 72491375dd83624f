//! Kafka or Imprint, and the few things that a scenario must do differently on each.
//!
//! Node 1 coordinates everything and leads every partition that has one replica.

use super::{WORKERS, apache::Brokers, requests};
use crate::kafka::{Broker, Wire, topic_name};
use imprint_client::{Client, ClientOptions, Credentials, PollOptions, Position, Security};
use imprint_corpus::eventually;
use imprint_proto::{
    batch::{Codec, StampedBatch, batches_in},
    v1,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, CreateTopicsRequest, ElectLeadersRequest,
    SaslAuthenticateRequest, SaslHandshakeRequest,
    alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic},
    create_topics_request::{CreatableReplicaAssignment, CreatableTopic},
    elect_leaders_request::TopicPartitions,
};
use std::{
    cell::Cell,
    collections::BTreeMap,
    time::{Duration, Instant},
};
use tokio::net::TcpStream;

/// The user who may do everything.
pub const ROOT: &str = "root";
const START_TIMEOUT: Duration = Duration::from_secs(400);

/// A user without rights.
pub fn user_name(worker: usize) -> String {
    format!("user{worker}")
}

pub struct System {
    addresses: Vec<String>,
    /// Imprint's, by user.
    tokens: BTreeMap<String, String>,
    /// `None` for Kafka.
    native: Option<Client>,
    barriers: Cell<u64>,
    /// Partitions that ended with plain batches, and packed ones of every codec.
    pub mixed_partitions: Cell<u64>,
}

impl System {
    pub async fn imprint(nodes: u16) -> (Self, Broker) {
        let password = "the first password";
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, password).expect("written");
        let settings = [
            ("auth.required", "true"),
            (
                "auth.admin_password_file",
                file.path().to_str().expect("UTF-8"),
            ),
            ("balance.leaders", "false"),
            ("topics.raise_two_replicas", "false"),
        ];
        // An election on a busy machine would be a leader change that Kafka does not have.
        let broker = Broker::start_configured(nodes, &settings, |config| {
            config.raft.election_timeout_min *= 5;
            config.raft.election_timeout_max *= 5;
        })
        .await;
        let servers = broker.cluster.servers();
        let servers: Vec<String> = servers.split(',').map(String::from).collect();
        let security =
            Security::default().with_credentials(Credentials::password("admin", password));
        let native = Client::connect_secure(&servers, ClientOptions::default(), security);
        let native = native.expect("addresses");
        let (access, mut tokens) = (native.access(), BTreeMap::new());
        for user in (0..WORKERS).map(user_name).chain([ROOT.to_owned()]) {
            let create = v1::CreateUserRequest {
                name: user.clone(),
                ..Default::default()
            };
            access.create_user(create).await.expect("a user");
            let token = v1::CreateTokenRequest {
                user: user.clone(),
                ..Default::default()
            };
            tokens.insert(
                user,
                access.create_token(token).await.expect("a token").token,
            );
        }
        let everything = v1::Acl {
            user: ROOT.into(),
            right: v1::AclRight::Admin.into(),
            resource: v1::AclResource::Cluster.into(),
            ..Default::default()
        };
        access.grant(vec![everything]).await.expect("granted");
        let system = Self {
            addresses: broker.addresses.clone(),
            tokens,
            native: Some(native.clone()),
            barriers: Cell::new(0),
            mixed_partitions: Cell::new(0),
        };
        (system, broker)
    }

    pub async fn kafka(brokers: &Brokers) -> Self {
        let began = Instant::now();
        for (address, id) in brokers.addresses.iter().zip(1..) {
            while TcpStream::connect(address).await.is_err() {
                assert!(began.elapsed() < START_TIMEOUT, "{}", brokers.log(id));
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
        let system = Self {
            addresses: brokers.addresses.clone(),
            tokens: BTreeMap::new(),
            native: None,
            barriers: Cell::new(0),
            mixed_partitions: Cell::new(0),
        };
        // A broker answers only when it is ready.
        system.connect(2, ROOT).await;
        let mut wire = system.connect(1, ROOT).await;
        let internal = [
            "__consumer_offsets",
            "__transaction_state",
            "__share_group_state",
        ]
        .map(String::from);
        for name in (0..WORKERS)
            .map(|worker| format!("barrier{worker}"))
            .chain(internal)
        {
            let topic = requests::new_topic(&name, 1, 1, &[]);
            system.create_topic(&mut wire, topic).await;
        }
        system
    }

    pub async fn connect(&self, node: i32, user: &str) -> Wire {
        let mut wire = Wire::connect(&self.addresses[node as usize - 1]).await;
        let handshake = SaslHandshakeRequest::default().with_mechanism("PLAIN".into());
        assert_eq!(wire.call(1, &handshake).await.error_code, 0);
        let password = self.tokens.get(user).map_or(user, String::as_str);
        let message = format!("\0{user}\0{password}");
        let login = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        assert_eq!(wire.call(2, &login).await.error_code, 0);
        wire
    }

    /// Creates a topic whose replicas are on the first nodes.
    pub async fn create_topic(&self, wire: &mut Wire, mut topic: CreatableTopic) {
        if self.native.is_none() {
            let brokers: Vec<_> = (1..=i32::from(topic.replication_factor))
                .map(Into::into)
                .collect();
            let assignments = (0..topic.num_partitions).map(|index| {
                CreatableReplicaAssignment::default()
                    .with_partition_index(index)
                    .with_broker_ids(brokers.clone())
            });
            topic.assignments = assignments.collect();
            (topic.num_partitions, topic.replication_factor) = (-1, -1);
        }
        let request = CreateTopicsRequest::default().with_topics(vec![topic]);
        let created = wire.call(6, &request).await.topics.remove(0);
        assert_eq!(created.error_code, 0, "{created:?}");
    }

    /// Waits until node 1 shows the changes that were acknowledged before. Kafka's brokers learn them after its controller.
    pub async fn barrier(&self, wire: &mut Wire, worker: usize) {
        if self.native.is_some() {
            return;
        }
        self.barriers.set(self.barriers.get() + 1);
        let (topic, value) = (format!("barrier{worker}"), self.barriers.get().to_string());
        let change = [("retention.bytes", requests::SET, Some(value.as_str()))];
        let altered = wire
            .call(1, &requests::alter_configs(&topic, &change))
            .await;
        assert_eq!(altered.responses[0].error_code, 0);
        let describe = requests::describe_configs(&topic, Some(&["retention.bytes"]));
        eventually!("the broker has the change", {
            let configs = wire.call(4, &describe).await.results.remove(0).configs;
            (configs.first()?.value.as_deref() == Some(value.as_str())).then_some(())
        })
        .await;
    }

    /// Looks at how Imprint stores a partition's batches, which no Kafka response shows.
    pub async fn note_stored_forms(&self, topic: &str, partition: i32) {
        let Some(native) = &self.native else { return };
        let (partition, options) = (partition as u32, PollOptions::default());
        let polled = native.poll_stored(topic, partition, Position::First, options);
        let stored = batches_in(&[polled.await.expect("polled").batches]).expect("batches");
        let codec_of = |batch: &StampedBatch| batch.packed().expect("readable")?.codec();
        let has_codec = |codec| stored.iter().any(|batch| codec_of(batch) == Some(codec));
        if stored.iter().any(|batch| !batch.is_packed()) && Codec::ALL.into_iter().all(has_codec) {
            self.mixed_partitions.update(|count| count + 1);
        }
    }

    /// Asks for partition 0 to be led by the other of its two nodes.
    pub async fn move_leader(&self, wire: &mut Wire, topic: &str, to: i32) {
        if let Some(native) = &self.native {
            let admin = native.admin();
            return eventually!("the leader moves", {
                let moved = admin.transfer_leader(topic, 0, Some(to as u64), false);
                moved.await.ok().map(drop)
            })
            .await;
        }
        let order =
            ReassignablePartition::default().with_replicas(Some(vec![to.into(), (3 - to).into()]));
        let reassign = ReassignableTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![order]);
        let reassign = AlterPartitionReassignmentsRequest::default().with_topics(vec![reassign]);
        assert_eq!(
            wire.call(0, &reassign).await.responses[0].partitions[0].error_code,
            0
        );
        let partitions = TopicPartitions::default()
            .with_topic(topic_name(topic))
            .with_partitions(vec![0]);
        let elect = ElectLeadersRequest::default().with_topic_partitions(Some(vec![partitions]));
        let elected = wire.call(2, &elect).await.replica_election_results;
        assert_eq!(elected[0].partition_result[0].error_code, 0);
    }
}
