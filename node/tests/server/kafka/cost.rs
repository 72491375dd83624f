//! The allocations for one small record. The tests of Raft's pacing bound its calls between nodes.

use super::{Broker, batch, fetch_request, record};
use imprint_corpus::eventually;
use imprint_corpus::memory::{Counting, allocations};

#[global_allocator]
static COUNTING: Counting = Counting;

/// Of three nodes and the test's client, which share a thread. Disk threads are left out.
const MAX_ALLOCATIONS: u64 = 240;

#[tokio::test]
async fn writing_replicating_and_reading_a_record_takes_few_allocations() {
    let broker = Broker::start_with(3, &[]).await;
    broker.create_topic("t", 1).await;
    let (records, mut node) = (batch(&[record(0, &[7; 100])]), 0);
    let mut wire = eventually!("the leader takes a write", {
        node = node % 3 + 1;
        let mut wire = broker.connect_to(node).await;
        (wire.produce("t", 0, records.clone()).await.0 == 0).then_some(wire)
    })
    .await;
    let mut counts = Vec::new();
    for _ in 0..300 {
        let before = allocations();
        let (error, offset) = wire.produce("t", 0, records.clone()).await;
        let fetched = wire.fetch(12, &fetch_request("t", &[0], offset)).await;
        counts.push(allocations() - before);
        assert_eq!(
            (error, fetched.records.map(|it| it.len())),
            (0, Some(records.len()))
        );
    }
    // Most records share their time with pings, timers or the delayed follower's appends, the more so on a busy machine.
    counts.sort_unstable();
    let undisturbed = counts[counts.len() / 20];
    println!("{undisturbed} allocations");
    assert!((1..=MAX_ALLOCATIONS).contains(&undisturbed), "{counts:?}");
}
