//! Identities of producers, and what comes of their batches.

use super::*;
use crate::CONTROLLER;
use imprint_node_base::version::{FIRST, LATEST, SERVED_FROM};
use imprint_node_state::controller::Command;
use imprint_proto::batch::ProducerStamp;
use imprint_proto::limits::MAX_PRODUCER_NAME_BYTES;
use imprint_raft::journal::ProducerRefusal;
use std::sync::atomic::Ordering;

fn named(name: &str) -> v1::InitProducerRequest {
    let name = name.to_owned();
    v1::InitProducerRequest { name }
}

fn stamped(producer_id: u64, first_sequence: u32) -> v1::SendRequest {
    let mut builder = BatchBuilder::for_producer(BatchLimits::default());
    builder.push(Message::default()).expect("fits");
    let stamp = ProducerStamp {
        producer_id,
        epoch: 0,
        first_sequence,
    };
    let batch = builder.build_stamped(stamp).expect("a batch");
    send(batch.into_bytes())
}

#[tokio::test(start_paused = true)]
async fn every_producer_gets_an_id_of_its_own_at_whatever_node() {
    let cluster = with_topic().await;
    let mut ids = BTreeSet::new();
    for n in 0..2_500 {
        let core = cluster.core(1 + n % 3);
        let given = core.call(named(""), &context()).await;
        let given = given.expect("an identity");
        assert_eq!((given.epoch, given.remembered_batches), (0, 32));
        assert!(ids.insert(given.producer_id), "{} twice", given.producer_id);
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_has_one_id_and_rising_epochs() {
    let cluster = with_topic().await;
    let mut known = None;
    for (epoch, node) in [(0, 1), (1, 3), (2, 2)] {
        let core = cluster.core(node);
        let given = core.call(named("invoices"), &context()).await;
        let given = given.expect("an identity");
        assert_eq!(given.epoch, epoch);
        assert_eq!(*known.get_or_insert(given.producer_id), given.producer_id);
    }
    let long = "n".repeat(MAX_PRODUCER_NAME_BYTES as usize + 1);
    let core = cluster.core(1);
    let refused = core.call(named(&long), &context()).await;
    let refused = refused.expect_err("too long");
    assert_eq!(refused.reason, Reason::InvalidArgument);
    assert!(refused.message.contains("250 bytes"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn where_the_cluster_may_have_been_restored_ids_go_on_far_behind_those_known() {
    let cluster = with_topic().await;
    let mut ids = Vec::new();
    for (node, maybe_restored) in [(1, false), (2, true), (3, false)] {
        let core = cluster.core(node);
        let flag = &core.produce.ids_may_repeat;
        flag.store(maybe_restored, Ordering::Relaxed);
        let name = format!("of node {node}");
        let given = core.call(named(&name), &context()).await;
        ids.push(given.expect("an identity").producer_id);
    }
    assert!(ids[1] > ids[0] + 1_000_000, "{ids:?}");
    // Once is enough.
    assert!((ids[1]..ids[1] + 10_000).contains(&ids[2]), "{ids:?}");
}

/// As a node that has just started: it has its log, and not yet heard how much of that is committed.
#[tokio::test(start_paused = true)]
async fn a_node_that_lags_refuses_nothing_for_good_that_was_decided_long_ago() {
    let cluster = FakeCluster::start_at(FIRST, 3, &Default::default()).await;
    let controller = cluster.group(CONTROLLER.0);
    controller.state.lock().lagging.insert(3);
    cluster.activate(SERVED_FROM).await;
    let core = cluster.core(3);
    for leads in [1, 3] {
        controller.set_leader(Some(leads));
        let refused = core.call(named(""), &context()).await;
        let refused = refused.expect_err("not known here");
        assert!(refused.reason.is_safe_to_retry(), "{refused}");
        // At the controller's leader it is looked up again before a command is refused.
        let taken = Command::TakeProducerIds { count: 1 };
        let refused = cluster.core(2).control.command(&taken, &context()).await;
        let refused = refused.map(|answer| answer.producer.is_some());
        let tells = match &refused {
            Ok(granted) => *granted,
            Err(failure) => failure.reason.is_safe_to_retry(),
        };
        assert!(tells, "{refused:?}");
    }
    controller.heal();
    core.call(named(""), &context()).await.expect("an identity");
}

#[tokio::test(start_paused = true)]
async fn below_the_served_versions_only_the_calls_about_the_nodes_work() {
    let cluster = FakeCluster::start_at(SERVED_FROM - 1, 3, &Default::default()).await;
    cluster.say_versions(LATEST);
    cluster.down.lock().insert(3);
    let core = cluster.core(2);
    let refused = core.call(named(""), &context()).await.unwrap_err();
    assert_eq!(refused.reason, Reason::NotReady);
    assert!(refused.message.contains("node 3 is down"), "{refused}");
    let features = core
        .call(v1::GetFeaturesRequest::default(), &context())
        .await;
    assert_eq!(features.unwrap().blocked_by, ["node 3 is down"]);
    cluster.activate(SERVED_FROM).await;
    core.call(named(""), &context()).await.expect("an identity");
}

#[tokio::test(start_paused = true)]
async fn a_repeat_is_answered_with_the_first_offsets_and_says_so() {
    let cluster = with_topic().await;
    let mut answers = Vec::new();
    for node in [1, 2, 3] {
        let sent = cluster.core(node).call(stamped(1, 0), &context()).await;
        let sent = sent.expect("stored or found");
        answers.push((sent.base_offset, sent.base_timestamp_us, sent.duplicate));
    }
    let (offset, time, _) = answers[0];
    let again = (offset, time, true);
    assert_eq!(answers, [(offset, time, false), again, again]);
    let page = cluster.core(1).metrics().encode().expect("a page");
    assert!(page.contains("imprint_repeated_batches_total 2"), "{page}");
}

/// Its successor may never write to this partition.
#[tokio::test(start_paused = true)]
async fn who_lost_its_name_stores_nothing_new_anywhere_and_hears_of_what_is_stored() {
    let cluster = with_topic().await;
    let core = cluster.core(1);
    let first = core.call(named("invoices"), &context()).await;
    let id = first.expect("an identity").producer_id;
    let stored = core.call(stamped(id, 0), &context()).await.expect("stored");
    let second = core.call(named("invoices"), &context()).await;
    assert_eq!(second.expect("an identity").epoch, 1);
    for node in [1, 2, 3] {
        let core = cluster.core(node);
        let again = core.call(stamped(id, 0), &context()).await;
        let again = again.expect("it was stored before");
        assert_eq!(
            (again.base_offset, again.duplicate),
            (stored.base_offset, true)
        );
        let refused = core.call(stamped(id, 1), &context()).await;
        let refused = refused.expect_err("its time is over");
        assert_eq!(refused.reason, Reason::ProducerFenced);
        assert_eq!(refused.facts, [("epoch".into(), "1".into())]);
    }
    assert_eq!(cluster.group(1).state.lock().batches.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn each_refusal_of_a_producer_has_its_reason_and_facts() {
    let cluster = with_topic().await;
    let cases = [
        (
            ProducerRefusal::Fenced { epoch: 3 },
            Reason::ProducerFenced,
            Some(("epoch", "3")),
        ),
        (
            ProducerRefusal::Gap { expected: 7 },
            Reason::SequenceGap,
            Some(("expected-sequence", "7")),
        ),
        (ProducerRefusal::Reused, Reason::SequenceReused, None),
        (ProducerRefusal::Forgotten, Reason::DuplicateSequence, None),
    ];
    for (refusal, reason, fact) in cases {
        let log = cluster.group(1);
        log.state.lock().fail_next = Some(ProposeError::Producer(refusal));
        let failure = cluster.core(3).call(stamped(1, 9), &context()).await;
        let failure = failure.expect_err("refused");
        assert_eq!(failure.reason, reason);
        let found = failure
            .facts
            .first()
            .map(|(name, value)| (&name[..], &value[..]));
        assert_eq!(found, fact);
        // Not tried again inside the cluster.
        assert!(log.state.lock().batches.is_empty());
    }
}
