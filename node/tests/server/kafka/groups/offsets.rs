//! Commits, fetches, resets and deletes the offsets of consumer groups.

use super::{Member, broker, find_coordinator};
use crate::kafka::{
    Broker, batch,
    batch_tools::{manifest_format, stdout},
    record,
};
use imprint_client::{Position, SeekGroup};
use imprint_corpus::eventually;
use imprint_proto::v1::{self, group_service_client::GroupServiceClient};
use kafka_protocol::{
    ResponseError::*,
    messages::{offset_fetch_request::OffsetFetchRequestGroup, *},
};
use tempfile::TempDir;

/// A client that is no member of the group.
async fn outsider(broker: &Broker, group: &'static str) -> Member {
    find_coordinator(broker, group).await;
    let mut client = Member::new(broker).await;
    client.join.group_id = GroupId(group.into());
    client
}

/// Each committed partition with its offset and metadata.
async fn all_committed(client: &mut Member) -> Vec<(i32, i64, String)> {
    let all = OffsetFetchRequestGroup::default()
        .with_group_id(client.group())
        .with_topics(None);
    let request = OffsetFetchRequest::default().with_groups(vec![all]);
    let topics = client.wire.call(8, &request).await.groups.remove(0).topics;
    let partitions = topics.into_iter().flat_map(|topic| topic.partitions);
    partitions
        .map(|one| {
            (
                one.partition_index,
                one.committed_offset,
                one.metadata.unwrap().to_string(),
            )
        })
        .collect()
}

#[tokio::test]
async fn offsets_move_freely_but_only_members_change_those_of_an_active_group() {
    let broker = broker().await;
    let mut admin = Member::new(&broker).await;
    assert_eq!(admin.committed().await, (-1, -1));
    let long = "m".repeat(4097);
    let codes = admin
        .commit_all(&[(0, 5, &long), (-1, 5, ""), (1, 1000, &long[1..])])
        .await;
    assert_eq!(
        codes,
        [
            OffsetMetadataTooLarge.code(),
            UnknownTopicOrPartition.code(),
            0
        ]
    );
    assert_eq!(admin.commit(4).await, 0);
    assert_eq!(all_committed(&mut admin).await, [(1, 4, "note".into())]);

    let mut member = Member::new(&broker).await;
    // The subscription protects the offsets before any assignment.
    assert_eq!(member.join().await.error_code, 0);
    let codes = admin
        .commit_all(&[(0, 5, &long), (2, 5, &long), (1, 0, "")])
        .await;
    assert_eq!(
        codes,
        [UnknownMemberId, UnknownTopicOrPartition, UnknownMemberId].map(|error| error.code())
    );
    assert_eq!(admin.delete_offset().await, GroupSubscribedToTopic.code());
    assert_eq!((member.leave().await, admin.delete_offset().await), (0, 0));
    assert_eq!(admin.committed().await, (-1, -1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_by_time_shows_both_clocks_and_takes_either() {
    let broker = Broker::start_with(3, &[]).await;
    // Most coordinators then have no replica.
    let topic = imprint_client::NewTopic {
        name: "t".into(),
        partitions: 1,
        replication: 1,
        ..Default::default()
    };
    let leader = broker
        .client
        .admin()
        .create_topic(topic)
        .await
        .unwrap()
        .partitions[0]
        .replicas[0]
        .node_id;
    let (mut wire, records) = (
        broker.connect_to(leader as i32).await,
        [1000, 2000, 3000].map(|ms| record(ms, b"old")),
    );
    eventually!(
        "the leader serves",
        wire.produce("t", 0, batch(&records)).await.0,
        |found| *found == 0
    )
    .await;
    let (groups, queues) = (broker.client.groups(), broker.client.queues());
    for name in ["a", "b", "c"] {
        let seek = |group: String, dry_run| SeekGroup {
            group,
            topic: "t".into(),
            partitions: Vec::new(),
            to: Position::Timestamp(1_500_000),
            dry_run,
        };
        let planned = groups
            .seek(seek(name.into(), true))
            .await
            .unwrap()
            .remove(0);
        assert_eq!(
            (
                planned.next_offset,
                planned.server_time_offset,
                planned.record_time_offset
            ),
            (0, Some(0), Some(1))
        );
        let moved = groups.seek_by_record_time(seek(name.into(), false)).await;
        assert_eq!(moved.unwrap()[0].next_offset, 1);
        let moved = queues
            .reset_by_record_time(seek(format!("queue-{name}"), false))
            .await;
        assert_eq!(moved.unwrap()[0].next_offset, 1);
    }
}

#[tokio::test]
async fn a_negative_offset_reads_back_and_is_none_for_native_clients() {
    let broker = broker().await;
    let (mut admin, groups) = (Member::new(&broker).await, broker.client.groups());
    assert_eq!(
        admin
            .wire
            .produce("t", 1, batch(&[record(1, b"a")]))
            .await
            .0,
        0
    );
    for offset in [-1, 1, i64::MIN, -2] {
        assert_eq!(
            (admin.commit(offset).await, admin.committed().await),
            (0, (offset, 3))
        );
    }
    assert_eq!(groups.committed("g", &[]).await.unwrap(), []);
    let partition = groups.describe("g").await.unwrap().partitions.remove(1);
    assert_eq!(
        (partition.next_offset, partition.lag_messages),
        (None, Some(1))
    );
    assert_eq!(admin.delete_offset().await, 0);
    assert_eq!(all_committed(&mut admin).await, []);
}

#[tokio::test]
async fn the_empty_group_id_takes_commits_and_is_listed_described_and_deleted() {
    let broker = broker().await;
    let mut client = outsider(&broker, "").await;
    assert_eq!(client.committed().await, (-1, -1));
    assert_eq!(
        (client.commit(1).await, client.committed().await),
        (0, (1, 3))
    );
    assert_eq!(&*client.describe().await.group_state, "Empty");

    assert_eq!(Member::new(&broker).await.commit(1).await, 0);
    let native = GroupServiceClient::connect(format!("http://{}", broker.cluster.servers())).await;
    let (mut native, mut page_token) = (native.unwrap(), String::new());
    for name in ["", "g"] {
        let request = v1::ListGroupsRequest {
            page_size: 1,
            page_token,
        };
        let page = native.list(request).await.unwrap().into_inner();
        assert_eq!(page.groups[0].group, name);
        page_token = page.next_page_token;
    }
    assert_eq!(client.delete_group().await, 0);
    assert_eq!(client.delete_group().await, GroupIdNotFound.code());
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_and_mirrors_keep_negative_offsets_and_the_empty_group_id() {
    let (source, dir) = (broker().await, TempDir::new().unwrap());
    let longest = "m".repeat(4096);
    let offsets = [(0, -1, ""), (1, -2, longest.as_str())];
    let expected = offsets.map(|(partition, offset, text)| (partition, offset, text.to_owned()));
    for group in ["", "g"] {
        assert_eq!(
            outsider(&source, group).await.commit_all(&offsets).await,
            [0, 0]
        );
    }
    stdout(&source, dir.path(), "backup vault");
    assert_eq!(manifest_format(&dir.path().join("vault")), 4);
    for line in [
        "restore vault".to_owned(),
        format!(
            "mirror create old --imprint {} --topics t",
            source.cluster.servers()
        ),
        format!(
            "mirror create old --kafka {} --topics t",
            source.addresses[0]
        ),
    ] {
        let target = Broker::start().await;
        stdout(&target, dir.path(), &line);
        for group in ["", "g"] {
            let mut client = outsider(&target, group).await;
            eventually!(line, all_committed(&mut client).await, |found| {
                *found == expected
            })
            .await;
        }
    }
}
