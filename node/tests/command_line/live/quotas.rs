//! Commands slow down under a quota, and say so.

use super::*;
use imprint_client::{Client, Credentials, NewMessage, ProduceError, ProducerOptions, Security};
use std::time::Duration;

/// A node with the topic `t`, and the user `app` with these quotas. Returns the flags that log in as that user.
fn with_quotas(quotas: &str) -> (Live, String, tempfile::NamedTempFile) {
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, "correct horse").unwrap();
    let path = password.path().to_str().unwrap();
    let settings = [
        ("auth.required", "true"),
        ("auth.admin_password_file", path),
    ];
    let live = Live::start_at(&dev::ports(1, true).unwrap(), &settings);
    for line in [
        "topic create t -p 2",
        &format!("user create app --new-password-file {path}"),
        "acl grant app read write --topic t",
        &format!("user quota app {quotas}"),
    ] {
        live.ok(&format!("{line} --user admin --password-file {path}"));
    }
    (live, format!("--user app --password-file {path}"), password)
}

#[test]
fn produce_outlasts_its_timeout_under_a_write_quota_and_stores_no_duplicate() {
    let (live, login, _password) = with_quotas("--write 200KiB");
    // The second batch waits for over four seconds, after which a silent stream would have been given up.
    let input = format!("{}\n", "x".repeat(999)).repeat(1200);
    let output = live.run(
        &format!("produce t --at-least-once --timeout 3s --linger-ms 1000 {login}"),
        &input,
    );
    assert_reports(&output, 0, "write quota of 200KiB/s");
    assert!(live.ok(&format!("consume t -e {login}")) == input);
}

#[test]
fn consume_outlasts_its_timeout_under_a_read_quota() {
    let (live, login, _password) = with_quotas("--read 100KiB");
    let input = format!("{}\nlast\n", "x".repeat(750_000));
    live.pipe(&format!("produce t -p 0 --batch 1 {login}"), &input);
    let output = live.run(&format!("consume t -p 0 -e --timeout 4s {login}"), "");
    assert_reports(&output, 0, "read quota");
    assert!(output.stdout == input.as_bytes());
}

#[test]
fn a_producer_that_does_not_wait_for_its_quota_names_it_in_the_timeout() {
    let (live, _, _password) = with_quotas("--write 1");
    let security =
        Security::default().with_credentials(Credentials::password("app", "correct horse"));
    let client = Client::connect_secure(&[&live.server], Default::default(), security).unwrap();
    let options = ProducerOptions {
        delivery_timeout: Duration::from_secs(4),
        ..ProducerOptions::default()
    };
    let error = live.runtime.block_on(async {
        let producer = client.producer("t", options).await.unwrap();
        let send = async || {
            producer
                .send(NewMessage::default())
                .await
                .unwrap()
                .wait()
                .await
        };
        send().await.unwrap();
        send().await.unwrap_err()
    });
    let ProduceError::Call(error) = error else {
        panic!("{error}");
    };
    assert_eq!(error.reason(), Some("QUOTA_EXCEEDED"), "{error}");
    assert_eq!(error.outcome(), imprint_client::Outcome::Unknown);
}
