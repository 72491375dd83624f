//! Certificates that expire or change under running nodes and commands.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;

use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;

use super::{command, logged, other_ca};

/// Waits until a command at node 1 ends with that status and text.
async fn says(cluster: &Cluster, line: &str, status: i32, text: &str) {
    let args: Vec<&str> = line.split(' ').collect();
    eventually!(format!("{line} says {text:?}"), {
        let output = cluster.imprint_at(1, &args);
        eventually::check([output.stdout, output.stderr].concat(), |all| {
            output.status.code() == Some(status) && String::from_utf8_lossy(all).contains(text)
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_warns_before_a_certificate_expires_and_names_it_afterwards() {
    const EXPIRED: &str = "node 2's certificate has expired";
    let cluster = Cluster::start_tls(&[("IMPRINT_TLS_HTTP", "off")]).await;
    says(&cluster, "cluster health -o json", 0, "\"warnings\": []").await;
    cluster.issue(&["--node=2", "--valid-for=10m"]);
    says(
        &cluster,
        "cluster health",
        0,
        "warning: node 2's certificate expires at",
    )
    .await;

    cluster.issue(&["--node=2", "--valid-for=6s"]);
    logged(&cluster, 2, &[EXPIRED]).await;
    says(&cluster, "cluster health", 4, EXPIRED).await;
    says(&cluster, "member can-stop 3", 4, EXPIRED).await;
    let refusal = String::from_utf8(cluster.imprint_at(2, &["topic", "list"]).stderr).unwrap();
    assert!(
        refusal.contains("hint: renew the node's certificate"),
        "{refusal}"
    );
    let (mut probe, mut page) = (
        TcpStream::connect(&cluster.node(2).http).unwrap(),
        String::new(),
    );
    probe.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").unwrap();
    probe.read_to_string(&mut page).unwrap();
    assert!(page.contains(" 503 ") && page.contains(EXPIRED), "{page}");

    cluster.issue(&["--node=2"]);
    says(&cluster, "cluster health -o json", 0, "\"warnings\": []").await;
    fs::remove_file(cluster.tls_dir().join("node-3.key")).unwrap();
    says(&cluster, "member can-stop 3", 4, "it would not start again").await;
    says(&cluster, "member can-stop 2", 0, "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_command_reconnects_with_its_renewed_files() {
    let mut cluster = Cluster::start_tls(&[]).await;
    cluster.create_topic("t", &[]).await;
    let line = format!(
        "produce t --timeout 60s --server {} --tls-ca tls/ca.crt --tls-cert tls/admin.crt --tls-key tls/admin.key",
        cluster.servers().join(",")
    );
    let mut producer = command(cluster.dir(), &line)
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = producer.stdin.take().unwrap();
    writeln!(input, "before").unwrap();
    says(&cluster, "consume t -e", 0, "before").await;

    // The nodes return with another CA, and refuse the files that the command started with.
    let other = other_ca(&cluster);
    cluster.kill_all();
    fs::remove_dir_all(cluster.tls_dir()).unwrap();
    fs::rename(other, cluster.tls_dir()).unwrap();
    cluster.start_all().await;
    writeln!(input, "after").unwrap();
    drop(input);
    assert!(producer.wait().unwrap().success());
    says(&cluster, "consume t -e", 0, "before\nafter\n").await;
}
