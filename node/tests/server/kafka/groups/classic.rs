//! Joins, rebalances and sessions of the classic protocol, request by request.

use super::{ASSIGNMENT, Member, broker, protocols};
use crate::kafka::Broker;
use bytes::Bytes;
use kafka_protocol::{ResponseError::*, messages::*};
use std::time::Duration;

#[tokio::test]
async fn a_rebalance_selects_a_common_protocol_and_fences_the_old_generation() {
    let broker = broker().await;
    let (mut first, mut second) = (Member::new(&broker).await, Member::new(&broker).await);
    first.join.protocols = protocols(&["sticky", "range"]);
    first.join_alone().await;
    let (follower, leader) = tokio::join!(second.join(), async {
        assert_eq!(
            first.heartbeat_until_error().await,
            RebalanceInProgress.code()
        );
        assert_eq!(first.commit(1).await, 0);
        first.join().await
    });
    assert_eq!((leader.members.len(), follower.members.len()), (2, 0));
    assert_eq!(
        (follower.generation_id, follower.protocol_name.as_deref()),
        (2, Some("range"))
    );
    assert_eq!(first.commit(2).await, RebalanceInProgress.code());
    let synced = tokio::join!(second.sync(&leader), first.sync(&follower));
    assert_eq!(synced, ((0, ASSIGNMENT), (0, Bytes::new())));

    assert_eq!(
        second.join().await.generation_id,
        2,
        "a follower's retry starts no rebalance"
    );
    first.generation = 1;
    assert_eq!(first.commit(3).await, IllegalGeneration.code());
    assert_eq!(first.leave().await, 0);
    assert_eq!(second.heartbeat().await, RebalanceInProgress.code());
    second.join_alone().await;
    assert_eq!(second.committed().await, (1, 3));
}

#[tokio::test]
async fn a_silent_member_expires_and_cannot_return_with_its_id() {
    let broker = broker().await;
    let (mut silent, mut other) = (Member::new(&broker).await, Member::new(&broker).await);
    silent.join.session_timeout_ms = 2500;
    silent.join_alone().await;
    // It waits for longer than its own session.
    other.join.session_timeout_ms = 1000;
    other.join_alone().await;
    assert_eq!(silent.join().await.error_code, UnknownMemberId.code());
}

#[tokio::test]
async fn a_member_that_does_not_rejoin_and_a_leader_that_does_not_assign_are_removed() {
    let broker = broker().await;
    let (mut first, mut second) = (Member::new(&broker).await, Member::new(&broker).await);
    (
        first.join.rebalance_timeout_ms,
        second.join.rebalance_timeout_ms,
    ) = (2000, 500);
    first.join_alone().await;
    assert_eq!(second.join().await.members.len(), 1);
    assert_eq!(first.heartbeat().await, UnknownMemberId.code());
    assert_eq!(second.heartbeat_until_error().await, UnknownMemberId.code());
}

#[tokio::test]
async fn the_longest_session_is_a_setting() {
    let broker = Broker::start_with(1, &[("kafka.max_session_timeout", "3600s")]).await;
    let mut member = Member::new(&broker).await;
    let find = FindCoordinatorRequest::default().with_key("g".into());
    assert_eq!(member.wire.call(0, &find).await.error_code, 0);
    member.join.session_timeout_ms = 3_600_000;
    assert_eq!(member.join().await.error_code, 0);
    member.join.session_timeout_ms += 1;
    assert_eq!(member.join().await.error_code, InvalidSessionTimeout.code());
}

#[tokio::test]
async fn a_restarted_static_member_keeps_its_assignment_and_fences_its_predecessor() {
    let broker = broker().await;
    let mut old = Member::with_instance_id(&broker).await;
    old.join_alone().await;
    for version in [5, 9] {
        let mut new = Member {
            version,
            ..Member::with_instance_id(&broker).await
        };
        let joined = new.join().await;
        assert_eq!(
            (joined.generation_id, joined.skip_assignment),
            (1, version == 9)
        );
        let leader = if version == 9 { &new } else { &old };
        assert_eq!(joined.leader, leader.join.member_id);
        assert_eq!(
            new.sync(&JoinGroupResponse::default()).await,
            (0, ASSIGNMENT)
        );
        assert_eq!(old.heartbeat().await, FencedInstanceId.code());
        assert_eq!(old.join().await.error_code, FencedInstanceId.code());
        old = new;
    }
    let mut resubscribed = Member::with_instance_id(&broker).await;
    resubscribed.join.protocols[0].metadata = vec![0; 10].into();
    assert_eq!(resubscribed.join().await.generation_id, 2);
    // An operator removes it by its instance id alone.
    assert_eq!(Member::with_instance_id(&broker).await.leave().await, 0);
    assert_eq!(resubscribed.heartbeat().await, UnknownMemberId.code());
}

#[tokio::test]
async fn an_invalid_join_leaves_the_group_undisturbed() {
    let broker = broker().await;
    let mut member = Member::new(&broker).await;
    let valid = member.join.clone();
    member.join_alone().await;
    let huge = valid.protocols[0]
        .clone()
        .with_metadata(vec![0; 5_000_000].into());
    for (join, error) in [
        (
            valid.clone().with_group_id(GroupId::default()),
            InvalidGroupId,
        ),
        (
            valid.clone().with_group_id(GroupId("g".repeat(256).into())),
            InvalidGroupId,
        ),
        (
            valid.clone().with_session_timeout_ms(-1),
            InvalidSessionTimeout,
        ),
        (
            valid.clone().with_member_id("invented".into()),
            UnknownMemberId,
        ),
        (
            valid.clone().with_protocol_type("connect".into()),
            InconsistentGroupProtocol,
        ),
        (
            valid.clone().with_protocols(protocols(&["other"])),
            InconsistentGroupProtocol,
        ),
        (
            valid.clone().with_protocols(Vec::new()),
            InconsistentGroupProtocol,
        ),
        (valid.with_protocols(vec![huge]), GroupMaxSizeReached),
    ] {
        let mut invalid = Member {
            join,
            ..Member::new(&broker).await
        };
        let sent_id = invalid.join.member_id.clone();
        let refused = invalid.join().await;
        assert_eq!(
            (refused.error_code, refused.protocol_name),
            (error.code(), None)
        );
        assert!(
            refused.member_id == sent_id || error == GroupMaxSizeReached,
            "{error} came after an id was issued"
        );
    }
    assert_eq!(member.heartbeat().await, 0);
}

#[tokio::test]
async fn members_that_start_together_form_one_generation_without_a_failed_join() {
    let broker = &broker().await;
    let members = (0..20).map(|_| async move {
        let mut member = Member {
            version: 2,
            ..Member::new(broker).await
        };
        // Commands that queue behind a commit are applied together, before any join is answered.
        member.commit(0).await;
        loop {
            assert_eq!(member.join().await.error_code, 0);
            let group = member.describe().await;
            if group.members.len() == 20 && member.heartbeat().await == 0 {
                return member.generation;
            }
        }
    });
    let generations = futures_util::future::join_all(members).await;
    assert_eq!(generations, [generations[0]; 20]);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_join_during_the_initial_delay_share_the_first_assignment() {
    let broker = Broker::start_with(1, &[("kafka.initial_rebalance_delay", "3s")]).await;
    let find = FindCoordinatorRequest::default().with_key("g".into());
    assert_eq!(broker.connect().await.call(0, &find).await.error_code, 0);
    let join_after = async |seconds| {
        let mut member = Member::new(&broker).await;
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        member.join().await
    };
    // The second member extends the delay for the third.
    let (first, second, third) = tokio::join!(join_after(0), join_after(1), join_after(4));
    assert_eq!(
        [second.generation_id, third.generation_id],
        [first.generation_id; 2]
    );
    assert_eq!(
        first.members.len() + second.members.len() + third.members.len(),
        3
    );
}
