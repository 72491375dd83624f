//! What goes on and what waits while a tenant is full.

use super::{
    queues::{configure, next, produce, state},
    transactions::{commit, read, start, with_topics, write},
};
use imprint_client::{Client, Isolation, NewMessage, WorkerOptions, v1};
use imprint_corpus::eventually;

/// Makes the tenant `a.` full, if it stores anything.
async fn fill(client: &Client) {
    let request = v1::SetTenantRequest {
        tenant: Some(v1::Tenant {
            prefix: "a.".into(),
            max_bytes: Some(1),
            ..Default::default()
        }),
        ..Default::default()
    };
    client.tenants().set(request).await.unwrap();
    let usage = client.tenants().describe("a.").await.unwrap();
    assert_eq!(usage.state(), v1::TenantState::Full);
}

#[tokio::test(flavor = "multi_thread")]
async fn open_transactions_still_commit_and_abort() {
    let broker = with_topics(&["a.t"]).await;
    let client = &broker.client;
    let (mut failing, mut whole) = (start(client, "failing").await, start(client, "whole").await);
    write(&mut failing, "a.t", "aborted").await;
    write(&mut whole, "a.t", "committed").await;
    fill(client).await;

    let message = NewMessage {
        payload: "refused".as_bytes(),
        ..NewMessage::default()
    };
    failing.send("a.t", message).await.unwrap();
    let error = failing.commit().await.unwrap_err();
    assert_eq!(error.reason(), Some("TENANT_FULL"), "{error}");
    failing.abort().await.unwrap();
    failing.close().await.unwrap();
    commit(whole).await;
    assert_eq!(read(client, "a.t").await, ["committed"]);
    let all = read(&client.with_isolation(Isolation::Uncommitted), "a.t").await;
    assert_eq!(all, ["aborted", "committed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_are_kept_until_there_is_room() {
    let broker = with_topics(&["a.jobs", "a.dead"]).await;
    let client = &broker.client;
    produce(client, "a.jobs", &["bad"]).await;
    let directed = configure(client, "q", |to| {
        to.dead_letter_topic = Some("a.dead".into())
    });
    directed.await.unwrap();
    fill(client).await;

    let worker = client
        .worker("q", &["a.jobs"], WorkerOptions::default())
        .await;
    let mut worker = worker.unwrap();
    next(&mut worker).await.reject().await.unwrap();
    worker.close().await.unwrap();
    eventually!(
        "the queue names the tenant",
        state(client, "q").await,
        |state| {
            state.dead_letters_pending == 1 && state.dead_letter_error.contains("tenant \"a.\"")
        }
    )
    .await;
    client.tenants().delete("a.").await.unwrap();
    eventually!(
        "the dead letter is written",
        read(client, "a.dead").await,
        |texts| *texts == ["bad"]
    )
    .await;
}
