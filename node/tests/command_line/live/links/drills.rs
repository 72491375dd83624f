//! Groups that have read on both sides.

use super::*;

const FAILOVER: &str = "mirror failover --link main --yes";

/// Both topics have 100 records, and each reader has had ten of `a` at the source.
fn linked(readers: &[&str]) -> Sites {
    let sites = Sites::start();
    let records = String::from_iter((0..100).map(|number| format!("{number}\n")));
    for topic in ["a", "b"] {
        sites.source.pipe(&format!("produce {topic}"), &records);
    }
    for reader in readers {
        let (flag, name) = reader.split_once(' ').unwrap();
        let verb = if flag == "-g" { "seek" } else { "reset" };
        sites
            .source
            .ok(&format!("group {verb} {name} a --to 10 -y"));
    }
    sites.link("a,b");
    sites
}

fn rest(sites: &Sites, topic: &str, reader: &str) -> usize {
    let read = sites.here.ok(&format!("consume {topic} {reader} -e"));
    read.lines().count()
}

#[test]
fn a_failover_puts_back_the_groups_of_a_drill_also_of_one_after_the_source_was_lost() {
    let readers = ["-g early", "-g late", "--queue jobs", "-g kept"];
    let sites = linked(&readers);
    assert_eq!(rest(&sites, "a", readers[0]), 90);
    sites.cut_off();
    for reader in &readers[1..] {
        assert_eq!(rest(&sites, "a", reader), 90);
    }
    let said = sites.here.ok("mirror failover --link main --dry-run");
    assert_eq!(
        said.matches("the failover puts it back").count(),
        4,
        "{said}"
    );
    assert_eq!(rest(&sites, "a", "-g kept"), 0);
    sites.here.ok(&format!("{FAILOVER} --keep-group kept"));
    assert_eq!(
        readers.map(|reader| rest(&sites, "a", reader)),
        [90, 90, 90, 0]
    );
}

#[test]
fn a_drilled_queue_gets_its_kept_jobs_back_after_the_source_was_lost() {
    let sites = linked(&["--queue jobs"]);
    let Sites { source, here, .. } = &sites;
    source.ok("group configure jobs --max-deliveries 2");
    source.ok("group reset jobs a --to 98 -y");
    let failed = source.run("consume a --queue jobs -e --exec false", "");
    assert_reports(&failed, 1, "2 message(s) are kept");
    sites.until_checkpoint();
    sites.cut_off();
    here.ok("group retry jobs");
    assert_eq!(rest(&sites, "a", "--queue jobs"), 2);
    assert_reports(&here.run(FAILOVER, ""), 1, "would skip 2 offset(s)");
    here.ok("mirror follow-group jobs --yes");
    here.ok(FAILOVER);
    assert_eq!(rest(&sites, "a", "--queue jobs"), 2);
}

#[test]
fn a_switch_stops_for_a_group_that_it_does_not_put_back() {
    let sites = linked(&["-g drill", "-g mixed"]);
    let here = &sites.here;
    here.ok("topic create own");
    here.ok("group seek mixed own --to start -y");
    assert_eq!(
        rest(&sites, "a", "-g drill") + rest(&sites, "a", "-g mixed"),
        180
    );
    let refused = here.run(FAILOVER, "");
    assert_reports(&refused, 1, "also reads a topic that is no mirror");
    assert_reports(&refused, 1, "CONFIRMATION_REQUIRED");
    assert_eq!(
        rest(&sites, "a", "-g drill"),
        0,
        "a refusal changes nothing"
    );
    let promote = "mirror promote --link main --keep-group mixed";
    assert_reports(&here.run(promote, ""), 1, "would skip 90 offset(s)");
    here.ok("mirror follow-group drill --yes");
    here.ok(promote);
    assert_eq!(rest(&sites, "a", "-g drill"), 90);
}

#[test]
fn a_moved_group_is_followed_in_a_further_topic_and_stops_a_switch_where_it_is_not() {
    let sites = linked(&["-g billing"]);
    let Sites { source, here, .. } = &sites;
    here.ok("mirror move-group billing");
    for offset in [40, 70] {
        source.ok(&format!("group seek billing b --to {offset} -y"));
        sites.until_checkpoint();
    }
    assert_eq!(rest(&sites, "a", "-g billing"), 90);
    assert!(
        !here
            .ok("mirror failover --link main --dry-run")
            .contains("billing")
    );
    here.ok("consume b -g billing -n 5");
    source.ok("group seek billing b --to end -y");
    sites.until_checkpoint();
    for step in [FAILOVER, "mirror promote --link main"] {
        let refused = here.run(step, "");
        assert_reports(&refused, 1, "would repeat 25 offset(s)");
        assert_reports(&refused, 1, "--keep-group");
    }
}

#[test]
fn a_moved_group_that_begins_a_further_topic_at_the_source_is_named() {
    let sites = linked(&["-g billing"]);
    let Sites { source, here, .. } = &sites;
    here.ok("mirror move-group billing");
    here.ok("group seek billing b --to start -y");
    assert!(!here.ok("mirror status").contains("billing"));
    source.ok("group seek billing b --to end -y");
    sites.until_says("mirror status", "would repeat 100 offset(s)");
}
