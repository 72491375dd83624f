//! A support bundle describes every node, says what it lacks, and holds no secret and no message.

use super::*;
use base64::{Engine, engine::general_purpose::STANDARD};
use std::collections::BTreeMap;

/// Every secret and every part of a message has it.
const PLANTED: &str = "planted";

/// Runs the command and unpacks its archive with `tar`. Returns its files, and the missing parts with reasons.
fn bundle(live: &Live, login: &str) -> (BTreeMap<String, String>, BTreeMap<String, String>) {
    let dir = TempDir::new().unwrap();
    let archive = dir.path().join("bundle.tar.gz");
    live.ok(&format!("support-bundle {} {login}", archive.display()));
    let mut tar = Command::new("tar");
    let unpacked = tar.arg("-xvzf").arg(&archive).current_dir(&dir).output();
    let names = String::from_utf8(unpacked.unwrap().stdout).unwrap();
    let files = BTreeMap::from_iter(names.lines().map(|name| {
        let text = std::fs::read_to_string(dir.path().join(name)).unwrap();
        (name.replace("imprint-support/", ""), text)
    }));
    let manifest: Value = serde_json::from_str(&files["manifest.json"]).unwrap();
    assert_eq!(manifest["files"].as_array().unwrap().len() + 1, files.len());
    let missing = manifest["missing"].as_array().unwrap().iter();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let missing = missing.map(|one| (text(&one["part"]), text(&one["reason"])));
    (files, missing.collect())
}

#[test]
fn a_bundle_has_all_nodes_without_secrets_and_records_what_is_missing() {
    let dir = TempDir::new().unwrap();
    let file = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name).display().to_string()
    };
    let admin = file("admin", "planted admin password");
    let app = file("app", "planted user password");
    let s3 = file(
        "s3",
        "aws_access_key_id = planted-id\naws_secret_access_key = planted-key\n",
    );
    let settings = [
        ("auth.required", "true"),
        ("auth.admin_password_file", admin.as_str()),
        ("tier.s3_credentials_file", s3.as_str()),
        ("tier.s3_endpoint", "http://127.0.0.1:1/?signature=planted"),
    ];
    let mut live = Live::start_at(&dev::ports(3, true).unwrap(), &settings);
    let login = format!("--user admin --password-file {admin}");
    for line in [
        "topic create orders -p 1",
        &format!("user create app --new-password-file {app}"),
        "acl grant app read --topic orders --group billing",
    ] {
        live.ok(&format!("{line} {login}"));
    }
    let token = live.ok(&format!("user token create app {login}"));
    let headers = [json!({ "key": "planted-name", "value": "planted header" })];
    let message = json!({ "key": "planted key", "payload": "planted value", "headers": headers });
    live.pipe(
        &format!("produce orders --input json {login}"),
        &message.to_string(),
    );
    let read = live.ok(&format!("consume orders --group billing -n 1 {login}"));
    assert_eq!(read, "planted value\n");

    let (files, missing) = bundle(&live, &login);
    assert_eq!(missing, BTreeMap::new());
    for node in 1..=3 {
        let of = |name| &files[&format!("nodes/{node}/{name}")];
        let settings: Value = serde_json::from_str(of("settings.json")).unwrap();
        assert_eq!(settings["node_id"]["value"], node.to_string());
        assert_eq!(settings["tier.s3_endpoint"]["value"], "http://127.0.0.1:1/");
        assert_eq!(settings["auth.admin_password_file"]["value"], admin);
        assert!(of("metrics.txt").contains("imprint_commit_seconds"));
        assert!(of("status.json").contains(env!("CARGO_PKG_VERSION")));
    }
    assert!(files["topics.json"].contains("orders") && files["partitions.json"].contains("orders"));
    let encoded = [STANDARD.encode(&PLANTED[..6]), hex::encode(PLANTED)];
    for secret in [PLANTED, token.trim(), &encoded[0], &encoded[1]] {
        for (name, text) in &files {
            assert!(!text.contains(secret), "{name} has {secret}");
        }
    }

    let (files, missing) = bundle(&live, &format!("--user app --password-file {app}"));
    assert!(files["topics.json"].contains("orders"));
    for part in [
        "nodes/1",
        "nodes/2",
        "nodes/3",
        "versions.json",
        "replication.json",
    ] {
        assert_eq!(missing[part], "PERMISSION_DENIED", "{missing:?}");
    }

    let stopped = live.cluster.nodes.remove(2);
    live.runtime.block_on(stopped.shutdown());
    let is_up = || live.json(&format!("cluster status {login}"))["nodes"][2]["alive"] == true;
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    while is_up() {
        assert!(std::time::Instant::now() < deadline, "node 3 is still up");
    }
    let (files, missing) = bundle(&live, &login);
    assert!(missing.contains_key("nodes/3"), "{missing:?}");
    assert!(files.contains_key("nodes/1/metrics.txt") && files.contains_key("nodes/2/metrics.txt"));
}
