//! An ordered queue shows what it blocks, and arrives in another cluster with its order or not at all.

use std::process::Command;

use imprint_cluster_tests::fixture::ordered::{self, NAME};
use imprint_cluster_tests::fixture::queues::Member;
use imprint_cluster_tests::tamper::files_below;

use super::*;
use crate::released::{VERSION_6, binary_in};

const UNCONFIGURED: &str = "1 partition(s) keep the key order of a backup or a link";

/// Makes a backup, and returns its directory and format.
fn back_up(cluster: &Cluster, name: &str) -> (String, u64) {
    let store = cluster.dir().join(name);
    ok(cluster, &format!("backup {}", store.display()));
    let manifest = std::fs::read(&files_below(&store.join("manifests"))[0]).unwrap();
    let manifest: Value = serde_json::from_slice(&manifest).unwrap();
    (
        store.display().to_string(),
        manifest["format"].as_u64().unwrap(),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn descriptions_and_metrics_name_the_blocking_offset_and_no_key() {
    let cluster = one_node(&[]).await;
    let member = ordered::begin(&cluster).await;
    assert_eq!(member.receive(1).await, [(3, 1)]);
    let describe = &format!("group describe {NAME}");
    let blockers = json!([{ "offset": 0, "blocked": 2, "state": "waiting" }]);
    eventually!("the blocker is reported", {
        assert_eq!(member.poll(1).await, []);
        let queue = json_of(&cluster, describe);
        let state = (
            queue["blocked"].clone(),
            queue["partitions"][0]["blockers"].clone(),
        );
        eventually::check(state, |state| state.0 == 2 && state.1 == blockers)
    })
    .await;
    let queue = json_of(&cluster, describe);
    assert_eq!(queue["settings"]["order"], "key");
    assert_eq!(queue["settings"]["max_in_flight"], 10_000);
    assert_eq!(queue["partitions"][0]["ordered"], true);
    let cause = "2 message(s) of ordered/0 are blocked behind offset 0, which waits for a retry";
    assert_eq!(queue["problems"], json!([cause]));
    let text = ok(&cluster, describe);
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    for expected in ["blocked 2", "order key", "WHICH IS ordered 0 2 0 waiting"] {
        assert!(words.contains(expected), "{text}");
    }
    assert!(!text.contains("ada:") && !words.contains(" ada "), "{text}");
    let metrics = cluster.metrics(1);
    for (name, value) in [
        ("blocked_messages", 2),
        ("blocking_offset", 0),
        ("due_messages", 1),
    ] {
        let line = format!(
            r#"imprint_queue_{name}{{group="{NAME}",topic="{NAME}",partition="0"}} {value}"#
        );
        let mut lines = metrics.lines();
        assert!(
            lines.any(|own| own.trim_end_matches(".0") == line),
            "{line}"
        );
    }

    let unknown = imprint_client::v1::QueueSettings {
        order: 3,
        ..Default::default()
    };
    let refused = member.client.queues().configure(NAME, unknown).await;
    assert!(
        refused
            .unwrap_err()
            .to_string()
            .contains("neither NONE nor KEY")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_order_comes_with_a_position_even_without_the_setting() {
    let _pair = Cluster::lock_pair();
    let mut main = one_node(&[]).await;
    ordered::write(&main).await;
    let (store, _) = back_up(&main, "store");
    let standby = one_node(&[QUICK]).await;
    ok(
        &standby,
        &create(&main, &format!("--topics {NAME} --follow none")),
    );
    wait_state(&standby, &[NAME], "mirroring").await;
    ordered::check(&standby).await;
    for command in ["describe", "configure"] {
        says(
            &standby,
            &format!("group {command} {NAME}"),
            0,
            UNCONFIGURED,
        );
    }

    // After a drill, a source that is gone leaves only the start offset that the link has noted.
    ok(&standby, &format!("consume {NAME} --queue {NAME} -n 1"));
    ok(&main, &format!("group reset {NAME} {NAME} --to 1 --yes"));
    wait_says(&standby, "mirror status", "would repeat 1 offset(s)").await;
    main.kill_all();
    ok(&standby, &format!("mirror follow-group {NAME} --yes"));
    let failover = format!("mirror failover {NAME} --yes --ignore queue-settings");
    ok(&standby, &failover);
    let member = Member::new(&standby, NAME, "next");
    assert_eq!(member.receive(2).await, [(1, 1), (2, 1)]);
    assert_eq!(member.poll(5).await, []);
    member.leave().await;
    assert_eq!(back_up(&standby, "unconfigured").1, 5);

    ok(&standby, &format!("topic delete {NAME} --yes"));
    ok(
        &standby,
        &format!("restore {store} --topic {NAME} --offsets"),
    );
    assert!(!ok(&standby, &format!("group describe {NAME}")).contains(UNCONFIGURED));
    ordered::finish(&standby).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn the_released_binary_refuses_only_the_ordered_queue() {
    let (_pair, released) = (Cluster::lock_pair(), binary_in(VERSION_6));
    let mut old = Cluster::prepare_growing(1, 0).await;
    old.use_binary(1, released.clone());
    old.set(&[QUICK]);
    old.start_all().await;
    let main = refuses_only_the_ordered_queue(&old).await;
    let verify = |store: &str| {
        let mut command = Command::new(&released);
        command.arg("restore").arg(main.dir().join(store));
        let output = command
            .args(["--verify", "--server", &old.servers()[0]])
            .output()
            .unwrap();
        (
            output.status.success(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    assert!(verify("unordered").0);
    for store in ["configured", "begun"] {
        let (is_read, said) = verify(store);
        assert!(!is_read && said.contains("has format 5"), "{said}");
    }
}

/// Tries each way into `old`, and returns the source of its link.
async fn refuses_only_the_ordered_queue(old: &Cluster) -> Cluster {
    says(
        old,
        "group configure new --order key",
        1,
        "FEATURE_INACTIVE",
    );
    says(old, "topic erase jobs -k k -y", 1, "an older release");
    // From logical version 9, every topic has a partitioner, which `old` would refuse first.
    let main = one_node(&[("IMPRINT_CLUSTER_MAX_VERSION", "8")]).await;
    all_ok(
        &main,
        &[
            "topic create jobs",
            "group configure plain --order none",
            "group reset plain jobs --to start --yes",
        ],
    );
    says(&main, "topic erase jobs -k k -y", 1, "FEATURE_INACTIVE");
    assert_eq!(back_up(&main, "unordered").1, 2);
    ok(&main, "group configure unused --order key");
    let (store, format) = back_up(&main, "configured");
    assert_eq!(format, 5);
    says(old, &format!("restore {store}"), 1, r#""unused""#);
    ok(&main, "group configure unused --replace");

    ordered::write(&main).await;
    ok(&main, &format!("group reset plain {NAME} --to 3 --yes"));
    let (store, format) = back_up(&main, "begun");
    assert_eq!(format, 5);
    let one_topic = format!("restore {store} --topic {NAME} --as copy --ignore queue-settings");
    says(old, &format!("restore {store}"), 1, r#""ordered""#);
    says(
        old,
        &format!("{one_topic} --offsets"),
        1,
        r#"key order of queue "ordered""#,
    );
    assert_eq!(json_of(old, "topic list"), json!([]));
    ok(old, &format!("{one_topic} --group plain"));
    all_ok(
        old,
        &["topic delete copy --yes", "group delete plain --yes"],
    );

    ok(
        old,
        &create(
            &main,
            &format!("--topics {NAME} --follow queues --all-resources"),
        ),
    );
    wait_says(
        old,
        "mirror status",
        r#"the offsets of group "ordered" are not copied"#,
    )
    .await;
    Member::new(old, "plain", "reader")
        .wait_for("the other queue is copied", |state| {
            state.start_offset == Some(3)
        })
        .await;
    for step in ["promote --link main", &format!("move-group {NAME}")] {
        let output = old.imprint(&Vec::from_iter(
            ["mirror"].into_iter().chain(step.split(' ')),
        ));
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("queue"), "{said}");
    }
    let partitions = &json_of(old, &format!("group describe {NAME}"))["partitions"];
    assert_eq!(partitions, &json!([]));
    main
}
