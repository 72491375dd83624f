//! A main cluster that denies the link's user something, or fences its writers.

use imprint_client::TopicPartition;

use super::*;
use crate::mirror::mirrors;
use crate::released::{VERSION_6, binary_in};

/// A standby that follows all of `main`, as its user `link`.
async fn standby_of(main: &Cluster, topics: &[&str]) -> Cluster {
    let directory = main.dir().display().to_string();
    let standby = one_node(&[QUICK, REQUIRED, ("IMPRINT_MIRROR_SOURCES_DIR", &directory)]).await;
    follow(main, standby, topics).await
}

async fn follow(main: &Cluster, standby: Cluster, topics: &[&str]) -> Cluster {
    ok(main, &format!("topic create {}", topics.join(" ")));
    all_ok(
        main,
        &[
            "user create link --no-password",
            "acl grant link backup --cluster",
        ],
    );
    let (server, token) = (&main.servers()[0], ok(main, "user token create link"));
    let source = format!(
        "imprint = '{server}'\nca = 'tls/ca.crt'\ntoken = '{}'",
        token.trim()
    );
    file(main, "main.toml", &source);
    ok(
        &standby,
        "mirror create main --source main --topics * --follow schemas,users,queues --all-resources",
    );
    wait_state(&standby, topics, "mirroring").await;
    standby
}

/// Creates a user who may read all topics, and returns the flag that logs in.
fn reader(main: &Cluster, user: &str) -> String {
    ok(main, &format!("user create {user} --no-password"));
    ok(main, &format!("acl grant {user} read --topic *"));
    login(main, user)
}

async fn position(cluster: &Cluster, group: &str, topic: &str) -> Option<u64> {
    let (groups, partition) = (cluster.client().groups(), [TopicPartition::new(topic, 0)]);
    let committed = groups.committed(group, &partition).await.ok()?;
    Some(committed.first()?.next_offset)
}

async fn wait_position(cluster: &Cluster, group: &str, topic: &str, offset: u64) {
    eventually!(
        format!("group {group} is at offset {offset} of {topic}"),
        position(cluster, group, topic).await == Some(offset)
    )
    .await;
}

/// Outlasts the two surveys after which a missing topic counts as deleted.
async fn wait_rounds(standby: &Cluster) {
    for _ in 0..3 {
        wait_round(standby).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denied_topic_holds_up_only_itself_and_the_group_offsets() {
    let _pair = Cluster::lock_pair();
    let main = one_node(&[REQUIRED]).await;
    let standby = standby_of(&main, &["orders", "secret"]).await;
    let [app, gone] = ["app", "gone"].map(|user| reader(&main, user));
    ok(&main, "group seek billing orders --to start --yes");
    wait_position(&standby, "billing", "orders", 0).await;
    wait_round(&standby).await;
    ok(&standby, &format!("consume secret -e {gone}"));

    all_ok(
        &main,
        &["acl deny * read --topic secret", "user delete gone --yes"],
    );
    produce_with_new_schema(&main, "secret", "salary");
    produce_with_new_schema(&main, "orders", "price");
    ok(&main, "consume orders -g billing -n 1");
    wait_rounds(&standby).await;
    says(&standby, &format!("consume secret -e {app}"), 1, "denies");
    says(
        &standby,
        &format!("consume orders -e {gone}"),
        1,
        "UNAUTHENTICATED",
    );
    says(
        &standby,
        &format!("consume orders --decode -n 1 {app}"),
        0,
        "price",
    );
    assert_eq!(ok(&standby, "consume secret -e"), "");
    assert!(!ok(&standby, "schema list").contains("secret"));
    assert_eq!(
        position(&standby, "billing", "orders").await,
        Some(0),
        "its output may be in secret"
    );
    wait_says(&standby, "cluster health", "secret").await;
    for text in [
        "Read on topic \"secret\"",
        "1 subject(s)",
        "secret/0 is 1 record(s)",
    ] {
        let dry_run = "mirror failover --link main --dry-run --ignore offsets-wait,hidden-topics";
        says(&standby, dry_run, 0, text);
    }
    let backup = format!(
        "backup {} {}",
        main.dir().join("backup").display(),
        login(&main, "link")
    );
    says(&main, &backup, 1, "PERMISSION_DENIED");
    ok(&main, "acl deny link all --topic secret");
    wait_rounds(&standby).await;
    assert_eq!(mirrors(&standby)["secret"]["lag_records"], 1);

    ok(&main, "acl unbind --permission deny");
    says(&standby, "consume secret --decode -n 1", 0, "salary");
    wait_position(&standby, "billing", "orders", 1).await;
    ok(&standby, "mirror promote --link main");

    ok(&main, "topic create hr");
    wait_says(&standby, "mirror status", "denials may be missing here").await;
    assert!(!mirrors(&standby).contains_key("hr"));
    ok(&standby, "mirror add main hr");
    wait_state(&standby, &["hr"], "mirroring").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denied_group_stays_named_by_a_leader_that_never_saw_the_source() {
    let _pair = Cluster::lock_pair();
    let mut main = one_node(&[REQUIRED]).await;
    let directory = main.dir().display().to_string();
    let settings = [QUICK, REQUIRED, ("IMPRINT_MIRROR_SOURCES_DIR", &directory)];
    let mut standby = follow(&main, Cluster::start_tls(&settings).await, &["orders"]).await;
    ok(&main, "group seek private orders --to start --yes");
    wait_position(&standby, "private", "orders", 0).await;
    ok(&main, "acl deny link all --group private");
    let (dry_run, finding) = (
        "mirror failover --link main --dry-run",
        "group \"private\" has older offsets",
    );
    wait_says(&standby, dry_run, finding).await;

    main.kill_all();
    // That takes three of the intervals at which the other nodes copy the findings.
    wait_says(&standby, dry_run, "the source was last seen").await;
    let status = standby.client().admin().status().await.unwrap();
    standby.kill(status.controller_leader);
    wait_says(&standby, dry_run, finding).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_source_hides_is_not_taken_for_deleted() {
    let _pair = Cluster::lock_pair();
    let main = one_node(&[REQUIRED]).await;
    let standby = standby_of(&main, &["orders", "secret"]).await;
    produce(&main, "orders", "a");
    all_ok(
        &main,
        &[
            "group seek billing orders --to start --yes",
            "group seek billing secret --to start --yes",
            "group seek private orders --to start --yes",
            "group configure private-jobs --max-in-flight 777",
        ],
    );
    wait_position(&standby, "private", "orders", 0).await;
    wait_round(&standby).await;

    all_ok(
        &main,
        &[
            "acl deny link all --group private* --topic unlisted",
            "topic create unlisted",
            "consume orders -g private -n 1",
            "consume orders -g billing -n 1",
        ],
    );
    wait_position(&standby, "billing", "orders", 1).await;
    wait_says(
        &standby,
        "cluster health",
        "group \"private\" are not copied",
    )
    .await;
    ok(&main, "acl deny link all --topic secret");
    ok(&main, "group seek billing orders --to start --yes");
    produce(&main, "orders", "b");
    wait_rounds(&standby).await;
    assert_eq!(ok(&standby, "consume orders -n 2"), "a\nb\n");
    assert_eq!(mirrors(&standby)["secret"]["state"], "mirroring");
    for (group, topic, offset) in [
        ("private", "orders", 0),
        ("billing", "secret", 0),
        ("billing", "orders", 1),
    ] {
        assert_eq!(
            position(&standby, group, topic).await,
            Some(offset),
            "{group} in {topic}"
        );
    }
    says(&standby, "group configure private-jobs", 0, "777");
    let status = says(&standby, "mirror status", 0, "Describe on topic \"secret\"");
    assert!(
        status.contains("hides topics") && !status.contains("unlisted"),
        "{status}"
    );

    says(
        &standby,
        "mirror failover --link main --dry-run",
        1,
        "group \"private\" has older offsets",
    );
    ok(&main, "group seek late orders --to start --yes");
    says(
        &standby,
        "mirror move-group late",
        1,
        "--ignore hidden-offsets for a group that has no copied position",
    );
    ok(&standby, "mirror move-group late --ignore hidden-offsets");

    ok(
        &main,
        &register(&main, "orders", "price").replace("orders-value", "Shared"),
    );
    ok(&main, "schema configure Shared --compatibility full");
    wait_says(&standby, "schema configure Shared", "FULL").await;
    ok(&main, "acl deny link read --topic Shared");
    wait_says(
        &standby,
        "mirror status",
        "1 subject(s) that any topic may use",
    )
    .await;
    produce_with_new_schema(&main, "orders", "count");
    says(
        &standby,
        "consume orders --decode --from 2 -n 1",
        0,
        "count",
    );

    says(&standby, "schema configure Shared", 0, "FULL");
    assert!(!ok(&standby, "mirror status").contains("revocations"));

    ok(&main, "acl unbind --resource topic");
    wait_position(&standby, "billing", "orders", 0).await;
    says(&standby, "mirror promote orders", 1, "--abandon-group");
    ok(&standby, "mirror promote orders --abandon-group private");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_lists_a_followed_fence_and_a_topic_that_the_source_has_deleted() {
    let _pair = Cluster::lock_pair();
    let (main, standby) = (one_node(&[]).await, one_node(&[QUICK, REQUIRED]).await);
    all_ok(
        &main,
        &[
            "topic create orders old",
            "user create app --no-password",
            "acl grant app write --topic *",
        ],
    );
    let write = format!(
        "produce orders --file {} {}",
        file(&main, "line", "a"),
        login(&main, "app")
    );
    ok(&standby, &create(&main, "--topics * --follow users"));
    wait_state(&standby, &["orders", "old"], "mirroring").await;
    let dry_run = "mirror failover --link main --dry-run";
    wait_round(&standby).await;
    assert!(!ok(&standby, dry_run).contains("acl "));

    ok(&main, "acl revoke app write --topic *");
    wait_round(&standby).await;
    says(&standby, dry_run, 0, "only auth.admins may write");
    all_ok(
        &main,
        &[
            "acl grant app write --topic *",
            "acl deny * write --topic *",
            "topic delete old --yes",
        ],
    );
    wait_state(&standby, &["old"], "halted").await;
    wait_round(&standby).await;
    for text in ["imprint acl unbind", "imprint topic delete old", "--force"] {
        says(&standby, dry_run, 0, text);
    }
    says(&standby, "mirror failover --link main --yes", 1, "--force");
    ok(&standby, "topic delete old --yes");
    says(
        &standby,
        "mirror failover --link main --yes",
        0,
        "imprint acl unbind --permission deny --operation write --resource topic --principal",
    );
    says(&standby, &write, 1, "denies");
    ok(&standby, "acl unbind --permission deny --operation write");
    ok(&standby, &write);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn the_released_source_refuses_all_and_the_standby_says_what_that_exposes() {
    let _pair = Cluster::lock_pair();
    let mut main = Cluster::prepare_growing(1, 0).await;
    main.use_binary(1, binary_in(VERSION_6));
    main.bypass_links();
    main.use_tls(TlsUse::NodesAndClients);
    main.set(&[REQUIRED]);
    main.start_all().await;
    let standby = standby_of(&main, &["orders", "secret"]).await;
    let app = reader(&main, "app");
    wait_round(&standby).await;
    ok(&main, "acl deny * read --topic secret");
    wait_says(&standby, "cluster health", "0.1.6 or older").await;
    says(
        &standby,
        "mirror failover --link main --dry-run",
        0,
        "revocations",
    );

    assert_eq!(main.stop(1), Some(0));
    main.use_binary(1, imprint_cluster_tests::cluster::binary());
    main.start_all().await;
    wait_round(&standby).await;
    says(&standby, &format!("consume secret -e {app}"), 1, "denies");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_that_would_lock_out_the_owner_applies_to_each_followed_principal() {
    let _pair = Cluster::lock_pair();
    let (main, standby) = (one_node(&[]).await, one_node(&[QUICK, REQUIRED]).await);
    let app = reader(&main, "app");
    all_ok(
        &main,
        &[
            "topic create open secret",
            "acl allow CN=billing read --topic secret",
        ],
    );
    all_ok(
        &standby,
        &[
            "user create ops --no-password",
            "acl grant ops admin --cluster",
        ],
    );
    let ops = login(&standby, "ops");
    ok(
        &standby,
        &create(&main, &format!("--topics * --follow users {ops}")),
    );
    wait_says(&standby, "acl bindings", "CN=billing").await;

    ok(&main, "acl deny * read --topic secret");
    wait_says(&standby, "acl bindings --permission deny", "CN=billing").await;
    says(&standby, &format!("consume secret -e {app}"), 1, "denies");
    ok(&standby, &format!("consume open -e {app}"));
    ok(&standby, &format!("mirror verify {ops}"));
    ok(&main, "acl unbind --permission deny");
    wait_round(&standby).await;
    ok(&standby, &format!("consume secret -e {app}"));
}
