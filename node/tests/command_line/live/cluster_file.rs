//! `imprint export` and `imprint apply`.

use super::meanwhile::{assert_ended, confirm_after};
use super::*;
use tokio_stream::wrappers::TcpListenerStream;

pub(super) const PASSWORD: &str = "correct horse";

/// A node that requires logins, with `admin` logged in.
pub(super) fn secured() -> (Live, tempfile::NamedTempFile) {
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, PASSWORD).unwrap();
    let settings = [
        ("auth.required", "true"),
        (
            "auth.admin_password_file",
            password.path().to_str().unwrap(),
        ),
    ];
    let mut live = Live::start_at(&dev::ports(1, true).unwrap(), &settings);
    live.login = Some(("admin", PASSWORD));
    (live, password)
}

fn names(live: &Live, section: &str) -> Vec<String> {
    let file = live.json(&format!("export --only {section}"));
    let entries = file[section].as_array().unwrap().iter();
    Vec::from_iter(entries.map(|one| one["name"].as_str().unwrap().to_owned()))
}

pub(super) fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn an_export_applied_to_an_empty_cluster_exports_the_same() {
    let source = Live::start(1);
    for line in [
        "topic create 007 no dead -p 2",
        "topic create table --set cleanup.policy=compact --set min.insync.replicas=1 --set protected=true",
        "cluster config set topics.default_retention=7d",
        "tenant set team- --max-bytes 1GiB --max-partitions 9 --default retention.ms=1d --allow retention.ms=1h..7d",
        "topic create team-a",
        "group configure jobs --dead-letter dead --order key",
        "user create app --no-password",
        "user quota app --write 1MiB",
        "acl grant app read,write --topic team-* --group jobs",
        "acl deny * write --topic table --host 10.0.0.0/8",
    ] {
        source.ok(line);
    }
    let (yaml, json) = (source.ok("export"), source.ok("export -o json"));
    for file in [&yaml, &json] {
        let said = source.pipe("apply - --prune --dry-run", file);
        assert_eq!(said, "the cluster matches the file\n");
    }

    let target = Live::start(1);
    let empty = target.ok("export");
    let dry = target.run("apply - --dry-run", &yaml);
    assert_reports(&dry, 6, "differs");
    assert!(stdout(&dry).contains("+ topic 007\n    partitions: 2\n"));
    assert_eq!(target.ok("export"), empty);
    target.pipe("apply -", &yaml);
    assert_eq!(target.ok("export"), yaml);
    assert_eq!(target.ok("export -o json"), json);
    // It is older than the default, and must not get it.
    let settings = &target.json("topic describe no")["settings"];
    assert_eq!(settings["retention_ms"], "none");
    let again: Value = serde_json::from_str(&target.pipe("apply - -o json", &json)).unwrap();
    assert_eq!(again["differs"], false);
}

#[test]
fn thousands_of_rights_take_a_few_steps() {
    let live = Live::start(1);
    let users = Vec::from_iter((0..3).map(|n| json!({ "name": format!("u{n}") })));
    let right = |n: u32| json!({ "user": format!("u{}", n % 3), "right": "read", "resource": "topic", "name": format!("t{n}") });
    let file = |count: u32| {
        let rights = Vec::from_iter((0..count).map(right));
        json!({ "users": users, "rights": rights }).to_string()
    };
    assert_reports(&live.run("apply -", &file(3003)), 1, "the limit is 1000");
    assert!(names(&live, "users").is_empty());
    let said = live.pipe("apply -", &file(2500));
    assert!(said.ends_with("applied 6 change(s)\n"), "{said}");
    live.pipe("apply - --dry-run", &file(2500));
    live.pipe("apply - --prune --yes", &file(1));
    assert_eq!(names(&live, "rights"), ["t0"]);
}

#[test]
fn a_mistake_anywhere_changes_nothing() {
    let live = Live::start(1);
    live.ok("topic create wide -p 2");
    let before = live.ok("export");
    let good = "settings: {topics.default_retention: 7d}\ntopics:\n  - name: first\n";
    for (rest, exit_status, says) in [
        ("  - name: first\n", 2, "topic \"first\" is listed twice"),
        ("  - {name: b, partition: 1}\n", 2, "line 4"),
        ("  - {name: b, config: {retention.ms: 7}}\n", 2, "write 7ms"),
        ("  - {name: b, replicas: 3}\n", 1, "NOT_ENOUGH_NODES"),
        (
            "  - {name: wide, partitions: 1}\n",
            1,
            "wide has 2 partitions",
        ),
        (
            "  - name: first2\ntenants: [{prefix: fir, max_partitions: 1}]\n",
            1,
            "max_partitions of 1",
        ),
        (
            "queues: [{name: q, config: {colour: red}}]\n",
            2,
            "queue \"q\"",
        ),
        (
            "rights: [{user: nobody, right: read, resource: topic, name: t}]\n",
            3,
            "there is no user \"nobody\"",
        ),
        (
            "quotas: [{user: nobody, write: 10MB}]\n",
            3,
            "there is no user \"nobody\"",
        ),
        (
            "users: [{name: a, password_env: IMPRINT_TEST_UNSET}]\n",
            2,
            "is not set",
        ),
        ("---\nusers: []\n", 2, "single YAML document"),
    ] {
        let output = live.run("apply -", &format!("{good}{rest}"));
        assert_reports(&output, exit_status, says);
        assert_eq!(live.ok("export"), before, "{rest}");
    }
    for nothing in ["", "# soon\n", "{}", "topics:\n"] {
        assert_eq!(status(&live.run("apply - --prune --yes", nothing)), 2);
    }
    assert_eq!(live.ok("export"), before);

    let file = tempfile::NamedTempFile::new().unwrap();
    let text = format!("\u{feff}{}", before.replace('\n', "\r\n"));
    let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [text.into_bytes(), utf16] {
        std::fs::write(&file, bytes).unwrap();
        live.ok(&format!(
            "apply {} --prune --dry-run",
            file.path().display()
        ));
    }
}

#[test]
fn pruning_stays_in_the_files_sections_and_spares_what_is_in_use() {
    let live = Live::start(1);
    live.ok("topic create listed empty full dead");
    live.ok("topic create guarded --set protected=true");
    live.ok("group configure jobs --dead-letter dead");
    live.ok("user create app --no-password");
    live.pipe("produce full", "a\n");
    let (before, file) = (live.ok("export"), "topics: [{name: listed}]\n");
    live.pipe("apply -", file);
    assert_reports(&live.run("apply - --prune", file), 2, "--yes is required");
    assert_eq!(live.ok("export"), before);

    let pruned = live.run("apply - --prune --yes", file);
    for says in ["it has messages", "protected=true", "dead letters of queue"] {
        assert_reports(&pruned, 1, says);
    }
    assert_eq!(
        names(&live, "topics"),
        ["dead", "full", "guarded", "listed"]
    );
    assert_eq!(names(&live, "users"), ["app"]);
    assert_eq!(names(&live, "queues"), ["jobs"]);

    let file = "topics: [{name: full}, {name: guarded}]\nqueues: []\nusers: []\n";
    live.pipe("apply - --prune --yes", file);
    assert_eq!(names(&live, "topics"), ["full", "guarded"]);
    assert!(names(&live, "users").is_empty() && names(&live, "queues").is_empty());
}

#[test]
fn a_step_is_refused_if_what_was_shown_has_changed_and_a_second_run_finishes() {
    let (live, file) = (Live::start(1), tempfile::NamedTempFile::new().unwrap());
    live.ok("topic create old");
    std::fs::write(&file, "topics: [{name: new}]\nusers: []\n").unwrap();
    let apply = format!("apply {} --prune", file.path().display());
    let raced = confirm_after(&live, &apply, || {
        live.pipe("produce old", "a\n");
    });
    assert!(raced.1.contains("applied: + topic new"), "{}", raced.1);
    assert_ended(raced, 1, "has messages by now");
    assert_eq!(live.ok("consume old -e"), "a\n");

    live.ok("topic delete old --yes");
    live.ok("user create app --no-password");
    let stale = confirm_after(&live, &apply, || {
        live.ok("acl grant app read --topic new");
    });
    assert_ended(stale, 1, "STALE");
    assert_eq!(names(&live, "users"), ["app"]);
    assert_ended(confirm_after(&live, &apply, || {}), 0, "applied 1 change");
}

#[test]
fn a_setting_that_deletes_messages_needs_consent_before_anything_changes() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe("produce t", "a\n");
    let file = "topics: [{name: a}, {name: t, config: {retention.ms: 30ms}}]\n";
    let unasked = live.run("apply -", file);
    assert_reports(&unasked, 2, "--ignore deletes-messages is required");
    assert!(stdout(&unasked).contains("risk: in topic t, this deletes"));
    assert_eq!(names(&live, "topics"), ["t"]);
    live.pipe("apply - --ignore deletes-messages", file);
    assert_eq!(
        live.json("topic describe t")["settings"]["retention_ms"],
        "30"
    );
}

#[test]
fn whatever_pruning_resets_needs_consent() {
    let live = Live::start(1);
    for line in [
        "cluster config set topics.default_retention=7d",
        "topic create kv --set cleanup_policy=compact",
        "topic create long --set retention.ms=30d",
        "tenant set team- --max-partitions 9",
        "group configure jobs --order key",
        "user create app --no-password",
        "user quota app --write 1MiB",
    ] {
        live.ok(line);
    }
    let (before, expiry) = (live.ok("export"), "delete the messages that are older than");
    for (file, says) in [
        (
            "topics: [{name: kv}, {name: long, config: {retention.ms: 30d}}]",
            expiry,
        ),
        (
            "topics: [{name: kv, config: {cleanup.policy: compact}}, {name: long}]",
            expiry,
        ),
        ("settings: {}", "pruning resets topics.default_retention"),
        (
            "tenants: [{prefix: team-}]",
            "pruning resets max_partitions",
        ),
        ("queues: [{name: jobs}]", "pruning resets"),
        ("quotas: [{user: app}]", "- quotas"),
    ] {
        let unasked = live.run("apply - --prune", file);
        assert_reports(&unasked, 2, "--yes is required");
        assert!(stdout(&unasked).contains(says), "{}", stdout(&unasked));
    }
    assert_eq!(live.ok("export"), before);
    let said = live.pipe(
        "apply -",
        "topics: [{name: long, config: {retention.ms: 9d}}]",
    );
    assert!(said.contains(expiry), "{said}");
}

#[test]
fn a_dry_run_names_the_passwords_that_it_lacks() {
    let live = Live::start(1);
    for source in [
        "password_env: IMPRINT_TEST_UNSET",
        "password_file: /no/such/file",
    ] {
        let file = format!("users: [{{name: a, {source}}}]");
        let dry = live.run("apply - --dry-run", &file);
        assert_reports(&dry, 6, "without --dry-run, that fails");
    }
}

#[test]
fn a_password_is_set_once_and_the_caller_keeps_their_way_in() {
    let (mut live, password) = secured();
    let admin = "rights: [{user: ops, right: admin, resource: cluster}]\n";
    let with = |path: &str| format!("users: [{{name: ops, password_file: '{path}'}}]\n{admin}");
    live.pipe("apply -", &with(password.path().to_str().unwrap()));
    live.pipe("apply - --dry-run", &with("/no/such/file"));
    live.ok("cluster config set auth.admins=admin,root");
    let before = live.ok("export");
    assert!(!before.contains("password"), "{before}");

    live.login = Some(("ops", PASSWORD));
    let nothing = "settings: {}\nusers: []\nrights: []\n";
    let pruned = live.run("apply - --prune --yes", nothing);
    assert_reports(&pruned, 1, "3 of 3 failed");
    assert_reports(&pruned, 1, "your own way in");
    let denial =
        "bindings: [{principal: 'User:ops', permission: deny, operation: all, resource: cluster}]";
    assert_reports(&live.run("apply -", denial), 2, "would deny you");
    assert_eq!(live.ok("export"), before);

    live.login = Some(("admin", PASSWORD));
    let without_caller = "settings: {auth.admins: root}";
    assert_reports(&live.run("apply -", without_caller), 2, "could not undo");
    assert_eq!(live.ok("export"), before);
}

#[test]
fn a_team_applies_its_own_topics_and_gets_no_partial_export() {
    let (mut live, password) = secured();
    let path = password.path().display();
    live.ok(&format!("user create team --new-password-file {path}"));
    live.ok("acl grant team admin --topic team-*");
    live.ok("topic create secret team-old");

    live.login = Some(("team", PASSWORD));
    for line in ["export", "export --only topics"] {
        let refused = live.run(line, "");
        assert_reports(&refused, 1, "PERMISSION_DENIED");
        assert!(refused.stdout.is_empty() && !stderr(&refused).contains("secret"));
    }
    for file in [
        "topics: [{name: team-a}, {name: other}]",
        "topics: [{name: team-a}]\nusers: [{name: mine}]",
    ] {
        assert_reports(&live.run("apply -", file), 1, "PERMISSION_DENIED");
    }
    let said = live.pipe("apply - --prune --yes", "topics: [{name: team-b}]");
    assert!(!said.contains("secret"), "{said}");

    live.login = Some(("admin", PASSWORD));
    assert_eq!(names(&live, "topics"), ["secret", "team-b"]);
}

#[test]
fn the_manuals_file_applies() {
    let page = include_str!("../../../../docs/cluster-file.md");
    let file = page.split("```yaml\n").nth(1).unwrap().split("```").next();
    let (live, saved) = (Live::start(1), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&saved, file.unwrap()).unwrap();
    let apply = format!("apply {}", saved.path().display());
    let mut first = live.command(&apply);
    let output = first.env("BILLING_PASSWORD", PASSWORD).output().unwrap();
    assert_eq!(status(&output), 0, "{}", stderr(&output));
    assert_eq!(live.json("user list")[0]["has_password"], true);
    live.ok(&format!("{apply} --prune --dry-run"));
}

#[test]
fn pruning_goes_by_the_defaults_that_the_file_sets() {
    let live = Live::start(1);
    live.ok("cluster config set topics.default_retention=7d");
    live.ok("topic create t");
    for (settings, retention_ms) in [
        ("{topics.default_retention: 30d}", json!("2592000000")),
        ("{}", Value::Null),
    ] {
        let file = format!("settings: {settings}\ntopics: [{{name: t}}]\n");
        live.pipe("apply - --prune --yes", &file);
        live.pipe("apply - --prune --dry-run", &file);
        let topic = live.json("topic describe t");
        assert_eq!(topic["settings"]["retention_ms"], retention_ms);
    }
}

#[test]
fn a_topic_that_is_older_than_its_tenant_gains_none_of_its_defaults() {
    let (source, target) = (Live::start(1), Live::start(1));
    source.ok("topic create team-old");
    source.ok("tenant set team- --default max.message.bytes=64KiB --default min.insync.replicas=1 --default retention.ms=1d");
    let file = source.ok("export");
    source.pipe("apply - --prune --dry-run", &file);
    target.pipe("apply -", &file);
    assert_eq!(target.ok("export"), file);
    let limit = || target.json("topic describe team-old")["settings"]["max_batch_bytes"].clone();
    assert_eq!(limit(), Value::Null);

    target.ok("topic alter team-old --set max.message.bytes=32KiB");
    assert_eq!(limit(), "32768");
    target.pipe("apply -", &file);
    assert_eq!(target.ok("export"), file);
}

#[test]
fn topic_apply_names_a_node_that_is_too_old_and_waits_for_it_with_a_timeout() {
    let (live, file) = (Live::start(1), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, "[{name: t}]").unwrap();
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    port.set_nonblocking(true).unwrap();
    let (address, shared) = (port.local_addr().unwrap(), port.try_clone().unwrap());
    let old_node = tokio::runtime::Runtime::new().unwrap();
    old_node.spawn(async move {
        let incoming = TcpListenerStream::new(tokio::net::TcpListener::from_std(shared).unwrap());
        let (_, health) = tonic_health::server::health_reporter();
        let server = tonic::transport::Server::builder().add_service(health);
        server.serve_with_incoming(incoming).await.unwrap();
    });
    let apply = || {
        let mut command = live.command(&format!("topic apply {}", file.path().display()));
        command.env("IMPRINT_SERVER", address.to_string());
        command
    };
    let at_once = apply().env_remove("IMPRINT_TIMEOUT").output().unwrap();
    assert_reports(&at_once, 1, "is too old for this command");

    let mut job = apply().stderr(Stdio::piped()).spawn().unwrap();
    let mut said = std::io::BufRead::lines(std::io::BufReader::new(job.stderr.take().unwrap()));
    let has_waited = said.any(|line| line.unwrap().contains("waiting for the upgrade"));
    drop(old_node);
    let new_node = live.server.clone();
    live.runtime.spawn(async move {
        let port = tokio::net::TcpListener::from_std(port).unwrap();
        while let Ok((mut client, _)) = port.accept().await {
            let mut node = tokio::net::TcpStream::connect(&new_node).await.unwrap();
            tokio::spawn(
                async move { tokio::io::copy_bidirectional(&mut client, &mut node).await },
            );
        }
    });
    let ended = job.wait().unwrap();
    assert!(has_waited && ended.success(), "{:?}", Vec::from_iter(said));
    assert_eq!(names(&live, "topics"), ["t"]);
}
