//! A mirror whose tenant is at a limit.

use super::*;

#[test]
fn a_mirror_waits_for_its_tenant_and_halts_if_the_source_has_deleted_records_meanwhile() {
    let sites = Sites::start();
    let Sites { source, here, .. } = &sites;
    source.pipe("produce a", "0\n");
    sites.link("a");
    sites.until_says("consume a -e", "0\n");
    let full = "tenant \"a\" has reached its max_bytes";
    here.ok("tenant set a --max-bytes 1");
    source.pipe("produce a", "1\n");
    sites.until_says("mirror status", full);
    sites.until_says("cluster health", "tenant \"a\" is full");
    assert_eq!(here.ok("consume a -e"), "0\n");
    here.ok("tenant set a --max-bytes none");
    sites.until_says("consume a -e", "0\n1\n");

    here.ok("tenant set a --max-bytes 1");
    source.pipe("produce a", "2\n");
    source.pipe("produce a", "3\n");
    sites.until_says("mirror status", full);
    source.ok("topic trim a --before 3 -y");
    here.ok("tenant set a --max-bytes none");
    for line in ["mirror status", "cluster health"] {
        sites.until_says(line, "the source deleted offsets 2 to 2");
    }
    let mirror = &here.json("mirror status")[0]["mirrors"][0];
    assert_eq!(mirror["skipped_records"], 0);
}

#[test]
fn a_failover_names_the_partitions_that_a_tenant_has_refused() {
    let sites = Sites::start();
    let Sites { source, here, .. } = &sites;
    sites.link("a");
    here.ok("tenant set a --max-partitions 1");
    source.ok("topic add-partitions a --total 3");
    let lacking = "partitions a/1 to a/2";
    sites.until_says("mirror status", "beyond its max_partitions of 1");
    sites.until_says("mirror failover a --dry-run", lacking);
    assert_eq!(status(&here.run("mirror failover a --yes", "")), 1);
    here.ok("tenant set a --max-partitions none");
    eventually!(blocking, "the mirror has all partitions", {
        let listed = here.run("mirror failover a --dry-run", "");
        status(&listed) == 0
    });
}
