//! What a promoted mirror deletes on low disks.

use super::*;
use crate::tasks::retention;
use imprint_node_state::{
    consumer_groups::{GROUPS_TOPIC, partition_of},
    controller::{
        configs::{ChangeConfigs, SHARE_TOPICS},
        mirrors::{
            LinkSpec,
            links::CreateLink,
            topics::{MirrorName, PromoteMirrors, SealMirrors, SyncMirror},
        },
        mutation::Mutation,
    },
    disk_space::NodeRoom,
};
use imprint_proto::ids::NodeId;
use imprint_raft::disk::SpaceLevel;

const IMPRINT_ID: &str = "1";
const KAFKA_ID: &str = "AAAA";
/// Longer than the longest pause between two rounds, and than a round that gets no answer.
const A_ROUND: Duration = Duration::from_secs(20);

/// The promoted mirror `t` on three nodes, with offsets 0..20 in ten segments.
struct Promoted(Arc<FakeCluster>);

impl Promoted {
    async fn new(source_id: &str, settings: &[(&str, String)]) -> Self {
        Self::on(FakeCluster::start(3).await, source_id, settings).await
    }

    async fn on(cluster: Arc<FakeCluster>, source_id: &str, settings: &[(&str, String)]) -> Self {
        let this = Self(cluster);
        activate_latest_version(&this.0).await;
        let link = CreateLink {
            name: "l".into(),
            spec: LinkSpec {
                topics: vec!["t".into()],
                replication: 3,
                ..LinkSpec::default()
            },
            skipped_producer_ids: 1 << 40,
        };
        this.apply(link.to_command()).await;
        let settings = settings.iter().map(|(k, v)| (k.to_string(), v.clone()));
        let sync = SyncMirror {
            link: "l".into(),
            name: "t".into(),
            source_id: source_id.into(),
            starts: vec![0],
            epoch: 0,
            settings: settings.collect(),
            settings_digest: 0,
            tombstone_ms: None,
            at_us: 1,
        };
        this.apply(sync.to_command()).await;
        let state = this.0.core(1).controller();
        let name = MirrorName::of(state.sections.mirrors.topics.first_key_value().unwrap());
        let seal = SealMirrors {
            mirrors: vec![name.clone()],
            attempt: Some(1),
        };
        this.apply(seal.to_command()).await;
        let promote = PromoteMirrors {
            mirrors: vec![(name, vec![20])],
            attempt: 1,
            needs_trust: false,
            at_us: this.0.core(1).parts.clock.now_micros(),
        };
        this.apply(promote.to_command()).await;
        for _ in 0..10 {
            let sent = this.0.core(1).call(send(batch(2)), &context()).await;
            sent.expect("sent");
        }
        for node in 1..=3 {
            tokio::spawn(retention::run(this.0.core(node), Duration::from_secs(30)));
        }
        this
    }

    /// The limit holds the last two segments.
    async fn over_its_size() -> Self {
        let limit = 2 * batch(2).len();
        Self::new(IMPRINT_ID, &[("retention_bytes", limit.to_string())]).await
    }

    async fn apply(&self, command: Bytes) {
        commit_unchecked(&self.0, command).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    fn set_low(&self, low: &[u64]) {
        for node in 1..=3 {
            let mut room = NodeRoom::default();
            if low.contains(&node) {
                room.level = SpaceLevel::Low;
            }
            self.0.core(node).parts.room.set_own(room);
            (1..=3).for_each(|at| self.0.core(at).parts.room.heard(NodeId(node), room));
        }
    }

    async fn seek(&self, group: &str, next_offset: u64) {
        let request = v1::CommitOffsetsRequest {
            group: group.into(),
            offsets: vec![v1::OffsetCommit {
                topic: "t".into(),
                next_offset,
                ..Default::default()
            }],
            ..Default::default()
        };
        let committed = self.0.core(1).call(request, &context()).await;
        assert_eq!(committed.expect("committed").results[0].reason, "");
    }

    /// After a round, the log starts at `start`, and health has `problem` or, if that is empty, nothing about retention.
    async fn expect(&self, start: u64, problem: &str) {
        tokio::time::sleep(A_ROUND).await;
        let problems = (1..=3).flat_map(|node| self.0.core(node).health.problems());
        let problems = problems.filter(|it| it.code == "retention-held");
        let problems = String::from_iter(problems.map(|it| it.text));
        assert_eq!(self.0.group(1).state.lock().start, start, "{problems}");
        assert!(
            problems.contains(problem) && problems.is_empty() == problem.is_empty(),
            "{problems:?} lacks {problem:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_excess_goes_only_when_writes_are_refused_and_only_as_far_as_it_was_read() {
    let topic = Promoted::over_its_size().await;
    topic.seek("fast", 20).await;
    topic.seek("slow", 5).await;
    topic.expect(0, "").await;
    topic.set_low(&[3]);
    topic.expect(0, "only once writes are refused").await;
    topic.set_low(&[2, 3]);
    topic
        .expect(4, r#"unread by group "slow" (at offset 5);"#)
        .await;
    topic.set_low(&[]);
    topic.seek("slow", 20).await;
    topic.expect(4, "").await;
    topic.set_low(&[1, 2, 3]);
    topic.expect(16, "").await;
}

#[tokio::test(start_paused = true)]
async fn one_low_disk_is_freed_for_another_topic_that_depends_on_it() {
    let topic = Promoted::over_its_size().await;
    create(&topic.0, 1, "unreplicated", 3, 1).await;
    topic.set_low(&[3]);
    topic.expect(16, "").await;
}

#[tokio::test(start_paused = true)]
async fn nothing_goes_while_a_position_is_unknown() {
    let topic = Promoted::over_its_size().await;
    topic.seek("done", 20).await;
    let state = topic.0.core(1).controller();
    let logs = &state.topics[GROUPS_TOPIC].partitions;
    // No group is stored there, but nobody can know that.
    let other = (partition_of("done", logs.len()) + 1) % logs.len();
    let other = topic.0.group(logs[other].partition_id);
    let leader = other.leader().expect("a leader");
    topic.set_low(&[1, 2, 3]);
    other.set_leader(None);
    topic.expect(0, "are unknown").await;
    other.state.lock().lagging.insert(leader);
    other.set_leader(Some(leader));
    topic.expect(0, "are unknown").await;

    let set_topics = |topics: Option<&str>| {
        let configs = [(SHARE_TOPICS.name.to_owned(), topics.map(str::to_owned))];
        let groups = [("later".to_owned(), configs.into())].into();
        let change = ChangeConfigs {
            groups,
            ..ChangeConfigs::default()
        };
        topic.apply(change.to_command())
    };
    set_topics(Some("s,t")).await;
    other.heal();
    topic
        .expect(0, r#"queue "later" (no valid position)"#)
        .await;

    let join = v1::JoinGroupRequest {
        group: "new".into(),
        member_id: "m".into(),
        topics: vec!["t".into()],
        ..Default::default()
    };
    let joined = topic.0.core(2).call(join, &context()).await;
    joined.expect("joined");
    set_topics(None).await;
    topic
        .expect(0, r#"by group "new" (no valid position);"#)
        .await;

    let leave = v1::LeaveGroupRequest {
        group: "new".into(),
        member_id: "m".into(),
    };
    let left = topic.0.core(2).call(leave, &context()).await;
    left.expect("left");
    topic.expect(16, "").await;
}

#[tokio::test(start_paused = true)]
async fn the_limits_are_those_that_the_topic_promises() {
    let size = ("retention_bytes", (2 * batch(2).len()).to_string());
    let setting = |name, value: &str| (name, value.to_owned());
    for (source, settings, start) in [
        // Each of these batches counts as 68 of Kafka's bytes.
        (KAFKA_ID, vec![setting("retention_bytes", "272")], 12),
        (
            IMPRINT_ID,
            vec![size.clone(), setting("cleanup_policy", "compact")],
            0,
        ),
        (
            IMPRINT_ID,
            vec![size, setting("cleanup_policy", "compact,delete")],
            16,
        ),
        (KAFKA_ID, Vec::new(), 0),
        // All arrived in 1970, long before the promotion.
        (KAFKA_ID, vec![setting("retention_ms", "86400000")], 20),
    ] {
        let topic = Promoted::new(source, &settings).await;
        tokio::time::sleep(Duration::from_secs(90)).await;
        topic.expect(0, "").await;
        topic.set_low(&[1, 2, 3]);
        topic.expect(start, "").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_cleanup_is_paused_deletes_nothing() {
    let paused =
        imprint_node_base::config::Settings::from_pairs(&[("storage.pause_cleanup", "true")]);
    let cluster = FakeCluster::start_with(3, &paused.expect("valid")).await;
    let limit = [("retention_bytes", (2 * batch(2).len()).to_string())];
    let topic = Promoted::on(cluster, IMPRINT_ID, &limit).await;
    topic.set_low(&[1, 2, 3]);
    topic.expect(0, "").await;
}

#[tokio::test(start_paused = true)]
async fn a_segment_that_is_larger_than_the_limit_is_named() {
    let limit = [("retention_bytes", (batch(2).len() - 1).to_string())];
    let topic = Promoted::new(IMPRINT_ID, &limit).await;
    topic.set_low(&[1, 2, 3]);
    topic.expect(18, "goes only as a whole").await;
}

#[tokio::test(start_paused = true)]
async fn nothing_goes_by_a_limit_that_was_lifted_unseen() {
    let topic = Promoted::over_its_size().await;
    let leader = topic.0.group(1).leader().expect("a leader");
    let other = leader % 3 + 1;
    topic.0.group(0).set_leader(Some(other));
    topic.0.group(0).state.lock().lagging.insert(leader);
    let request = v1::UpdateTopicRequest {
        name: "t".into(),
        unset: vec!["retention_bytes".into()],
        ..Default::default()
    };
    let updated = topic.0.core(other).call(request, &context()).await;
    updated.expect("updated");
    topic.set_low(&[1, 2, 3]);
    topic.expect(0, "").await;
    let problems = topic.0.core(leader).health.problems();
    let problems = String::from_iter(problems.into_iter().map(|it| it.text));
    assert!(
        problems.contains("cannot confirm its settings"),
        "{problems}"
    );
    topic.0.group(0).heal();
    topic.expect(0, "").await;
}
