//! `imprint tls`, `imprint context` and `imprint dev --secure`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Stdio};

use super::{command, expect, run};

fn mode(dir: &Path, file: &str) -> u32 {
    fs::metadata(dir.join(file))
        .expect(file)
        .permissions()
        .mode()
        & 0o777
}

#[test]
fn keys_are_private_and_a_ca_is_never_replaced() {
    let temporary = tempfile::tempdir().expect("a directory");
    let dir = temporary.path();
    let read = |file: &str| fs::read(dir.join(file)).expect(file);
    run(
        dir,
        "tls init c --node 1=node1.invalid,10.0.0.1,[::2]",
        0,
        "c/node-1.crt",
    );
    let keys = ["c/ca.key", "c/node-1.key", "c/admin.key"];
    assert_eq!(keys.map(|key| mode(dir, key)), [0o600; 3]);

    let before = keys.map(read);
    run(dir, "tls init c --if-not-exists", 0, "node-2.crt");
    for (line, cause) in [
        ("init c", "already has a CA"),
        ("issue c", "--node"),
        ("issue c --client CA", "would replace"),
        ("issue c --client ../x", "is not a name"),
        ("issue c --node 0", "node id"),
        ("issue c --node 1=node1:7460", "without a port"),
        ("issue c --node 1 --valid-for 365", "with a unit"),
        ("issue c --node 1 --valid-for 3651d", "3650d"),
    ] {
        run(dir, &format!("tls {line}"), 2, cause);
    }
    assert!(keys.map(read) == before);

    run(dir, "tls issue c --node 1", 0, "node-1.crt");
    assert!(read("c/node-1.key") != before[1]);
    let renewed = imprint_client::tls::certificates(&read("c/node-1.crt")).expect("PEM");
    assert!(String::from_utf8_lossy(&renewed[0]).contains("node1.invalid"));
}

#[test]
fn contexts_are_private_and_never_show_their_secrets() {
    let temporary = tempfile::tempdir().expect("a directory");
    let dir = temporary.path();
    fs::write(dir.join("secret"), "271828\r\n").expect("written");
    let set = "context set a --server a.invalid --user audit --password-file secret";
    run(dir, set, 2, "--allow-plaintext-login");
    run(dir, &format!("{set} --allow-plaintext-login"), 0, "saved");
    run(dir, "context use a", 0, "");
    let file = "imprint/contexts/a.toml";
    assert_eq!((mode(dir, "imprint"), mode(dir, file)), (0o700, 0o600));
    assert!(!run(dir, "context list -o json", 0, "\"current\": true").contains("271828"));

    // Another user keeps the servers, but not the password.
    let saved = || fs::read_to_string(dir.join(file)).expect("a context");
    assert!(saved().contains("\"271828\""));
    run(dir, "context set a --user app", 0, "saved");
    assert!(saved().contains("a.invalid") && !saved().contains("271828"));

    run(
        dir,
        "context set a --user app --token-file secret",
        2,
        "not both",
    );
    run(dir, "context set a --tls-ca secret", 2, "expected PEM");
    run(dir, "context set ../a", 2, "is not a name");
    run(dir, "context use b", 3, "no context named");
    fs::write(dir.join(file), "\npassword = 271828").expect("written");
    assert!(!run(dir, "context list", 1, "a.toml:2").contains("271828"));
    run(dir, "context delete a", 0, "");
    run(dir, "context list -o json", 0, "[]");
}

struct Dev(Child);

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn dev_secure_writes_a_context_that_logs_in() {
    let temporary = tempfile::tempdir().expect("a directory");
    let dir = temporary.path();
    let line = "dev --secure --ephemeral --data data";
    let mut dev = Dev(command(dir, line)
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts"));
    let stdout = BufReader::new(dev.0.stdout.take().expect("piped"));
    let servers = stdout.lines().next().expect("it gets ready").expect("text");

    run(dir, "--context dev topic create hello", 0, "");
    let list = format!("topic list --server {servers}");
    run(dir, &list, 4, "the other side requires TLS");
    run(
        dir,
        &format!("{list} --tls-ca data/dev-tls/ca.crt"),
        1,
        "UNAUTHENTICATED",
    );
    let as_node =
        "--context dev --tls-cert data/dev-tls/node-1.crt --tls-key data/dev-tls/node-1.key";
    run(dir, &format!("{list} {as_node}"), 1, "UNAUTHENTICATED");
    run(
        dir,
        &format!("{list} --context dev --user audit"),
        2,
        "needs a password",
    );
    expect(
        command(dir, &list).env("IMPRINT_CONTEXT", "dev"),
        0,
        "hello",
    );
    let variables = [
        ("IMPRINT_SERVER", "not an address"),
        ("IMPRINT_TOKEN", "wrong"),
    ];
    expect(
        command(dir, "topic list --context dev").envs(variables),
        0,
        "hello",
    );

    // The current context applies to its own servers only.
    run(dir, "context use dev", 0, "");
    run(dir, &list, 0, "hello");
    run(
        dir,
        &list.replace("127.0.0.1", "localhost"),
        4,
        "the other side requires TLS",
    );
    run(dir, "context use --none", 0, "");
    run(dir, &list, 4, "the other side requires TLS");

    run(dir, "context delete dev", 0, "");
    run(
        dir,
        &format!("context set dev --server {servers}"),
        0,
        "saved",
    );
    run(dir, line, 1, "already have a context named dev");
}
