//! Data directories of earlier versions stay readable, and life goes on in them.

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::fixture::{self, Expected, TOPIC, clients, expired, moved};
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
        let version = dir
            .to_str()
            .and_then(|dir| dir.rsplit_once("data-v")?.1.parse().ok());
        let version: u32 = version.expect("a fixture is named after its logical version");
        if version >= 3 {
            expired::check(&cluster).await;
            fixture::kafka_records::check(&cluster).await;
            fixture::transactions::check(&cluster).await;
            fixture::kafka_group::check(&cluster).await;
            moved::check(&cluster).await;
            fixture::placement::check(&cluster).await;
            fixture::restored::check(&cluster).await;
        }
        if version >= 4 {
            fixture::producers::check(&cluster).await;
            fixture::recreated::check(&cluster).await;
            fixture::packed::check(&cluster).await;
            fixture::configs::check(&cluster).await;
            fixture::consumer_protocol::check(&cluster).await;
            fixture::queues::check(&cluster).await;
            fixture::bindings::check(&cluster).await;
            fixture::assigned::check(&cluster).await;
            fixture::compacted::check(&cluster);
            fixture::restored_topic::check(&cluster);
            fixture::tiered::check(&cluster);
        }
        if version >= 2 {
            clients::check(&cluster).await;
        }

        let load = Load::start(&cluster, TOPIC, 2);
        load.wait_for(50).await;
        let mut ledger = load.finish().await;
        expected.add_to(&mut ledger);
        hold_audit(&cluster, &topic, &ledger).await;
        if version >= 3 {
            fixture::users::check(&mut cluster).await;
        }
    }
}
