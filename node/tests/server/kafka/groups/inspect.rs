//! Finds, lists, describes and deletes consumer groups.

use super::{ASSIGNMENT, Member, SUBSCRIPTION, broker};
use crate::kafka::operating::{create_assigned, reassign};
use crate::kafka::{Broker, batch, configs, record};
use imprint_client::{Position, SeekGroup};
use imprint_corpus::eventually;
use imprint_proto::v1::{self, group_service_client::GroupServiceClient};
use kafka_protocol::{ResponseError::*, messages::*};

#[tokio::test]
async fn a_group_is_joined_inspected_and_deleted_in_every_version() {
    let broker = broker().await;
    for version in 0..=9 {
        let mut member = Member {
            version,
            ..Member::new(&broker).await
        };
        member.join.group_id = GroupId("any \"name\"\n日本".into());
        member.join_alone().await;
        assert_eq!((member.heartbeat().await, member.commit(7).await), (0, 0));
        assert_eq!(
            member.committed().await,
            (7, if version >= 6 { 3 } else { -1 })
        );
        let described = member.describe().await;
        assert_eq!(
            (&*described.group_state, &*described.protocol_data),
            ("Stable", "range")
        );
        assert_eq!(described.members[0].member_assignment, ASSIGNMENT);
        let listed = member
            .wire
            .call(version.min(4), &ListGroupsRequest::default())
            .await;
        assert_eq!(listed.groups[0].group_id, member.group());

        assert_eq!(member.delete_group().await, NonEmptyGroup.code());
        assert_eq!(
            (member.leave().await, member.leave().await),
            (0, UnknownMemberId.code())
        );
        assert_eq!(&*member.describe().await.group_state, "Empty");
        assert_eq!(
            (member.delete_group().await, member.delete_group().await),
            (0, GroupIdNotFound.code())
        );
        assert_eq!(&*member.describe().await.group_state, "Dead");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_lists_its_groups_while_its_new_replica_knows_no_leader() {
    let broker = Broker::start_with(4, &[("balance.leaders", "false")]).await;
    let find = FindCoordinatorRequest::default().with_key("g".into());
    assert_eq!(broker.connect().await.call(0, &find).await.error_code, 0);
    let admin = broker.client.admin();
    let first = eventually!(
        "@groups/0 has its limits to copy",
        admin
            .describe_partitions("@groups")
            .await
            .unwrap()
            .remove(0),
        |first| first.end_offset > 0
    )
    .await;
    let mut nodes = Vec::from_iter(first.replicas.iter().map(|replica| replica.node_id));
    let spare = (1..=4).find(|node| !nodes.contains(node)).unwrap();
    nodes[2] = spare;

    // Eight slow moves keep the leader from starting the ninth, so it never contacts the spare node's replica.
    let (leader, spare) = (first.leader_node as i32, [spare as i32]);
    let mut wire = broker.connect_to(leader).await;
    wire.call(7, &create_assigned("t", &[&[leader][..]; 8]))
        .await;
    for partition in 0..8 {
        let batch = batch(&[record(1, &[7; 1000])]);
        assert_eq!(wire.produce("t", partition, batch).await.0, 0);
    }
    let throttle = [("follower.replication.throttled.rate", Some("1"))];
    let altered = configs::alter(&mut wire, (4, &spare[0].to_string()), &throttle).await;
    assert_eq!(altered.0, 0);
    let slow = Vec::from_iter((0..8).map(|partition| (partition, Some(&spare[..]))));
    wire.call(1, &reassign("t", &slow)).await;
    let count = async |state: &str| {
        let moves = admin.list_moves().await.unwrap().moves;
        moves.iter().filter(|one| one.state == state).count()
    };
    eventually!("eight moves copy", count("copying").await == 8).await;
    let ninth = v1::ReplicaAssignment {
        topic: "@groups".into(),
        partition: 0,
        nodes,
    };
    admin.move_replicas(vec![ninth], false).await.unwrap();
    let mut wire = broker.connect_to(spare[0]).await;
    eventually!(
        "the new replica is open",
        admin
            .describe_partitions("@groups")
            .await
            .unwrap()
            .remove(0)
            .replicas,
        |replicas| replicas.iter().filter(|one| one.reachable).count() == 4
    )
    .await;
    let listed = wire.call(4, &ListGroupsRequest::default()).await;
    assert_eq!((listed.error_code, count("queued").await), (0, 1));
}

#[tokio::test]
async fn a_missing_group_is_reported_in_kafkas_words() {
    let broker = broker().await;
    let mut member = Member::new(&broker).await;
    let classic = DescribeGroupsRequest::default().with_groups(vec![member.group()]);
    let group = member.wire.call(6, &classic).await.groups.remove(0);
    assert_eq!(group.error_message.as_deref(), Some("Group g not found."));
    let consumer = ConsumerGroupDescribeRequest::default().with_group_ids(classic.groups);
    for message in ["Group g not found.", "Group g is not a consumer group."] {
        let group = member.wire.call(0, &consumer).await.groups.remove(0);
        assert_eq!(group.error_message.as_deref(), Some(message));
        member.join_alone().await;
    }
}

#[tokio::test]
async fn a_rebalancing_group_is_described_with_its_last_assignments() {
    let broker = broker().await;
    let (mut first, mut second) = (Member::new(&broker).await, Member::new(&broker).await);
    first.join_alone().await;
    let check = async |member: &mut Member, state: &str| {
        let group = member.describe().await;
        assert_eq!((&*group.group_state, &*group.protocol_data), (state, ""));
        let owner = group
            .members
            .iter()
            .find(|one| one.member_assignment == ASSIGNMENT);
        assert_eq!(owner.expect("an owner").member_id, member.join.member_id);
    };
    tokio::join!(second.join(), async {
        first.heartbeat_until_error().await;
        check(&mut first, "PreparingRebalance").await;
        first.join().await;
        check(&mut first, "CompletingRebalance").await;
    });
}

#[tokio::test]
async fn a_group_has_one_kind_of_member_and_both_protocols_describe_it() {
    let broker = broker().await;
    let groups = broker.client.groups();
    let native = GroupServiceClient::connect(format!("http://{}", broker.cluster.servers())).await;
    let mut native = native.expect("a connection");
    let join = v1::JoinGroupRequest {
        group: "g".into(),
        member_id: "n".into(),
        topics: vec!["t".into()],
        ..Default::default()
    };
    let seek = SeekGroup {
        group: "g".into(),
        topic: "t".into(),
        partitions: vec![1],
        to: Position::First,
        dry_run: false,
    };

    let mut member = Member::new(&broker).await;
    member.join_alone().await;
    assert_eq!(member.commit(9).await, 0);
    let partition = groups
        .describe("g")
        .await
        .expect("a group")
        .partitions
        .remove(1);
    assert_eq!(
        (&*partition.owner, partition.next_offset),
        (&*member.join.member_id, Some(9))
    );
    let refused = native
        .join(join.clone())
        .await
        .expect_err("it has Kafka members");
    assert!(refused.message().contains("Kafka members"), "{refused}");
    assert_eq!(
        groups.seek(seek.clone()).await.expect("results")[0].reason,
        "PARTITION_OWNED"
    );
    assert_eq!(
        (member.leave().await, member.committed().await),
        (0, (9, 3))
    );

    groups.seek(seek).await.expect("results");
    assert_eq!(
        member.committed().await,
        (0, -1),
        "the epoch belonged to the old offset"
    );
    native.join(join).await.expect("the group is empty");
    assert_eq!(
        Member::new(&broker).await.join().await.error_code,
        InconsistentGroupProtocol.code()
    );
    assert_eq!(
        member.describe().await.members[0].member_metadata,
        SUBSCRIPTION
    );
}

#[tokio::test]
async fn every_node_names_the_coordinator_and_the_others_refuse() {
    let broker = Broker::start_with(3, &[]).await;
    let find = FindCoordinatorRequest::default().with_coordinator_keys(vec!["g".into()]);
    for node in 1..=3 {
        let mut member = Member {
            wire: broker.connect_to(node).await,
            ..Member::new(&broker).await
        };
        // Leadership may move between the two requests.
        eventually!("only the coordinator serves the group", {
            let found = member.wire.call(4, &find).await.coordinators.remove(0);
            let expected = if found.node_id.0 == node {
                UnknownMemberId
            } else {
                NotCoordinator
            };
            found.error_code == 0 && member.heartbeat().await == expected.code()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_find_a_metadata_version_and_the_share_coordinator() {
    let broker = broker().await;
    let mut wire = broker.connect().await;
    let request = ApiVersionsRequest::default()
        .with_client_software_name("a".into())
        .with_client_software_version("1".into());
    let features = wire.call(4, &request).await.finalized_features;
    assert!(
        features
            .iter()
            .any(|one| &*one.name == "metadata.version" && one.max_version_level == 25)
    );
    let keys = vec!["g:AAAAAAAAAAAAAAAAAAAAAQ:0".into(), "g".into()];
    let find = FindCoordinatorRequest::default()
        .with_key_type(2)
        .with_coordinator_keys(keys);
    let found = wire.call(6, &find).await.coordinators;
    assert_eq!((found[0].error_code, found[0].node_id.0), (0, 1));
    assert_eq!(found[1].error_code, InvalidRequest.code());
}

#[tokio::test]
async fn a_group_that_never_committed_stays_empty_with_its_generation() {
    let broker = broker().await;
    let mut member = Member::new(&broker).await;
    for generation in [1, 3] {
        member.join.member_id = "".into();
        member.join_alone().await;
        assert_eq!((member.generation, member.leave().await), (generation, 0));
        let group = member.describe().await;
        assert_eq!(
            (&*group.group_state, &*group.protocol_type),
            ("Empty", "consumer")
        );
    }
    assert_eq!(member.commit(1).await, UnknownMemberId.code());
    assert_eq!(member.delete_group().await, 0);
    assert_eq!(member.commit(1).await, GroupIdNotFound.code());
    member.version = 8;
    assert_eq!(member.commit(1).await, IllegalGeneration.code());
}
