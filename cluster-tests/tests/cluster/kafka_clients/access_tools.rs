//! `kafka-acls` and `kafka-configs --entity-type users`, and kcat with what they have set.

use std::process::Command;

use imprint_cluster_tests::cluster::Cluster;

use super::secured::{admin_properties, assert_fails, secured};
use super::support::{kcat, run, tool};
use crate::access::admin;

const ACLS: &str = "org.apache.kafka.tools.AclCommand";
const USERS: &str = "org.apache.kafka.tools.ConfigCommand --entity-type users";

async fn output(cluster: &Cluster, class: &str, arguments: &str) -> String {
    let line = format!(
        "{class} {arguments} --command-config {}",
        admin_properties(cluster)
    );
    run(tool(cluster, &line).current_dir(cluster.tls_dir()), "").await
}

fn producer(cluster: &Cluster, settings: &str) -> Command {
    let mut kcat = kcat(&cluster.kafka_bootstrap());
    kcat.current_dir(cluster.tls_dir());
    kcat.args(["-Xssl.ca.location=ca.crt", "-P", "-t", "other"]);
    kcat.args(settings.split(' ').flat_map(|setting| ["-X", setting]));
    kcat
}

#[track_caller]
fn assert_has(output: &str, expected: &[&str]) {
    assert!(
        expected.iter().all(|text| output.contains(text)),
        "not all of {expected:?} in: {output}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java and kcat"]
async fn long_kafka_configs_and_kafka_acls_set_up_a_scram_user() {
    let (cluster, _) = &secured().await;
    output(
        cluster,
        ACLS,
        "--add --allow-principal User:new --producer --topic oth --resource-pattern-type prefixed",
    )
    .await;
    for change in [
        "--entity-name new --add-config SCRAM-SHA-512=[iterations=8192,password=a-secret]",
        "--entity-default --add-config producer_byte_rate=1000000",
    ] {
        output(cluster, USERS, &format!("--alter {change}")).await;
    }
    assert_has(
        &output(cluster, USERS, "--describe").await,
        &[
            "SCRAM-SHA-512=iterations=8192",
            "producer_byte_rate=1000000",
        ],
    );
    let login = |mechanism: &str| {
        producer(
            cluster,
            &format!(
                "security.protocol=SASL_SSL sasl.mechanism={mechanism} sasl.username=new sasl.password=a-secret"
            ),
        )
    };
    run(&mut login("SCRAM-SHA-512"), "hello\n").await;
    assert_fails(
        &mut login("SCRAM-SHA-256"),
        "hello\n",
        "wrong user name or password",
    )
    .await;

    output(
        cluster,
        ACLS,
        "--add --deny-principal User:* --deny-host 127.0.0.1 --operation Write --topic other",
    )
    .await;
    assert_fails(&mut login("PLAIN"), "hello\n", "Topic authorization failed").await;
    let listed = output(
        cluster,
        ACLS,
        "--list --topic other --resource-pattern-type match",
    )
    .await;
    assert_has(
        &listed,
        &[
            "User:*, host=127.0.0.1, operation=WRITE, permissionType=DENY",
            "name=oth, patternType=PREFIXED",
        ],
    );
    assert_has(
        &admin(cluster, "acl bindings --permission deny"),
        &["User:*", "127.0.0.1", "WRITE"],
    );
    assert_has(
        &admin(cluster, "acl unbind --permission deny"),
        &["removed DENY"],
    );
    run(&mut login("PLAIN"), "hello\n").await;

    output(
        cluster,
        ACLS,
        "--remove --force --topic oth --resource-pattern-type prefixed",
    )
    .await;
    assert!(!admin(cluster, "acl bindings").contains("User:new"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java, kcat and openssl"]
async fn a_distinguished_name_as_java_writes_it_needs_no_user() {
    let (cluster, _) = &secured().await;
    let in_tls_dir = async |program: &str, line: &str| {
        run(
            Command::new(program)
                .args(line.split(' '))
                .current_dir(cluster.tls_dir()),
            "",
        )
        .await
    };
    let subject = "/DC=org/C=DE/O=Acme,Inc/OU=a=b/CN=far/emailAddress=far@example.org";
    let issue = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout far.key -out far.crt -CA ca.crt -CAkey ca.key \
         -addext basicConstraints=CA:FALSE -subj {subject}"
    );
    in_tls_dir("openssl", &issue).await;
    let script = r#"public class Subject { public static void main(String[] none) throws Exception {
        var certificate = java.security.cert.CertificateFactory.getInstance("X.509").generateCertificate(new java.io.FileInputStream("far.crt"));
        System.out.println(((java.security.cert.X509Certificate) certificate).getSubjectX500Principal().getName());
    } }"#;
    std::fs::write(cluster.tls_dir().join("Subject.java"), script).unwrap();
    let name = in_tls_dir("java", "Subject.java").await;
    let name = name.trim_end();

    let login = || {
        producer(
            cluster,
            "security.protocol=SSL ssl.certificate.location=far.crt ssl.key.location=far.key",
        )
    };
    output(
        cluster,
        ACLS,
        &format!("--add --allow-principal User:{name} --operation Write --topic other"),
    )
    .await;
    run(&mut login(), "hello\n").await;
    // A user of its common name has the same bindings.
    admin(cluster, "user create far --no-password");
    run(&mut login(), "hello\n").await;
    admin(cluster, "acl unbind --operation write");
    assert_fails(&mut login(), "hello\n", "Topic authorization failed").await;
}
