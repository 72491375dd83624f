//! What TLS and rights cost a producer.

use imprint_cluster_tests::cluster::Cluster;
use serde_json::Value;

const ROUNDS: usize = 3;
const WORKLOADS: [(&str, &str); 2] = [
    ("one 1 KiB message at a time", "--batch 1 --in-flight 1"),
    (
        "batches of 1,000 messages of 1 KiB",
        "--batch 1000 --in-flight 5",
    ),
];

fn imprint(cluster: &Cluster, line: &str) -> Vec<u8> {
    cluster.imprint_ok(&line.split_whitespace().collect::<Vec<_>>())
}

fn messages_per_second(cluster: &Cluster, flags: &str) -> f64 {
    let line =
        format!("bench produce -o json --size 1024 --rounds 1 --warm-up 1 --seconds 2 {flags}");
    let figures: Value = serde_json::from_slice(&imprint(cluster, &line)).expect("JSON");
    figures["messages_per_second"].as_f64().expect("a rate")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_bench_tls_and_rights_against_plaintext() {
    let plain = Cluster::start_direct().await;
    let secure = Cluster::start_tls(&[("IMPRINT_AUTH_REQUIRED", "true")]).await;
    secure
        .wait_version(imprint_node_base::version::LATEST)
        .await;
    // An ordinary user, so that rights are looked up.
    let password = secure.dir().join("password");
    std::fs::write(&password, "a password for the benchmark").expect("written");
    imprint(
        &secure,
        &format!(
            "user create bench --new-password-file {}",
            password.display()
        ),
    );
    imprint(&secure, "acl grant bench create,write,admin --topic *");
    let login = format!("--user bench --password-file {}", password.display());

    for (workload, flags) in WORKLOADS {
        let sides = [
            (&plain, flags.to_owned()),
            (&secure, format!("{flags} {login}")),
        ];
        let mut ratios: [f64; ROUNDS] = std::array::from_fn(|round| {
            let mut rates = [0.0; 2];
            // The sides take turns to go first, since a disk may slow down.
            for side in [round % 2, 1 - round % 2] {
                rates[side] = messages_per_second(sides[side].0, &sides[side].1);
            }
            println!(
                "{workload}: plaintext {:.0}/s, secured {:.0}/s",
                rates[0], rates[1]
            );
            assert!(rates.iter().all(|rate| *rate > 0.0));
            rates[1] / rates[0]
        });
        ratios.sort_by(f64::total_cmp);
        println!(
            "{workload}: secured to plaintext, median {:.2} of {ratios:.2?}",
            ratios[ROUNDS / 2]
        );
    }
}
