//! Data directories of earlier versions stay readable, and life goes on in them.

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::fixture::{self, Contents, Expected, TOPIC, clients, mirrored, moved};
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::ledger::Ledger;
use imprint_cluster_tests::load::Load;
use imprint_cluster_tests::tamper::copy_dir;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_earlier_data_directory_is_read_back_and_appended_to() {
    let fixtures = fixture::all();
    assert!(!fixtures.is_empty(), "none is there");
    for dir in fixtures {
        eprintln!("{}", dir.display());
        let expected = Expected::read(&dir);
        assert!(!expected.messages.is_empty(), "{}", dir.display());
        let mut cluster = Cluster::prepare().await;
        // The fixtures are older than the default of seven days.
        cluster.set(&[("IMPRINT_GROUPS_FORGET_AFTER", "3650d")]);
        for node in &cluster.nodes {
            copy_dir(&dir.join(format!("node-{}", node.id)), &node.data_dir);
        }
        fixture::tiered::copy_bucket(&dir, cluster.dir());
        cluster.enable_kafka();
        cluster.start_all().await;
        let topic = cluster.client().admin().get_topic(TOPIC).await;
        let topic = topic.expect("the topic is known");
        let mut before = Ledger::default();
        expected.add_to(&mut before);
        hold_audit(&cluster, &topic, &before).await;
        let contents = Contents::of(&dir);
        if contents >= Contents::Version5 {
            mirrored::check(&cluster).await;
        }
        if contents >= Contents::Version3 {
            moved::check(&cluster).await;
        }
        fixture::check_features(&cluster, contents).await;
        if contents >= Contents::Version2 {
            clients::check(&cluster).await;
        }

        let load = Load::start(&cluster, TOPIC, 2);
        load.wait_for(50).await;
        let mut ledger = load.finish().await;
        expected.add_to(&mut ledger);
        hold_audit(&cluster, &topic, &ledger).await;
        if contents >= Contents::Version3 {
            fixture::users::check(&mut cluster).await;
        }
    }
}
