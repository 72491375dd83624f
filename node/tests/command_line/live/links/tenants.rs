//! A mirror whose tenant is full.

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
