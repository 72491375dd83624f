//! Setting a node up: the files and flags that people write, and the mistakes that they make.

use super::serve::{Served, loopback, until_logged};
use super::*;
use imprint_corpus::eventually;
use imprint_node_server::dev;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;

const PASSWORD: &str = "correct horse";

#[track_caller]
fn assert_says(output: &Output, exit_status: i32, text: &str) {
    let all = format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        stderr(output)
    );
    assert!(
        status(output) == exit_status && all.contains(text),
        "{}: {all}",
        output.status
    );
}

/// The files `plain`, `bom` and `utf16`, each with the same password.
fn password_files() -> TempDir {
    let dir = TempDir::new().unwrap();
    let marked = format!("\u{feff}{PASSWORD}\r\n");
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (name, bytes) in [
        ("plain", PASSWORD.as_bytes()),
        ("bom", marked.as_bytes()),
        ("utf16", utf16.as_slice()),
    ] {
        fs::write(dir.path().join(name), bytes).unwrap();
    }
    dir
}

fn secured(password_file: &std::path::Path) -> Served {
    Served::start(
        imprint(&["serve", "--set", "auth.required=true"])
            .env("IMPRINT_AUTH_ADMIN_PASSWORD_FILE", password_file)
            .stderr(Stdio::null()),
    )
}

#[test]
fn a_password_file_means_the_same_in_every_encoding() {
    let files = password_files();
    let dir = files.path().display();
    for form in ["bom", "utf16"] {
        let node = secured(&files.path().join(form));
        let create = format!("user create app --new-password-file {dir}/{form}");
        assert_says(
            &node.run(&format!(
                "{create} --user admin --password-file {dir}/plain"
            )),
            0,
            "",
        );
        for file in ["plain", form] {
            let who = format!("user whoami --user app --password-file {dir}/{file}");
            assert_says(&node.run(&who), 0, "app");
        }
    }
}

#[test]
fn health_refuses_a_limited_user_instead_of_calling_the_cluster_unhealthy() {
    let files = password_files();
    let file = files.path().join("plain");
    let node = secured(&file);
    let file = file.display();
    let run =
        |user: &str, line: &str| node.run(&format!("{line} --user {user} --password-file {file}"));
    assert_says(
        &run(
            "admin",
            &format!("user create app --new-password-file {file}"),
        ),
        0,
        "",
    );
    for (grant, exit_status, text) in [
        ("--topic t", 1, "PERMISSION_DENIED"),
        ("--cluster-only", 1, "PERMISSION_DENIED"),
        ("--cluster", 0, "healthy: 1 node"),
    ] {
        assert_says(
            &run("admin", &format!("acl grant app describe {grant}")),
            0,
            "granted",
        );
        assert_says(&run("app", "cluster health"), exit_status, text);
    }
}

fn print_config(toml: &str) -> Output {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("node.toml"), toml).unwrap();
    let mut print = imprint(&["serve", "--print-config", "--config", "node.toml"]);
    print.current_dir(&dir).output().unwrap()
}

#[test]
fn a_list_is_an_array_or_has_commas() {
    for (key, first, second) in [
        ("kafka.listeners", "127.0.0.1:1", "other=127.0.0.1:2"),
        ("auth.admins", "a", "b"),
        ("console.hosts", "a", "b"),
        ("seeds", "a:1", "b:1"),
    ] {
        let array = print_config(&format!("\u{feff}{key} = [{first:?}, {second:?}]"));
        assert_says(&array, 0, second);
        let commas = print_config(&format!("{key} = \"{first},{second}\""));
        assert_eq!(array, commas, "{key}");
    }
    assert_says(&print_config("rack = [\"a\"]"), 2, "is a list");
}

#[test]
fn kafkas_syntax_for_administrators_is_explained() {
    assert_says(
        &print_config("auth.admins = \"User:a;User:b\""),
        2,
        "as in \"a,b\"",
    );
}

#[test]
fn a_node_that_was_first_started_without_its_seeds_says_so() {
    let mut serve = imprint(&["serve"]);
    let mut node = Served::start(serve.stderr(Stdio::null()));
    let ((_second, second), (_third, third)) = (closed_port(), closed_port());
    let seeds = format!("{},{second},{third}", loopback(node.ports.peer));
    let log = tempfile::NamedTempFile::new().unwrap();
    node.restart(
        serve
            .args(["--seeds", &seeds])
            .stderr(log.reopen().unwrap()),
    );
    for text in ["first started without them", "imprint member add"] {
        eventually!(blocking, text, node.get("/readyz"), |page| {
            page.contains(text)
        });
        until_logged(log.path(), text);
    }
}

#[test]
fn dev_takes_settings_from_flags_and_names_ignored_variables() {
    let data = TempDir::new().unwrap();
    let with = |setting: &str| {
        let mut dev = imprint(&["dev", "--ephemeral", "--nodes", "1", "--set", setting]);
        dev.arg("--data").arg(data.path());
        dev
    };
    assert_says(&with("colour=red").output().unwrap(), 2, "unknown key");
    assert_says(&with("node_id=2").output().unwrap(), 2, "dev sets node_id");

    let mut child = with("kafka.listeners=127.0.0.1:0@localhost:4660")
        .env("IMPRINT_RACK", "east")
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stderr.take().unwrap())
        .lines()
        .map_while(Result::ok);
    let said = Vec::from_iter(lines.take_while(|line| !line.starts_with("try: "))).join("\n");
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(said.contains("IMPRINT_RACK is ignored"), "{said}");
    assert!(said.contains("kafka: localhost:4660"), "{said}");
}

#[test]
fn dev_listens_on_a_chosen_kafka_port_and_advertises_another_address() {
    const METADATA_V0: [u8; 18] = [0, 0, 0, 14, 0, 3, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    let port = dev::ports(1, true).unwrap()[0].client;
    let ports = format!("{port}@4660");
    let flags = [
        "dev",
        "--ephemeral",
        "--kafka-ports",
        &ports,
        "--advertise-host",
        "localhost",
    ];
    assert_says(
        &imprint(&flags).output().unwrap(),
        2,
        "1 port(s) for 3 node(s)",
    );

    let data = TempDir::new().unwrap();
    let mut dev = imprint(&flags);
    dev.args(["--nodes", "1", "--data"]).arg(data.path());
    let mut child = dev
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let servers = BufReader::new(child.stdout.take().unwrap()).lines().next();
    let metadata = TcpStream::connect(loopback(port)).and_then(|mut kafka| {
        let mut response = [0; 31];
        kafka.write_all(&METADATA_V0)?;
        kafka.read_exact(&mut response).map(|()| response)
    });
    let mistaken = imprint(&[
        "topic",
        "list",
        "--timeout",
        "2s",
        "--server",
        &loopback(port),
    ])
    .output();
    child.kill().unwrap();
    child.wait().unwrap();

    assert!(servers.unwrap().unwrap().starts_with("localhost:"));
    let broker = [&b"\0\x09localhost"[..], &4660_i32.to_be_bytes()[..]].concat();
    assert_eq!(metadata.unwrap()[16..], broker);
    assert_says(&mistaken.unwrap(), 4, "or a Kafka port (9092)");
}
