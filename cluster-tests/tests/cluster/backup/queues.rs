//! The delivery state of share groups.

use imprint_cluster_tests::{
    cluster::Cluster,
    fixture::queues::{self, DEAD_LETTERS, Member, NAME},
};

use super::Shell;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_queue_delivers_what_was_unfinished_and_writes_its_dead_letters() {
    let (shell, old) = (Shell::new(), Cluster::start().await);
    old.wait_version(imprint_node_base::version::LATEST).await;
    queues::write(&old).await;
    assert_eq!(Member::new(&old, NAME, "holder").receive(1).await, [(1, 2)]);
    shell.run(&old, "backup store");
    drop(old);
    let new = Cluster::start().await;
    shell.run(&new, "restore store");
    queues::check(&new).await;
    let member = Member::new(&new, NAME, "next");
    assert_eq!(member.receive(3).await, [(1, 3), (4, 1), (5, 1)]);
    new.create_topic(DEAD_LETTERS, &[]).await;
    member
        .wait_for("the dead letter is written", |state| {
            state.dead_letters_pending == 0
        })
        .await;
    let letters = shell.run(&new, &format!("consume {DEAD_LETTERS} -e -f %h"));
    assert!(letters.contains("__dlq.errors.offset=3"), "{letters}");

    shell.run(&new, &format!("restore store --topic {NAME} --as copy"));
    member.leave().await;
    shell.run(
        &new,
        &format!("restore store --topic {NAME} --as with-state --offsets"),
    );
    let described = member.client.queues().describe(NAME).await.unwrap();
    let starts = described
        .partitions
        .iter()
        .map(|one| (&*one.topic, one.start_offset));
    assert_eq!(
        Vec::from_iter(starts),
        [(NAME, Some(1)), ("with-state", Some(1))]
    );
}
