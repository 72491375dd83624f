//! A Kafka source that needs a login, or loses and replaces its data.

use imprint_cluster_tests::apache_kafka::{ApacheKafka, Setup};
use imprint_cluster_tests::cluster::{Cluster, tls::TlsUse};

use super::{BRISK, brisk, dump, spawn_steps, steps};
use crate::kafka_clients::support::{kcat, run};
use crate::mirror::{QUICK, mirrors, ok, says, wait_says, wait_state};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java and kcat"]
async fn each_fault_of_the_source_stops_only_its_own_topic_and_deletes_nothing() {
    let (mut kafka, mut cluster) = (
        ApacheKafka::start_with(brisk(1)),
        Cluster::start_kafka(&[QUICK]).await,
    );
    let (source, here, topics) = (
        kafka.bootstrap(),
        cluster.kafka_bootstrap(),
        ["m.healthy", "m.recreated", "m.trimmed", "m.truncated"],
    );
    steps(
        &source,
        &topics
            .map(|topic| format!("create {topic} 1 1; write {topic} 20"))
            .join("; "),
    )
    .await;
    ok(
        &cluster,
        &format!("mirror create old --kafka {source} --topics m.*"),
    );
    wait_state(&cluster, &topics, "mirroring").await;
    let mut writer = spawn_steps(&here, "write m.healthy 1");
    assert!(!writer.wait().await.success() && writer.stderr().contains("PolicyViolationException"));
    run(
        kcat(&here).args(["-L", "-t", "m.later", "-X", "allow.auto.create.topics=true"]),
        "",
    )
    .await;

    kafka.kill(1);
    wait_says(&cluster, "mirror status", "the source is unavailable").await;
    cluster.kill_all();
    std::fs::write(
        kafka.log_dir(1, "m.truncated-0/00000000000000000000.log"),
        "",
    )
    .unwrap();
    kafka.start_node(1);
    kafka.wait_ready();
    let changes = "write m.truncated 30; delete m.recreated; write m.trimmed 20; trim m.trimmed 30; grow m.healthy 2; write m.healthy 20; \
                   set m.healthy retention.ms=100000 max.message.bytes=2000000; create m.later 1 1; create m.recreated 1 1; write m.recreated 30";
    steps(&source, changes).await;
    cluster.start_all().await;
    wait_state(&cluster, &topics[1..], "halted").await;
    wait_state(&cluster, &["m.healthy", "m.later"], "mirroring").await;
    let status = mirrors(&cluster);
    for (topic, cause) in [
        ("m.recreated", "created again"),
        ("m.trimmed", "offsets 20 to 29"),
        ("m.truncated", "truncated"),
    ] {
        assert!(
            status[topic]["problem"].as_str().unwrap().contains(cause),
            "{}",
            status[topic]
        );
    }
    assert_eq!(
        status["m.healthy"]["pending_settings"].to_string(),
        r#"{"retention_ms":"100000"}"#
    );
    says(&cluster, "topic describe m.healthy -o json", 0, "2000000");
    says(&cluster, "cluster health", 4, "is halted");
    assert!(
        cluster
            .metrics(1)
            .contains(r#"imprint_mirror_topics{link="old",state="halted"} 3"#)
    );
    assert_eq!(dump(&here, &topics).await.len(), 100);

    says(
        &cluster,
        "mirror resume m.truncated",
        1,
        "only be failed over or deleted",
    );
    ok(&cluster, "mirror resume m.trimmed --skip --yes");
    ok(&cluster, "topic delete m.recreated m.truncated --yes");
    ok(&cluster, "mirror add old m.recreated");
    wait_state(&cluster, &topics[..3], "mirroring").await;
    wait_says(&cluster, "consume m.trimmed -n 1 -f %o.", "30.").await;
    assert_eq!(
        dump(&here, &topics[..3]).await,
        dump(&source, &topics[..3]).await
    );
    says(&cluster, "mirror status", 0, "m.truncated is skipped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn long_a_quota_at_the_source_slows_the_copy_and_status_says_so() {
    let (kafka, cluster) = (
        ApacheKafka::start_with(brisk(1)),
        Cluster::start_kafka(&[QUICK]).await,
    );
    let source = kafka.bootstrap();
    // About 1.5 MB, of which the quota's window admits 1 MB.
    steps(
        &source,
        "create orders 6 1; write orders 75000; quota 100000",
    )
    .await;
    ok(
        &cluster,
        &format!("mirror create old --kafka {source} --topics orders"),
    );
    wait_says(&cluster, "mirror status", "the source's quota").await;
    wait_state(&cluster, &["orders"], "mirroring").await;
    says(&cluster, "mirror promote orders", 0, "promoted orders");
    assert_eq!(ok(&cluster, "consume orders -e").lines().count(), 75_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn a_secured_source_takes_each_login_names_missing_rights_and_hands_over_its_acls() {
    let mut cluster = Cluster::prepare().await;
    cluster.use_tls(TlsUse::Nobody);
    cluster.issue(&["--client", "certified"]);
    let (dir, tls) = (cluster.dir().to_owned(), cluster.tls_dir());
    cluster.set(&[
        QUICK,
        ("IMPRINT_MIRROR_SOURCES_DIR", &dir.display().to_string()),
    ]);
    cluster.start_all().await;
    let identity = ["node-1.key", "node-1.crt"].map(|file| std::fs::read(tls.join(file)).unwrap());
    std::fs::write(tls.join("broker.pem"), identity.concat()).unwrap();
    let (module, tls) = (
        "sasl.jaas.config=org.apache.kafka.common.security",
        tls.display(),
    );
    let properties = format!(
        "{BRISK}\nssl.keystore.type=PEM\nssl.keystore.location={tls}/broker.pem\nssl.truststore.type=PEM\nssl.truststore.location={tls}/ca.crt\n\
         listener.name.ssl.ssl.client.auth=required\nssl.principal.mapping.rules=RULE:^.*CN=([a-z]*).*$/$1/,DEFAULT\n\
         sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512\nconnections.max.reauth.ms=2000\n\
         listener.name.sasl_ssl.plain.{module}.plain.PlainLoginModule required user_plain=\"s3cret\";\n\
         listener.name.sasl_ssl.scram-sha-256.{module}.scram.ScramLoginModule required;\n\
         listener.name.sasl_ssl.scram-sha-512.{module}.scram.ScramLoginModule required;\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:ANONYMOUS\nallow.everyone.if.no.acl.found=false"
    );
    let kafka = ApacheKafka::start_with(Setup {
        properties: &properties,
        is_secured: true,
        ..brisk(1)
    });
    let (source, [sasl, ssl]) = (kafka.bootstrap(), kafka.secured_addresses());
    let login = |user, mechanism, password| {
        format!(
            "kafka = '{sasl}'\nca = 'tls/ca.crt'\nmechanism = '{mechanism}'\nuser = '{user}'\npassword = '{password}'"
        )
    };
    let files = [
        ("plain", login("plain", "PLAIN", "s3cret")),
        ("short", login("short", "SCRAM-SHA-256", "s3cret")),
        ("long", login("long", "SCRAM-SHA-512", "s3cret")),
        (
            "certified",
            format!(
                "kafka = '{ssl}'\nca = 'tls/ca.crt'\ncert = 'tls/certified.crt'\nkey = 'tls/certified.key'"
            ),
        ),
    ];
    let topics = files.each_ref().map(|(name, _)| *name);
    let create = topics
        .map(|topic| format!("create {topic} 1 1; write {topic} 5; commit app {topic} 2"))
        .join("; ");
    steps(&source, &format!("user short SCRAM-SHA-256 s3cret; user long SCRAM-SHA-512 s3cret; allow User:* describe topic *; {create}")).await;
    let create = |name: &str, file: &str| {
        std::fs::write(dir.join(format!("{name}.toml")), file).unwrap();
        format!("mirror create {name} --source {name} --topics {name} --allow-open")
    };
    says(
        &cluster,
        &create("long", &login("long", "SCRAM-SHA-512", "wrong")),
        1,
        "SaslAuthenticationFailed",
    );
    says(
        &cluster,
        &format!("mirror create none --kafka {sasl} --topics *"),
        1,
        "TLS",
    );
    let missing = says(
        &cluster,
        &(create("long", &files[2].1) + " --dry-run"),
        1,
        "lacks 3 right(s)",
    );
    assert!(
        [
            "Describe on the cluster",
            "Read on topic",
            "DescribeConfigs on topic",
            "super.users and principal mappings can't be read"
        ]
        .iter()
        .all(|right| missing.contains(right)),
        "{missing}"
    );

    let rights = "allow User:* describe cluster kafka-cluster; allow User:* read topic *; allow User:* describe_configs topic *; \
                  deny User:intern read topic long";
    steps(&source, rights).await;
    says(
        &cluster,
        &(create("long", &files[2].1) + " --dry-run"),
        1,
        "group \"app\" can't be read",
    );
    steps(&source, "allow User:* describe group *").await;
    for (name, file) in &files {
        ok(&cluster, &create(name, file));
    }
    wait_state(&cluster, &topics, "mirroring").await;
    steps(
        &source,
        &topics.map(|topic| format!("write {topic} 5")).join("; "),
    )
    .await;
    for topic in topics {
        ok(&cluster, &format!("mirror promote {topic}"));
        assert_eq!(
            ok(&cluster, &format!("consume {topic} -g app -e"))
                .lines()
                .count(),
            8
        );
    }
    let file = dir.join("access.json").display().to_string();
    says(
        &cluster,
        &format!("mirror access export long {file}"),
        0,
        "6 binding(s)",
    );
    ok(&cluster, &format!("mirror access import {file}"));
    says(&cluster, "acl bindings --permission deny", 0, "User:intern");
    steps(
        &source,
        "allow User:* describe_configs cluster kafka-cluster",
    )
    .await;
    for line in [
        format!("mirror access export long {file}"),
        "mirror create other --source long --topics none --allow-open --dry-run".to_owned(),
    ] {
        let said = ok(&cluster, &line);
        let notes = [
            "sets allow.everyone.if.no.acl.found, and hides its value",
            "sets super.users",
            "has ssl.principal.mapping.rules=RULE:",
        ];
        assert!(notes.iter().all(|note| said.contains(note)), "{said}");
        let defaults = ["authorizer", "kerberos", "oauthbearer", "principal.builder"];
        assert!(!defaults.iter().any(|name| said.contains(name)), "{said}");
    }
    deny_one_topic(&cluster, &source).await;
    assert!((1..=3).all(|id| !cluster.log_of(id).contains("s3cret")));
}

/// Kafka lists a hidden topic no more than a deleted one, but only the deleted one halts.
async fn deny_one_topic(cluster: &Cluster, source: &str) {
    let topics = ["d.open", "d.unread", "d.hidden", "d.deleted"];
    let create = topics.map(|topic| format!("create {topic} 1 1")).join("; ");
    steps(source, &create).await;
    ok(
        cluster,
        "mirror create denied --source plain --topics d.* --allow-open",
    );
    wait_state(cluster, &topics, "mirroring").await;
    let changes = "deny User:plain read topic d.unread; deny User:plain all topic d.hidden; \
                   write d.open 5; write d.unread 5; commit worker d.open 4; delete d.deleted";
    steps(source, changes).await;
    wait_state(cluster, &["d.deleted"], "halted").await;
    assert_eq!(ok(cluster, "consume d.open -n 5").lines().count(), 5);
    assert_eq!(ok(cluster, "consume d.unread -e"), "");
    assert_eq!(mirrors(cluster)["d.hidden"]["state"], "mirroring");
    for right in [
        "Read on topic \"d.unread\"",
        "Describe on topic \"d.hidden\"",
    ] {
        says(cluster, "mirror status denied", 0, right);
    }
    assert!(!ok(cluster, "group list").contains("worker"));
}
