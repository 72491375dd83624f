//! Streams: batches under way, subscriptions, many polls at once.

use super::*;
use crate::{Core, Items, Polled};
use futures_util::StreamExt;
use imprint_node_base::request::{Caller, Identity};
use imprint_proto::v1::send_stream_response::Kind;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

fn caller() -> Caller {
    Caller::new(Identity::Node)
}

/// A client's end of a SendStream.
struct Sending {
    requests: mpsc::UnboundedSender<Result<v1::SendStreamRequest, Failure>>,
    answers: Items<v1::SendStreamResponse>,
}

impl Sending {
    /// Opens a stream to partition 0 of "t" and takes the first answer.
    async fn open(core: &Arc<Core>) -> (Self, v1::SendStreamOpened) {
        let (requests, read) = mpsc::unbounded_channel();
        let answers = core.open_send_stream(Box::pin(UnboundedReceiverStream::new(read)), caller());
        let mut sending = Self {
            requests,
            answers: answers.expect("a place"),
        };
        let first = v1::SendStreamRequest {
            topic: "t".into(),
            ..v1::SendStreamRequest::default()
        };
        sending.requests.send(Ok(first)).expect("open");
        match sending.answer().await.expect("opened").kind {
            Some(Kind::Opened(opened)) => (sending, opened),
            other => panic!("{other:?}"),
        }
    }

    fn send(&self, batch: Bytes) {
        self.send_expecting(batch, None);
    }

    fn send_expecting(&self, batch: Bytes, expected_offset: Option<u64>) {
        let request = v1::SendStreamRequest {
            batch,
            expected_offset,
            ..v1::SendStreamRequest::default()
        };
        // A stream that has ended reads no more.
        let _ = self.requests.send(Ok(request));
    }

    async fn answer(&mut self) -> Result<v1::SendStreamResponse, Failure> {
        self.answers.next().await.expect("an answer")
    }

    async fn offset(&mut self) -> u64 {
        match self.answer().await.expect("stored").kind {
            Some(Kind::Stored(stored)) => stored.base_offset,
            other => panic!("{other:?}"),
        }
    }
}

async fn settled() {
    for _ in 0..50 {
        tokio::task::yield_now().await;
    }
}

fn stored(cluster: &FakeCluster) -> usize {
    cluster.group(1).state.lock().batches.len()
}

#[tokio::test(start_paused = true)]
async fn many_batches_are_under_way_and_answered_in_order() {
    let cluster = with_topic().await;
    let (mut sending, opened) = Sending::open(&cluster.core(1)).await;
    assert_eq!(opened.leader.expect("leader").node_id, 1);
    cluster.group(1).outcomes_held.send_replace(true);
    for messages in 1..=20 {
        sending.send(batch(messages));
    }
    settled().await;
    assert_eq!(stored(&cluster), 20, "none waited for an answer");
    assert!(cluster.core(1).append_bytes_in_flight() > 0);
    cluster.group(1).outcomes_held.send_replace(false);
    let mut next = 0;
    for messages in 1..=20 {
        assert_eq!(sending.offset().await, next);
        next += messages;
    }
    assert_eq!(cluster.core(1).append_bytes_in_flight(), 0);
    drop(sending.requests);
    assert!(sending.answers.next().await.is_none(), "ends in good order");
}

#[tokio::test(start_paused = true)]
async fn a_stream_is_read_on_only_while_less_than_the_window_is_under_way() {
    let cluster = with_topic().await;
    let (mut sending, opened) = Sending::open(&cluster.core(1)).await;
    cluster.group(1).outcomes_held.send_replace(true);
    let large = large_batch(1 << 20);
    let window = opened.window_bytes;
    let fit = window.div_ceil(large.len() as u64) as usize;
    for _ in 0..fit + 5 {
        sending.send(large.clone());
    }
    settled().await;
    assert_eq!(stored(&cluster), fit);
    cluster.group(1).outcomes_held.send_replace(false);
    for n in 0..fit + 5 {
        assert_eq!(sending.offset().await, n as u64);
    }
}

fn large_batch(bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchLimits::default());
    let message = Message {
        id: 1,
        origin_timestamp_us: 5,
        payload: &vec![7; bytes],
        headers: &[],
    };
    builder.push(message).expect("fits");
    builder.build().expect("batch").into_bytes()
}

#[tokio::test(start_paused = true)]
async fn the_first_failure_is_the_last_answer_and_nothing_behind_it_is_stored() {
    let cluster = with_topic().await;
    let (mut sending, _) = Sending::open(&cluster.core(1)).await;
    cluster.group(1).outcomes_held.send_replace(true);
    sending.send(batch(1));
    sending.send_expecting(batch(1), Some(9));
    sending.send(batch(1));
    settled().await;
    cluster.group(1).outcomes_held.send_replace(false);
    assert_eq!(sending.offset().await, 0);
    let failure = sending.answer().await.expect_err("another offset is next");
    assert_eq!(failure.reason, Reason::OffsetMismatch);
    assert!(sending.answers.next().await.is_none());
    sending.send(batch(1));
    settled().await;
    assert_eq!(stored(&cluster), 1);
    assert_eq!(cluster.core(1).append_bytes_in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_bad_batch_is_told_in_its_turn() {
    let cluster = with_topic().await;
    let (mut sending, _) = Sending::open(&cluster.core(1)).await;
    cluster.group(1).outcomes_held.send_replace(true);
    sending.send(batch(1));
    sending.send(Bytes::from_static(b"no batch"));
    sending.send(batch(1));
    settled().await;
    cluster.group(1).outcomes_held.send_replace(false);
    assert_eq!(sending.offset().await, 0);
    let failure = sending.answer().await.expect_err("malformed");
    assert_eq!(failure.reason, Reason::BatchMalformed);
    assert_eq!(stored(&cluster), 1);
    for (topic, partition) in [("t", 1), ("u", 0)] {
        let (mut sending, _) = Sending::open(&cluster.core(1)).await;
        let request = v1::SendStreamRequest {
            topic: topic.into(),
            partition,
            batch: batch(1),
            ..v1::SendStreamRequest::default()
        };
        sending.requests.send(Ok(request)).expect("open");
        let failure = sending.answer().await.expect_err("another partition");
        assert_eq!(failure.reason, Reason::InvalidArgument);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_goes_on_wherever_the_leader_is() {
    let cluster = with_topic().await;
    let (mut sending, opened) = Sending::open(&cluster.core(2)).await;
    assert_eq!(opened.leader.expect("leader").node_id, 1);
    for _ in 0..5 {
        sending.send(batch(1));
    }
    for offset in 0..5 {
        assert_eq!(sending.offset().await, offset);
    }
    for leader in [2, 3, 2] {
        cluster.group(1).set_leader(Some(leader));
        sending.send(batch(1));
        sending.send(batch(1));
        let next = stored(&cluster) as u64;
        assert_eq!(sending.offset().await, next.max(5));
        sending.offset().await;
    }
    assert_eq!(stored(&cluster), 11);
}

#[tokio::test(start_paused = true)]
async fn what_was_proposed_is_finished_without_its_client() {
    let cluster = with_topic().await;
    let core = cluster.core(1);
    let (sending, _) = Sending::open(&core).await;
    cluster.group(1).outcomes_held.send_replace(true);
    sending.send(batch(3));
    settled().await;
    drop(sending);
    settled().await;
    assert!(core.append_bytes_in_flight() > 0, "it is still under way");
    cluster.group(1).outcomes_held.send_replace(false);
    settled().await;
    assert_eq!(core.append_bytes_in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_answers_what_is_under_way_and_ends_its_streams() {
    let cluster = with_topic().await;
    let core = cluster.core(1);
    let (mut sending, _) = Sending::open(&core).await;
    let mut reading = subscribe(&core, At::First(true));
    let (_requests, read) = mpsc::unbounded_channel();
    let polls = core.open_poll_stream(Box::pin(UnboundedReceiverStream::new(read)), caller());
    let mut polls = polls.expect("a place");
    cluster.group(1).outcomes_held.send_replace(true);
    sending.send(batch(1));
    settled().await;
    core.stop_taking_calls();
    settled().await;
    cluster.group(1).outcomes_held.send_replace(false);
    assert_eq!(sending.offset().await, 0);
    let ended = sending.answer().await.expect_err("stopping").reason;
    assert_eq!(ended, Reason::ShuttingDown);
    let ended = polls.next().await.expect("an end").expect_err("stopping");
    assert_eq!(ended.reason, Reason::ShuttingDown);
    let last = loop {
        match reading.next().await.expect("an end") {
            Ok(polled) => assert!(polled.head.next_offset <= 1),
            Err(failure) => break failure,
        }
    };
    assert_eq!(last.reason, Reason::ShuttingDown);
}

type Reading = Items<Polled>;

fn subscribe(core: &Arc<Core>, at: At) -> Reading {
    let request = v1::SubscribeRequest {
        topic: "t".into(),
        position: Some(v1::Position { at: Some(at) }),
        ..v1::SubscribeRequest::default()
    };
    subscribe_with(core, request)
}

fn subscribe_with(core: &Arc<Core>, request: v1::SubscribeRequest) -> Reading {
    core.open_subscription(request, caller()).expect("a place")
}

async fn read(reading: &mut Reading) -> Vec<u64> {
    let answer = reading.next().await.expect("an answer");
    offsets(answer.expect("read").into_response().batches)
}

#[tokio::test(start_paused = true)]
async fn a_subscription_catches_up_and_then_follows_from_every_node() {
    let cluster = FakeCluster::start(3).await;
    create(&cluster, 1, "t", 1, 2).await;
    let core = cluster.core(1);
    for _ in 0..10 {
        core.call(send(batch(2)), &context()).await.expect("sent");
    }
    for node in 1..=3 {
        let request = v1::SubscribeRequest {
            topic: "t".into(),
            max_bytes: 3 * batch(2).len() as u32,
            ..v1::SubscribeRequest::default()
        };
        let mut reading = subscribe_with(&cluster.core(node), request);
        let end = stored(&cluster) as u64 * 2;
        let mut seen = Vec::new();
        while (seen.len() as u64) < end {
            seen.extend(read(&mut reading).await);
        }
        core.call(send(batch(2)), &context()).await.expect("sent");
        while (seen.len() as u64) < end + 2 {
            seen.extend(read(&mut reading).await);
        }
        assert_eq!(seen, (0..end + 2).collect::<Vec<u64>>(), "node {node}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_subscription_says_where_the_end_is() {
    let cluster = with_topic().await;
    let request = v1::SubscribeRequest {
        topic: "t".into(),
        idle_ms: 300,
        ..v1::SubscribeRequest::default()
    };
    let mut reading = subscribe_with(&cluster.core(2), request);
    let started = tokio::time::Instant::now();
    for _ in 0..3 {
        assert!(read(&mut reading).await.is_empty());
    }
    assert_eq!(started.elapsed(), Duration::from_millis(900));
}

#[tokio::test(start_paused = true)]
async fn a_subscription_ends_with_the_reason() {
    let cluster = with_topic().await;
    let core = cluster.core(2);
    for _ in 0..4 {
        core.call(send(batch(1)), &context()).await.expect("sent");
    }
    cluster.group(1).state.lock().start = 3;
    let mut trimmed = subscribe(&core, At::Offset(1));
    let failure = trimmed.next().await.expect("an end").expect_err("trimmed");
    assert_eq!(failure.reason, Reason::OffsetOutOfRange);
    assert_eq!(failure.range, Some((3, 4)));
    assert!(trimmed.next().await.is_none());
    // On its own node, on one that has no replica, and a poll that waits.
    let mut reading = [1, 2, 3].map(|node| subscribe(&cluster.core(node), At::Last(0)));
    let waiting = v1::PollRequest {
        max_wait_ms: 20_000,
        ..poll(At::Last(0))
    };
    let polling = Arc::clone(&core);
    let polling = tokio::spawn(async move { polling.call(waiting, &short(60_000)).await });
    settled().await;
    let started = tokio::time::Instant::now();
    let request = v1::DeleteTopicRequest { name: "t".into() };
    core.call(request, &context()).await.expect("gone");
    for reading in &mut reading {
        let failure = reading.next().await.expect("an end").expect_err("deleted");
        assert_eq!(failure.reason, Reason::TopicNotFound);
    }
    let failure = polling.await.expect("task").expect_err("deleted");
    assert_eq!(failure.reason, Reason::TopicNotFound);
    assert!(started.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn a_slow_subscription_does_not_go_on_in_a_re_created_topic() {
    let cluster = with_topic().await;
    let core = cluster.core(1);
    let fill = async || {
        for _ in 0..8 {
            core.call(send(batch(1)), &context()).await.expect("sent");
        }
    };
    fill().await;
    let request = v1::SubscribeRequest {
        topic: "t".into(),
        max_bytes: 1,
        ..v1::SubscribeRequest::default()
    };
    let mut reading = subscribe_with(&core, request);
    settled().await;
    recreate(&cluster, 3).await;
    fill().await;
    assert_eq!(read(&mut reading).await, [0]);
    let failure = reading.next().await.expect("an end").expect_err("deleted");
    assert_eq!(failure.reason, Reason::TopicNotFound);
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_takes_nothing_holds_two_answers() {
    let cluster = with_topic().await;
    let core = cluster.core(1);
    let large = large_batch(1 << 20);
    for _ in 0..8 {
        let sent = core.call(send(large.clone()), &context()).await;
        sent.expect("sent");
    }
    let mut reading = subscribe(&core, At::First(true));
    let first = reading.next().await.expect("an answer").expect("read");
    tokio::time::sleep(Duration::from_secs(60)).await;
    let held = core.read_bytes_in_flight();
    assert_eq!(held, 2 * large.len() as u64);
    drop((first, reading));
    settled().await;
    assert_eq!(core.read_bytes_in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn polls_of_one_stream_are_answered_as_they_are_ready() {
    let cluster = with_topic().await;
    let core = cluster.core(3);
    let (requests, read) = mpsc::unbounded_channel();
    let answers = core.open_poll_stream(Box::pin(UnboundedReceiverStream::new(read)), caller());
    let mut answers = answers.expect("a place");
    let ask = |id, poll| {
        let poll = Some(poll);
        let request = v1::PollStreamRequest { id, poll };
        requests.send(Ok(request)).expect("open");
    };
    let waiting = v1::PollRequest {
        max_wait_ms: 9000,
        ..poll(At::Offset(0))
    };
    ask(7, waiting.clone());
    ask(8, poll(At::Offset(3)));
    ask(9, poll(At::First(true)));
    let mut next = async || answers.next().await.expect("an answer").expect("no end");
    let refused = next().await;
    let reason = refused.result.expect_err("past the end").reason;
    assert_eq!((refused.id, reason), (8, Reason::OffsetOutOfRange));
    assert_eq!(next().await.id, 9);
    let sent = cluster.core(1).call(send(batch(2)), &context()).await;
    sent.expect("sent");
    let woken = next().await;
    assert_eq!(woken.id, 7);
    let answer = woken.result.expect("read").into_response();
    assert_eq!(offsets(answer.batches), [0, 1]);
    drop(requests);
    assert!(answers.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn readers_leave_the_places_of_producers_free() {
    let cluster = with_topic().await;
    let core = cluster.core(1);
    let places = core.limits().read_streams;
    let readers: Vec<_> = (0..places).map(|_| subscribe(&core, At::Last(0))).collect();
    let refused = core.open_subscription(v1::SubscribeRequest::default(), caller());
    let refused = refused.err().expect("no place is left");
    assert_eq!(refused.reason, Reason::OverloadedCalls);
    let (mut sending, _) = Sending::open(&core).await;
    sending.send(batch(1));
    assert_eq!(sending.offset().await, 0);
    drop(readers);
    assert_eq!(read(&mut subscribe(&core, At::First(true))).await, [0]);
}

/// On a leader and on a follower: each waiter is answered when its own offset is there, and not before.
#[tokio::test(start_paused = true)]
async fn a_thousand_waiters_are_woken_by_their_own_offset() {
    let cluster = with_topic().await;
    let wait_for = |core: &Arc<Core>, offset: u64| {
        let core = Arc::clone(core);
        let request = v1::PollRequest {
            max_wait_ms: 20_000,
            ..poll(At::Offset(offset))
        };
        tokio::spawn(async move { core.call(request, &short(60_000)).await })
    };
    for node in [1, 2] {
        let core = cluster.core(node);
        let first = stored(&cluster) as u64;
        // Half of them at the end, half one batch further on: there once one more is written.
        let now: Vec<_> = (0..500).map(|_| wait_for(&core, first)).collect();
        cluster.group(1).state.lock().lagging.insert(node);
        settled().await;
        let sent = cluster.core(3).call(send(batch(1)), &context()).await;
        sent.expect("sent");
        let later: Vec<_> = (0..500).map(|_| wait_for(&core, first + 1)).collect();
        settled().await;
        assert!(now.iter().chain(&later).all(|poll| !poll.is_finished()));
        cluster.group(1).heal();
        for poll in now {
            let answer = poll.await.expect("task").expect("woken");
            assert_eq!(offsets(answer.batches), [first]);
        }
        settled().await;
        assert!(later.iter().all(|poll| !poll.is_finished()));
        cluster
            .core(3)
            .call(send(batch(1)), &context())
            .await
            .expect("sent");
        for poll in later {
            let answer = poll.await.expect("task").expect("woken");
            assert_eq!(offsets(answer.batches), [first + 1]);
        }
        assert_eq!(core.read_bytes_in_flight(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn times_and_epochs_are_found_from_every_node() {
    let cluster = FakeCluster::start(3).await;
    create(&cluster, 1, "t", 1, 2).await;
    let group = cluster.group(1);
    for (offset, stamp) in (0..).zip([2, 4, 6, 8]) {
        group.state.lock().time_us = stamp;
        if offset == 2 {
            group.set_leader(Some(2));
        }
        let sent = cluster.core(3).call(send(batch(1)), &context()).await;
        assert_eq!(sent.expect("sent").base_offset, offset);
    }
    for node in 1..=3 {
        let core = cluster.core(node);
        for (timestamp_us, offset, found) in
            [(0, 0, true), (3, 1, true), (8, 3, true), (9, 4, false)]
        {
            let request = v1::OffsetForTimeRequest {
                topic: "t".into(),
                timestamp_us,
                ..v1::OffsetForTimeRequest::default()
            };
            let answer = core.call(request, &context()).await;
            let expected = v1::TimeOffset {
                partition: 0,
                offset,
                found,
            };
            assert_eq!(
                answer.expect("found").offsets,
                [expected],
                "at {timestamp_us}"
            );
        }
        for (asked, epoch, end_offset) in [(0, 0, 0), (1, 1, 2), (2, 2, 4), (9, 2, 4)] {
            let request = v1::OffsetForEpochRequest {
                topic: "t".into(),
                partition: 0,
                epoch: asked,
            };
            let answer = core.call(request, &context()).await;
            let expected = v1::OffsetForEpochResponse { epoch, end_offset };
            assert_eq!(answer.expect("found"), expected, "epoch {asked}");
        }
    }
}

/// A consumer would take such a match for a restored log.
#[tokio::test(start_paused = true)]
async fn a_search_by_time_finds_no_older_batch_that_is_committed_meanwhile() {
    let cluster = with_topic().await;
    cluster.group(1).state.lock().search_delay = Some(Duration::from_millis(100));
    let (core, context) = (cluster.core(1), context());
    let request = v1::OffsetForTimeRequest {
        topic: "t".into(),
        timestamp_us: u64::MAX / 2,
        ..v1::OffsetForTimeRequest::default()
    };
    let writes = async {
        for _ in 0..10 {
            tokio::time::sleep(Duration::from_millis(30)).await;
            core.call(send(batch(1)), &context).await.expect("sent");
        }
    };
    let (answer, ()) = tokio::join!(core.call(request, &context), writes);
    assert!(!answer.expect("answered").offsets[0].found);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_lags_does_not_take_its_own_end_for_the_end_of_the_log() {
    let cluster = with_topic().await;
    let group = cluster.group(1);
    group.state.lock().lagging.insert(3);
    for stamp in [2, 4] {
        group.state.lock().time_us = stamp;
        let sent = cluster.core(1).call(send(batch(1)), &context()).await;
        sent.expect("two are up to date");
    }
    for (timestamp_us, offset, found) in [(0, 0, true), (3, 1, true), (9, 2, false)] {
        let request = v1::OffsetForTimeRequest {
            topic: "t".into(),
            timestamp_us,
            ..v1::OffsetForTimeRequest::default()
        };
        let answer = cluster.core(3).call(request, &context()).await;
        let answer = answer.expect("the leader is asked").offsets;
        assert_eq!(
            (answer[0].offset, answer[0].found),
            (offset, found),
            "at {timestamp_us}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_says_how_stale_it_is() {
    let cluster = with_topic().await;
    cluster.group(1).state.lock().lagging.insert(3);
    for (node, staleness) in [(1, 0), (2, 7), (3, u64::MAX)] {
        let core = cluster.core(node);
        let answer = core.call(poll(At::First(true)), &context()).await;
        assert_eq!(answer.expect("polled").staleness_ms, staleness);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stale_replica_leaves_a_compacted_topic_to_the_others() {
    let cluster = with_topic().await;
    let compact = v1::UpdateTopicRequest {
        name: "t".into(),
        set: [("cleanup_policy".into(), "compact".into())].into(),
        unset: Vec::new(),
        accept_deletion: true,
        move_keys: false,
    };
    let stale = cluster.core(3);
    stale.call(compact, &context()).await.expect("set");
    cluster.group(1).state.lock().lagging.insert(3);
    let at = |at_node| v1::PollRequest {
        at_node,
        ..poll(At::First(true))
    };
    let refused = stale.call(at(Some(3)), &context()).await;
    assert_eq!(refused.expect_err("stale").reason, Reason::ReplicaNotOpen);
    for at_node in [None, Some(2)] {
        let answer = stale.call(at(at_node), &context()).await.expect("polled");
        assert!(answer.staleness_ms <= 7);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_of_many_polls_reads_only_a_few_ahead_of_its_client() {
    let cluster = with_topic().await;
    let (core, large) = (cluster.core(1), batch(2000));
    core.call(send(large.clone()), &context())
        .await
        .expect("sent");
    let requests = (0..100).map(|id| {
        let poll = Some(poll(At::Offset(0)));
        Ok(v1::PollStreamRequest { id, poll })
    });
    let caller =
        imprint_node_base::request::Caller::new(imprint_node_base::request::Identity::Node);
    let answers = core
        .fetch
        .poll_stream(futures_util::stream::iter(requests), caller);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(core.read_bytes_in_flight() <= 6 * large.len() as u64);
    let answers: Vec<_> = answers.expect("opened").collect().await;
    assert_eq!(
        answers
            .iter()
            .flatten()
            .filter(|one| one.result.is_ok())
            .count(),
        100
    );
}
