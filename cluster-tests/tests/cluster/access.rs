//! Users and rights as an operator meets them: the commands, certificates as identities, restarts and the audit log.

use std::path::Path;
use std::process::{Command, Stdio};

use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_corpus::eventually;

pub const REQUIRED: (&str, &str) = ("IMPRINT_AUTH_REQUIRED", "true");
pub const PASSWORD: &str = "s3cret-of-the-app";
const ADMIN: &str = "--tls-cert tls/admin.crt --tls-key tls/admin.key";
const APP: &str = "--user app --password-file password";

/// Runs a command in the cluster's directory, and checks its exit status and that its output contains `text`. Returns stdout.
#[track_caller]
fn run(cluster: &Cluster, credentials: &str, line: &str, status: i32, text: &str) -> String {
    let output = Command::new(binary().canonicalize().unwrap())
        .args(
            line.split_whitespace()
                .chain(credentials.split_whitespace()),
        )
        .args(["--tls-ca", "tls/ca.crt", "--timeout", "60s"])
        .env_clear()
        .env("IMPRINT_SERVER", cluster.servers().join(","))
        .env("XDG_CONFIG_HOME", cluster.dir())
        .current_dir(cluster.dir())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let all = format!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
    assert!(
        output.status.code() == Some(status) && all.contains(text),
        "{line} {credentials}: {}: {all}",
        output.status
    );
    stdout
}

#[track_caller]
pub fn admin(cluster: &Cluster, line: &str) -> String {
    run(cluster, ADMIN, line, 0, "")
}

/// Creates the topics `app.events` and `other`, and the user `app` with rights on the first, a password, a certificate and the
/// token that it returns.
pub fn create_app(cluster: &Cluster) -> String {
    std::fs::write(cluster.dir().join("password"), PASSWORD).unwrap();
    admin(cluster, "topic create app.events other");
    admin(cluster, "user create app --new-password-file password");
    admin(
        cluster,
        "acl grant app read,write --topic app.* --group app.*",
    );
    cluster.issue(&["--client", "app"]);
    let token = admin(cluster, "user token create app --expires-in 1d");
    std::fs::write(cluster.dir().join("token"), &token).unwrap();
    token.trim().to_owned()
}

fn holds(path: &Path, text: &str) -> bool {
    match std::fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| holds(&entry.unwrap().path(), text)),
        Err(_) => String::from_utf8_lossy(&std::fs::read(path).unwrap()).contains(text),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_credential_works_until_revoked_and_no_secret_is_logged_or_stored() {
    let mut cluster =
        Cluster::start_tls(&[REQUIRED, ("IMPRINT_LOG_LEVEL", "warn,imprint_node=debug")]).await;
    let token = create_app(&cluster);
    let (id, secret) = (&token[4..20], &token[21..]);
    let (by_token, by_certificate) = (
        "--token-file token",
        "--tls-cert tls/app.crt --tls-key tls/app.key",
    );
    std::fs::write(cluster.dir().join("input"), "hello\n").unwrap();
    for credentials in [APP, by_token, by_certificate] {
        run(
            &cluster,
            credentials,
            "produce app.events --file input",
            0,
            "",
        );
        run(
            &cluster,
            credentials,
            "consume app.events --group app.1 -e",
            0,
            "hello",
        );
        run(
            &cluster,
            credentials,
            "produce other --file input",
            1,
            "PERMISSION_DENIED",
        );
    }
    run(&cluster, "", "topic list", 1, "UNAUTHENTICATED");
    run(
        &cluster,
        &format!("--user {PASSWORD} --password-file password"),
        "topic list",
        1,
        "wrong user name",
    );
    run(&cluster, APP, "user whoami", 0, "app.*");
    run(
        &cluster,
        ADMIN,
        "acl revoke app read --topic app.events",
        3,
        "ACL_NOT_FOUND",
    );
    run(&cluster, ADMIN, "user create second", 2, "--no-password");
    run(&cluster, ADMIN, "user token list", 0, id);
    run(
        &cluster,
        ADMIN,
        &format!("user token revoke {token}"),
        2,
        "16 hex digits",
    );
    admin(&cluster, "user quota app --write 1MiB --read 500");
    run(&cluster, ADMIN, "user list", 0, "1MiB/s");
    run(
        &cluster,
        APP,
        "consume app.events -e",
        0,
        "hello\nhello\nhello\n",
    );
    admin(&cluster, "user password app --new-password-file password");

    // Node 3 misses the revocation, and must not serve from its old state when it returns.
    cluster.stop(3);
    let revoke = format!("user token revoke {id}");
    run(&cluster, ADMIN, &revoke, 4, "node 3 has not confirmed");
    cluster.start_node(3);
    let at_3 = format!("user whoami --server {}", cluster.node(3).client);
    run(&cluster, by_token, &at_3, 1, "UNAUTHENTICATED");
    run(&cluster, APP, &at_3, 0, "app");
    admin(&cluster, "user delete app --yes");
    run(&cluster, by_certificate, "topic list", 1, "not a user");
    let again = "user create app --no-password";
    run(&cluster, ADMIN, again, 1, "--reuse-name");
    run(&cluster, by_certificate, "topic list", 1, "not a user");
    admin(&cluster, &format!("{again} --reuse-name"));
    run(&cluster, by_certificate, "user whoami", 0, "app");

    // A file can bring the name back too. A node that is away may still let the deleted user in.
    cluster.stop(3);
    run(
        &cluster,
        ADMIN,
        "user delete app --yes",
        4,
        "node 3 has not confirmed",
    );
    for _also_a_repeat in 0..2 {
        let deny = "acl deny * read --topic secrets";
        run(&cluster, ADMIN, deny, 4, "node 3 has not confirmed");
    }
    run(
        &cluster,
        ADMIN,
        "acl unbind --name gone",
        4,
        "node 3 has not confirmed",
    );
    std::fs::write(cluster.dir().join("users.yaml"), "users: [{name: app}]").unwrap();
    run(
        &cluster,
        ADMIN,
        "apply users.yaml --yes",
        2,
        "--ignore reuses-name",
    );
    admin(&cluster, "apply users.yaml --ignore reuses-name");
    run(&cluster, by_certificate, "user whoami -o json", 0, "app");

    cluster.kill_all();
    let logs = [1, 2, 3].map(|id| cluster.log_of(id)).concat();
    for parts in [
        [
            r#"CreateUser { name: "app""#,
            r#"user="admin" via=certificate"#,
            r#"outcome="OK""#,
        ],
        [
            r#"CreateAcl app: write on topic prefix "app.""#,
            "from=127.0.0.1:",
            "OK",
        ],
        [
            r#"describe right on topic "other""#,
            id,
            "PERMISSION_DENIED",
        ],
        [
            "login as an unknown user",
            "from=127.0.0.1:",
            "UNAUTHENTICATED",
        ],
    ] {
        let mut lines = logs.lines().filter(|line| line.contains(" audit: "));
        assert!(
            lines.any(|line| parts.iter().all(|part| line.contains(part))),
            "{parts:?}"
        );
    }
    let data = &cluster.node(1).data_dir;
    assert!(holds(data, id));
    for secret in [PASSWORD, secret] {
        assert!(!logs.contains(secret) && !holds(data, secret), "{secret}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_checks_a_forwarded_request_again() {
    let fixed_leaders = ("IMPRINT_BALANCE_LEADERS", "false");
    // From version 9 on all nodes have the same admins.
    let version = ("IMPRINT_CLUSTER_MAX_VERSION", "8");
    let mut cluster = Cluster::start_tls(&[REQUIRED, fixed_leaders, version]).await;
    create_app(&cluster);
    let lenient = cluster.follower_of("other").await;
    cluster.stop(lenient);
    cluster.set(&[
        REQUIRED,
        fixed_leaders,
        version,
        ("IMPRINT_AUTH_ADMINS", "admin, app"),
    ]);
    cluster.start_node(lenient);
    let there = format!("{APP} --server {}", cluster.node(lenient).client);
    run(&cluster, &there, "user whoami", 0, "with every right");
    run(
        &cluster,
        &there,
        "topic trim other --before 0 --yes",
        1,
        "PERMISSION_DENIED",
    );
    eventually!(
        "the leader logs its refusal",
        [1, 2, 3].map(|id| cluster.log_of(id)).concat(),
        |logs| logs.contains(r#"user="app" via=forwarded"#)
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs grpcurl"]
async fn grpcurl_connects_with_tls_and_each_credential() {
    let cluster = Cluster::start_tls(&[REQUIRED]).await;
    let bearer = format!("authorization: Bearer {}", create_app(&cluster));
    let basic = "authorization: Basic YXBwOnMzY3JldC1vZi10aGUtYXBw";
    for (credentials, topic, expected) in [
        (&["-H", bearer.as_str()][..], "app.events", "servedBy"),
        (&["-H", basic], "app.events", "servedBy"),
        (
            &["-cert", "app.crt", "-key", "app.key"],
            "app.events",
            "servedBy",
        ),
        (&["-H", basic], "other", "PERMISSION_DENIED"),
        (&[], "app.events", "authentication is required"),
    ] {
        let request = format!(r#"{{"topic": "{topic}", "messages": [{{"text": "hello"}}]}}"#);
        let output = Command::new("grpcurl")
            .current_dir(cluster.tls_dir())
            .args(credentials)
            .args(["-cacert", "ca.crt", "-d", &request, &cluster.node(1).client])
            .arg("imprint.v1.LogService/SendText")
            .output()
            .expect("grpcurl is installed");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains(expected), "{credentials:?}: {text}");
    }
}
