//! A consumer group of real processes while members and the coordinator's node are killed: every acknowledged message is
//! delivered, nothing is committed before it was, and no partition has two readers in one generation.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use imprint_client::{Client, NewTopic, SendOptions};
use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::load::batch_of;
use imprint_corpus::eventually;
use tokio::task::JoinSet;

const TOPIC: &str = "orders";
const GROUP: &str = "billing";
const PARTITIONS: u32 = 6;

/// `imprint consume --group` with its output in a file, as it survives a kill.
struct Member {
    process: Child,
    output: PathBuf,
    read_to: u64,
}

impl Member {
    fn start(cluster: &Cluster, name: &str) -> Member {
        let output = cluster.dir().join(format!("{name}.jsonl"));
        let file = File::create(&output).expect("a file");
        let process = Command::new(binary())
            .args(["consume", TOPIC, "--group", GROUP, "-o", "json"])
            .env("IMPRINT_SERVER", cluster.servers().join(","))
            .stdin(Stdio::null())
            .stdout(file)
            .spawn()
            .expect("the binary runs");
        Member {
            process,
            output,
            read_to: 0,
        }
    }

    /// The whole lines that it has written since the last look.
    fn new_lines(&mut self) -> Vec<serde_json::Value> {
        let mut file = File::open(&self.output).expect("the member's file");
        file.seek(SeekFrom::Start(self.read_to)).expect("a file");
        let mut text = String::new();
        file.read_to_string(&mut text).expect("JSON is text");
        let whole = text.rfind('\n').map_or(0, |at| at + 1);
        self.read_to += whole as u64;
        let lines = text[..whole].lines();
        let parsed = lines.map(|line| serde_json::from_str(line).expect("a line of JSON"));
        parsed.collect()
    }

    fn kill(&mut self) {
        self.process.kill().expect("SIGKILL is delivered");
        self.process.wait().expect("a killed process ends");
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// What all members have delivered.
#[derive(Default)]
struct Delivered {
    offsets: BTreeMap<u32, BTreeSet<u64>>,
    /// Who read a partition in a generation.
    readers: BTreeMap<(u32, u64), usize>,
}

impl Delivered {
    fn look(&mut self, members: &mut [Member]) {
        for (who, member) in members.iter_mut().enumerate() {
            for line in member.new_lines() {
                let number = |name: &str| line[name].as_u64().expect("a number");
                let partition = u32::try_from(number("partition")).expect("small");
                let offsets = self.offsets.entry(partition).or_default();
                offsets.insert(number("offset"));
                let generation = number("generation");
                let reader = *self.readers.entry((partition, generation)).or_insert(who);
                assert_eq!(
                    reader, who,
                    "two readers of partition {partition} in generation {generation}"
                );
            }
        }
    }

    fn has_all_below(&self, partition: u32, end: u64) -> bool {
        let offsets = self.offsets.get(&partition);
        let below = offsets.map_or(0, |offsets| offsets.range(..end).count());
        below as u64 == end
    }
}

/// Sends to one partition until told to stop; notes what was acknowledged.
async fn produce(client: Client, partition: u32, stop: Arc<Mutex<bool>>) -> (u32, BTreeSet<u64>) {
    let mut acknowledged = BTreeSet::new();
    while !*stop.lock().expect("nobody panics") {
        let batch = batch_of(b"order");
        let sent = client.send(TOPIC, partition, &batch, SendOptions::default());
        if let Ok(reply) = sent.await {
            acknowledged.insert(reply.base_offset);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    (partition, acknowledged)
}

/// What the group has committed was delivered before.
async fn check_committed(client: &Client, members: &mut [Member], delivered: &mut Delivered) {
    let Ok(committed) = client.groups().committed(GROUP, &[]).await else {
        return;
    };
    delivered.look(members);
    for one in committed {
        assert!(
            delivered.has_all_below(one.partition, one.next_offset),
            "partition {}: {} is committed and not all before it was delivered",
            one.partition,
            one.next_offset
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_and_the_coordinator_die_and_nothing_is_missed() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client();
    let topic = NewTopic {
        name: TOPIC.into(),
        partitions: PARTITIONS,
        ..NewTopic::default()
    };
    client.admin().create_topic(topic).await.expect("created");
    let stop = Arc::<Mutex<bool>>::default();
    let mut producers = JoinSet::new();
    for partition in 0..PARTITIONS {
        producers.spawn(produce(client.clone(), partition, Arc::clone(&stop)));
    }
    let mut members: Vec<Member> = (0..3)
        .map(|number| Member::start(&cluster, &format!("member-{number}")))
        .collect();
    let mut delivered = Delivered::default();
    let owners = async |count: usize| {
        eventually!("the shares are equal", {
            let Ok(group) = client.groups().describe(GROUP).await else {
                return false;
            };
            let shares = group.members.iter().map(|one| one.partitions.len());
            group.members.len() == count && shares.clone().max() <= shares.min().map(|min| min + 1)
        })
        .await;
    };
    owners(3).await;
    check_committed(&client, &mut members, &mut delivered).await;

    members[0].kill();
    let number = members.len();
    members.push(Member::start(&cluster, &format!("member-{number}")));
    check_committed(&client, &mut members, &mut delivered).await;
    owners(3).await;

    let group = client.groups().describe(GROUP).await.expect("it is there");
    let coordinator = group.coordinator_node;
    cluster.kill(coordinator);
    let before: u64 = committed_sum(&client).await;
    eventually!("commits go on", {
        check_committed(&client, &mut members, &mut delivered).await;
        eventually::check(committed_sum(&client).await, |found| *found > before + 100)
    })
    .await;
    cluster.start_node(coordinator);
    cluster.wait_ready().await;

    *stop.lock().expect("nobody panics") = true;
    let mut acknowledged = BTreeMap::new();
    while let Some(produced) = producers.join_next().await {
        let (partition, offsets) = produced.expect("producers don't panic");
        acknowledged.insert(partition, offsets);
    }
    eventually!("everything acknowledged is delivered", {
        check_committed(&client, &mut members, &mut delivered).await;
        acknowledged.iter().all(|(partition, offsets)| {
            let there = delivered.offsets.get(partition);
            there.is_some_and(|there| offsets.is_subset(there))
        })
    })
    .await;
}

async fn committed_sum(client: &Client) -> u64 {
    let committed = client.groups().committed(GROUP, &[]).await;
    let committed = committed.unwrap_or_default();
    committed.iter().map(|one| one.next_offset).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_whose_messages_were_trimmed_skips_once_and_says_how_many() {
    let cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, &[]).await;
    let input = cluster.dir().join("input");
    let lines: Vec<String> = (0..50).map(|number| format!("{number}\n")).collect();
    std::fs::write(&input, lines.concat()).expect("a file");
    let input = input.to_str().expect("a plain path");
    cluster.imprint_ok(&["produce", TOPIC, "--file", input]);

    let consume = ["consume", TOPIC, "--group", GROUP];
    let first = cluster.imprint_ok(&[&consume[..], &["-n", "10"]].concat());
    assert_eq!(first, lines[..10].concat().as_bytes());
    cluster.imprint_ok(&["topic", "trim", TOPIC, "--before", "30", "--yes"]);

    let to_end = [&consume[..], &["--exit-at-end"]].concat();
    let rest = cluster.imprint(&[&to_end[..], &["--on-trimmed", "start"]].concat());
    let talk = String::from_utf8_lossy(&rest.stderr);
    assert_eq!(rest.stdout, lines[30..].concat().as_bytes(), "{talk}");
    assert!(talk.contains("20 offsets were skipped"), "{talk}");
    let again = cluster.imprint(&to_end);
    assert!(again.status.success() && again.stdout.is_empty());
    assert_eq!(String::from_utf8_lossy(&again.stderr), "");
}

/// `timeout`, and a service manager, signal the process and then its group: that is one wish to end, not impatience.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_signalled_twice_at_once_commits_and_leaves() {
    let cluster = Cluster::start().await;
    cluster.create_topic("jobs", &[]).await;
    let client = cluster.client();
    for n in 0..100 {
        let batch = batch_of(format!("job {n}").as_bytes());
        let sent = client.send("jobs", 0, &batch, SendOptions::default()).await;
        sent.expect("stored");
    }
    let mut next = 0;
    for _ in 0..3 {
        let output = Command::new("timeout")
            .arg("2")
            .arg(binary())
            .args(["consume", "jobs", "--group", "workers"])
            .args(["--exec", "echo $IMPRINT_OFFSET; sleep 0.1"])
            .env("IMPRINT_SERVER", cluster.servers().join(","))
            .output()
            .expect("it runs");
        let text = String::from_utf8_lossy(&output.stdout);
        let handled: Vec<u64> = text
            .lines()
            .map(|line| line.parse().expect("one"))
            .collect();
        assert_eq!(handled.first(), Some(&next), "{output:?}");
        let described = client.groups().describe("workers").await.expect("known");
        assert_eq!(described.members.len(), 0);
        // The last one may have been stopped before it was done.
        let committed = described.partitions[0].next_offset.expect("one");
        assert!((handled.len() as u64 - 1..=handled.len() as u64).contains(&(committed - next)));
        next = committed;
    }
}
