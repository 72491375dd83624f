//! A yes applies what the question showed, or nothing.

use super::super::meanwhile::{assert_ended, confirm_after};
use super::*;

const REFUSED: &str = "since the question";

#[test]
fn a_failover_takes_no_mirror_and_loses_no_record_that_its_question_lacked() {
    const FAILOVER: &str =
        "mirror failover --link main --force --ignore offsets-wait,offsets-unknown,hidden-topics";
    let sites = Sites::start_with_logins();
    let Sites { source, here, .. } = &sites;
    sites.link("a");
    let with_b = confirm_after(here, FAILOVER, || {
        here.ok("mirror add main b");
        eventually!(
            blocking,
            "both are copied",
            here.ok("mirror status").matches("mirroring").count() == 2
        );
    });
    assert_ended(with_b, 1, "the selected mirrors have changed");

    sites.hold_back("a");
    let with_lag = confirm_after(here, FAILOVER, || {
        source.pipe("produce a", "1\n2\n");
        sites.until_says("mirror status", "a failover loses 2 record(s)");
    });
    assert_ended(with_lag, 1, "the lag of a has grown");
    assert!(!here.ok("mirror status").contains("promoted"));

    source.ok("acl unbind --permission deny");
    sites.until_says("mirror status", "a failover loses 0 record(s)");
    sites.until_checkpoint();
    assert_ended(
        confirm_after(here, FAILOVER, || {}),
        0,
        "That loses 0 record(s)",
    );
    assert!(here.ok("mirror status").contains("b: promoted at"));
}

#[test]
fn only_the_settings_that_were_shown_are_accepted() {
    let sites = Sites::start();
    let Sites { source, here, .. } = &sites;
    sites.link("a");
    let lower = |days: u64| {
        source.ok(&format!("topic alter a --set retention_ms={days}d"));
        sites.until_says(
            "mirror status -o json",
            &format!("\"retention_ms\": \"{}\"", days * 86_400_000),
        );
    };
    let retention = || here.json("topic list")[0]["settings"]["retention_ms"].clone();
    lower(30);
    assert_ended(
        confirm_after(here, "mirror accept", || lower(1)),
        1,
        REFUSED,
    );
    assert_eq!(retention(), Value::Null);
    assert_ended(
        confirm_after(here, "mirror accept", || {}),
        0,
        "accepted the settings of a",
    );
    assert_eq!(retention(), "86400000");
}

#[test]
fn no_gap_is_skipped_in_a_mirror_that_halted_after_the_question() {
    let sites = Sites::start();
    sites.link("a,b");
    let halt = |topic: &str| {
        sites.source.ok(&format!("topic delete {topic} --yes"));
        sites.until_says("mirror status", &format!("mirror {topic:?} is halted"));
    };
    halt("a");
    let (code, said) = confirm_after(&sites.here, "mirror resume --skip", || halt("b"));
    assert!(said.contains("a is halted: "), "{said}");
    assert_ended((code, said), 1, REFUSED);
}

#[test]
fn no_group_goes_back_that_was_used_after_the_question() {
    let sites = Sites::start();
    let Sites { source, here, .. } = &sites;
    source.pipe("produce a", "1\n2\n3\n");
    for group in ["app-1", "app-2"] {
        source.ok(&format!("group seek {group} a --to 1 -y"));
    }
    sites.link("a");
    sites.until_checkpoint();
    let read = |group: &str| here.ok(&format!("consume a -g {group} -e"));
    assert_eq!(read("app-1"), "2\n3\n");
    let answered = confirm_after(here, "mirror follow-group 'app-*'", || {
        assert_eq!(read("app-2"), "2\n3\n");
    });
    assert_ended(answered, 1, REFUSED);
    assert_eq!(read("app-1") + &read("app-2"), "");
}

#[test]
fn a_selection_by_ids_leaves_other_mirrors_alone_and_refuses_one_that_is_gone() {
    use imprint_client::{Client, ClientOptions, v1};
    let sites = Sites::start();
    let here = &sites.here;
    sites.link("a,b");
    let id = here.json("topic list")[0]["topic_id"].as_u64().unwrap();
    let fail_over = |topic_ids| {
        let request = v1::FailOverMirrorsRequest {
            mirrors: Some(v1::MirrorSelection {
                only: Some(v1::MirrorIds { topic_ids }),
                ..Default::default()
            }),
            ..Default::default()
        };
        here.runtime.block_on(async {
            let client = Client::connect(&[&here.server], ClientOptions::default()).unwrap();
            client.mirrors().fail_over(request).await
        })
    };
    let refusal = fail_over(vec![id, id + 100]).unwrap_err();
    assert_eq!(refusal.reason(), Some("MIRROR_REFUSED"));
    fail_over(vec![id]).unwrap();
    let mirrors = &here.json("mirror status")[0]["mirrors"];
    assert_eq!(
        [&mirrors[0]["state"], &mirrors[1]["state"]],
        ["promoted", "mirroring"]
    );
}
