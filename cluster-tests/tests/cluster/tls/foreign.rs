//! Certificates from common OpenSSL recipes that Imprint can't use. Each refusal names its cause and remedy.

use std::fs;
use std::process::Command;

use imprint_cluster_tests::cluster::Cluster;

use super::{logged, run};

const SIGNED: &str = "-CA tls/ca.crt -CAkey tls/ca.key";
const LEAF: &str = "-addext basicConstraints=CA:FALSE";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs openssl"]
async fn unusable_certificates_are_explained() {
    let cluster = Cluster::start_tls(&[("IMPRINT_AUTH_REQUIRED", "true")]).await;
    let dir = cluster.dir();
    let openssl = |line: &str| {
        let mut openssl = Command::new("openssl");
        let output = openssl
            .args(line.split_whitespace())
            .current_dir(dir)
            .output();
        output.expect("openssl is installed").status.success()
    };
    let request = |name: &str, curve: &str, flags: &str| {
        openssl(&format!(
            "req -newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -keyout {name}.key -out {name}.crt {flags}"
        ))
    };
    assert!(request(
        "good",
        "P-256",
        &format!("-subj /CN=admin {SIGNED} {LEAF}")
    ));
    assert!(request(
        "p521",
        "P-521",
        &format!("-subj /CN=admin {SIGNED} {LEAF}")
    ));
    assert!(request(
        "nameless",
        "P-256",
        &format!("-subj /O=acme {SIGNED} {LEAF}")
    ));
    assert!(request("self", "P-256", "-subj /CN=admin -x509"));
    // OpenSSL 3.2 needs a flag for what earlier versions do by default.
    if !request("v1", "P-256", &format!("-subj /CN=admin {SIGNED} -x509v1")) {
        assert!(request("v1", "P-256", "-subj /CN=admin"));
        fs::rename(dir.join("v1.crt"), dir.join("v1.csr")).unwrap();
        assert!(openssl(&format!(
            "x509 -req -in v1.csr -out v1.crt {SIGNED}"
        )));
    }

    let server = &cluster.node(1).client;
    let version_1 = "v1.crt: the certificate is X.509 version 1; issue it again as version 3";
    let key_type = "p521.key: the private key's type is not supported; use ECDSA P-256";
    for (name, status, text) in [
        ("good", 0, "admin"),
        ("v1", 2, version_1),
        ("p521", 2, key_type),
        (
            "self",
            4,
            "may be self-signed; use one that the cluster's CA signed",
        ),
        ("nameless", 1, "needs exactly one common name"),
    ] {
        let files = format!("--tls-ca tls/ca.crt --tls-cert {name}.crt --tls-key {name}.key");
        run(
            dir,
            &format!("user whoami --server {server} {files}"),
            status,
            text,
        );
    }
    logged(
        &cluster,
        1,
        &["refused a client", "its certificate is self-signed"],
    )
    .await;

    // The port is taken, so a node that wrongly accepts its files exits too.
    let serve = format!(
        "serve --data-dir refused --listen-peer {}",
        cluster.peer_listener(1)
    );
    for (name, text) in [("v1", "X.509 version 1"), ("p521", "use ECDSA P-256")] {
        let files =
            format!("--set tls.ca=tls/ca.crt --set tls.cert={name}.crt --set tls.key={name}.key");
        run(dir, &format!("{serve} {files}"), 2, text);
    }
}
