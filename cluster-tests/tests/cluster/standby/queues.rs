//! A queue's settings go wherever its position does.

use super::*;

const WAITS: &str =
    "--delay 3d --backoff 7s,9s --max-deliveries 17 --lock-time 77s --isolation committed";
const IGNORE: &str = "--ignore queue-settings";

/// Creates queues with a position in `jobs`, from their names and further flags.
async fn with_queues(settings: &[(&str, &str)], queues: &[(&str, &str)]) -> Cluster {
    let main = one_node(settings).await;
    ok(&main, "topic create jobs dead");
    produce(&main, "jobs", "later");
    for (name, flags) in queues {
        ok(&main, &format!("group reset {name} jobs --to start --yes"));
        ok(&main, &format!("group configure {name} {WAITS} {flags}"));
    }
    main
}

fn settings(cluster: &Cluster, queue: &str) -> String {
    ok(cluster, &format!("group configure {queue}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_topic_brings_its_queues_settings_within_the_callers_rights() {
    let _pair = Cluster::lock_pair();
    let queues = [
        ("plain", "--topics jobs"),
        ("full", "--dead-letter dead"),
        ("other", ""),
    ];
    let main = with_queues(&[], &queues).await;
    let store = main.dir().join("store").display().to_string();
    ok(&main, &format!("backup {store}"));
    let new = one_node(&[REQUIRED]).await;
    let restore = |name: &str, group: &str| {
        format!("restore {store} --topic jobs --as {name} --group {group}")
    };
    let defaults = settings(&new, "full");

    ok(&new, &restore("renamed", "plain"));
    assert_eq!(
        settings(&new, "plain"),
        settings(&main, "plain").replace("jobs", "renamed")
    );

    says(
        &new,
        &restore("a", "full"),
        1,
        r#"queue "full" would lack its dead letters"#,
    );
    says(&new, "topic describe a", 3, "TOPIC_NOT_FOUND");
    assert_eq!(settings(&new, "full"), defaults);
    all_ok(
        &new,
        &[
            "topic create dead",
            "user create ops --no-password",
            "acl grant ops admin --cluster",
            "acl deny ops alter-configs --group full",
        ],
    );
    let as_ops = |name| format!("{} {}", restore(name, "full"), login(&new, "ops"));
    says(&new, &as_ops("ops1"), 1, "you may not configure it");
    says(
        &new,
        &format!("{} {IGNORE}", as_ops("ops1")),
        0,
        "you may not configure it",
    );
    assert_eq!(settings(&new, "full"), defaults);
    says(
        &new,
        &restore("a", "full"),
        1,
        "configured differently here",
    );
    all_ok(
        &new,
        &[
            "topic delete ops1 --yes",
            "acl unbind --permission deny",
            "acl deny ops write --topic dead",
        ],
    );
    says(
        &new,
        &format!("{} {IGNORE}", as_ops("ops2")),
        0,
        "needs rights that you lack",
    );
    assert_eq!(
        settings(&new, "full"),
        settings(&main, "other").replace("other", "full")
    );
    all_ok(&new, &["topic delete ops2 --yes", &restore("a", "full")]);
    assert_eq!(settings(&new, "full"), settings(&main, "full"));

    ok(&new, "group configure other --max-deliveries 3");
    says(
        &new,
        &restore("b", "other"),
        1,
        r#"share.delivery.count.limit="17""#,
    );
    ok(&new, &format!("{} {IGNORE}", restore("b", "other")));
    ok(&main, "group configure other --max-deliveries 3");
    assert_eq!(settings(&new, "other"), settings(&main, "other"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_and_a_promotion_bring_queue_settings_and_a_failover_stops_without_them() {
    let _pair = Cluster::lock_pair();
    let dead = "--dead-letter dead";
    let main = with_queues(
        &[],
        &[
            ("early", dead),
            ("late", dead),
            ("moved", ""),
            ("other", ""),
        ],
    )
    .await;
    let standby = one_node(&[QUICK]).await;
    ok(&standby, &create(&main, "--topics jobs --follow none"));
    wait_state(&standby, &["jobs"], "mirroring").await;
    let warning =
        r#"after a failover, queue "late" would lack imprint.share.backoff.ms="7000,9000""#;
    wait_says(&standby, "mirror status", warning).await;
    says(
        &standby,
        "mirror failover --link main --dry-run",
        1,
        warning,
    );

    ok(&standby, "mirror move-group moved");
    assert_eq!(settings(&standby, "moved"), settings(&main, "moved"));
    ok(&standby, "group configure moved --delay 1h");
    let defaults = settings(&standby, "early");
    says(
        &standby,
        "mirror move-group early",
        1,
        r#""dead" does not exist here"#,
    );
    says(&standby, "mirror promote --link main", 1, IGNORE);
    ok(&standby, "topic create dead");
    says(
        &standby,
        "mirror move-group early",
        1,
        "is no mirror of the link",
    );
    assert_eq!(settings(&standby, "early"), defaults);
    ok(&standby, &format!("mirror move-group early {IGNORE}"));
    assert_eq!(
        settings(&standby, "early"),
        settings(&main, "other").replace("other", "early")
    );

    all_ok(
        &standby,
        &[
            "topic delete dead --yes",
            "mirror add main dead",
            "group configure other --delay 1h",
        ],
    );
    wait_state(&standby, &["dead"], "mirroring").await;
    says(
        &standby,
        "mirror promote --link main",
        1,
        r#"queue "other" would lack imprint.share.delay.ms"#,
    );
    ok(&standby, "group configure other --replace");
    let promoted = ok(&standby, "mirror promote --link main");
    assert!(!promoted.contains("not followed: queue"), "{promoted}");
    for queue in ["late", "other"] {
        assert_eq!(settings(&standby, queue), settings(&main, queue));
    }
    assert_ne!(settings(&standby, "moved"), settings(&main, "moved"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_follows_a_queues_waits_without_its_dead_letter_topic() {
    let _pair = Cluster::lock_pair();
    let main = with_queues(&[], &[("full", "--dead-letter dead"), ("other", "")]).await;
    let standby = one_node(&[QUICK]).await;
    ok(&standby, &create(&main, "--topics jobs --follow queues"));
    wait_state(&standby, &["jobs"], "mirroring").await;
    wait_round(&standby).await;
    let lack = r#"queue "full" would lack its dead letters"#;
    wait_says(&standby, "mirror status", lack).await;
    says(&standby, "mirror promote --link main", 1, lack);
    let failover = "mirror failover --link main --yes";
    says(&standby, failover, 1, lack);
    says(&standby, &format!("{failover} {IGNORE}"), 0, lack);
    assert_eq!(
        settings(&standby, "full"),
        settings(&main, "other").replace("other", "full")
    );
}
