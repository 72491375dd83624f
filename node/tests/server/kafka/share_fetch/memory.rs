//! Queues whose backlog has more first batches than fit the read budget.

use super::*;
use imprint_client::{Verdict, WorkerOptions};
use imprint_corpus::eventually;

const BUDGET: u64 = 8 << 20;
const PARTITIONS: i32 = 40;
const BATCH_RECORDS: usize = 250;

/// Each partition has two batches.
async fn with_backlog() -> (Broker, Wire) {
    let settings = [("queues.lock_duration", "1h")];
    let broker =
        Broker::start_configured(1, &settings, |config| config.limits.read_bytes = BUDGET).await;
    let mut wire = prepare(&broker, PARTITIONS as u32, &[]).await;
    for partition in (0..PARTITIONS).chain(0..PARTITIONS) {
        assert_eq!(
            wire.produce("t", partition, filled(BATCH_RECORDS)).await.0,
            0
        );
    }
    (broker, wire)
}

/// One worker for each partition takes single records, so no batch is ever used up.
async fn assert_half_stays_free(groups: i32) {
    let (broker, mut wire) = with_backlog().await;
    let mut workers = Vec::new();
    for partition in 0..PARTITIONS {
        let mut worker = Worker::new(&broker, 1, &partition.to_string()).await;
        worker.session.group = format!("g{}", partition % groups);
        let request = set_group_configs(&worker.session.group, &[EARLIEST]);
        assert_eq!(wire.call(1, &request).await.responses[0].error_code, 0);
        workers.push(worker);
    }
    for offset in 0..3 {
        for (partition, worker) in (0..).zip(&mut workers) {
            let mut request = worker.session.fetch(1, &[]);
            request.topics[0].partitions[0].partition_index = partition;
            (request.share_acquire_mode, request.max_wait_ms) = (RECORD_LIMIT, 20_000);
            let records = delivered(&worker.exchange(&request).await[0]);
            assert_eq!(numbers(&records), [(offset, 1)]);
            // A response holds its share until after it is sent, but not until the next one.
            id_of(&mut worker.wire, "t").await;
            let used = broker.cluster.nodes[0].core().read_bytes_in_flight();
            assert!(used <= BUDGET / 2, "{used} bytes at partition {partition}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_of_many_partitions_leaves_memory_to_other_readers() {
    assert_half_stays_free(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_queues_leave_memory_to_other_readers() {
    assert_half_stays_free(PARTITIONS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_that_take_turns_deliver_each_message_once_and_in_order() {
    let (broker, _) = with_backlog().await;
    let worker = broker.client.worker("g", &["t"], WorkerOptions::default());
    let mut worker = worker.await.unwrap();
    let mut next = [0; PARTITIONS as usize];
    while next.iter().any(|next| *next < 2 * BATCH_RECORDS as u64) {
        let jobs = timeout(PATIENCE, worker.next_batch(200)).await;
        let jobs = jobs.expect("no partition starves").unwrap();
        for job in &jobs {
            let next = &mut next[job.partition.partition as usize];
            assert_eq!(job.offset, *next);
            *next += 1;
        }
        let outcomes = worker.acknowledge(jobs, Verdict::Accept).await;
        assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trickle_does_not_starve_a_partition_whose_batches_are_never_read_ahead() {
    let broker =
        Broker::start_configured(1, &[], |config| config.limits.read_bytes = 2 << 20).await;
    let mut wire = prepare(&broker, 2, &[]).await;
    for _ in 0..4 {
        let large = batch(&[record(1, &vec![b'v'; 800_000])]);
        assert_eq!(wire.produce("t", 1, large).await.0, 0);
    }
    let worker = broker.client.worker("g", &["t"], WorkerOptions::default());
    let mut worker = worker.await.unwrap();
    eventually!("the last large message is delivered", {
        assert_eq!(wire.produce("t", 0, filled(2)).await.0, 0);
        let job = worker.next().await.unwrap();
        let is_last = (job.partition.partition, job.offset) == (1, 3);
        job.accept().await.unwrap();
        is_last
    })
    .await;
}
