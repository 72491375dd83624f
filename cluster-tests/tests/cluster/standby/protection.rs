//! Protected topics on either side of a link.

use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;

use super::{all_ok, create, json_of, one_node, produce};
use crate::mirror::{QUICK, ok, says, wait_says, wait_state};

const CHECKS: (&str, &str) = ("IMPRINT_STORAGE_RETENTION_CHECK", "200ms");
const REFUSAL: &str = "protected=true";

fn read(cluster: &Cluster, topic: &str) -> String {
    ok(cluster, &format!("consume {topic} -e")).replace('\n', "")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_protected_mirror_refuses_trims_skips_and_shorter_retention() {
    let _pair = Cluster::lock_pair();
    let (main, mut standby) = (one_node(&[]).await, one_node(&[QUICK, CHECKS]).await);
    let topics = ["followed", "short", "gap"];
    ok(&main, "topic create followed short gap");
    for topic in topics {
        produce(&main, topic, "a\nb\n");
    }
    ok(
        &standby,
        &create(&main, "--topics * --follow-trims followed"),
    );
    wait_state(&standby, &topics, "mirroring").await;
    for topic in topics {
        ok(
            &standby,
            &format!("topic alter {topic} --set protected=true"),
        );
    }
    standby.kill_all();
    produce(&main, "gap", "c\nd\n");
    all_ok(
        &main,
        &[
            "topic trim gap --before 3 --yes",
            "topic trim followed --before 1 --yes",
            "topic alter short --set retention_ms=1d",
        ],
    );
    standby.start_all().await;
    wait_state(&standby, &["gap"], "halted").await;
    says(&standby, "mirror resume gap --skip --yes", 1, REFUSAL);
    wait_says(&standby, "cluster health", "mirror accept").await;
    says(&standby, "mirror accept short --yes", 1, REFUSAL);
    let refusal = "protected=true (imprint.protected in Kafka), which refuses its source's trims";
    wait_says(&standby, "cluster health", refusal).await;
    assert_eq!(topics.map(|topic| read(&standby, topic)), ["ab"; 3]);
    let preview = "topic alter followed --unset protected --dry-run";
    says(
        &standby,
        preview,
        0,
        "the messages that its source has trimmed",
    );

    for topic in topics {
        ok(
            &standby,
            &format!("topic alter {topic} --unset protected --yes"),
        );
    }
    all_ok(
        &standby,
        &[
            "mirror resume gap --skip --yes",
            "mirror accept short --yes",
        ],
    );
    wait_state(&standby, &topics, "mirroring").await;
    eventually!(
        "the mirrors have followed",
        topics.map(|topic| read(&standby, topic)),
        |read| *read == ["b", "ab", "d"]
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirrors_and_backups_keep_the_protection_and_retention_goes_on() {
    let _pair = Cluster::lock_pair();
    let (main, standby) = (one_node(&[CHECKS]).await, one_node(&[QUICK]).await);
    all_ok(
        &main,
        &[
            "topic create kept cleared --set protected=true",
            "topic create brief --set protected=true --set retention_ms=100ms",
        ],
    );
    for topic in ["kept", "brief"] {
        produce(&main, topic, "a\n");
    }
    eventually!("retention has deleted it", read(&main, "brief").is_empty()).await;
    ok(&standby, &create(&main, "--topics kept,cleared"));
    wait_state(&standby, &["kept", "cleared"], "mirroring").await;
    ok(&main, "topic alter cleared --unset protected");
    wait_says(
        &standby,
        "mirror status",
        "changed protected to the default",
    )
    .await;
    says(&standby, "topic delete cleared --yes", 1, REFUSAL);
    all_ok(
        &standby,
        &["mirror accept cleared --yes", "topic delete cleared --yes"],
    );
    ok(&standby, "topic alter kept --unset protected");
    says(
        &standby,
        "mirror status",
        0,
        "protected at the source, but not here",
    );
    all_ok(
        &standby,
        &[
            "topic alter kept --set protected=true",
            "mirror promote kept",
        ],
    );
    says(&standby, "topic trim kept --before 1 --yes", 1, REFUSAL);

    let backup = main.dir().join("backup").display().to_string();
    ok(&main, &format!("backup {backup}"));
    ok(
        &standby,
        &format!("restore {backup} --topic kept --as restored"),
    );
    assert_eq!(
        json_of(&standby, "topic describe restored")["settings"]["protected"],
        "true"
    );
    assert_eq!(read(&standby, "restored"), "a");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shorter_segments_at_the_source_wait_where_they_would_delete() {
    let _pair = Cluster::lock_pair();
    let (main, standby) = (one_node(&[]).await, one_node(&[QUICK]).await);
    let topics = ["freed", "kept", "plain", "promoted"];
    let limited = "topic create freed kept promoted --set retention_bytes=1GiB";
    all_ok(&main, &[limited, "topic create plain"]);
    ok(&standby, &create(&main, "--topics *"));
    wait_state(&standby, &topics, "mirroring").await;
    ok(&standby, "topic alter kept --set protected=true");
    for topic in topics {
        let change = "--set segment_ms=100 --set max_batch_bytes=4096";
        ok(&main, &format!("topic alter {topic} {change}"));
    }
    let all = |key: &str| {
        topics.map(|topic| {
            json_of(&standby, &format!("topic describe {topic}"))["settings"][key].clone()
        })
    };
    eventually!(
        "the harmless change is copied",
        all("max_batch_bytes") == ["4096"; 4]
    )
    .await;
    assert_eq!(all("segment_ms"), ["none", "none", "100", "none"]);
    let waits = "mirror \"freed\" has changed segment_ms to \"100\", which could delete records";
    wait_says(&standby, "cluster health", waits).await;
    says(&standby, "mirror accept kept --yes", 1, REFUSAL);
    says(
        &standby,
        "mirror promote promoted",
        0,
        "--set segment_ms=100",
    );

    all_ok(
        &standby,
        &[
            "topic alter kept --unset protected",
            "mirror accept kept --yes",
            "topic alter freed --unset retention_bytes",
        ],
    );
    eventually!(
        "they follow",
        all("segment_ms") == ["100", "100", "100", "none"]
    )
    .await;
    assert!(!ok(&standby, "mirror status").contains("segment_ms"));
}
