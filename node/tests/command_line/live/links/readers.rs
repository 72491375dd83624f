//! A link's figures and findings about what readers would lose.

use super::*;

#[test]
fn the_lag_of_a_halted_mirror_is_unknown() {
    let sites = Sites::start();
    sites.link("a");
    sites.source.ok("topic delete a --yes");
    sites.source.ok("topic create a");
    sites.source.pipe("produce a", &"record\n".repeat(7));
    sites.until_says("mirror status", "mirror \"a\" is halted");
    let said = String::from_utf8(sites.here.run("mirror status", "").stdout).unwrap();
    assert!(
        said.contains("a number of records that is unknown"),
        "{said}"
    );
}

#[test]
fn a_promotion_names_the_kept_jobs_and_the_unbegun_queues_that_a_link_leaves_out() {
    let sites = Sites::start();
    sites.source.ok("topic create jobs -p 1");
    sites
        .source
        .ok("group configure keeping --max-deliveries 2 --backoff 0");
    sites.source.ok("group configure unbegun --topics jobs");
    sites.source.pipe("produce jobs", "poison\n");
    let worked = sites.source.run(
        "consume jobs --queue keeping -e --retry-after 0 --exec false",
        "",
    );
    assert_reports(&worked, 1, "1 message(s) are kept");
    std::thread::sleep(Duration::from_secs(2));
    sites
        .here
        .ok("mirror create main --source main --topics jobs --from -1s");
    for queue in ["keeping", "unbegun"] {
        let said = || {
            let output = sites.here.run("mirror promote --link main --dry-run", "");
            stderr(&output) + &String::from_utf8_lossy(&output.stdout)
        };
        eventually!(blocking, queue, said(), |said| said.contains(&format!(
            "{queue:?} has yet to read offsets 0 to 0 of jobs/0"
        )));
    }
}
