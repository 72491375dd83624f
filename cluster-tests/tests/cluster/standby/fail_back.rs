//! The way back to the old main site, by the commands of the manual.

use std::process::{Command, Stdio};
use std::time::Duration;

use imprint_cluster_tests::cluster::binary;
use imprint_cluster_tests::tamper::copy_dir;

use super::*;

const PAUSED: (&str, &str) = ("IMPRINT_STORAGE_PAUSE_CLEANUP", "true");
const EAGER: (&str, &str) = ("IMPRINT_STORAGE_RETENTION_CHECK", "100ms");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_back_as_the_page_says_loses_and_doubles_nothing() {
    let _pair = Cluster::lock_pair();
    let (mut main, mut standby) = (one_node(&[PAUSED, EAGER]).await, one_node(&[QUICK]).await);
    all_ok(
        &main,
        &[
            "topic create shop.orders -p 2",
            "topic create typed idle brief again",
            "topic create table grown --set cleanup_policy=compact",
            "user create leaver --no-password",
            "group configure workers --from start",
        ],
    );
    let write = |cluster: &Cluster, partition: u32, lines| {
        produce(
            cluster,
            &format!("shop.orders -p {partition} -k key -H h=v"),
            lines,
        );
    };
    let readers = ["-g billing", "--queue workers"];
    let read = |cluster: &Cluster| {
        readers.map(|who| sorted(&ok(cluster, &format!("consume shop.orders -e {who}"))))
    };
    write(&main, 0, "a\nb");
    write(&main, 1, "c");
    produce_with_new_schema(&main, "typed", "early");
    produce(&main, "again", "first");
    assert_eq!(read(&main), ["a b c"; 2]);
    step(&main, &standby, "standby");
    wait_state(&standby, &["shop.orders", "typed", "idle"], "mirroring").await;
    wait_round(&standby).await;

    standby.kill_all();
    all_ok(
        &main,
        &[
            "topic add-partitions shop.orders --total 3",
            "topic create late both",
            "topic alter brief --set retention_ms=1ms --yes",
            "topic delete again --yes",
            "topic create again",
        ],
    );
    write(&main, 0, "d\ne");
    write(&main, 2, "f");
    produce(&main, "late", "only");
    produce(&main, "both", "old");
    produce(&main, "brief", "expired");
    produce(&main, "again", "second\nthird");
    produce(&main, "table -k kept", "1\n2");
    produce(&main, "table -k changed", "stale");
    ok(&main, "topic add-partitions grown --total 2 --move-keys");
    produce(&main, "grown -k changed -p 1", "stale");
    produce_with_new_schema(&main, "typed", "lagging");
    let records = |cluster: &Cluster| ok(cluster, r"consume shop.orders -e -f %s/%p/%k/%h/%P\n");
    let old = records(&main);
    main.kill_all();
    standby.start_all().await;
    let offsets = "shop.orders: promoted at partition:offset 0:2 1:1";
    let unseen = "--ignore source-unseen";
    says(&standby, "mirror failover --link main --yes", 1, unseen);
    assert!(step_with(&main, &standby, "failover", unseen).contains(offsets));
    says(&standby, "mirror status", 0, offsets);
    write(&standby, 0, "g");
    produce_with_new_schema(&standby, "idle", "meanwhile");
    produce_with_new_schema(&standby, "typed", "rival");
    produce(&standby, "table -k changed", "fresh");
    produce(&standby, "grown -k changed", "fresh");
    all_ok(
        &standby,
        &[
            "user delete leaver --yes",
            "user create joiner --no-password",
            "topic create both",
        ],
    );
    produce(&standby, "both", "new");
    assert_eq!(read(&standby), ["g"; 2]);

    main.start_all().await;
    says(&main, "cluster status", 0, "has storage.pause_cleanup");
    // Only the pause keeps both values of one key.
    ok(&main, "topic compact table");
    wait_state(&standby, &["late"], "mirroring").await;
    let lacking = r#"3 offset(s) of topic "shop.orders""#;
    wait_says(&standby, "mirror status", lacking).await;
    let saved = step(&main, &standby, "failback-save");
    assert!(saved.contains("shop.orders: saved 3 record(s)"), "{saved}");
    assert!(
        saved.contains("promoted late") && !saved.contains("not followed"),
        "{saved}"
    );
    let copy = format!(
        "mirror fail-back copy {}/old-main --imprint {}",
        standby.dir().display(),
        standby.servers().join(",")
    );
    says(&main, &copy, 1, "append` has not finished");
    let append = format!(
        "mirror fail-back append {}/old-main",
        standby.dir().display()
    );
    let grow = "topic add-partitions grown --total 2 --move-keys";
    says(&standby, &append, 1, grow);
    ok(&standby, grow);
    for name in ["failback-append", "failback-save", "failback-append"] {
        step(&main, &standby, name);
    }
    says(&main, &copy, 1, "still has its data");
    says(&standby, &copy, 1, "this is the standby");
    main.kill_all();
    main.set(&[QUICK]);
    replace_with_empty(&mut main).await;
    step(&main, &standby, "failback-copy");
    write(&standby, 1, "h");
    step(&main, &standby, "failback-switch");
    standby.kill_all();

    write(&main, 1, "i");
    assert_eq!(read(&main), ["d e f h i"; 2]);
    let now = records(&main);
    assert!(
        now.lines().count() == 9 && old.lines().all(|line| now.contains(line)),
        "{old}\n{now}"
    );
    produce_with_new_schema(&main, "typed", "back");
    assert_eq!(
        sorted(&ok(&main, "consume typed idle late -e --decode")),
        r#"only {"back":1} {"early":1} {"lagging":1} {"meanwhile":1} {"rival":1}"#
    );
    for (topic, expected) in [
        ("brief", "expired\n"),
        ("table", "fresh\n1\n2\n"),
        ("grown", "fresh\n"),
        ("both", "new\n"),
        ("both-old", "old\n"),
        ("again", "first\n"),
        ("again-old", "second\nthird\n"),
    ] {
        assert_eq!(ok(&main, &format!("consume {topic} -e")), expected);
    }
    says(&main, "mirror status", 0, "there is no link");
    says(&main, &copy, 1, "the switch is over");
    assert!(!says(&main, "user list", 0, "joiner").contains("leaver"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_back_between_sites_with_logins_outlasts_kills_and_names_what_is_gone() {
    let _pair = Cluster::lock_pair();
    let shared = tempfile::tempdir().unwrap();
    let dir = shared.path().display().to_string();
    let settings = [
        QUICK,
        REQUIRED,
        PAUSED,
        ("IMPRINT_MIRROR_SOURCES_DIR", &dir),
    ];
    let (mut main, mut standby) = (one_node(&settings).await, one_node(&settings).await);
    let command = |line: &str| {
        let mut command = Command::new(binary());
        command.args(line.split_whitespace()).current_dir(&dir);
        command.env("XDG_CONFIG_HOME", &dir).stdin(Stdio::null());
        command
    };
    let answers = |line: &str, status: i32, text: &str| {
        let output = command(line).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.code() == Some(status) && said.contains(text),
            "{line}: {said}"
        );
    };
    for (name, cluster) in [("main", &main), ("standby", &standby)] {
        let (server, tls) = (
            &cluster.servers()[0],
            cluster.tls_dir().display().to_string(),
        );
        let source = format!(
            "imprint = '{server}'\nca = '{tls}/ca.crt'\ncert = '{tls}/admin.crt'\nkey = '{tls}/admin.key'"
        );
        std::fs::write(format!("{dir}/{name}.toml"), source).unwrap();
        let login =
            format!("--tls-ca {tls}/ca.crt --tls-cert {tls}/admin.crt --tls-key {tls}/admin.key");
        answers(
            &format!("context set {name} --server {server} {login}"),
            0,
            "saved",
        );
    }
    all_ok(
        &main,
        &[
            "topic create t-wide -p 6",
            "topic create t-cut t-gone apart",
            "topic create t-output --set cleanup_policy=compact --set delete_retention_ms=1s",
        ],
    );
    ok(&standby, "mirror create main --source main --topics t-*");
    wait_state(
        &standby,
        &["t-wide", "t-cut", "t-output", "t-gone"],
        "mirroring",
    )
    .await;
    ok(&main, "topic delete t-gone --yes");
    wait_state(&standby, &["t-gone"], "halted").await;
    let save = "mirror fail-back save old --old-context main --context standby";
    answers(save, 1, "there was no failover");
    ok(
        &standby,
        "mirror failover t-wide t-cut t-output --force --yes",
    );

    for partition in 0..6 {
        produce(
            &main,
            &format!("t-wide -p {partition}"),
            &format!("{partition}a\n{partition}b"),
        );
    }
    produce(&main, "t-cut", "gone\nleft");
    produce(&main, "t-output -k key", "repeated");
    let tombstones_expire = tokio::time::sleep(Duration::from_millis(1100));
    produce(&main, "apart", "read\nunread");
    all_ok(
        &main,
        &[
            "consume apart -g billing -n 1",
            "acl deny intern read --topic apart --topic t-cut",
            "topic alter apart --set retention_ms=1ms --yes",
            "topic trim t-cut --before 1 --yes",
        ],
    );
    let append = "mirror fail-back append old --abandon-topic *-output --context standby";
    answers(save, 5, "t-cut: the old cluster has deleted 1 offset(s)");
    answers(append, 1, "save` has not finished");
    let save = format!("{save} --accept-missing");
    answers(&save, 1, "`imprint mirror failover t-gone --force`");
    ok(&standby, "mirror failover t-gone --force --yes");
    answers(&save, 0, "apart: saved whole");
    answers(
        "mirror fail-back append old --context main",
        1,
        "is for the standby",
    );
    answers(
        &format!("{append} --abandon-topic t-*"),
        1,
        "acl deny intern read --topic apart",
    );
    tombstones_expire.await;
    answers(
        "mirror fail-back append old --abandon-topic t-wide --context standby",
        1,
        "--accept-stale-keys appends it anyway",
    );
    let exposes = "read --topic t-cut` first, or pass --accept-exposed";
    answers(&format!("{append} --abandon-topic t-wide"), 1, exposes);
    assert_eq!(ok(&standby, "consume t-cut -e"), "");
    ok(&standby, "acl deny intern read --topic apart --topic t-cut");
    // Each run is killed later than the one before it.
    for step in 1.. {
        let mut run = command(append)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        tokio::time::sleep(Duration::from_millis(20 + 3 * step * step)).await;
        run.kill().unwrap();
        if run.wait().unwrap().code().is_some() {
            break;
        }
    }
    answers(append, 0, "t-output: left out");
    let settings = &json_of(&standby, "topic describe apart")["settings"];
    assert!(settings.get("retention_ms").is_none(), "{settings}");

    // A producer was forgotten at the old site.
    produce(&main, "t-wide -p 0", "0c");
    produce(&main, "apart", "later");
    answers(&save, 0, "t-wide: saved 13 record(s)");
    answers(append, 0, "t-wide: appended 1 record(s)");
    main.kill_all();
    replace_with_empty(&mut main).await;
    answers(
        "mirror fail-back copy old --source standby --context main",
        0,
        "are equal",
    );
    ok(&main, "mirror promote --link back --delete-link");
    standby.kill_all();
    for (topic, expected) in [
        ("t-wide", "0a 0b 0c 1a 1b 2a 2b 3a 3b 4a 4b 5a 5b"),
        ("t-cut", "left"),
        ("t-output", ""),
        ("apart -g billing", "later unread"),
    ] {
        assert_eq!(sorted(&ok(&main, &format!("consume {topic} -e"))), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_site_that_is_unpaused_or_unreadable_is_saved_only_on_request() {
    let _pair = Cluster::lock_pair();
    let (mut main, standby) = (Cluster::start().await, one_node(&[QUICK]).await);
    ok(&main, "topic create t -p 3 -r 1");
    ok(&standby, &create(&main, "--topics *"));
    wait_state(&standby, &["t"], "mirroring").await;
    ok(&standby, "mirror failover --link main --yes");
    for partition in 0..3 {
        produce(&main, &format!("t -p {partition}"), "lag");
    }
    let dir = standby.dir().join("old").display().to_string();
    let save = format!(
        "mirror fail-back save {dir} --old {}",
        main.servers()[..2].join(",")
    );
    main.kill(3);
    let save = format!("{save} --timeout 8s");
    says(&standby, &save, 4, "--accept-unreadable goes on");
    let save = format!("{save} --accept-unreadable t");
    says(&standby, &save, 1, "runs without storage.pause_cleanup");
    says(&standby, "mirror status", 0, "link main");
    says(
        &standby,
        &format!("{save} --accept-unpaused"),
        0,
        "t: saved 2 record(s)",
    );
    let append = format!("mirror fail-back append {dir}");
    says(
        &standby,
        &append,
        0,
        "only the old data directories may have the lag of t/",
    );
    let copy = standby.dir().join("copy");
    copy_dir(&standby.dir().join("old"), &copy);
    let append = format!("mirror fail-back append {}", copy.display());
    says(&standby, &append, 1, "is a copy");
    ok(&standby, &format!("{append} --accept-copy"));
    assert_eq!(ok(&standby, "consume t -e"), "lag\nlag\n");
}
