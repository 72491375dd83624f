//! A change does only what was accepted, and a harmless one asks nothing.

use super::cluster_file::{PASSWORD, secured, stdout};
use super::meanwhile::{assert_ended, confirm_after};
use super::*;

impl Live {
    fn all_ok(&self, lines: &[&str]) {
        for line in lines {
            self.ok(line);
        }
    }

    /// Whether `ann` may read the topic.
    fn ann_reads(&self, topic: &str) -> bool {
        let mut command = self.command(&format!("consume {topic} -e"));
        let output = command.env("IMPRINT_USER", "ann").output().unwrap();
        assert!(
            status(&output) == 0 || stderr(&output).contains("PERMISSION_DENIED"),
            "{}",
            stderr(&output)
        );
        status(&output) == 0
    }
}

/// `ann` reads every topic but `payroll`, which has a message.
fn with_payroll() -> (Live, tempfile::NamedTempFile) {
    let (live, password) = secured();
    live.pipe("user create ann --new-password-file -", PASSWORD);
    live.all_ok(&[
        "topic create payroll",
        "acl grant ann read --topic *",
        "acl deny ann read --topic payroll",
    ]);
    live.pipe("produce payroll", "salary\n");
    (live, password)
}

#[test]
fn what_is_spared_keeps_its_denial_its_tenant_and_its_dead_letters() {
    let (live, _password) = with_payroll();
    live.all_ok(&[
        "tenant set pay --max-partitions 9",
        "topic create dead",
        "group reset q payroll --to start -y",
        "group configure q --dead-letter dead --ignore opens-copy",
    ]);
    let before = live.ok("export");
    let pruned = live.run(
        "apply - --prune --yes",
        "{tenants: [], topics: [], queues: [], bindings: []}",
    );
    assert_reports(&pruned, 1, "it applies to topic payroll, which is spared");
    assert_eq!(live.ok("export"), before);
    assert!(!live.ann_reads("payroll"));
}

#[test]
fn yes_accepts_pruning_and_each_other_risk_needs_its_code() {
    let (live, _password) = with_payroll();
    let file = "{settings: {auth.required: false}, topics: [{name: payroll, config: {retention.ms: 1ms}}], bindings: []}";
    let before = live.ok("export");
    let flags = "--ignore deletes-messages,opens-data,turns-logins-off";
    assert_reports(&live.run("apply - --prune --yes", file), 2, flags);
    let one = live.run("apply - --prune --yes --ignore opens-data", file);
    assert_reports(&one, 2, "--ignore deletes-messages,turns-logins-off");
    assert_eq!(live.ok("export"), before);
    assert_reports(
        &live.run("apply - --ignore opens-date", file),
        2,
        "opens-data",
    );
    live.pipe(&format!("apply - --prune --yes {flags}"), file);
    assert!(live.ann_reads("payroll"));
}

#[test]
fn a_file_adds_denials_first_and_new_users_after_the_rights_that_go() {
    let (live, _password) = with_payroll();
    live.ok("acl allow * write --topic *");
    let file = "{users: [{name: ann}, {name: bob}], bindings: [{principal: 'User:bob', permission: deny, operation: read, resource: topic, name: payroll}]}";
    let shown = stdout(&live.run("apply - --prune --dry-run", file));
    let order = [
        "DENY \"User:bob\"",
        "ALLOW \"User:*\"",
        "+ user bob",
        "DENY \"User:ann\"",
    ];
    assert!(
        order.map(|text| shown.find(text).expect(text)).is_sorted(),
        "{shown}"
    );
}

#[test]
fn a_copy_gets_no_more_readers_than_its_original_unasked() {
    let ((live, _password), store) = (with_payroll(), TempDir::new().unwrap());
    live.ok(&format!("backup {}", store.path().display()));
    let restore = format!("restore {} --topic payroll --as", store.path().display());
    assert_reports(
        &live.run(&format!("{restore} old"), ""),
        1,
        "--ignore opens-copy",
    );
    live.ok("acl deny ann read --topic old");
    live.ok(&format!("{restore} old"));
    assert!(!live.ann_reads("old"));
    live.ok(&format!("{restore} open --ignore opens-copy"));
    assert!(live.ann_reads("open"));

    live.ok("group reset q payroll --to start -y");
    assert_reports(
        &live.run("group configure q --dead-letter open", ""),
        1,
        "--ignore opens-copy",
    );
    live.ok("group configure q --dead-letter old");
}

#[test]
fn a_dead_letter_waits_rather_than_get_round_a_denial() {
    let (live, _password) = with_payroll();
    live.all_ok(&[
        "topic create dead",
        "group configure q --dead-letter dead",
        "group reset q payroll --to start -y",
    ]);
    let mut worker = live.command("consume payroll --queue q -n 1");
    let rejected = worker.args(["--exec", "exit 65"]).output().unwrap();
    assert_reports(&rejected, 0, "rejected by the command");
    let says_why = || live.ok("group describe q").contains("--ignore opens-copy");
    imprint_corpus::eventually!(blocking, "the queue says why it waits", says_why());
    assert_eq!(live.ok("consume dead -e"), "");
    live.ok("group configure q --dead-letter dead --ignore opens-copy");
    let is_written = || live.ok("consume dead -e") == "salary\n";
    imprint_corpus::eventually!(blocking, "the letter is written", is_written());
}

#[test]
fn a_step_with_a_risk_that_was_not_shown_is_stale() {
    let (live, dir) = (Live::start(1), TempDir::new().unwrap());
    let path = dir.path().join("cluster.yaml");
    live.all_ok(&[
        "topic create t --set cleanup_policy=none --set retention_bytes=1B",
        "topic create empty",
    ]);
    live.pipe("produce t", "a\nb\n");
    std::fs::write(
        &path,
        "topics: [{name: t, config: {cleanup_policy: delete}}]",
    )
    .unwrap();
    let line = format!("apply {}", path.display());
    let lower = || drop(live.ok("topic alter t --set retention_ms=1ms"));
    assert_ended(confirm_after(&live, &line, lower), 1, "STALE");
    assert_eq!(
        live.json("topic describe t")["settings"]["cleanup_policy"],
        "none"
    );

    std::fs::write(
        &path,
        live.ok("export --only topics")
            .replace("name: empty", "name: other"),
    )
    .unwrap();
    let direct = || drop(live.ok("group configure q --dead-letter empty"));
    assert_ended(
        confirm_after(&live, &format!("{line} --prune"), direct),
        1,
        "STALE",
    );
    live.ok("topic describe empty");
}

#[test]
fn pruning_spares_an_empty_topic_that_a_group_reads() {
    let live = Live::start(1);
    live.all_ok(&[
        "topic create read idle",
        "group seek workers read --to start -y",
        "group configure q --topics idle",
    ]);
    let pruned = live.run("apply - --prune --yes", "{topics: [], queues: []}");
    assert_reports(&pruned, 1, "topic read is read by workers");
    assert_eq!(live.json("topic list").as_array().unwrap().len(), 1);
}

#[test]
fn a_deletion_names_kept_jobs_and_dead_letters() {
    let live = Live::start(1);
    live.all_ok(&[
        "topic create jobs dead",
        "group configure q --max-deliveries 2 --backoff 1ms",
    ]);
    live.pipe("produce jobs", "a\nb\n");
    assert_reports(
        &live.run("consume jobs --queue q --exec false -e", ""),
        1,
        "2 message(s) are kept",
    );
    let found = &live.json("group delete q --dry-run")[0]["findings"][0];
    assert_eq!(found["code"], "drops-jobs");
    assert_eq!(found["figures"]["messages"]["value"], 2);
    assert_reports(&live.run("group delete q -y", ""), 1, "keeps 2 message(s)");

    live.all_ok(&[
        "topic create other",
        "group configure q --dead-letter other",
    ]);
    assert_reports(
        &live.run("topic delete other -y", ""),
        1,
        "takes the dead letters of queue",
    );
    live.all_ok(&[
        "topic delete other -y --ignore loses-dead-letters",
        "group configure q --dead-letter dead",
    ]);
    assert_reports(
        &live.run("group delete q -y --ignore drops-jobs", ""),
        0,
        "stays listed",
    );
    assert_reports(
        &live.run("topic delete dead -y", ""),
        1,
        "`imprint group configure q --replace`",
    );
    live.all_ok(&["group configure q --replace", "topic delete jobs dead -y"]);
}

#[test]
fn a_dry_run_lists_all_that_goes() {
    let live = Live::start(1);
    live.all_ok(&[
        "topic create a b",
        "group seek readers b --to start -y",
        "user create ann --no-password",
        "user quota ann --write 1MiB",
        "acl allow ann read --topic a --host 10.0.0.1",
    ]);
    live.pipe("produce a", "1\n2\n3\n");
    let topics = live.ok("topic delete a b --dry-run");
    assert!(
        topics.contains("Messages: 3") && topics.contains("Groups that read it: 1: readers"),
        "{topics}"
    );
    for shown in [
        live.ok("user delete ann --dry-run"),
        stdout(&live.run("apply - --prune --dry-run", "users: []")),
    ] {
        assert!(
            shown.contains("ALLOW \"User:ann\"") && shown.contains("MiB"),
            "{shown}"
        );
    }
    live.all_ok(&["topic describe a", "user quota ann --read 1MiB"]);
}

#[test]
fn settings_that_delete_nothing_ask_nothing_and_say_the_truth() {
    let live = Live::start(1);
    live.ok("topic create t --set cleanup_policy=compact");
    live.pipe("produce t -K :", "k:1\nk:2\n");
    for setting in ["segment_ms=1h", "min_cleanable_dirty_ratio=0.01"] {
        let altered = live.run(&format!("topic alter t --set {setting}"), "");
        assert_eq!((status(&altered), stderr(&altered).as_str()), (0, ""));
    }
    assert_reports(
        &live.run("topic alter t --set delete_retention_ms=1s", ""),
        2,
        "tombstones sooner",
    );
    assert_reports(
        &live.run("topic alter t --set retention_ms=1d", ""),
        0,
        "has no effect",
    );
    assert_reports(
        &live.run("cluster config set kafka.default_replication=7", ""),
        2,
        "above the 1 node(s)",
    );
}

#[test]
fn a_whole_restore_names_what_no_backup_has() {
    let (source, store) = (Live::start(1), TempDir::new().unwrap());
    source.all_ok(&[
        "topic create t",
        "tenant set t --max-partitions 3",
        &format!("backup {}", store.path().display()),
    ]);
    let said = Live::start(1).ok(&format!("restore {}", store.path().display()));
    assert!(
        said.contains("left out") && said.contains("tenants"),
        "{said}"
    );
}

#[test]
fn a_denial_that_hides_a_narrower_right_is_not_pruned_unasked() {
    let (live, _password) = with_payroll();
    for (allowed, denied) in [
        ("--group pay-1", "--group pay-*"),
        ("--group eu --host 10.1.2.3", "--group eu --host 10.0.0.0/8"),
    ] {
        live.ok(&format!("acl allow ann read {allowed}"));
        let file = live.ok("export --only bindings");
        live.ok(&format!("acl deny ann read {denied}"));
        assert_reports(
            &live.run("apply - --prune --yes", &file),
            2,
            "--ignore opens-data",
        );
    }
}

#[test]
fn a_code_accepts_no_other_and_a_wider_tenant_loses_no_limit() {
    let live = Live::start(1);
    live.all_ok(&[
        "topic create a.b.t --set cleanup_policy=compact --set protected=true",
        "tenant set a.b. --max-partitions 9",
    ]);
    live.pipe("produce a.b.t -K :", "k:1\n");
    let grown = "topics: [{name: a.b.t, partitions: 2}]";
    assert_reports(
        &live.run("apply - --ignore splits-keys", grown),
        1,
        "--move-keys",
    );
    live.pipe("apply - --ignore moves-keys", grown);
    live.pipe(
        "apply - --prune --yes",
        "tenants: [{prefix: a., max_partitions: 9}]",
    );
}

#[test]
fn denials_stay_until_logins_are_on() {
    let live = Live::start(1);
    live.all_ok(&["topic create payroll", "acl deny * read --topic payroll"]);
    let file = "{settings: {auth.required: true}, bindings: []}";
    assert_reports(
        &live.run("apply - --prune --yes --ignore opens-data", file),
        1,
        "logins are not on yet",
    );
    assert!(live.ok("acl bindings").contains("payroll"));
}
