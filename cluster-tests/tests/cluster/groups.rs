//! Consumer groups on real processes: members that read and commit while the coordinator's node dies, a member falls silent, and
//! everything restarts. What members really read is what is checked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use imprint_client::{Client, NewTopic, PollOptions, Position};
use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;
use imprint_proto::batch::{StampedBatch, split_batches};
use imprint_proto::v1::{self, group_service_client::GroupServiceClient};
use tokio::task::AbortHandle;
use tonic::transport::Channel;

const TOPIC: &str = "orders";
const GROUP: &str = "billing";
const PARTITIONS: u32 = 6;
const MESSAGES: u64 = 1_500;
const SESSION: Duration = Duration::from_secs(4);

/// What all members together do; a member that reads what another one reads ends the test.
#[derive(Default)]
struct Seen {
    /// Who reads a partition, by partition.
    readers: BTreeMap<u32, String>,
    /// What was acknowledged of commits.
    committed: BTreeMap<u32, u64>,
    /// When each member was last answered.
    answered: BTreeMap<String, Instant>,
    /// Until then members read slowly, so that each fault finds messages left.
    faults_are_over: bool,
}

/// Calls any node until one answers, as a client would.
struct Groups {
    nodes: Vec<GroupServiceClient<Channel>>,
    next: usize,
}

impl Groups {
    fn new(cluster: &Cluster, first: usize) -> Self {
        let nodes = cluster.servers().into_iter().map(|server| {
            let endpoint = Channel::from_shared(format!("http://{server}")).expect("an address");
            GroupServiceClient::new(
                endpoint
                    .connect_timeout(Duration::from_secs(1))
                    .connect_lazy(),
            )
        });
        let nodes = nodes.collect();
        Self { nodes, next: first }
    }

    fn node(&mut self) -> &mut GroupServiceClient<Channel> {
        let at = self.next % self.nodes.len();
        &mut self.nodes[at]
    }

    fn request<T>(message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.set_timeout(SESSION);
        request
    }
}

/// One member: reads what it is told to, commits what it has read, and says what it still reads.
struct Member {
    id: String,
    groups: Groups,
    client: Client,
    seen: Arc<Mutex<Seen>>,
    told: v1::GroupAssignment,
    /// Where it stands in what it reads.
    reads: BTreeMap<u32, u64>,
    /// When it sent the last heartbeat that was answered.
    heard: Instant,
}

impl Member {
    async fn run(mut self) {
        loop {
            let told = self.join().await;
            let mut stays = self
                .within_session(async |member| member.hear(told).await)
                .await
                .is_some();
            while stays {
                stays = self
                    .within_session(async |member| member.turn().await)
                    .await
                    == Some(true);
            }
            self.let_go(|_| false);
        }
    }

    /// Whoever isn't answered for a session has to stop reading, whatever it is at.
    async fn within_session<T>(&mut self, work: impl AsyncFnOnce(&mut Self) -> T) -> Option<T> {
        let until = self.heard + SESSION;
        tokio::time::timeout_at(until.into(), work(self)).await.ok()
    }

    async fn join(&mut self) -> v1::GroupAssignment {
        loop {
            let request = Groups::request(v1::JoinGroupRequest {
                group: GROUP.into(),
                member_id: self.id.clone(),
                topics: vec![TOPIC.into()],
                session_timeout_ms: SESSION.as_millis() as u32,
                client: "test".into(),
                ..v1::JoinGroupRequest::default()
            });
            let sent = Instant::now();
            match self.groups.node().join(request).await {
                Ok(answer) => {
                    self.heard = sent;
                    return answer.into_inner();
                }
                Err(_) => self.groups.next += 1,
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// A few messages and a heartbeat; false when it is a member no more.
    async fn turn(&mut self) -> bool {
        let partitions: Vec<u32> = self.reads.keys().copied().collect();
        for partition in partitions {
            self.read(partition).await;
        }
        let owned = self.reads.keys().map(|partition| v1::TopicPartition {
            topic: TOPIC.into(),
            partition: *partition,
            topic_id: 0,
        });
        let request = Groups::request(v1::GroupHeartbeatRequest {
            group: GROUP.into(),
            member_id: self.id.clone(),
            generation: self.told.generation,
            owned: owned.collect(),
            max_wait_ms: 100,
        });
        let sent = Instant::now();
        match self.groups.node().heartbeat(request).await {
            Ok(answer) => {
                self.heard = sent;
                let answered = |mut seen: std::sync::MutexGuard<'_, Seen>| {
                    seen.answered.insert(self.id.clone(), Instant::now());
                };
                answered(self.seen.lock().expect("sound"));
                self.hear(answer.into_inner()).await;
            }
            Err(status) if status.message().contains("must rejoin") => return false,
            Err(_) => self.groups.next += 1,
        }
        true
    }

    async fn hear(&mut self, told: v1::GroupAssignment) {
        let share: BTreeSet<u32> = told.partitions.iter().map(|p| p.partition).collect();
        self.told = told;
        self.let_go(|partition| share.contains(partition));
        for partition in share {
            if !self.reads.contains_key(&partition) {
                let from = self.committed(partition).await;
                let before = self
                    .seen
                    .lock()
                    .expect("sound")
                    .readers
                    .insert(partition, self.id.clone());
                assert_eq!(before, None, "{} reads {partition} too", self.id);
                self.reads.insert(partition, from);
            }
        }
    }

    fn let_go(&mut self, stays: impl Fn(&u32) -> bool) {
        let mut seen = self.seen.lock().expect("sound");
        self.reads.retain(|partition, _| {
            let stays = stays(partition);
            if !stays {
                seen.readers.remove(partition);
            }
            stays
        });
    }

    async fn committed(&mut self, partition: u32) -> u64 {
        let acknowledged = self
            .seen
            .lock()
            .expect("sound")
            .committed
            .get(&partition)
            .copied();
        loop {
            let request = Groups::request(v1::FetchOffsetsRequest {
                group: GROUP.into(),
                partitions: vec![v1::TopicPartition {
                    topic: TOPIC.into(),
                    partition,
                    topic_id: 0,
                }],
            });
            if let Ok(answer) = self.groups.node().fetch(request).await {
                let offsets = answer.into_inner().offsets;
                let found = offsets.first().map(|offset| offset.next_offset);
                assert!(
                    found >= acknowledged,
                    "{partition}: {acknowledged:?} was committed, {found:?} is there"
                );
                return found.unwrap_or(0);
            }
            self.groups.next += 1;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn read(&mut self, partition: u32) {
        let from = self.reads[&partition];
        let hurries = self.seen.lock().expect("sound").faults_are_over;
        let options = PollOptions {
            max_bytes: if hurries { 10_000 } else { 1_000 },
            ..PollOptions::default()
        };
        let polled = self
            .client
            .poll(TOPIC, partition, Position::Offset(from), options)
            .await;
        let Ok(polled) = polled else { return };
        let last = split_batches(polled.batches).last();
        let Some(last) = last else { return };
        let last = StampedBatch::from_contiguous(last.expect("whole")).expect("stamped");
        let request = Groups::request(v1::CommitOffsetsRequest {
            group: GROUP.into(),
            member_id: self.id.clone(),
            generation: self.told.generation,
            offsets: vec![v1::OffsetCommit {
                topic: TOPIC.into(),
                partition,
                next_offset: last.next_offset(),
                metadata: self.id.clone(),
            }],
        });
        let Ok(answer) = self.groups.node().commit(request).await else {
            return;
        };
        let result = &answer.into_inner().results[0];
        assert_eq!(result.reason, "", "{}: {}", self.id, result.error);
        self.reads.insert(partition, last.next_offset());
        let mut seen = self.seen.lock().expect("sound");
        seen.committed.insert(partition, last.next_offset());
    }
}

/// Starts a member; a task that has panicked shows in the test's end.
fn start(cluster: &Cluster, number: usize, seen: &Arc<Mutex<Seen>>) -> tokio::task::JoinHandle<()> {
    let member = Member {
        id: format!("member-{number}"),
        groups: Groups::new(cluster, number),
        client: cluster.client(),
        seen: Arc::clone(seen),
        told: v1::GroupAssignment::default(),
        reads: BTreeMap::new(),
        heard: Instant::now(),
    };
    tokio::spawn(member.run())
}

async fn describe(cluster: &Cluster) -> Option<v1::GroupDescription> {
    let mut groups = Groups::new(cluster, 0);
    for _ in 0..cluster.nodes.len() {
        let request = Groups::request(v1::DescribeGroupRequest {
            group: GROUP.into(),
        });
        if let Ok(answer) = groups.node().describe(request).await {
            return Some(answer.into_inner());
        }
        groups.next += 1;
    }
    None
}

/// Waits until every partition is read, each member having as much as the others.
async fn wait_shared(cluster: &Cluster, seen: &Mutex<Seen>, members: usize) {
    eventually!("every partition has a reader", {
        let readers = seen.lock().expect("sound").readers.clone();
        let mut loads: BTreeMap<&String, u32> = BTreeMap::new();
        readers
            .values()
            .for_each(|id| *loads.entry(id).or_default() += 1);
        let equal = loads
            .values()
            .all(|load| *load == PARTITIONS / members as u32);
        equal && loads.len() == members && describe(cluster).await.is_some()
    })
    .await;
}

async fn fill(cluster: &Cluster) {
    let new = NewTopic {
        name: TOPIC.into(),
        partitions: PARTITIONS,
        replication: 3,
        settings: Default::default(),
    };
    let client = cluster.client();
    client
        .admin()
        .create_topic(new)
        .await
        .expect("a fresh name");
    let lines: String = (0..MESSAGES).map(|n| format!("{n}\n")).collect();
    let file = cluster.dir().join("lines");
    std::fs::write(&file, lines).expect("a file");
    let file = file.to_str().expect("text");
    for partition in 0..PARTITIONS {
        let partition = partition.to_string();
        cluster.imprint_ok(&[
            "produce", TOPIC, "-p", &partition, "--batch", "10", "--file", file,
        ]);
    }
}

/// Nodes whose metrics show the group's lag.
fn exporters(cluster: &Cluster) -> Vec<u64> {
    let shows = |id: &u64| {
        cluster
            .metrics(*id)
            .contains(&format!("imprint_group_lag_messages{{group=\"{GROUP}\""))
    };
    cluster
        .nodes
        .iter()
        .map(|node| node.id)
        .filter(shows)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_reads_on_whoever_dies() {
    let mut cluster = Cluster::start().await;
    cluster.wait_version(2).await;
    fill(&cluster).await;
    let seen = Arc::new(Mutex::new(Seen::default()));
    let mut members: Vec<_> = (0..3)
        .map(|number| start(&cluster, number, &seen))
        .collect();
    wait_shared(&cluster, &seen, 3).await;

    // The coordinator's node dies; another one answers within seconds.
    let coordinator = describe(&cluster)
        .await
        .expect("described")
        .coordinator_node;
    cluster.kill(coordinator);
    let killed = Instant::now();
    eventually!("every member is answered again", {
        let seen = seen.lock().expect("sound");
        seen.answered.values().all(|at| *at > killed)
    })
    .await;
    let took = killed.elapsed();
    eprintln!("taken over within {took:?}");
    assert!(took < Duration::from_secs(15), "{took:?}");
    cluster.start_node(coordinator);
    cluster.wait_ready().await;

    // One member dies without a word: the others get its share once its session is over.
    let dead: AbortHandle = members.remove(0).abort_handle();
    dead.abort();
    seen.lock()
        .expect("sound")
        .readers
        .retain(|_, id| id != "member-0");
    wait_shared(&cluster, &seen, 2).await;

    // All nodes at once: what was committed is there again, and the members go on.
    cluster.kill_all();
    let before = seen.lock().expect("sound").committed.clone();
    let all: u64 = before.values().sum();
    assert!(
        all < MESSAGES * u64::from(PARTITIONS),
        "too few messages for the test"
    );
    for id in 1..=3 {
        cluster.start_node(id);
    }
    cluster.wait_ready().await;
    let described = eventually!("the group is described again", describe(&cluster).await).await;
    for partition in &described.partitions {
        let known = before.get(&partition.partition).copied();
        assert!(
            partition.next_offset >= known,
            "{partition:?}, {known:?} was acknowledged"
        );
    }
    seen.lock().expect("sound").faults_are_over = true;
    eventually!(
        "everything is read",
        Vec::from_iter(seen.lock().expect("sound").committed.values().copied()),
        |committed| *committed == [MESSAGES; PARTITIONS as usize]
    )
    .await;
    wait_shared(&cluster, &seen, 2).await;
    eventually!(
        "the coordinator alone shows the lag, and there is none",
        (describe(&cluster).await, exporters(&cluster)),
        |(described, exporters)| {
            described.as_ref().is_some_and(|group| {
                *exporters == [group.coordinator_node]
                    && group
                        .partitions
                        .iter()
                        .all(|one| one.lag_messages == Some(0))
            })
        }
    )
    .await;

    for member in &members {
        assert!(!member.is_finished(), "a member has found fault");
        member.abort();
    }
    // The groups' own logs are as sound as any.
    cluster.imprint_ok(&["verify"]);
    for id in 1..=3 {
        assert_eq!(cluster.stop(id), Some(0), "{}", cluster.log_of(id));
        let dir = cluster.node(id).data_dir.clone();
        cluster.imprint_ok(&["log", "check", dir.to_str().expect("text")]);
    }
}

/// A group whose log was purged behind its snapshots is whole again on a node that lost everything.
#[tokio::test(flavor = "multi_thread")]
async fn a_groups_state_outlives_its_log() {
    let mut cluster = Cluster::start().await;
    cluster.wait_version(2).await;
    fill(&cluster).await;
    let mut groups = Groups::new(&cluster, 0);
    let mut last = 0;
    // Twice as much as a snapshot waits for, and more than a segment.
    for round in 0..800 {
        let offsets = (0..PARTITIONS).map(|partition| v1::OffsetCommit {
            topic: TOPIC.into(),
            partition,
            next_offset: round + 1,
            metadata: format!("{round:04096}"),
        });
        let request = Groups::request(v1::CommitOffsetsRequest {
            group: GROUP.into(),
            offsets: offsets.collect(),
            ..v1::CommitOffsetsRequest::default()
        });
        let answer = groups.node().commit(request).await.expect("all are up");
        let results = answer.into_inner().results;
        assert!(results.iter().all(|result| result.reason.is_empty()));
        last = round + 1;
    }
    let client = cluster.client();
    eventually!(
        "the log is purged",
        client.offsets("@groups", &[], None).await,
        |offsets| {
            offsets
                .as_ref()
                .is_ok_and(|logs| logs.iter().any(|log| log.start_offset > 0))
        }
    )
    .await
    .unwrap();

    let described = eventually!("the group is described", describe(&cluster).await).await;
    let victim = described.coordinator_node;
    cluster.kill(victim);
    let data = &cluster.node(victim).data_dir;
    std::fs::remove_dir_all(data).expect("a stopped node's directory");
    let node = victim.to_string();
    eventually!(
        "the lost volume is retired",
        cluster.imprint(&["member", "replace", &node, "--yes"]),
        |replaced| replaced.status.success()
    )
    .await;
    cluster.start_node(victim);
    cluster.wait_ready().await;
    eventually!(
        "all replicas are equal",
        cluster.imprint(&["verify"]),
        |output| output.status.success()
    )
    .await;

    // With one more node gone, nothing goes without the one that came back.
    cluster.kill(victim % 3 + 1);
    eventually!(
        "the offsets are there",
        describe(&cluster).await,
        |described| {
            described.as_ref().is_some_and(|group| {
                let kept = |partition: &v1::GroupPartition| {
                    partition.next_offset == Some(last) && partition.metadata.len() == 4096
                };
                group.partitions.len() == PARTITIONS as usize && group.partitions.iter().all(kept)
            })
        }
    )
    .await;
}
