//! Links from before logical version 9 that were not told what to follow.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_link_gets_the_default_or_is_named_and_a_choice_stays() {
    let _pair = Cluster::lock_pair();
    let main = one_node(&[]).await;
    ok(&main, "topic create orders");
    produce_with_new_schema(&main, "orders", "price");
    all_ok(
        &main,
        &[
            "group reset workers orders --to start --yes",
            "group configure workers --max-in-flight 777",
        ],
    );
    let upgraded = async |options: &str, has_own_schema: bool| {
        let mut standby = one_node(&[QUICK, ("IMPRINT_CLUSTER_MAX_VERSION", "8")]).await;
        if has_own_schema {
            ok(&standby, &register(&standby, "own", "other"));
        }
        ok(&standby, &create(&main, &format!("--topics * {options}")));
        wait_state(&standby, &["orders"], "mirroring").await;
        assert!(!ok(&standby, "schema list").contains("orders"));
        assert_eq!(standby.stop(1), Some(0));
        standby.set(&[QUICK]);
        standby.start_all().await;
        standby
            .wait_version(imprint_node_base::version::LATEST)
            .await;
        standby
    };
    let failover = "mirror failover --link main --dry-run";

    let standby = upgraded("", false).await;
    wait_says(&standby, "consume orders --decode -n 1", "price").await;
    wait_says(&standby, "group configure workers", "777").await;
    drop(standby);

    let standby = upgraded("", true).await;
    wait_says(&standby, "cluster health", "follows no schemas").await;
    produce(&main, "orders", "later");
    says(&standby, "consume orders --from 1 -n 1", 0, "later");
    says(&standby, failover, 1, "--ignore schemas");
    ok(&standby, "mirror update main --follow queues");
    eventually!("health accepts the choice", {
        standby.imprint(&["cluster", "health"]).status.success()
    })
    .await;
    drop(standby);

    let standby = upgraded("--follow none", false).await;
    wait_says(&standby, failover, "--ignore queue-settings").await;
    assert!(!ok(&standby, "schema list").contains("orders"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_from_kafka_is_refused_while_schemas_here_may_share_ids_with_its_records() {
    let _pair = Cluster::lock_pair();
    let mut source = Cluster::prepare_growing(1, 0).await;
    source.enable_kafka();
    source.start_all().await;
    ok(&source, "topic create orders");
    let here = one_node(&[QUICK]).await;
    let address = source.kafka_bootstrap();
    let create = format!("mirror create old --kafka {address} --topics orders");
    ok(&here, &format!("{create} --dry-run"));
    ok(&here, &register(&here, "own", "other"));
    says(&here, &create, 1, "would decode wrongly");
    // As a failed import leaves it.
    ok(&here, "schema configure --mode readonly");
    says(&here, &create, 1, "would decode wrongly");
    ok(&here, &format!("{create} --follow none"));
    wait_state(&here, &["orders"], "mirroring").await;
}
