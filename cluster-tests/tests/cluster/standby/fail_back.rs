//! The way back to the old main site, by the commands of the manual.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs jq"]
async fn failing_back_as_the_page_says_loses_and_doubles_nothing() {
    let _pair = Cluster::lock_pair();
    let (mut main, mut standby) = (one_node(&[QUICK]).await, one_node(&[QUICK]).await);
    all_ok(
        &main,
        &[
            "topic create shop.orders -p 2",
            "topic create typed idle",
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
    assert_eq!(read(&main), ["a b c"; 2]);
    step(&main, &standby, "standby");
    wait_state(&standby, &["shop.orders", "typed", "idle"], "mirroring").await;
    wait_round(&standby).await;

    standby.kill_all();
    all_ok(
        &main,
        &[
            "topic add-partitions shop.orders --total 3",
            "topic create late",
        ],
    );
    write(&main, 0, "d\ne");
    write(&main, 2, "f");
    produce(&main, "late", "only");
    produce_with_new_schema(&main, "typed", "lagging");
    let records = |cluster: &Cluster| ok(cluster, r"consume shop.orders -e -f %s/%p/%k/%h/%P\n");
    let old = records(&main);
    main.kill_all();
    standby.start_all().await;
    let offsets = "shop.orders: promoted at partition:offset 0:2 1:1";
    assert!(step(&main, &standby, "failover").contains(offsets));
    says(&standby, "mirror status", 0, offsets);
    write(&standby, 0, "g");
    produce_with_new_schema(&standby, "idle", "meanwhile");
    all_ok(
        &standby,
        &[
            "user delete leaver --yes",
            "user create joiner --no-password",
        ],
    );
    assert_eq!(read(&standby), ["g"; 2]);

    step(&main, &standby, "failback-offsets");
    main.start_all().await;
    step(&main, &standby, "failback-save");
    ok(&standby, "topic add-partitions shop.orders --total 3");
    ok(
        &standby,
        &format!(
            "restore {}/old-main --topic late --offsets",
            standby.dir().display()
        ),
    );
    for name in ["failback-schemas", "failback-append", "failback-append"] {
        step(&main, &standby, name);
    }
    main.kill_all();
    replace_with_empty(&mut main).await;
    step(&main, &standby, "failback-link");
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
        r#"only {"back":1} {"early":1} {"lagging":1} {"meanwhile":1}"#
    );
    assert!(!says(&main, "user list", 0, "joiner").contains("leaver"));
}
