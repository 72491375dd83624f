//! Group offsets that wait for a topic in trouble, or that a drill has taken over.

use imprint_client::{NewMessage, TransactionOptions};

use super::*;

const CHECK_OFTEN: (&str, &str) = ("IMPRINT_STORAGE_RETENTION_CHECK", "100ms");
const TEN: &str = "0\n1\n2\n3\n4\n5\n6\n7\n8\n9\n";
const INPUTS: [&str; 5] = ["unread", "resting", "read", "jobs", "drilled"];

/// The offset of a group or queue in its one partition.
async fn position(cluster: &Cluster, group: &str) -> Option<u64> {
    let backups = cluster.client().backups();
    let mut all = backups.export_offsets().await.ok()?;
    all.extend(backups.export_queues().await.ok()?);
    let group = all.iter().find(|one| one.name == group)?;
    Some(group.topics.first()?.offsets.first()?.next_offset)
}

async fn wait_positions(cluster: &Cluster, groups: &[&str], offset: u64) {
    for group in groups {
        eventually!(
            format!("{group} is at offset {offset}"),
            position(cluster, group).await == Some(offset)
        )
        .await;
    }
}

async fn wait_starts(standby: &Cluster, expected: [u64; 5]) {
    let starts = async || {
        let mut starts = Vec::new();
        for topic in INPUTS {
            let offsets = standby.client().offsets(topic, &[], None).await;
            starts.extend(offsets.iter().flatten().map(|one| one.start_offset));
        }
        starts
    };
    eventually!(
        format!("{INPUTS:?} start at {expected:?}"),
        starts().await,
        |starts| *starts == expected
    )
    .await;
}

/// A standby that would delete all of its inputs at once. The groups are at offset 2, and `main` has the topic `out`.
async fn standby_with_inputs(main: &Cluster) -> Cluster {
    let standby = one_node(&[QUICK, CHECK_OFTEN]).await;
    ok(main, &format!("topic create {}", INPUTS.join(" ")));
    for topic in INPUTS {
        produce(main, topic, TEN);
    }
    all_ok(
        main,
        &[
            "group seek idle resting --to 2 --yes",
            "group seek app read --to 2 --yes",
            "group seek drill drilled --to 2 --yes",
            "group reset workers jobs --to 2 --yes",
        ],
    );
    ok(&standby, &create(main, "--topics *"));
    wait_state(&standby, &[&INPUTS[..], &["out"]].concat(), "mirroring").await;
    for topic in INPUTS {
        ok(
            &standby,
            &format!("topic alter {topic} --set retention_ms=1ms --yes"),
        );
    }
    standby
}

/// `drilled_from` is the lowest position of a group that has a drill meanwhile: 3, or 2 in a checkpoint that waits.
async fn check_while_out_is_in_trouble(main: &Cluster, standby: &Cluster, drilled_from: u64) {
    let waits = r#"group offsets wait for topic "out""#;
    wait_says(standby, "mirror status", waits).await;
    let stops = "[failover refuses without --ignore offsets-wait]";
    says(standby, "mirror failover read --dry-run", 1, stops);
    ok(standby, "consume drilled -g drill -n 1");
    all_ok(
        main,
        &[
            "group seek app read --to 8 --yes",
            "group seek drill drilled --to 8 --yes",
            "group reset workers jobs --to 8 --yes",
        ],
    );
    for topic in INPUTS {
        ok(main, &format!("topic trim {topic} --before 6 --yes"));
    }
    wait_starts(standby, [6, 6, 2, 2, drilled_from]).await;

    all_ok(
        main,
        &["topic create new", "group seek early new --to start --yes"],
    );
    produce(main, "new", TEN);
    wait_state(standby, &["new"], "mirroring").await;
    assert_eq!(ok(standby, "consume new -g late -e"), TEN);
    for group in ["app", "workers"] {
        assert_eq!(
            position(standby, group).await,
            Some(2),
            "its output may be in out"
        );
    }
    wait_starts(standby, [6, 6, 2, 2, drilled_from]).await;
}

async fn check_after_the_trouble(standby: &Cluster) {
    wait_positions(standby, &["app", "workers"], 8).await;
    wait_starts(standby, [6; 5]).await;
    eventually!("a failover has no doubts", {
        let output = standby.imprint(&["mirror", "failover", "read", "--dry-run"]);
        output.status.success() && !String::from_utf8_lossy(&output.stdout).contains("offsets wait")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_transaction_holds_up_group_offsets_and_only_the_records_that_they_need() {
    let _pair = Cluster::lock_pair();
    let main = one_node(&[]).await;
    ok(&main, "topic create out --set transactions=true");
    let standby = standby_with_inputs(&main).await;
    let options = TransactionOptions::default();
    let client = main.client();
    let mut producer = client
        .transactional_producer("open", options)
        .await
        .unwrap();
    let message = NewMessage {
        payload: b"output",
        ..NewMessage::default()
    };
    producer.send("out", message).await.unwrap();
    check_while_out_is_in_trouble(&main, &standby, 2).await;
    producer.commit().await.unwrap();
    check_after_the_trouble(&standby).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_a_leaderless_partition_holds_up_group_offsets_and_only_the_records_that_they_need() {
    let _pair = Cluster::lock_pair();
    let mut main = Cluster::start().await;
    ok(&main, "topic create out -r 1");
    let standby = standby_with_inputs(&main).await;
    let holder = main.leader_of("out").await;
    main.kill(holder);
    check_while_out_is_in_trouble(&main, &standby, 3).await;
    main.start_node(holder);
    check_after_the_trouble(&standby).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_goes_on_after_its_source_has_trimmed_the_last_record_and_restarted() {
    let _pair = Cluster::lock_pair();
    let (mut main, standby) = (one_node(&[]).await, one_node(&[QUICK]).await);
    ok(&main, "topic create t");
    produce(&main, "t", TEN);
    ok(&standby, &create(&main, "--topics *"));
    wait_state(&standby, &["t"], "mirroring").await;
    ok(&main, "topic trim t --before 10 --yes");
    main.kill_all();
    main.start_all().await;
    produce(&main, "t", "later");
    wait_says(&standby, "consume t -e", "later").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_of_a_drill_are_named_and_followed_again_also_without_the_source() {
    let _pair = Cluster::lock_pair();
    let (mut main, mut standby) = (one_node(&[]).await, one_node(&[QUICK]).await);
    ok(&main, "topic create t");
    produce(&main, "t", TEN);
    let set_all = |main: &Cluster, offset: u64| {
        for group in ["app-behind", "app-ahead", "app-early", "app-last", "erased"] {
            ok(main, &format!("group seek {group} t --to {offset} --yes"));
        }
        ok(
            main,
            &format!("group reset app-queue t --to {offset} --yes"),
        );
    };
    set_all(&main, 2);
    for group in ["app-moved", "app-first", "returned"] {
        ok(&main, &format!("group seek {group} t --to 2 --yes"));
    }
    all_ok(
        &standby,
        &[
            "topic create own",
            "group seek app-first own --to start --yes",
        ],
    );
    ok(&standby, &create(&main, "--topics *"));
    wait_state(&standby, &["t"], "mirroring").await;
    all_ok(
        &standby,
        &[
            "mirror move-group app-moved",
            "mirror move-group returned",
            "consume t -g app-moved -n 1",
            "consume t -g app-own -n 1",
            "consume t -g app-behind -n 1",
            "consume t -g app-ahead -n 7",
            "consume t --queue app-queue -n 1",
            "consume t -g app-early -n 1",
            "mirror follow-group app-early --yes",
            "group delete erased --yes",
        ],
    );
    wait_positions(&standby, &["app-early", "erased"], 2).await;
    set_all(&main, 6);
    ok(&main, "consume t -g returned -n 4");
    wait_says(
        &standby,
        "mirror status",
        r#""returned" is no longer followed"#,
    )
    .await;
    wait_positions(&standby, &["app-early", "app-last"], 6).await;

    main.kill_all();
    standby.kill_all();
    standby.start_all().await;
    ok(&standby, "consume t -g app-last -n 1");
    let named = |line: &str| {
        let output = ok(&standby, line);
        let lines = output.lines().filter_map(|line| {
            let (subject, rest) = line.split_once(" is no longer followed")?;
            let outcome = rest.split_once("at the source ")?.1.split_once(" after")?.0;
            Some(format!(
                "{}: {outcome}",
                subject.trim_start_matches("warning: ")
            ))
        });
        Vec::from_iter(lines)
    };
    let expected = [
        r#"group "app-ahead": would skip 3 offset(s)"#,
        r#"group "app-behind": would repeat 3 offset(s)"#,
        r#"group "app-last": would skip 1 offset(s)"#,
        r#"queue "app-queue": would repeat 3 offset(s)"#,
        r#"group "returned": would repeat 4 offset(s)"#,
        r#"group "app-first": may repeat or skip records"#,
    ];
    assert_eq!(named("mirror status"), expected);
    let refusal = "a failover cannot put it back (it was moved here)";
    says(&standby, "mirror failover t --yes", 1, refusal);

    says(&standby, "mirror follow-group app-own --yes", 1, "no group");
    says(
        &standby,
        "mirror follow-group app-first --yes",
        1,
        "\"own\"",
    );
    let listed = ok(&standby, "mirror follow-group app-* --dry-run");
    assert_eq!(
        sorted(&listed.replace("would follow ", "")),
        "app-ahead app-behind app-last app-queue"
    );
    ok(&standby, "mirror follow-group app-* returned --yes");
    ok(&standby, "mirror follow-group app-moved --yes");
    says(&standby, "mirror failover t --yes", 1, "source-unseen");
    let failover = "mirror failover t --yes --ignore source-unseen";
    assert_eq!(named(failover), expected[5..]);
    for (reader, next) in [
        ("-g app-ahead", "6"),
        ("-g app-behind", "6"),
        ("--queue app-queue", "6"),
        ("-g app-last", "6"),
        ("-g returned", "6"),
        ("-g app-moved", "2"),
        ("-g app-own", "1"),
    ] {
        let line = format!("consume t {reader} -n 1");
        assert_eq!(ok(&standby, &line).trim(), next, "{reader}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn following_a_group_again_needs_its_rights_and_no_members() {
    let _pair = Cluster::lock_pair();
    let (main, standby) = (one_node(&[]).await, one_node(&[QUICK, REQUIRED]).await);
    ok(&main, "topic create t");
    produce(&main, "t", TEN);
    all_ok(
        &main,
        &[
            "group seek denied t --to 2 --yes",
            "group seek hidden t --to 2 --yes",
            "group reset queue t --to 2 --yes",
        ],
    );
    ok(&standby, &create(&main, "--topics *"));
    wait_state(&standby, &["t"], "mirroring").await;
    all_ok(
        &standby,
        &[
            "consume t -g denied -n 1",
            "consume t -g hidden -n 1",
            "consume t --queue queue -n 1",
            "user create operator --no-password",
            "acl grant operator admin --cluster",
            "acl deny operator read --group denied",
            "acl deny operator all --group hidden",
        ],
    );
    let operator = login(&standby, "operator");
    let follow = |groups: &str| format!("mirror follow-group {groups} --yes {operator}");
    says(&standby, &follow("*"), 1, "PERMISSION_DENIED");
    says(&standby, &follow("denied"), 1, "PERMISSION_DENIED");
    assert!(!ok(&standby, &format!("mirror status {operator}")).contains("hidden"));
    assert_eq!(position(&standby, "queue").await, Some(3));

    let client = standby.client();
    let consumer = client
        .group_consumer("denied", &["t"], Default::default())
        .await;
    let worker = client.worker("queue", &["t"], Default::default()).await;
    for group in ["denied", "queue"] {
        let line = format!("mirror follow-group {group} --yes");
        says(&standby, &line, 1, "GROUP_HAS_MEMBERS");
    }
    consumer.unwrap().close().await.unwrap();
    worker.unwrap().close().await.unwrap();
    ok(&standby, "mirror follow-group * --yes");
    for group in ["denied", "hidden", "queue"] {
        assert_eq!(position(&standby, group).await, Some(2), "{group}");
    }
}
