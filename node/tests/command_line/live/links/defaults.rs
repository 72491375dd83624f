//! What a link follows when it is not told.

use super::*;

const FAILOVER: &str = "mirror failover --link main --yes";
const PAYMENT: &str = r#"{"account":7,"cents":500}"#;

/// The command that registers a record of two numbers.
fn register(sites: &Sites, topic: &str, [first, second]: [&str; 2]) -> String {
    let path = sites.files.path().join(format!("{first}.avsc"));
    let fields =
        format!(r#"[{{"name":"{first}","type":"int"}},{{"name":"{second}","type":"int"}}]"#);
    let schema = format!(r#"{{"type":"record","name":"R","fields":{fields}}}"#);
    std::fs::write(&path, schema).unwrap();
    format!("schema register {topic}-value {}", path.display())
}

fn pay(sites: &Sites) {
    sites.source.ok(&register(sites, "a", ["account", "cents"]));
    sites
        .source
        .pipe("produce a --value-subject a-value", PAYMENT);
}

/// A schema that would misread a payment.
fn register_rival(sites: &Sites) {
    sites.here.ok(&register(sites, "own", ["cents", "account"]));
}

#[test]
fn a_record_keeps_its_schema_whether_that_comes_before_the_link_or_after() {
    for is_early in [true, false] {
        let sites = Sites::start();
        let Sites { source, here, .. } = &sites;
        if is_early {
            pay(&sites);
        }
        source.ok(&register(&sites, "b", ["salary", "bonus"]));
        source.ok("user create app --no-password");
        sites.link("a");
        if !is_early {
            assert!(!here.ok("schema configure").contains("READONLY"));
            pay(&sites);
        }
        here.ok("consume a -n 1 -f %o");
        here.ok(FAILOVER);
        register_rival(&sites);
        assert_eq!(here.ok("consume a --decode -n 1").trim(), PAYMENT);
        assert!(!here.ok("schema list").contains("b-value"));
        assert!(!here.ok("user list").contains("app"));
    }
}

#[test]
fn schemas_that_cannot_come_stop_the_link_and_then_the_switch() {
    let sites = Sites::start();
    let here = &sites.here;
    pay(&sites);
    register_rival(&sites);
    let create = "mirror create main --source main --topics a";
    assert_reports(
        &here.run(create, ""),
        1,
        "--follow queues copies them anyway",
    );
    assert!(here.ok("mirror status").contains("there is no link"));
    sites.link("a --follow queues");
    for step in [FAILOVER, "mirror promote a"] {
        assert_reports(&here.run(step, ""), 1, "--ignore schemas");
    }
    let listed = here.run("mirror failover a --dry-run", "");
    assert_reports(&listed, 1, "CONFIRMATION_REQUIRED");
    assert!(
        String::from_utf8_lossy(&listed.stdout).contains("with --ignore schemas, would promote a")
    );
    here.ok("cluster health");
    here.ok(&format!("{FAILOVER} --ignore schemas"));
}

#[test]
fn a_new_schema_takes_no_id_of_a_source_whose_schemas_are_not_followed() {
    let sites = Sites::start();
    pay(&sites);
    sites.link("a --follow none");
    register_rival(&sites);
    let read = sites.here.run("consume a --decode -n 1", "");
    assert!(!String::from_utf8_lossy(&read.stdout).contains("cents"));
    assert!(stderr(&read).contains("id 1"), "{}", stderr(&read));
}

#[test]
fn a_later_schema_that_cannot_come_holds_up_only_its_topic() {
    let sites = Sites::start();
    let Sites { source, here, .. } = &sites;
    register_rival(&sites);
    sites.link("a,b");
    pay(&sites);
    source.pipe("produce b", "plain\n");
    sites.until_says("mirror status", "--follow queues` copies the records");
    assert_eq!(here.ok("consume b -n 1"), "plain\n");
    assert_eq!(here.ok("consume a -e"), "");
    here.ok(&register(&sites, "other", ["x", "y"]));
    here.ok("mirror update main --follow queues");
    here.ok("consume a -n 1 -f %o");
}

#[test]
fn the_registry_is_writable_again_once_the_link_is_deleted() {
    let sites = Sites::start();
    pay(&sites);
    sites.link("a");
    assert!(sites.here.ok("schema configure").contains("READONLY"));
    sites.here.ok("topic delete a -y");
    sites.here.ok("mirror delete main");
    sites.until_says("schema configure", "READWRITE");
    register_rival(&sites);
}

#[test]
fn two_links_from_one_source_share_its_registry() {
    let sites = Sites::start();
    let Sites { source, here, .. } = &sites;
    pay(&sites);
    source.ok(&register(&sites, "b", ["x", "y"]));
    source.pipe("produce b --value-subject b-value", r#"{"x":1,"y":2}"#);
    sites.link("a");
    here.ok("mirror create second --source main --topics b");
    assert_eq!(
        here.ok("consume b --decode -n 1").trim(),
        r#"{"x":1,"y":2}"#
    );
}

#[test]
fn a_queue_keeps_its_settings_and_a_local_one_of_that_name_gets_none() {
    let sites = Sites::start();
    let Sites { source, here, .. } = &sites;
    for queue in ["jobs", "local"] {
        source.ok(&format!("group reset {queue} a --to start -y"));
        source.ok(&format!(
            "group configure {queue} --delay 3d --dead-letter b"
        ));
    }
    here.ok("topic create own");
    here.ok("group reset local own --to start -y");
    let own = here.ok("group configure local");
    sites.link("a,b");
    let settings = source.ok("group configure jobs");
    sites.until_says("group configure jobs", &settings);
    here.ok(&format!(
        "{FAILOVER} --keep-group local --ignore queue-settings"
    ));
    assert_eq!(here.ok("group configure jobs"), settings);
    assert_eq!(here.ok("group configure local"), own);
}

const PASSWORD: &str = "correct horse";

/// Also returns the password's file.
fn with_logins() -> (Sites, tempfile::NamedTempFile) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, PASSWORD).unwrap();
    let mut sites = Sites::start_with(&[
        ("auth.required", "true"),
        ("auth.admin_password_file", file.path().to_str().unwrap()),
    ]);
    sites.here.login = Some(("admin", PASSWORD));
    (sites, file)
}

#[test]
fn a_failover_stops_for_queue_settings_that_the_link_fails_to_follow() {
    let (mut sites, file) = with_logins();
    let password = format!("--new-password-file {}", file.path().display());
    sites.here.ok(&format!("user create owner {password}"));
    sites.here.ok("acl grant owner admin --cluster");
    sites.here.login = Some(("owner", PASSWORD));
    sites.source.ok("group reset jobs a --to start -y");
    sites.link("a --follow queues");
    sites.here.login = Some(("admin", PASSWORD));
    sites.here.ok("acl revoke owner admin --cluster");
    sites.until_says("mirror status", "may not make these changes");
    sites.source.ok("group configure jobs --delay 3d");
    sites.until_says("mirror status", "would lack");
    assert_reports(&sites.here.run(FAILOVER, ""), 1, "--ignore queue-settings");
}

#[test]
fn with_logins_dead_letters_come_only_with_a_users_rights() {
    let (sites, _file) = with_logins();
    let Sites { source, here, .. } = &sites;
    source.ok("group reset jobs a --to start -y");
    source.ok("group configure jobs --delay 3d --dead-letter b");
    sites.link("a,b");
    sites.until_says(
        "cluster health",
        "dead-letter topics that a failover would need",
    );
    assert_reports(&here.run(FAILOVER, ""), 1, "--ignore not-followed");
    let settings = source.ok("group configure jobs");
    assert_ne!(here.ok("group configure jobs"), settings);
    here.ok("mirror promote --link main");
    assert_eq!(here.ok("group configure jobs"), settings);
}
