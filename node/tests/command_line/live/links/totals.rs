//! The status and the dry run of a failover give the same answer, with all of the lag.

use super::*;

#[test]
fn a_failover_names_the_lag_of_all_partitions_and_its_age() {
    let sites = Sites::start_with_logins();
    let Sites { source, here, .. } = &sites;
    source.ok("topic create wide -p 6");
    sites.link("a,wide");
    sites.hold_back("wide");
    sites.until_says("mirror status", "5 more of its partitions");
    for partition in 0..6 {
        source.pipe(
            &format!("produce wide -p {partition}"),
            &"x\n".repeat(1000 * (partition + 1)),
        );
    }
    sites.until_says("mirror status", "a failover loses 21000 record(s)");
    sites.cut_off();
    let link = &here.json(
        "mirror failover --link main --dry-run --force --ignore offsets-wait,offsets-unknown,hidden-topics",
    )["link"];
    let (verdict, total) = (
        &link["verdict"],
        json!({ "value": 21_000, "missing": null }),
    );
    assert_eq!(
        (&verdict["lag"], &link["mirrors"][1]["lag"]),
        (&total, &total)
    );
    // The last look is older than three of the link's intervals.
    assert!(verdict["lag_age_ms"].as_u64().unwrap() >= 300, "{verdict}");
    let findings = verdict["findings"].to_string();
    for text in ["21000 record(s) as of", "5 more of its partitions"] {
        assert!(findings.contains(text), "{findings}");
    }
    assert_eq!(here.json("mirror status")[0]["verdict"]["lag"], total);
}

#[test]
fn a_loss_is_as_old_as_the_list_of_topics_that_a_pattern_may_match() {
    let sites = Sites::start();
    sites
        .here
        .ok("mirror create main --source main --topics a* --follow none");
    sites.until_says("mirror status", "a failover loses 0 record(s) as of");
    sites.until_checkpoint();
    for _ in 0..5 {
        let verdict = &sites.here.json("mirror status")[0]["verdict"];
        let age = |name: &str| verdict[name].as_u64().unwrap();
        assert!(age("lag_age_ms") >= age("source_age_ms"), "{verdict}");
    }
}

#[test]
fn the_status_has_every_finding_of_the_dry_run() {
    let sites = Sites::start();
    let Sites { source, here, .. } = &sites;
    source.ok("topic alter a --set retention.bytes=1GiB");
    here.ok("mirror create main --source main --topics a --follow none");
    sites.until_says("mirror status", "mirroring");
    sites.until_checkpoint();
    let texts = |link: &Value| {
        let findings = link["verdict"]["findings"].as_array().unwrap().iter();
        let lasting = findings.filter(|one| one["code"] != "source-unseen");
        Vec::from_iter(lasting.map(|one| one["text"].as_str().unwrap().to_owned()))
    };
    let planned = texts(&here.json("mirror failover --link main --dry-run")["link"]);
    assert!(
        planned.contains(&"not followed: schemas".to_owned()),
        "{planned:?}"
    );
    assert_eq!(texts(&here.json("mirror status")[0]), planned);
    assert!(here.ok("mirror status").contains("not followed: schemas"));

    here.ok("acl deny * describe --topic a");
    assert!(
        here.ok("mirror status")
            .contains("1 more mirror(s) that you may not list")
    );
}
