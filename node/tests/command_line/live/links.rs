//! `imprint mirror`, between two clusters of one node.

mod defaults;
mod drills;
mod questions;
mod readers;
mod tenants;
mod totals;

use super::*;
use imprint_corpus::eventually;

/// A source with the topics `a` and `b`, and a cluster that has the source file `main`.
struct Sites {
    source: Live,
    here: Live,
    files: TempDir,
}

impl Sites {
    fn start() -> Sites {
        Sites::start_with(&[])
    }

    fn start_with(more: &[(&str, &str)]) -> Sites {
        let (source, files) = (Live::start(1), TempDir::new().unwrap());
        source.ok("topic create a b");
        let main = format!("imprint = '{}'", source.server);
        std::fs::write(files.path().join("main.toml"), main).unwrap();
        let settings = [
            ("mirror.interval", "100ms"),
            ("mirror.sources_dir", files.path().to_str().unwrap()),
        ];
        let here = Live::start_at(
            &dev::ports(1, true).unwrap(),
            &[&settings[..], more].concat(),
        );
        Sites {
            source,
            here,
            files,
        }
    }

    /// Both require logins, so that the source can deny the link a right.
    fn start_with_logins() -> Sites {
        const PASSWORD: &str = "correct horse";
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, PASSWORD).unwrap();
        let logins = [
            ("auth.required", "true"),
            ("auth.admin_password_file", file.path().to_str().unwrap()),
        ];
        let mut sites = Sites::start_with(&logins);
        sites.source = Live::start_at(&dev::ports(1, true).unwrap(), &logins);
        (sites.source.login, sites.here.login) =
            (Some(("admin", PASSWORD)), Some(("admin", PASSWORD)));
        let source = &sites.source;
        source.ok("topic create a b");
        source.ok("user create link --no-password");
        source.ok("acl grant link backup --cluster");
        let token = source.ok("user token create link");
        let main = format!("imprint = '{}'\ntoken = '{}'", source.server, token.trim());
        std::fs::write(sites.files.path().join("main.toml"), main).unwrap();
        // The password's file must last until the administrator exists.
        sites.here.ok("topic list");
        sites
    }

    /// Links them, and waits until the mirrors have their group offsets.
    fn link(&self, topics: &str) {
        self.here.ok(&format!(
            "mirror create main --source main --topics {topics}"
        ));
        self.until_says("mirror status", "group offsets from");
        eventually!(
            blocking,
            "all are copied",
            !self.here.ok("mirror status").contains("copying")
        );
    }

    /// Waits for group offsets that were read at the source after this call.
    fn until_checkpoint(&self) {
        // The first may have been read before the call, and groups take their positions after it is stored.
        for _ in 0..3 {
            let called = std::time::Instant::now();
            eventually!(blocking, "a later checkpoint is stored", {
                let waited = called.elapsed().as_millis();
                let age = self.here.json("mirror status")[0]["checkpoint_age_ms"].as_u64();
                age.is_some_and(|age| u128::from(age) < waited)
            });
        }
    }

    /// The link can no longer reach its source, as if that were lost.
    fn cut_off(&self) {
        let lost = self.files.path().join("lost.toml");
        std::fs::rename(self.files.path().join("main.toml"), lost).unwrap();
        // The link keeps its client until it reads the file again, and a slow round alone makes the source unseen.
        let promote = || self.here.run("mirror promote --link main --dry-run", "");
        let said = || String::from_utf8(promote().stderr).unwrap();
        eventually!(blocking, "the file is missed", said(), |found| found
            .contains("main.toml on node"));
        self.until_says("mirror status", "the source was last seen");
    }

    /// The link still sees the topic's ends, but can no longer read it. Needs logins.
    fn hold_back(&self, topic: &str) {
        self.source.ok(&format!("acl deny * read --topic {topic}"));
        self.until_says("mirror status", &format!("mirror {topic}/0 is"));
    }

    fn until_says(&self, line: &str, text: &str) {
        self.here.until_says(line, text);
    }
}

#[test]
fn after_a_switch_a_new_topic_waits_although_the_link_names_it() {
    let sites = Sites::start();
    sites.link("a,salaries");
    sites.here.ok("mirror failover --link main --yes");
    assert_reports(
        &sites.here.run("mirror add main salaries", ""),
        1,
        "add it again once it is there",
    );
    sites.source.ok("topic create salaries");
    sites.source.pipe("produce salaries", "100\n");
    sites.until_says(
        "mirror status",
        "salaries is skipped: the link has switched",
    );
    assert_reports(
        &sites.here.run("topic describe salaries", ""),
        3,
        "TOPIC_NOT_FOUND",
    );
    sites.here.ok("mirror add main salaries");
    assert_eq!(sites.here.ok("consume salaries -n 1"), "100\n");
}

#[test]
fn a_link_that_has_seen_late_writes_is_deleted_only_on_request() {
    let sites = Sites::start();
    let Sites { source, here, .. } = &sites;
    sites.link("a");
    here.ok("mirror promote a");
    source.pipe("produce a", "late\n");
    sites.until_says("mirror status", "before its promotion");
    assert_reports(&here.run("mirror delete main", ""), 1, "--abandon-lag");
    here.ok("mirror delete main --abandon-lag");
}

#[test]
fn the_status_names_only_what_its_user_may_list() {
    const PASSWORD: &str = "correct horse";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, PASSWORD).unwrap();
    let file = file.path().to_str().unwrap();
    let mut sites = Sites::start_with(&[
        ("auth.required", "true"),
        ("auth.admin_password_file", file),
    ]);
    sites.here.login = Some(("admin", PASSWORD));
    sites.source.ok("topic create secret-copied secret-taken");
    sites.here.ok("topic create secret-taken");
    sites.link("a,secret-copied,*taken");
    // This gives the link a problem that names the topic.
    sites.here.ok("mirror failover secret-copied --yes");
    sites.source.pipe("produce secret-copied", "late\n");
    sites.until_says("mirror status", "before its promotion");
    sites
        .here
        .ok(&format!("user create watcher --new-password-file {file}"));
    let mut seen_with = |grant: &str| {
        sites.here.login = Some(("admin", PASSWORD));
        sites
            .here
            .ok(&format!("acl grant watcher describe {grant}"));
        sites.here.login = Some(("watcher", PASSWORD));
        sites.here.ok("mirror status") + &sites.here.json("mirror status").to_string()
    };
    seen_with("--cluster-only");
    let seen = seen_with("--topic a");
    assert!(!seen.contains("secret"), "{seen}");
    assert!(
        seen.contains("\"topic\":\"a\"") && seen.contains("the details of a problem"),
        "{seen}"
    );
    let seen = seen_with("--cluster");
    assert!(
        seen.contains("secret-taken is skipped") && seen.contains("before its promotion"),
        "{seen}"
    );
}

#[test]
fn a_topic_takes_a_name_from_a_link_only_once_that_is_excluded() {
    let sites = Sites::start();
    let Sites {
        source,
        here,
        files,
    } = &sites;
    here.ok("topic create new0");
    let backup = files.path().join("backup");
    here.ok(&format!("backup {}", backup.display()));
    sites.link("a,new*");
    let restore = format!("restore {} --topic new0 --as new3", backup.display());
    for (line, input, name) in [
        ("topic create new1", "", "new1"),
        ("topic apply -", r#"[{"name": "new2"}]"#, "new2"),
        (&restore, "", "new3"),
    ] {
        let way_on = format!("imprint mirror update main --exclude {name}");
        assert_reports(&here.run(line, input), 1, &way_on);
        let described = here.run(&format!("topic describe {name}"), "");
        assert_reports(&described, 3, "TOPIC_NOT_FOUND");
    }
    assert_eq!(stderr(&here.run("topic create own", "")), "");
    assert_reports(
        &here.run("mirror update main --exclude *", ""),
        1,
        "is a mirror",
    );
    here.ok("mirror update main --exclude new1,own*");
    assert_reports(&here.run("mirror add main own1", ""), 1, "excludes");
    assert_eq!(stderr(&here.run("topic create new1", "")), "");

    source.ok("topic create new0 new1 new2");
    sites.until_says("cluster health", "link \"main\" does not copy 1 topic(s)");
    sites.until_says(
        "mirror status",
        "failover refuses without --ignore not-copied",
    );
    here.ok("topic delete new1 -y");
    sites.until_says("mirror status", "new1 is skipped: it is excluded");
    here.ok("mirror add main new1");
    eventually!(blocking, "both are copied", {
        let mirrors = &here.json("mirror status")[0]["mirrors"];
        (1..3).all(|at| mirrors[at]["state"] == "mirroring")
    });
    let failover = "mirror failover --link main --yes";
    assert_reports(&here.run(failover, ""), 1, "CONFIRMATION_REQUIRED");
    here.ok(&format!("{failover} --ignore not-copied"));
    here.ok("topic create new4");
    assert_reports(&here.run("mirror delete main", ""), 1, "--abandon-lag");
    here.ok("mirror delete main --abandon-lag");
}

#[test]
fn an_imported_binding_that_can_match_no_topic_is_warned_of() {
    let (live, file) = (Live::start(1), tempfile::NamedTempFile::new().unwrap());
    let denial = r#"{"host": "*", "name": "t ", "operation": "READ", "permission": "DENY", "prefix": false, "principal": "User:bob", "resource": "TOPIC"}"#;
    std::fs::write(&file, format!(r#"{{"bindings": [{denial}], "users": []}}"#)).unwrap();
    let import = format!("mirror access import {}", file.path().display());
    assert_reports(
        &live.run(&import, ""),
        0,
        r#"no topic can have the name "t ""#,
    );
}
