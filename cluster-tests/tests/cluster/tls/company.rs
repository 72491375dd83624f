//! Certificates from a company's CA, here OpenSSL: one for all nodes, separate ones for peers, and revocation lists.

use std::fs;
use std::process::Command;

use imprint_client::{Client, ClientOptions, Security};
use imprint_cluster_tests::cluster::{
    Cluster,
    tls::{TlsUse, tls_from},
};
use imprint_corpus::eventually;

use super::refusals::refused_as_peer;
use super::{logged, other_ca, run};

const WILDCARD: &str = "*.imprint.shop.svc";
const BOTH: &str = "serverAuth,clientAuth";
const P256: &str = "ecparam -name prime256v1 -genkey";

fn openssl(cluster: &Cluster, line: &str) {
    let mut openssl = Command::new("openssl");
    openssl
        .args(line.split_whitespace())
        .current_dir(cluster.dir());
    let output = openssl.output().expect("openssl is installed");
    assert!(output.status.success(), "{line}: {output:?}");
}

/// Issues `tls/NAME.crt` for loopback and `host`, with a key from the command `keygen`.
fn issue(cluster: &Cluster, name: &str, keygen: &str, subject: &str, host: &str, usages: &str) {
    openssl(cluster, &format!("{keygen} -out new.key"));
    let extensions = format!(
        "-addext basicConstraints=CA:FALSE -addext extendedKeyUsage={usages} -addext subjectAltName=critical,DNS:{host},IP:127.0.0.1"
    );
    let signed = "-CA tls/ca.crt -CAkey tls/ca.key -days 90";
    openssl(
        cluster,
        &format!("req -key new.key -out new.crt -subj {subject} {signed} {extensions}"),
    );
    for extension in ["key", "crt"] {
        install(
            cluster,
            &format!("new.{extension}"),
            &format!("tls/{name}.{extension}"),
        );
    }
}

fn install(cluster: &Cluster, from: &str, to: &str) {
    fs::rename(cluster.dir().join(from), cluster.dir().join(to)).unwrap();
}

/// Revokes these certificates of the CA in the directory `ca`, and replaces its `crl.pem`, as the manual says.
fn revoke(cluster: &Cluster, ca: &str, holders: &[&str], flags: &str) {
    let file = |name: &str| cluster.dir().join(ca).join(name);
    if !file("ca.cnf").exists() {
        let config = format!(
            "[ca]\ndefault_ca = own\n[own]\ncertificate = {ca}/ca.crt\nprivate_key = {ca}/ca.key\ndatabase = {ca}/index.txt\n\
             crlnumber = {ca}/crlnumber\ndefault_md = sha256\ndefault_crl_days = 30\n"
        );
        for (name, text) in [
            ("ca.cnf", &*config),
            ("index.txt", ""),
            ("crlnumber", "01\n"),
        ] {
            fs::write(file(name), text).unwrap();
        }
    }
    for holder in holders {
        openssl(
            cluster,
            &format!("ca -config {ca}/ca.cnf -revoke {ca}/{holder}.crt"),
        );
    }
    openssl(
        cluster,
        &format!("ca -config {ca}/ca.cnf -gencrl -out new.pem {flags}"),
    );
    install(cluster, "new.pem", &format!("{ca}/crl.pem"));
}

fn whoami(cluster: &Cluster, files: &str, status: i32, text: &str) {
    let server = &cluster.node(1).client;
    let flags = format!("--tls-ca tls/ca.crt --tls-cert {files}.crt --tls-key {files}.key");
    run(
        cluster.dir(),
        &format!("user whoami --timeout 60s --server {server} {flags}"),
        status,
        text,
    );
}

/// The port is taken, so a node that wrongly accepts its settings exits too.
fn refuses_to_start(cluster: &Cluster, holder: &str, more: &str, cause: &str) {
    let serve = format!(
        "serve --data-dir refused --listen-peer {}",
        cluster.peer_listener(1)
    );
    let files = format!(
        "--set tls.ca=tls/ca.crt --set tls.cert=tls/{holder}.crt --set tls.key=tls/{holder}.key"
    );
    run(cluster.dir(), &format!("{serve} {files} {more}"), 2, cause);
}

async fn prepared() -> Cluster {
    let mut cluster = Cluster::prepare().await;
    cluster.use_tls(TlsUse::NodesAndClients);
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs openssl"]
async fn nodes_share_one_certificate_and_no_client_passes_as_one() {
    let mut cluster = prepared().await;
    issue(
        &cluster,
        "shared",
        "genrsa -traditional",
        "/",
        WILDCARD,
        BOTH,
    );
    cluster.set(&[
        ("IMPRINT_TLS_CERT", "tls/shared.crt"),
        ("IMPRINT_TLS_KEY", "tls/shared.key"),
        ("IMPRINT_TLS_PEER_NAME", WILDCARD),
        ("IMPRINT_AUTH_REQUIRED", "true"),
        ("IMPRINT_AUTH_ADMINS", "admin,oidc:root"),
    ]);
    cluster.start_all().await;
    cluster.create_topic("replicated", &[]).await;

    for (name, host, usages) in [
        ("covered", "web.imprint.shop.svc", BOTH),
        ("wider", "*.shop.svc", BOTH),
        ("only-client", WILDCARD, "clientAuth"),
    ] {
        issue(&cluster, name, P256, &format!("/CN={name}"), host, usages);
        let cause = format!("the client certificate of \\\"{name}\\\"");
        refused_as_peer(&cluster, &format!("tls/{name}"), 2, &cause).await;
    }
    refuses_to_start(
        &cluster,
        "shared",
        "",
        "tls.peer_name is one of its DNS names",
    );
    let named = format!("--set tls.peer_name={WILDCARD}");
    refuses_to_start(&cluster, "covered", &named, "web.imprint.shop.svc");

    // A renewal, from a PKCS #1 key to a SEC1 key. Its common name does not make it a user.
    issue(&cluster, "shared", P256, "/CN=admin", WILDCARD, BOTH);
    for id in 1..=3 {
        logged(&cluster, id, &["reloaded the TLS certificates"]).await;
    }
    cluster.kill(3);
    cluster.start_node(3);
    cluster.wait_serves("replicated", 3).await;
    whoami(&cluster, "tls/shared", 1, "must not be a node's");
    issue(&cluster, "root", P256, "/CN=oidc:root", "root", BOTH);
    whoami(&cluster, "tls/root", 1, "only with a JWT");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs openssl"]
async fn peers_have_their_own_ca_and_revocation_list() {
    let mut cluster = prepared().await;
    other_ca(&cluster);
    revoke(&cluster, "other", &[], "");
    issue(
        &cluster,
        "public",
        P256,
        "/CN=public",
        "log.invalid",
        "serverAuth",
    );
    for id in 1..=3 {
        let [cert, key] = ["crt", "key"].map(|extension| format!("other/node-{id}.{extension}"));
        cluster.set(&[
            ("IMPRINT_TLS_CERT", "tls/public.crt"),
            ("IMPRINT_TLS_KEY", "tls/public.key"),
            ("IMPRINT_TLS_PEER_CERT", &cert),
            ("IMPRINT_TLS_PEER_KEY", &key),
            ("IMPRINT_TLS_PEER_CA", "other/ca.crt"),
            ("IMPRINT_TLS_PEER_CRL", "other/crl.pem"),
            ("IMPRINT_TLS_HTTP", "off"),
        ]);
        cluster.start_node(id);
    }
    cluster.wait_ready().await;
    whoami(&cluster, "other/admin", 4, "does not trust the CA");
    refused_as_peer(&cluster, "tls/node-2", 2, "not signed by a trusted CA").await;
    let metrics = cluster.metrics(1);
    for label in ["node", "ca", "peer", "peer_ca", "peer_crl"] {
        let series = format!("imprint_tls_expiry_timestamp_seconds{{certificate=\"{label}\"}}");
        assert!(metrics.contains(&series), "{metrics}");
    }
    run(
        cluster.dir(),
        "tls issue other --node 2 --valid-for 15m",
        0,
        "",
    );
    logged(&cluster, 2, &["node 2's tls.peer_cert expires at"]).await;

    revoke(&cluster, "other", &["node-3"], "");
    logged(
        &cluster,
        1,
        &["whose certificate was revoked", "Imprint node 3"],
    )
    .await;
    logged(
        &cluster,
        3,
        &["peers would refuse this node: its certificate was revoked"],
    )
    .await;
    refused_as_peer(&cluster, "other/node-3", 3, "its certificate was revoked").await;
    run(cluster.dir(), "tls issue other --node 3", 0, "");
    logged(&cluster, 3, &["reloaded the TLS certificates"]).await;
    cluster.wait_ready().await;
    cluster.create_topic("replicated", &[]).await;
    cluster.wait_serves("replicated", 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs openssl"]
async fn a_revoked_client_is_cut_off_and_an_overdue_list_stays_in_force() {
    let mut cluster = prepared().await;
    cluster.issue(&["--client=app"]);
    revoke(&cluster, "tls", &[], "");
    cluster.set(&[("IMPRINT_TLS_CRL", "tls/crl.pem")]);
    cluster.start_all().await;
    let security = Security::default().with_tls(tls_from(&cluster.tls_dir(), Some("app")));
    let servers = [cluster.node(1).client.clone()];
    let app = Client::connect_secure(&servers, ClientOptions::default(), security).unwrap();
    eventually!("it is served", app.admin().status().await).await;

    revoke(&cluster, "tls", &["app"], "-crlsec 1");
    let warning = "a revocation list in node 1's tls.crl expired at";
    logged(&cluster, 1, &[warning]).await;
    app.admin().status().await.unwrap_err();
    logged(&cluster, 1, &["whose certificate was revoked", "CN=app"]).await;
    whoami(&cluster, "tls/app", 4, "rejects our certificate as revoked");
    whoami(&cluster, "tls/admin", 0, "");

    let list = fs::read(cluster.tls_dir().join("crl.pem")).unwrap();
    fs::write(cluster.dir().join("twice.pem"), list.repeat(2)).unwrap();
    refuses_to_start(
        &cluster,
        "node-1",
        "--set tls.crl=twice.pem",
        "has two lists",
    );

    // The same list in DER is read, and an empty file revokes no revocation.
    let mark = cluster.log_mark(1);
    openssl(&cluster, "crl -in tls/crl.pem -outform DER -out new.der");
    install(&cluster, "new.der", "tls/crl.pem");
    eventually!("it reloads", cluster.log_since(1, mark), |log| {
        log.contains("reloaded")
    })
    .await;
    fs::write(cluster.tls_dir().join("crl.pem"), "").unwrap();
    logged(&cluster, 1, &["can't reload", "expected revocation lists"]).await;
    whoami(&cluster, "tls/app", 4, "rejects our certificate as revoked");
}

#[test]
fn incomplete_settings_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (pair, audience) = ("tls.cert=c tls.key=k", "auth.oidc_audience=imprint");
    for (base, more, status, text) in [
        (pair, "tls.peer_ca=a", 0, "peer_ca"),
        (pair, "tls.peer_ca=a tls.crl=l", 2, "since tls.crl is"),
        (
            pair,
            "tls.ca=a tls.peer_cert=p",
            2,
            "since tls.peer_cert is",
        ),
        ("", "tls.peer_name=nodes", 2, "since tls.peer_name is"),
        (
            "",
            "auth.oidc_issuer=https://sso.invalid",
            2,
            "since auth.oidc_issuer is",
        ),
        (audience, "", 2, "since auth.oidc_audience is"),
        (
            audience,
            "auth.oidc_issuer=http://sso.invalid",
            2,
            "is not an https:// URL",
        ),
    ] {
        let settings = base.split_whitespace().chain(more.split_whitespace());
        let flags: String = settings
            .map(|setting| format!(" --set {setting}"))
            .collect();
        run(
            dir.path(),
            &format!("serve --print-config{flags}"),
            status,
            text,
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs openssl"]
async fn two_keys_of_one_ca_each_have_their_revocation_list() {
    let mut cluster = prepared().await;
    cluster.issue(&["--client=app"]);
    fs::create_dir(cluster.dir().join("new")).unwrap();
    openssl(&cluster, &format!("{P256} -out new/ca.key"));
    openssl(
        &cluster,
        "x509 -in tls/ca.crt -signkey new/ca.key -clrext -days 90 -out new/bare.crt",
    );
    openssl(
        &cluster,
        "x509 -x509toreq -in new/bare.crt -signkey new/ca.key -out new/ca.csr",
    );
    openssl(
        &cluster,
        "req -x509 -in new/ca.csr -key new/ca.key -days 90 -out new/ca.crt",
    );
    for name in ["kept", "lost"] {
        openssl(&cluster, &format!("{P256} -out new/{name}.key"));
        let signed = "-CA new/ca.crt -CAkey new/ca.key -addext basicConstraints=CA:FALSE";
        openssl(
            &cluster,
            &format!("req -key new/{name}.key -out new/{name}.crt -subj /CN={name} {signed}"),
        );
    }
    revoke(&cluster, "tls", &["app"], "");
    revoke(&cluster, "new", &["lost"], "");
    for file in ["ca.crt", "crl.pem"] {
        let both = ["tls", "new"].map(|ca| fs::read(cluster.dir().join(ca).join(file)).unwrap());
        fs::write(cluster.dir().join(file), both.concat()).unwrap();
    }
    cluster.set(&[("IMPRINT_TLS_CA", "ca.crt"), ("IMPRINT_TLS_CRL", "crl.pem")]);
    cluster.start_all().await;
    for (kept, revoked) in [("tls/admin", "tls/app"), ("new/kept", "new/lost")] {
        whoami(&cluster, kept, 0, "");
        whoami(&cluster, revoked, 4, "rejects our certificate as revoked");
    }
}
