//! The schema registry.

use imprint_cluster_tests::fixture::schemas;

use super::{Shell, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_keeps_every_schema_id_and_issues_none_that_the_old_cluster_may_have() {
    let (shell, old) = (Shell::new(), start(1, &[]).await);
    old.wait_version(5).await;
    schemas::write(&old);
    shell.run(&old, "backup store");
    let listed = shell.run(&old, "schema list --deleted -o json");
    assert_eq!(schemas::check(&old), 5);
    drop(old);

    let used = start(1, &[]).await;
    used.wait_version(5).await;
    std::fs::write(shell.path("other.avsc"), r#""long""#).unwrap();
    shell.run(&used, "schema register other other.avsc");
    shell.expect(
        &used,
        "restore store",
        1,
        "has id 1 in this cluster, which conflicts with the backup's schemas; nothing was changed",
    );
    shell.expect(
        &used,
        "restore store --topic typed",
        1,
        "does not have the topic's schema 2 under that id",
    );
    shell.run(&used, "restore store --topic typed --no-schemas");
    drop(used);

    let new = start(3, &[]).await;
    shell.run(&new, "restore store");
    assert_eq!(shell.run(&new, "schema list --deleted -o json"), listed);
    assert!(schemas::check(&new) >= 1_000_005);
}
