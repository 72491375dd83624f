//! A Kafka source that takes tokens, limits its sessions, and has a certificate with only a common name.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use imprint_cluster_tests::apache_kafka::{ApacheKafka, Setup, stdout_of};
use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;
use serde_json::{Value, json};

use super::{BRISK, brisk, steps};
use crate::kafka_clients::support::{Process, java_with};
use crate::mirror::{QUICK, ok, says, wait_says, wait_state};

const TLS: &str = "ca = 'ca.crt'\nmatch_common_name = true";
const BEARER: &str = "mechanism = 'OAUTHBEARER'\nextensions = { logicalCluster = 'lkc-1', identityPoolId = 'pool-1' }";
/// The links, each with a topic of its name.
const LINKS: [&str; 5] = ["provider", "plain", "scram", "certified", "file"];

/// NAV's mock-oauth2-server. Only the scope `read all` gets a token for Kafka.
struct Provider {
    issuer: String,
    _process: Process,
}

impl Provider {
    async fn start() -> Self {
        let mut server = java_with("oidc");
        let address = TcpListener::bind("127.0.0.1:0")
            .and_then(|free| free.local_addr())
            .unwrap();
        let mapping = json!({"requestParam": "scope", "match": "read all", "claims": {"sub": "${clientId}", "aud": ["kafka"]}});
        let config = json!({"tokenCallbacks": [{"issuerId": "hosted", "tokenExpiry": 12, "requestMappings": [mapping]}]});
        server
            .arg("no.nav.security.mock.oauth2.StandaloneMockOAuth2ServerKt")
            .envs([
                ("SERVER_HOSTNAME", address.ip().to_string()),
                ("SERVER_PORT", address.port().to_string()),
                ("JSON_CONFIG", config.to_string()),
            ]);
        let provider = Self {
            issuer: format!("http://{address}/hosted"),
            _process: Process::spawn(&mut server, ""),
        };
        eventually!("the provider listens", TcpStream::connect(address)).await;
        provider
    }

    fn write_token(&self, dir: &Path) {
        let options = "-sSf -m 60 --noproxy * -u sidecar:s3cret -d grant_type=client_credentials&scope=read+all";
        let url = format!("{}/token", self.issuer);
        let body = stdout_of(Command::new("curl").args(options.split(' ')).arg(url));
        let body: Value = serde_json::from_str(&body).unwrap();
        fs::write(dir.join("new"), body["access_token"].as_str().unwrap()).unwrap();
        fs::rename(dir.join("new"), dir.join("jwt")).unwrap();
    }
}

/// Without extensions, so OpenSSL before 3.2 gives the broker a certificate of version 1. The CA `other` signs nothing.
fn issue_certificates(dir: &Path) {
    for line in [
        "req -x509 -newkey rsa:2048 -nodes -subj /CN=CA -keyout ca.key -out ca.crt",
        "req -x509 -newkey rsa:2048 -nodes -subj /CN=CA -keyout other.key -out other.crt",
        "req -newkey rsa:2048 -nodes -subj /CN=127.0.0.1 -keyout broker.key -out broker.csr",
        "x509 -req -in broker.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out broker.crt",
    ] {
        stdout_of(
            Command::new("openssl")
                .args(line.split(' '))
                .current_dir(dir),
        );
    }
    let pem = ["broker.key", "broker.crt"].map(|file| fs::read(dir.join(file)).unwrap());
    fs::write(dir.join("broker.pem"), pem.concat()).unwrap();
}

/// The listener SASL_SSL has TLS 1.3, and SSL has 1.2.
fn start_broker(dir: &Path, issuer: &str) -> ApacheKafka {
    issue_certificates(dir);
    let (dir, sasl) = (dir.display(), "listener.name.sasl_ssl");
    let module = "sasl.jaas.config=org.apache.kafka.common.security";
    let properties = format!(
        "{BRISK}\nssl.keystore.type=PEM\nssl.keystore.location={dir}/broker.pem\nssl.truststore.type=PEM\nssl.truststore.location={dir}/ca.crt\n\
         listener.name.ssl.ssl.client.auth=required\nlistener.name.ssl.ssl.enabled.protocols=TLSv1.2\n\
         sasl.enabled.mechanisms=OAUTHBEARER,PLAIN,SCRAM-SHA-256\nconnections.max.reauth.ms=2000\n\
         {sasl}.plain.{module}.plain.PlainLoginModule required user_app=\"s3cret\";\n\
         {sasl}.scram-sha-256.{module}.scram.ScramLoginModule required;\n\
         {sasl}.oauthbearer.{module}.oauthbearer.OAuthBearerLoginModule required;\n\
         {sasl}.oauthbearer.sasl.server.callback.handler.class=HostedLogin\nsasl.oauthbearer.jwks.endpoint.url={issuer}/jwks\n\
         sasl.oauthbearer.expected.issuer={issuer}\nsasl.oauthbearer.expected.audience=kafka\nsasl.oauthbearer.clock.skew.seconds=0"
    );
    ApacheKafka::start_with(Setup {
        properties: &properties,
        plugin: Some("HostedLogin.java"),
        is_secured: true,
        ..brisk(1)
    })
}

/// The broker's counts of those that succeeded and failed.
fn reauthentications(kafka: &ApacheKafka) -> (u64, u64) {
    let counts = |line: &str| {
        let (succeeded, failed) = line.strip_prefix("re-authentications ")?.split_once(' ')?;
        succeeded.parse().ok().zip(failed.parse().ok())
    };
    kafka.log_of(1).lines().rev().find_map(counts).unwrap()
}

/// In the order of `LINKS`.
fn source_files(kafka: &ApacheKafka, issuer: &str) -> [String; 5] {
    let [sasl, ssl] = kafka
        .secured_addresses()
        .map(|address| format!("kafka = '{address}'\n{TLS}"));
    [
        format!(
            "{sasl}\n{BEARER}\ntoken_url = '{issuer}/token'\nclient_id = 'app'\nclient_secret = 's3cret+100%'\nurlencode = true\nscope = 'read all'"
        ),
        format!("{sasl}\nmechanism = 'PLAIN'\nuser = 'app'\npassword = 's3cret'"),
        format!("{sasl}\nmechanism = 'SCRAM-SHA-256'\nuser = 'app'\npassword = 's3cret'"),
        format!("{ssl}\ncert = 'ca.crt'\nkey = 'ca.key'"),
        format!("{sasl}\n{BEARER}\ntoken_file = 'jwt'"),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java, openssl and curl"]
async fn links_outlast_their_tokens_and_sessions_and_match_a_common_name_on_request() {
    let (mut cluster, provider) = (Cluster::prepare().await, Provider::start().await);
    let dir = cluster.dir().to_owned();
    cluster.set(&[QUICK, ("IMPRINT_MIRROR_SOURCES_DIR", dir.to_str().unwrap())]);
    cluster.start_all().await;
    let kafka = start_broker(&dir, &provider.issuer);
    let (source, files) = (kafka.bootstrap(), source_files(&kafka, &provider.issuer));
    let topics = LINKS.map(|topic| format!("create {topic} 1 1")).join("; ");
    steps(&source, &format!("user app SCRAM-SHA-256 s3cret; {topics}")).await;
    let create = |name: &str, file: &str| {
        fs::write(dir.join(name).with_extension("toml"), file).unwrap();
        format!("mirror create {name} --source {name} --topics {name} --allow-open")
    };
    for (from, to, problem) in [
        ("match_common_name = true", "", "match_common_name = true"),
        ("ca.crt", "other.crt", "invalid peer certificate"),
        ("'127.0.0.1", "'localhost", "the common name"),
        ("read all", "write", "invalid_token"),
        ("lkc-1", "lkc-2", "no such cluster"),
        ("/token", "/nothing", "without a token"),
        ("urlencode = true", "", "may need urlencode = true"),
    ] {
        says(
            &cluster,
            &create("wrong", &files[0].replace(from, to)),
            1,
            problem,
        );
    }
    says(&cluster, &create("file", &files[4]), 1, "read token_file");

    for (name, file) in LINKS.iter().zip(&files).take(4) {
        ok(&cluster, &create(name, file));
    }
    let goal = reauthentications(&kafka).0 + 20;
    eventually!(
        "sessions are renewed in place",
        reauthentications(&kafka).0,
        |found| *found >= goal
    )
    .await;
    assert_eq!(reauthentications(&kafka).1, 0);

    provider.write_token(&dir);
    ok(&cluster, &create("file", &files[4]));
    // The first tokens of the link `provider` expire before this one.
    wait_says(&cluster, "mirror status file", "invalid_token").await;
    steps(
        &source,
        &LINKS.map(|topic| format!("write {topic} 5")).join("; "),
    )
    .await;
    let count = |topic| ok(&cluster, &format!("consume {topic} -e")).lines().count();
    eventually!("the file is read again", {
        provider.write_token(&dir);
        eventually::check(count("file"), |count| *count == 5)
    })
    .await;
    wait_state(&cluster, &LINKS[..4], "mirroring").await;
    for topic in &LINKS[..4] {
        ok(&cluster, &format!("mirror promote {topic}"));
        assert_eq!(count(topic), 5);
    }
    let logs = String::from_iter((1..=3).map(|id| cluster.log_of(id)));
    assert!(!logs.contains("s3cret") && !logs.contains("eyJ"));
}
