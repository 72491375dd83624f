//! A topic copied through JSON looks the same to kcat.

use serde_json::{Value, json};

use super::support::{cluster_with, kcat, run};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs kcat"]
async fn kcat_json_is_copied_with_tombstones_headers_and_times() {
    let cluster = cluster_with("t").await;
    let bootstrap = cluster.kafka_bootstrap();
    let produce = "-P -t t -p 0 -K: -Z -H z=1 -H null -H empty= -H z=2";
    run(kcat(&bootstrap).args(produce.split(' ')), "a:value\nb:\n").await;
    let read = async |partition| {
        run(
            kcat(&bootstrap).args(["-C", "-t", "t", "-e", "-J", "-p", partition]),
            "",
        )
        .await
    };
    let contents = |lines: &str| -> Vec<Value> {
        let records = lines
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        records
            .map(|one| json!([one["key"], one["payload"], one["headers"], one["ts"]]))
            .collect()
    };
    let original = read("0").await;
    let expected = contents(&original);
    assert_eq!(
        (&expected[1][0], &expected[1][1]),
        (&json!("b"), &Value::Null)
    );
    assert_eq!(
        expected[1][2],
        json!(["z", "1", "null", null, "empty", "", "z", "2"])
    );

    let native = cluster.imprint_ok(&["consume", "t", "-e", "-o", "json"]);
    for (partition, input) in [("1", original.into_bytes()), ("2", native)] {
        let file = cluster.dir().join("input");
        std::fs::write(&file, input).expect("a directory of its own");
        let file = file.to_str().expect("a plain path");
        cluster.imprint_ok(&[
            "produce",
            "t",
            "-p",
            partition,
            "--input",
            "json",
            "--keep-timestamps",
            "--file",
            file,
        ]);
        assert_eq!(contents(&read(partition).await), expected, "{partition}");
    }
}
