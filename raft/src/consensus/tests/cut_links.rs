//! Five nodes, of which some lose their links or die. All times are simulated.

use std::sync::Arc;

use imprint_proto::ids::NodeId;
use openraft::raft::VoteRequest;
use tokio::time::{Instant, sleep};

use super::super::types::{Vote, log_id};
use super::links::{Fault, Links, ms, timing, write};
use crate::journal::LogPos;

#[tokio::test(start_paused = true)]
async fn replicas_that_voted_for_a_dead_first_candidate_elect_another() {
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(5, timing()).await;
    links.cut(1, &[2, 3, 4, 5], Fault::Refuse);
    for node in 2..=5 {
        let request = VoteRequest::new(Vote::new(1, 101), Some(log_id(LogPos::default())));
        let answer = cluster.open_on(node, 1).await.raft().vote(request).await;
        assert!(answer.expect("it runs").vote_granted);
    }
    let voted = Instant::now();
    let replicas = || (2..=5).filter_map(|node| cluster.nodes[&node].groups.get(1));
    let leader = eventually!(
        "a replica leads",
        replicas().find(|group| group.is_leader())
    )
    .await;
    assert!(voted.elapsed() < ms(7000), "{:?}", voted.elapsed());
    assert!(leader.epoch() > 1, "the votes of term 1 stand");
    assert_eq!(leader.members().len(), 5);
    write(&leader).await;

    // The candidate writes the same first entry.
    let first = cluster.open_on(1, 1).await;
    links.heal();
    eventually!("the candidate follows", first.commit_offset(), |it| {
        *it == 1
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_links_to_a_quorum_is_named_by_no_replica() {
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(5, timing()).await;
    let replicas = cluster.open_group(1).await;
    write(&replicas[&1]).await;
    links.cut(1, &[3, 4, 5], Fault::Freeze);
    links.cut(2, &[4, 5], Fault::Freeze);
    replicas
        .range(2..)
        .for_each(|(_, group)| group.decline_leadership());
    sleep(ms(4000)).await;
    assert!(replicas.values().all(|group| group.leader().is_none()));
    links.heal();
    eventually!(
        "the doubt ends",
        replicas
            .values()
            .all(|group| group.leader() == Some(NodeId(1)))
    )
    .await;
    write(&replicas[&1]).await;
}

#[tokio::test(start_paused = true)]
async fn the_controllers_log_is_relayed_only_to_the_expected_volume() {
    let links = Links::new(ms(2), 1000);
    let cluster = links.cluster(5, timing()).await;
    let volume_of = |node: NodeId| Some([if node.0 == 4 { 0 } else { node.0 as u8 }; 16]);
    cluster.nodes[&1]
        .peers
        .set_volume_source(Arc::new(volume_of));
    let replicas = cluster.open_group(0).await;
    // Node 5 is three links away from the leader.
    links.cut(4, &[1], Fault::Freeze);
    links.cut(5, &[1, 2, 3], Fault::Freeze);
    write(&replicas[&1]).await;
    eventually!(
        "node 5 has the entry",
        replicas[&5].commit_offset(),
        |it| *it == 1
    )
    .await;
    sleep(ms(3000)).await;
    assert_eq!(replicas[&4].commit_offset(), 0);
}
