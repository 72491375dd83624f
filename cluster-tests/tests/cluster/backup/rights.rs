//! Who may take a backup.

use imprint_client::v1::{self, BindingOperation, BindingResource};
use imprint_cluster_tests::cluster::Cluster;

use super::{Shell, start};

async fn deny_everyone(cluster: &Cluster, operation: BindingOperation, topic: &str) {
    let denial = v1::Binding {
        principal: "User:*".into(),
        host: "*".into(),
        deny: true,
        operation: operation.into(),
        resource: BindingResource::Topic.into(),
        name: topic.into(),
        prefix: false,
    };
    let access = cluster.client().access();
    access.create_bindings(vec![denial]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backup_right_takes_a_whole_backup_and_changes_nothing() {
    let (shell, mut cluster) = (Shell::new(), start(1, &[]).await);
    shell.run(
        &cluster,
        "topic create t --set cleanup_policy=compact --set transactions=true",
    );
    shell.produce(&cluster, "t -K = --transactional-id x", "a=0\na=1\nb=2\n");
    shell.run(&cluster, "topic compact t --wait");
    shell.run(&cluster, "consume t --group g -n 1");
    for (user, right) in [("nightly", "backup"), ("ops", "admin")] {
        shell.run(&cluster, &format!("user create {user} --no-password"));
        shell.run(&cluster, &format!("acl grant {user} {right} --cluster"));
        let token = shell.run(&cluster, &format!("user token create {user}"));
        std::fs::write(shell.path(user), token).unwrap();
    }
    shell.expect(
        &cluster,
        "acl grant nightly backup --topic t",
        2,
        "--cluster",
    );
    deny_everyone(&cluster, BindingOperation::Delete, "unrelated").await;
    cluster.kill_all();
    cluster.set(&[crate::access::REQUIRED]);
    cluster.start_node(1);

    shell.run(&cluster, "backup vault --token-file nightly");
    for line in [
        "produce t --file input",
        "consume t -e",
        "topic delete t --yes",
        "topic trim t --before end --yes",
        "topic create u",
        "group delete g --yes",
        "restore vault",
        "restore vault --topic t --as u",
        "user list",
        "acl grant nightly admin --cluster",
    ] {
        let line = format!("{line} --token-file nightly");
        shell.expect(&cluster, &line, 1, "PERMISSION_DENIED");
    }
    shell.run(
        &cluster,
        "restore vault --topic t --as u --offsets --token-file ops",
    );
    assert_eq!(
        shell.run(&cluster, "consume u --group g -e --token-file ops"),
        "2\n"
    );
    let log = cluster.log_of(1);
    for action in [
        "GetCheckpoint",
        "BeginTopicRestore",
        "RestoreOffsets",
        "FinishTopicRestore",
    ] {
        assert!(log.contains(action), "{action} is not in the audit log");
    }

    drop(cluster);
    let open = start(1, &[]).await;
    for line in [
        "restore vault",
        "restore vault --no-users",
        "restore vault --topic t --offsets",
    ] {
        shell.expect(&open, line, 1, "--allow-open");
    }
    shell.run(&open, "restore vault --allow-open --no-users");
    assert_eq!(shell.run(&open, "consume t --group g -e"), "2\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_logins_a_denial_of_reading_stops_consumers_and_no_backup() {
    let (shell, cluster) = (Shell::new(), start(1, &[]).await);
    shell.run(&cluster, "topic create t");
    shell.produce(&cluster, "t", "kept\n");
    deny_everyone(&cluster, BindingOperation::Read, "t").await;
    shell.expect(&cluster, "consume t -e", 1, "denies");
    shell.run(&cluster, "backup vault");
    let restore = "restore vault --topic t --as u";
    shell.expect(&cluster, restore, 1, "--ignore opens-copy");
    shell.run(&cluster, &format!("{restore} --ignore opens-copy"));
    assert_eq!(shell.run(&cluster, "consume u -e"), "kept\n");
}
