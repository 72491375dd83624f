//! Reading, from any replica.

use super::*;

#[tokio::test(start_paused = true)]
async fn positions_are_resolved() {
    let cluster = with_topic().await;
    let core = cluster.core(1);
    for _ in 0..5 {
        core.call(send(batch(2)), &context()).await.expect("sent");
    }
    for (at, expected) in [
        (At::First(true), 0),
        (At::Offset(7), 7),
        (At::Last(0), 10),
        (At::Last(3), 7),
        (At::Last(99), 0),
        (At::TimestampUs(0), 0),
        (At::TimestampUs(1_000_004), 4),
        (At::TimestampUs(u64::MAX), 10),
    ] {
        let answer = core.call(poll(at), &context()).await.expect("polled");
        assert_eq!(answer.position_offset, expected, "{at:?}");
    }
    let request = v1::PollRequest {
        position: None,
        ..poll(At::First(true))
    };
    assert_eq!(
        core.call(request, &context())
            .await
            .expect("polled")
            .position_offset,
        0
    );
}

#[tokio::test(start_paused = true)]
async fn past_the_end_is_out_of_range_from_every_replica() {
    let cluster = with_topic().await;
    cluster
        .core(1)
        .call(send(batch(4)), &context())
        .await
        .expect("sent");
    for node in 1..=3 {
        let failure = cluster
            .core(node)
            .call(poll(At::Offset(5)), &context())
            .await;
        let failure: Failure = failure.expect_err("past the end");
        assert_eq!(failure.reason, Reason::OffsetOutOfRange);
        assert_eq!(failure.range, Some((0, 4)));
        let at_end = cluster
            .core(node)
            .call(poll(At::Offset(4)), &context())
            .await;
        assert!(at_end.expect("the end is fine").batches.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_lagging_replica_shows_only_what_it_knows_to_be_committed() {
    let cluster = with_topic().await;
    cluster
        .core(1)
        .call(send(batch(1)), &context())
        .await
        .expect("sent");
    cluster.group(1).state.lock().lagging.insert(2);
    cluster
        .core(1)
        .call(send(batch(1)), &context())
        .await
        .expect("sent");
    let core = cluster.core(2);
    let answer = core
        .call(poll(At::First(true)), &context())
        .await
        .expect("polled");
    assert_eq!(offsets(answer.batches), [0]);
    assert_eq!(answer.commit_offset, 1);
    let ahead = core
        .call(poll(At::Offset(2)), &context())
        .await
        .expect("not out of range");
    assert!(ahead.batches.is_empty());
    assert_eq!(ahead.next_offset, 2);
    let linearizable = v1::PollRequest {
        linearizable: true,
        ..poll(At::First(true))
    };
    let failure = core
        .call(linearizable.clone(), &short(300))
        .await
        .expect_err("behind");
    assert_eq!(failure.reason, Reason::NotConfirmed);
    let group = cluster.group(1);
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(100)).await;
        group.heal();
    });
    let answer = core
        .call(linearizable, &context())
        .await
        .expect("caught up");
    assert_eq!(offsets(answer.batches), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_wakes_or_ends_empty_in_time() {
    let cluster = with_topic().await;
    let waiting = v1::PollRequest {
        max_wait_ms: 2000,
        ..poll(At::Offset(0))
    };
    let started = tokio::time::Instant::now();
    let answer = cluster
        .core(3)
        .call(waiting.clone(), &short(60_000))
        .await
        .expect("empty");
    assert!(answer.batches.is_empty());
    assert_eq!(started.elapsed(), Duration::from_secs(2));
    let started = tokio::time::Instant::now();
    cluster
        .core(3)
        .call(waiting.clone(), &short(500))
        .await
        .expect("before its deadline");
    assert!(started.elapsed() < Duration::from_millis(500));
    let core = cluster.core(3);
    let poll = tokio::spawn(async move { core.call(waiting, &context()).await });
    tokio::time::sleep(Duration::from_millis(700)).await;
    cluster
        .core(2)
        .call(send(batch(1)), &context())
        .await
        .expect("sent");
    let started = tokio::time::Instant::now();
    let answer = poll.await.expect("task").expect("woken");
    assert_eq!(offsets(answer.batches), [0]);
    assert!(started.elapsed() < Duration::from_millis(50));
}

#[tokio::test(start_paused = true)]
async fn a_poll_waits_for_enough_bytes() {
    let cluster = with_topic().await;
    let one = batch(1).len() as u32;
    cluster
        .core(1)
        .call(send(batch(1)), &context())
        .await
        .expect("sent");
    let request = v1::PollRequest {
        min_bytes: 2 * one,
        max_wait_ms: 3000,
        ..poll(At::Offset(0))
    };
    let core = cluster.core(1);
    let again = request.clone();
    let poll = tokio::spawn(async move { core.call(request, &context()).await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!poll.is_finished());
    cluster
        .core(1)
        .call(send(batch(1)), &context())
        .await
        .expect("sent");
    assert_eq!(
        offsets(poll.await.expect("task").expect("enough").batches),
        [0, 1]
    );
    let request = v1::PollRequest {
        min_bytes: 9 * one,
        ..again
    };
    let answer = cluster
        .core(1)
        .call(request, &context())
        .await
        .expect("time is up");
    assert_eq!(offsets(answer.batches), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn max_bytes_still_gives_one_whole_batch() {
    let cluster = with_topic().await;
    for _ in 0..3 {
        cluster
            .core(1)
            .call(send(batch(2)), &context())
            .await
            .expect("sent");
    }
    let request = v1::PollRequest {
        max_bytes: 1,
        ..poll(At::Offset(3))
    };
    let answer = cluster
        .core(1)
        .call(request, &context())
        .await
        .expect("polled");
    assert_eq!(offsets(answer.batches), [2, 3]);
    assert_eq!(answer.next_offset, 4);
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_refuses_writes_and_wakes_polls() {
    let cluster = with_topic().await;
    let core = cluster.core(2);
    let waiting = v1::PollRequest {
        max_wait_ms: 9000,
        ..poll(At::Offset(0))
    };
    let polling = Arc::clone(&core);
    let poll = tokio::spawn(async move { polling.call(waiting, &short(60_000)).await });
    tokio::task::yield_now().await;
    core.stop_taking_calls();
    assert!(poll.await.expect("task").expect("empty").batches.is_empty());
    let failure = core
        .call(send(batch(1)), &context())
        .await
        .expect_err("stopping");
    assert_eq!(failure.reason, Reason::ShuttingDown);
    assert!(core.readiness().is_err());
}

#[tokio::test(start_paused = true)]
async fn many_waiting_polls_leave_room_for_other_calls() {
    let cluster = FakeCluster::start(3).await;
    create(&cluster, 3, "t", 1, 1).await;
    let core = cluster.core(2);
    let polls: Vec<_> = (0..200)
        .map(|_| {
            let core = Arc::clone(&core);
            let waiting = v1::PollRequest {
                max_wait_ms: 20_000,
                ..poll(At::Last(0))
            };
            tokio::spawn(async move { core.call(waiting, &short(60_000)).await })
        })
        .collect();
    tokio::time::sleep(Duration::from_secs(5)).await;
    core.call(send(batch(1)), &context()).await.expect("sent");
    let started = tokio::time::Instant::now();
    for poll in polls {
        let answer = poll.await.expect("task").expect("woken");
        assert_eq!(offsets(answer.batches), [0]);
    }
    assert!(started.elapsed() < Duration::from_millis(300));
}

#[tokio::test(start_paused = true)]
async fn forwarded_polls_that_wake_together_stay_within_the_read_budget() {
    let cluster = FakeCluster::start(3).await;
    create(&cluster, 3, "t", 1, 1).await;
    let core = cluster.core(2);
    let (budget, batch) = (core.read_budget(), batch(100));
    let _others = budget.take_anyway(budget.limit() - 2 * batch.len() as u64);
    let read = async |_| {
        let waiting = v1::PollRequest {
            max_wait_ms: 20_000,
            ..poll(At::Last(0))
        };
        let polled = core.poll_for_client(waiting, &short(60_000)).await;
        let polled = polled.expect("woken");
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert!(budget.used() <= budget.limit());
        assert_eq!(offsets(polled.into_response().batches).len(), 100);
    };
    let write = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        core.call(send(batch), &context()).await.expect("sent");
    };
    tokio::join!(futures_util::future::join_all((0..20).map(read)), write);
}

/// A time-out would hide the damage.
#[tokio::test(start_paused = true)]
async fn damage_is_told_though_a_replica_cannot_be_asked() {
    let cluster = with_topic().await;
    let core = cluster.core(1);
    core.call(send(batch(4)), &context()).await.expect("sent");
    cluster.group(1).state.lock().damaged = BTreeSet::from([1, 2]);
    cluster.down.lock().insert(3);
    let failure: Failure = core
        .call(poll(At::Offset(0)), &context())
        .await
        .expect_err("damaged where it can be read");
    assert_eq!(failure.reason, Reason::Corrupt);
    assert!(failure.message.contains("node 3"), "{failure:?}");
    // One that comes back in time has it.
    let healing = Arc::clone(&cluster);
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_secs(1)).await;
        healing.down.lock().remove(&3);
    });
    let answer = core.call(poll(At::Offset(0)), &context()).await;
    assert_eq!(answer.expect("node 3 has it").next_offset, 4);
}

#[tokio::test(start_paused = true)]
async fn what_is_damaged_here_is_served_by_another_replica() {
    let cluster = with_topic().await;
    let core = cluster.core(1);
    core.call(send(batch(4)), &context()).await.expect("sent");
    cluster.group(1).state.lock().damaged = BTreeSet::from([1, 2]);
    let answer = core.call(poll(At::Offset(0)), &context()).await;
    let answer = answer.expect("node 3 has it");
    assert_eq!(answer.next_offset, 4);
    assert_eq!(answer.served_by.map(|node| node.node_id), Some(3));
    // Asked for by name, the damage is the answer; so it is when nobody has the bytes.
    let by_name = v1::PollRequest {
        at_node: Some(1),
        ..poll(At::Offset(0))
    };
    let failure: Failure = core.call(by_name, &context()).await.expect_err("damaged");
    assert_eq!(failure.reason, Reason::Corrupt);
    cluster.group(1).state.lock().damaged.insert(3);
    let failure = core.call(poll(At::Offset(0)), &context()).await;
    assert_eq!(
        failure.expect_err("damaged everywhere").reason,
        Reason::Corrupt
    );
}

#[tokio::test(start_paused = true)]
async fn a_read_that_hangs_moves_with_the_leadership() {
    let cluster = with_topic().await;
    let (core, group) = (cluster.core(1), cluster.group(1));
    core.call(send(batch(2)), &context()).await.expect("sent");
    group.set_leader(Some(1));
    group.state.lock().hanging.insert(1);
    let read = async |within| {
        let context = context();
        let polled = tokio::time::timeout(within, core.call(poll(At::First(true)), &context));
        let answer = polled.await.expect("in time").expect("polled");
        assert_eq!(answer.served_by.expect("a node").node_id, 2);
    };
    tokio::join!(read(Duration::from_millis(2100)), async {
        tokio::time::sleep(Duration::from_millis(1500)).await;
        cluster.slow_disks.lock().insert(1);
        group.set_leader(Some(2));
    });
    read(Duration::from_millis(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_missed_a_deletion_does_not_answer_for_the_new_topic() {
    let cluster = with_topic().await;
    let core = cluster.core(1);
    core.call(send(batch(2)), &context()).await.expect("sent");
    cluster.group(0).state.lock().lagging.insert(3);
    recreate(&cluster, 3).await;
    core.call(send(batch(5)), &context()).await.expect("sent");
    let poll_node_3 = async || {
        let request = v1::PollRequest {
            at_node: Some(3),
            ..poll(At::Offset(0))
        };
        let answer = core.call(request, &context()).await;
        answer
            .map(|answer| answer.next_offset)
            .map_err(|failure| failure.reason)
    };
    assert_eq!(poll_node_3().await, Err(Reason::ReplicaNotOpen));
    // A reader would skip to the old topic's log start offset.
    cluster.group(1).state.lock().start = 2;
    assert_eq!(poll_node_3().await, Err(Reason::ReplicaNotOpen));
    cluster.group(0).heal();
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!(poll_node_3().await, Ok(5));
    cluster.group(2).state.lock().start = 5;
    assert_eq!(poll_node_3().await, Err(Reason::OffsetOutOfRange));
}

#[tokio::test(start_paused = true)]
async fn a_waiting_poll_outlasts_a_replay_of_the_controller() {
    let cluster = with_topic().await;
    let core = cluster.core(2);
    let waiting = v1::PollRequest {
        max_wait_ms: 3000,
        ..poll(At::Offset(0))
    };
    let context = context();
    let replay = async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        cluster.group(0).begin_replay(2, 1);
        assert!(core.controller().topics.contains_key("t"));
        tokio::time::sleep(Duration::from_millis(10)).await;
        cluster.group(0).heal();
        core.call(send(batch(1)), &context).await.expect("sent");
    };
    let (answer, ()) = tokio::join!(core.call(waiting, &context), replay);
    assert_eq!(answer.expect("polled").next_offset, 1);
}
