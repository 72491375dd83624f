//! Queues that keep each key in order, in real processes. The cases of the protocols are in the node's `server` tests.

mod history;
pub mod kills;

use imprint_client::v1::QueueAction::{Accept, Release};
use imprint_cluster_tests::{cluster::Cluster, fixture::queues::Member};

use crate::fixtures::start_one_node;
use crate::mirror::{ok, wait_says};

/// Of the topic and the queue.
pub const NAME: &str = "jobs";

/// Writes a message for each letter, with that as its key and its offset as its payload.
async fn ordered_queue(cluster: &Cluster, flags: &str, keys: &[u8]) -> Member {
    ok(cluster, &format!("topic create {NAME}"));
    ok(
        cluster,
        &format!("group configure {NAME} --order key {flags}"),
    );
    let member = Member::new(cluster, NAME, "first");
    let key_of = |offset| Some(keys[offset as usize].into());
    member.produce_keyed(0..keys.len() as u64, key_of).await;
    member
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_gets_no_later_message_of_a_key_that_failed() {
    let cluster = start_one_node(None).await;
    ordered_queue(&cluster, "--on-exhausted drop", b"aababab").await;
    // Offset 0 fails until the other key has ended, and offset 3 is rejected.
    let job = r#"echo "$IMPRINT_OFFSET"
        case $IMPRINT_OFFSET in 0) test -e "$0/ended";; 3) exit 65;; 6) : >"$0/ended";; esac"#;
    let job = job.replace("$0", &cluster.dir().display().to_string());
    // The worker holds a failed message at first, and then the server pauses it.
    for flags in ["--max-deliveries 25 --backoff=", "--backoff 1ms"] {
        ok(&cluster, &format!("group configure {NAME} {flags}"));
        ok(&cluster, &format!("group reset {NAME} {NAME} --to 0 -y"));
        let worker = ["consume", NAME, "--queue", NAME, "-e", "--exec", &job];
        let runs = String::from_utf8(cluster.imprint_ok(&worker)).unwrap();
        let runs = Vec::from_iter(runs.lines());
        let (failing, later) = runs.split_at(runs.len() - 4);
        let others = failing.iter().filter(|offset| **offset != "0");
        assert!(others.eq(&["2", "4", "6"]), "{runs:?}");
        assert_eq!((failing[0], later), ("0", &["0", "1", "3", "5"][..]));
        std::fs::remove_file(cluster.dir().join("ended")).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_and_a_promotion_keep_the_mode_and_the_order() {
    let (_pair, vault) = (Cluster::lock_pair(), tempfile::TempDir::new().unwrap());
    let main = start_one_node(None).await;
    let member = ordered_queue(&main, "--backoff 1h --lock-time 1h", b"abcabcabc").await;
    assert_eq!(member.receive(3).await, [(0, 1), (1, 1), (2, 1)]);
    member.acknowledge(Release, &[1]).await;
    member.acknowledge(Accept, &[2]).await;
    let vault = vault.path().display();
    ok(&main, &format!("backup {vault}"));
    member.leave().await;

    check_copies(main, vault, "next due", assert_resumes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_a_restore_and_a_promotion_keep_the_kept_messages_and_their_keys() {
    let (_pair, vault) = (Cluster::lock_pair(), tempfile::TempDir::new().unwrap());
    let mut main = start_one_node(None).await;
    let member = ordered_queue(&main, "--max-deliveries 2 --backoff=", b"aab").await;
    assert_eq!(member.receive(2).await, [(0, 1), (2, 1)]);
    member.acknowledge(Accept, &[2]).await;
    member.acknowledge(Release, &[0]).await;
    assert_eq!(member.receive(1).await, [(0, 2)]);
    member.acknowledge(Release, &[0]).await;
    member.leave().await;
    main.kill(1);
    main.start_node(1);
    main.wait_ready().await;
    let vault = vault.path().display();
    ok(&main, &format!("backup {vault}"));

    check_copies(main, vault, "are kept", assert_keeps).await;
}

/// Offset 0 is kept, 1 has its key, and 2 is finished.
async fn assert_keeps(cluster: &Cluster) {
    let member = Member::new(cluster, NAME, "next");
    assert_eq!(member.poll(10).await, []);
    ok(cluster, &format!("group retry {NAME}"));
    for offset in [0, 1] {
        assert_eq!(member.receive(1).await, [(offset, 1)]);
        assert_eq!(member.poll(10).await, []);
        member.acknowledge(Accept, &[offset]).await;
    }
}

/// Of three keys in turn, offset 0 was held, 1 waits and 2 is finished.
async fn assert_resumes(cluster: &Cluster) {
    let member = Member::new(cluster, NAME, "next");
    let described = member.client.queues().describe(NAME).await.unwrap();
    let order = described.settings.unwrap().order();
    assert_eq!(order, imprint_client::v1::QueueOrder::Key);
    assert!(described.partitions[0].ordered);
    let expect = async |deliveries: &[(u64, u32)]| {
        assert_eq!(member.receive(deliveries.len()).await, deliveries);
        assert_eq!(member.poll(10).await, []);
    };
    expect(&[(0, 2), (5, 1)]).await;
    member.acknowledge(Accept, &[0, 5]).await;
    expect(&[(3, 1), (8, 1)]).await;
    ok(cluster, &format!("group retry {NAME}"));
    expect(&[(1, 2)]).await;
    member.acknowledge(Accept, &[1]).await;
    expect(&[(4, 1)]).await;
}

/// Checks a promoted mirror of `main`, once its queue's description has `shown`, and then both kinds of restore from `vault`.
async fn check_copies(
    main: Cluster,
    vault: impl std::fmt::Display,
    shown: &str,
    check: impl AsyncFn(&Cluster),
) {
    let (standby, servers) = (start_one_node(None).await, main.servers().join(","));
    let link = "--topics * --follow queues --all-resources";
    ok(
        &standby,
        &format!("mirror create main --imprint {servers} {link}"),
    );
    wait_says(&standby, &format!("group describe {NAME}"), shown).await;
    ok(&standby, "mirror promote --link main");
    drop(main);
    check(&standby).await;
    drop(standby);
    for part in [String::new(), format!("--topic {NAME} --offsets")] {
        let restored = start_one_node(None).await;
        ok(&restored, &format!("restore {vault} {part}"));
        check(&restored).await;
    }
}
