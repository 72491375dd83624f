//! A switch names what it leaves behind.

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::tamper::copy_dir;
use serde_json::Value;

use super::{QUICK, link, mirrors, ok, says, wait_says, wait_state, write};

/// The code and the subject's name of each finding.
fn findings(verdict: &Value) -> Vec<String> {
    let findings = verdict["findings"].as_array().unwrap().iter();
    findings
        .map(|one| {
            format!(
                "{} {}",
                one["code"].as_str().unwrap(),
                one["name"].as_str().unwrap()
            )
        })
        .collect()
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_group_moves_onto_a_diverged_mirror_and_deleting_it_names_what_that_costs() {
    let _pair = Cluster::lock_pair();
    let (mut main, standby) = (Cluster::start().await, Cluster::start_with(&[QUICK]).await);
    ok(&main, "topic create u-log u-fine");
    for (topic, group, count) in [
        ("u-log", "moved", 20),
        ("u-log", "late", 5),
        ("u-fine", "fine", 5),
    ] {
        write(&main, topic, 20, 1).await;
        ok(&main, &format!("consume {topic} -g {group} -n {count}"));
    }
    let dirs = Vec::from_iter((1..=3).map(|id| {
        (
            main.node(id).data_dir.clone(),
            main.dir().join(format!("earlier-{id}")),
        )
    }));
    main.kill_all();
    dirs.iter()
        .for_each(|(data, earlier)| copy_dir(data, earlier));
    main.start_all().await;
    write(&main, "u-log", 60, 1).await;
    ok(&standby, &link(&main, ""));
    wait_state(&standby, &["u-log", "u-fine"], "mirroring").await;
    ok(&standby, "mirror move-group moved");
    ok(&standby, "consume u-log -g moved -n 70");

    main.kill_all();
    for (data, earlier) in &dirs {
        std::fs::remove_dir_all(data).unwrap();
        copy_dir(earlier, data);
    }
    main.start_all().await;
    write(&main, "u-log", 70, 2).await;
    wait_state(&standby, &["u-log"], "halted").await;
    says(&standby, "mirror move-group late", 1, "is halted");
    says(
        &standby,
        "mirror move-group late --dry-run",
        1,
        "move-group refuses without --ignore halted",
    );
    assert!(!ok(&standby, "mirror move-group fine").contains("halted"));
    says(
        &standby,
        "mirror move-group late --ignore halted",
        0,
        r#"warning: mirror "u-log" is halted"#,
    );
    says(&standby, "mirror promote u-*", 1, "is halted");
    let listed = says(
        &standby,
        "mirror failover u-* --dry-run",
        1,
        "--force fails over anyway",
    );
    assert!(
        listed.contains("[failover refuses without --force]") && listed.contains("is halted: "),
        "{listed}"
    );

    let rewound =
        r#"group "moved" has its own position in mirror "u-log", at partition:offset 0:90"#;
    wait_says(&standby, "mirror status", rewound).await;
    says(&standby, "topic delete u-log --yes", 0, rewound);
    let left = r#"topic "u-log" stays behind at the source, since its mirror was deleted here: `imprint mirror add main u-log`"#;
    says(&standby, "mirror promote u-* --dry-run", 0, left);
    wait_says(&standby, "mirror status -o json", "deleted-here").await;
    says(&standby, "mirror promote u-*", 0, left);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switch_names_each_waiting_setting_with_the_command_that_applies_it() {
    let _pair = Cluster::lock_pair();
    let (mut main, standby) = (Cluster::start().await, Cluster::start_with(&[QUICK]).await);
    let topics = ["planned", "forced", "secret"];
    ok(&main, "topic create planned forced secret");
    ok(&standby, &link(&main, ""));
    wait_state(&standby, &topics, "mirroring").await;
    for topic in topics {
        ok(&main, &format!("topic alter {topic} --set retention_ms=1d"));
    }
    let apply = |topic| format!("topic alter {topic} --set retention_ms=86400000");
    says(
        &standby,
        "mirror promote planned",
        0,
        &format!("`imprint {}`", apply("planned")),
    );
    ok(&standby, &apply("planned"));

    wait_says(
        &standby,
        "cluster health",
        "see `imprint mirror accept` (and 1 more)",
    )
    .await;
    says(
        &standby,
        "mirror promote forced --dry-run",
        0,
        &apply("forced"),
    );
    assert_eq!(mirrors(&standby)["forced"]["state"], "mirroring");
    ok(&standby, "acl deny * describe --topic secret");
    let verdict = &json(&ok(&standby, "mirror status -o json"))[0]["verdict"];
    assert!(
        findings(verdict).contains(&"pending-setting forced".to_owned()),
        "{verdict}"
    );
    assert!(
        !verdict.to_string().contains("secret") && verdict["omitted"] == 1,
        "{verdict}"
    );
    ok(&standby, "acl unbind --permission deny");

    main.kill_all();
    wait_says(
        &standby,
        "mirror failover forced --dry-run",
        "the source was last seen",
    )
    .await;
    says(
        &standby,
        "mirror failover forced --yes",
        0,
        &apply("forced"),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pattern_moves_the_groups_that_can_move_and_names_the_others() {
    let _pair = Cluster::lock_pair();
    let (main, standby) = (Cluster::start().await, Cluster::start_with(&[QUICK]).await);
    ok(&main, "topic create jobs other");
    for topic in ["jobs", "other"] {
        write(&main, topic, 30, 1).await;
    }
    let readers = ["-g app-a", "--queue app-q", "-g app-tried", "-g billing"];
    for reader in readers {
        ok(&main, &format!("consume jobs {reader} -n 10"));
    }
    ok(&main, "consume other -g app-elsewhere -n 10");
    ok(&standby, &link(&main, "").replace('*', "jobs"));
    wait_state(&standby, &["jobs"], "mirroring").await;
    ok(&standby, "consume jobs -g app-tried -n 5");

    let planned = json(&says(
        &standby,
        "mirror move-group app-* billing --dry-run -o json",
        1,
        "--overwrite",
    ));
    assert!(
        findings(&planned["verdict"]).contains(&"further-here app-tried".to_owned()),
        "{planned}"
    );
    ok(&standby, "mirror move-group app-* --dry-run --overwrite");
    assert_eq!(
        planned["names"],
        serde_json::json!(["app-a", "app-q", "app-tried", "billing"])
    );
    says(
        &standby,
        "mirror move-group none-*",
        1,
        r#"matches "none-*""#,
    );
    says(
        &standby,
        "mirror move-group app-* --overwrite",
        2,
        "--yes is required",
    );
    let moved = json(&says(
        &standby,
        "mirror move-group app-* -o json",
        1,
        "1 of 3 failed",
    ));
    let counts = Vec::from_iter(
        moved
            .as_array()
            .unwrap()
            .iter()
            .map(|one| one["partitions"]["jobs"].as_u64()),
    );
    assert_eq!(counts, [Some(1), Some(1), None], "{moved}");
    assert!(
        moved[2]["error"].as_str().unwrap().contains("--overwrite"),
        "{moved}"
    );
    ok(&standby, "mirror move-group *-tried --overwrite --yes");

    // Only the group that has not moved still follows the source.
    for reader in readers {
        ok(&main, &format!("consume jobs {reader} -n 12"));
    }
    says(
        &standby,
        "mirror promote jobs",
        1,
        "would repeat 12 offset(s)",
    );
    ok(&standby, "mirror promote jobs --keep-group app-*");
    let left = readers.map(|reader| {
        ok(&standby, &format!("consume jobs {reader} -e"))
            .lines()
            .count()
    });
    assert_eq!(left, [20, 20, 20, 8]);
}
