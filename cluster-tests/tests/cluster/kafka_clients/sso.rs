//! The Java client, librdkafka and the command line log in through an OpenID Connect provider, NAV's mock-oauth2-server.

use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

use imprint_cluster_tests::apache_kafka::stdout_of;
use imprint_cluster_tests::cluster::{Cluster, binary, tls::TlsUse};
use imprint_corpus::eventually;
use serde_json::{Value, json};

use super::secured::assert_fails;
use super::support::{Process, ROOT, installed, java, java_with, kcat, run};
use crate::access::{REQUIRED, admin};

const RECORD: &str = "key\t1700000000000\tname=value\thello\n";
const OAUTH: &str = "org.apache.kafka.common.security.oauthbearer";

/// The cluster trusts the provider's issuer `sso`, and lets its client `app` use the topic `events`.
struct Sso {
    cluster: Cluster,
    address: String,
    _provider: Process,
}

impl Sso {
    async fn start(token_seconds: u64) -> Self {
        let mut cluster = Cluster::prepare().await;
        let mut server = java_with("oidc");
        let port = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let claims = json!({"sub": "${clientId}", "aud": ["imprint"]});
        let mappings = json!([{"requestParam": "grant_type", "match": "*", "claims": claims}]);
        let issuers = ["sso", "foreign"].map(
            |id| json!({"issuerId": id, "tokenExpiry": token_seconds, "requestMappings": mappings}),
        );
        server
            .arg("no.nav.security.mock.oauth2.StandaloneMockOAuth2ServerKt")
            .env("SERVER_HOSTNAME", "127.0.0.1")
            .env("SERVER_PORT", port.to_string())
            .env(
                "JSON_CONFIG",
                json!({"tokenCallbacks": issuers}).to_string(),
            );
        let provider = Process::spawn(&mut server, "");
        let address = format!("127.0.0.1:{port}");

        // The nodes start before the provider does.
        cluster.use_tls(TlsUse::NodesAndClients);
        cluster.enable_kafka();
        cluster.set(&[
            REQUIRED,
            ("IMPRINT_AUTH_OIDC_ISSUER", &format!("http://{address}/sso")),
            ("IMPRINT_AUTH_OIDC_AUDIENCE", "imprint"),
            ("IMPRINT_LOG_LEVEL", "warn,imprint_node=debug"),
        ]);
        cluster.start_all().await;
        admin(&cluster, "topic create events");
        admin(&cluster, "user create oidc:app --no-password");
        admin(
            &cluster,
            "acl grant oidc:app read,write --topic events --group *",
        );
        eventually!("the provider listens", TcpStream::connect(&address)).await;
        for id in 1..=3 {
            eventually!("the node has the keys", cluster.log_of(id), |log| {
                log.contains("fetched the OpenID Connect")
            })
            .await;
        }
        Self {
            cluster,
            address,
            _provider: provider,
        }
    }

    fn endpoint(&self, issuer: &str) -> String {
        format!("http://{}/{issuer}/token", self.address)
    }

    /// Gets a token, and replaces the file `jwt` with it.
    fn write_token(&self) {
        let mut curl = Command::new("curl");
        curl.args(
            "-sSf -m 60 --noproxy * -u app:secret -d grant_type=client_credentials".split(' '),
        );
        let response = stdout_of(curl.arg(self.endpoint("sso")));
        let body: Value = serde_json::from_str(&response).expect(&response);
        let (new, file) = (
            self.cluster.dir().join("new"),
            self.cluster.dir().join("jwt"),
        );
        std::fs::write(&new, body["access_token"].as_str().expect(&response)).unwrap();
        std::fs::rename(new, file).unwrap();
    }

    fn imprint(&self, line: &str) -> Command {
        let mut imprint = Command::new(binary().canonicalize().unwrap());
        imprint
            .current_dir(self.cluster.dir())
            .args(line.split(' '))
            .args("--timeout 60s --tls-ca tls/ca.crt --token-file jwt --server".split(' '))
            .arg(self.cluster.servers().join(","));
        imprint
    }

    fn java(&self, issuer: &str, action: &str, line: &str) -> Command {
        let endpoint = self.endpoint(issuer);
        let settings = [
            "security.protocol=SASL_SSL",
            "ssl.truststore.type=PEM",
            "ssl.truststore.location=tls/ca.crt",
            "sasl.mechanism=OAUTHBEARER",
            &format!("sasl.jaas.config={OAUTH}.OAuthBearerLoginModule required;"),
            &format!("sasl.login.callback.handler.class={OAUTH}.OAuthBearerLoginCallbackHandler"),
            &format!("sasl.oauthbearer.token.endpoint.url={endpoint}"),
            "sasl.oauthbearer.client.credentials.client.id=app",
            "sasl.oauthbearer.client.credentials.client.secret=secret",
        ];
        let mut java = java();
        java.current_dir(self.cluster.dir())
            .args(settings.map(|setting| format!("-Dclient.{setting}")))
            .arg(format!(
                "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={endpoint}"
            ))
            .args(["Client", action, &self.cluster.kafka_bootstrap()])
            .args(line.split(' '));
        java
    }

    /// The librdkafka of confluent-kafka, which unlike Debian's has OIDC.
    fn librdkafka(&self, action: &str, line: &str) -> Command {
        let config = json!({
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": "tls/ca.crt",
            "sasl.mechanism": "OAUTHBEARER",
            "sasl.oauthbearer.method": "oidc",
            "sasl.oauthbearer.token.endpoint.url": self.endpoint("sso"),
            "sasl.oauthbearer.client.id": "app",
            "sasl.oauthbearer.client.secret": "secret",
        });
        let mut python = Command::new(installed("python").join("bin/python"));
        python
            .current_dir(self.cluster.dir())
            .env("CLIENT_CONFIG", config.to_string())
            .args([
                "-B",
                &format!("{ROOT}/kafka/python/with_confluent_kafka.py"),
            ])
            .args([action, &self.cluster.kafka_bootstrap()])
            .args(line.split(' '));
        python
    }

    fn logs(&self) -> String {
        (1..=3).map(|id| self.cluster.log_of(id)).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs java, python, kcat and curl"]
async fn java_and_librdkafka_log_in_through_a_provider() {
    let sso = Sso::start(3600).await;
    run(&mut sso.java("sso", "produce", "events"), RECORD).await;
    let read = run(&mut sso.librdkafka("consume", "events readers 1"), "").await;
    assert_eq!(read, RECORD);
    sso.write_token();
    assert!(
        run(&mut sso.imprint("user whoami"), "")
            .await
            .contains("oidc:app")
    );

    let mut foreign = sso.java("foreign", "produce", "events");
    assert_fails(&mut foreign, RECORD, "is not auth.oidc_issuer").await;
    let mut unsigned = kcat(&sso.cluster.kafka_bootstrap());
    let settings = "security.protocol=SASL_SSL ssl.ca.location=ca.crt sasl.mechanism=OAUTHBEARER \
                    enable.sasl.oauthbearer.unsecure.jwt=true sasl.oauthbearer.config=principal=app";
    unsigned
        .current_dir(sso.cluster.tls_dir())
        .args(["-P", "-t", "events"]);
    unsigned.args(settings.split(' ').flat_map(|setting| ["-X", setting]));
    assert_fails(&mut unsigned, "hello\n", "not a JWT that is signed").await;
    // Every JWT starts so.
    assert!(!sso.logs().contains("eyJ"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs java, python and curl, and outlasts two tokens"]
async fn long_clients_renew_their_tokens_without_losing_a_connection() {
    let sso = Sso::start(40).await;
    // First, since installing the clients could outlast a token.
    let commands = [
        sso.java("sso", "consume", "events java 1000"),
        sso.librdkafka("consume", "events librdkafka 1000"),
    ];
    sso.write_token();
    let mut producer = sso
        .imprint("produce events")
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = producer.stdin.take().unwrap();
    let mut native = Process::spawn(
        &mut sso.imprint("consume events --group native --from earliest"),
        "",
    );
    let consumers =
        commands.map(|mut command| Process::spawn(command.env("PYTHONUNBUFFERED", "1"), ""));
    for round in 0..18 {
        sso.write_token();
        writeln!(input, "round {round}").unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    drop(input);
    assert!(producer.wait().unwrap().success());
    for consumer in consumers.iter().chain([&native]) {
        eventually!("it reads on", consumer.stdout(), |stdout| {
            stdout.contains("round 17")
        })
        .await;
    }
    native.stop().await;
    let logs = sso.logs();
    let refusals = Vec::from_iter(logs.lines().filter(|line| line.contains("UNAUTHENTICATED")));
    assert!(refusals.is_empty(), "{refusals:#?}");
}
