//! kcat, the Java client and Kafka's ACL tool, with TLS and credentials.

use imprint_cluster_tests::cluster::{Cluster, tls::TlsUse};

use super::support::{Process, java, kcat, run, tool};
use crate::access::{PASSWORD, REQUIRED, admin, create_app};

const TRUST: [&str; 2] = ["ssl.truststore.type=PEM", "ssl.truststore.location=ca.crt"];

/// The cluster of [`create_app`], and the token.
pub async fn secured() -> (Cluster, String) {
    secured_with(&[]).await
}

pub async fn secured_with(settings: &[(&str, &str)]) -> (Cluster, String) {
    let cluster = start_secured(settings).await;
    let token = create_app(&cluster);
    (cluster, token)
}

/// An empty cluster that requires TLS and credentials.
pub async fn start_secured(settings: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::prepare().await;
    cluster.use_tls(TlsUse::NodesAndClients);
    cluster.enable_kafka();
    cluster.set(&[&[REQUIRED], settings].concat());
    cluster.start_all().await;
    cluster
}

/// A JVM whose Kafka clients log in as the user of [`create_app`].
pub fn java_as_app(cluster: &Cluster, mechanism: &str) -> std::process::Command {
    let module = if mechanism == "PLAIN" {
        "plain.Plain"
    } else {
        "scram.Scram"
    };
    let login = format!(
        r#"org.apache.kafka.common.security.{module}LoginModule required username="app" password="{PASSWORD}";"#
    );
    let mut java = java();
    java.current_dir(cluster.tls_dir())
        .args(TRUST.map(|setting| format!("-Dclient.{setting}")));
    java.arg("-Dclient.security.protocol=SASL_SSL");
    java.arg(format!("-Dclient.sasl.mechanism={mechanism}"));
    java.arg(format!("-Dclient.sasl.jaas.config={login}"));
    java
}

/// Writes the file with which a tool that runs in the TLS directory connects as the admin, and returns its name.
pub fn admin_properties(cluster: &Cluster) -> &'static str {
    let dir = cluster.tls_dir();
    let identity = ["admin.key", "admin.crt"].map(|file| std::fs::read(dir.join(file)).unwrap());
    std::fs::write(dir.join("admin.pem"), identity.concat()).unwrap();
    let config = TRUST.join("\n")
        + "\nsecurity.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.location=admin.pem\n";
    std::fs::write(dir.join("admin.properties"), config).unwrap();
    "admin.properties"
}

pub async fn assert_fails(command: &mut std::process::Command, input: &str, text: &str) {
    let mut process = Process::spawn(command, input);
    assert!(!process.wait().await.success());
    assert!(process.stderr().contains(text), "expected {text:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs kcat"]
async fn kcat_connects_with_tls_and_each_credential() {
    let (cluster, token) = secured().await;
    let command = |settings: &str, line: &str| {
        let mut kcat = kcat(&cluster.kafka_bootstrap());
        kcat.current_dir(cluster.tls_dir())
            .arg("-Xssl.ca.location=ca.crt");
        kcat.args(settings.split(' ').flat_map(|setting| ["-X", setting]));
        kcat.args(line.split(' '));
        kcat
    };
    let sasl = |mechanism: &str, password: &str| {
        format!(
            "security.protocol=SASL_SSL sasl.mechanism={mechanism} sasl.username=app sasl.password={password}"
        )
    };
    let scram = sasl("SCRAM-SHA-256", PASSWORD);
    let certificate =
        "security.protocol=SSL ssl.certificate.location=app.crt ssl.key.location=app.key";
    for settings in [
        certificate,
        &scram,
        &sasl("SCRAM-SHA-512", PASSWORD),
        &sasl("PLAIN", PASSWORD),
        &sasl("PLAIN", &token),
    ] {
        run(&mut command(settings, "-P -t app.events"), "hello\n").await;
    }
    let read = run(&mut command(&scram, "-C -t app.events -c 5"), "").await;
    assert_eq!(read, "hello\n".repeat(5));
    assert_fails(
        &mut command(&scram, "-P -t other"),
        "hello\n",
        "Topic authorization failed",
    )
    .await;
    let wrong = sasl("SCRAM-SHA-256", "a-wrong-one");
    assert_fails(
        &mut command(&wrong, "-P -t app.events"),
        "hello\n",
        "wrong user name or password",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs java"]
async fn java_connects_with_tls_and_credentials_and_manages_acls() {
    const RECORD: &str = "key\t1700000000000\tname=value\thello\n";
    let (cluster, _) = secured().await;
    let (dir, bootstrap) = (cluster.tls_dir(), cluster.kafka_bootstrap());
    let client = |mechanism: &str, action: &str, line: &str| {
        let mut java = java_as_app(&cluster, mechanism);
        java.args(["Client", action, &bootstrap])
            .args(line.split(' '));
        java
    };
    assert_fails(
        &mut client("PLAIN", "produce", "other"),
        RECORD,
        "TopicAuthorizationException",
    )
    .await;

    admin_properties(&cluster);
    let add = "org.apache.kafka.tools.AclCommand --command-config admin.properties --add --allow-principal User:app \
               --producer --consumer --topic other --group readers";
    run(tool(&cluster, add).current_dir(&dir), "").await;
    assert!(admin(&cluster, "acl list app").contains("readers"));

    run(&mut client("SCRAM-SHA-512", "produce", "other"), RECORD).await;
    let read = run(
        &mut client("SCRAM-SHA-256", "consume", "other readers 1"),
        "",
    )
    .await;
    assert_eq!(read, RECORD);
}
