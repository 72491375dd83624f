//! A queue copies to its dead-letter topic only what the user who directed that may copy.

use super::{Secured, X, acl, users::assert_fails};
use crate::{
    queues::{configure, next, produce, state},
    transactions::read,
};
use imprint_client::{Client, WorkerOptions};
use imprint_corpus::eventually;
use imprint_node_base::request::CallContext;
use imprint_node_state::controller::configs::{ChangeConfigs, DEAD_LETTER_TOPIC};
use imprint_proto::v1::{
    AclResource::{Group, Topic},
    AclRight::{Admin, Read, Write},
};
use std::time::Duration;

async fn reject(client: &Client, text: &str) {
    produce(client, X, &[text]).await;
    let worker = client.worker("q", &[X], WorkerOptions::default()).await;
    let mut worker = worker.unwrap();
    next(&mut worker).await.reject().await.unwrap();
    worker.close().await.unwrap();
}

async fn assert_held_up(client: &Client, why: &str) {
    eventually!(why, state(client, "q").await, |state| {
        state.dead_letters_pending == 1 && state.dead_letter_error.contains(why)
    })
    .await;
}

async fn assert_copied(client: &Client, texts: &[&str]) {
    eventually!(
        "the dead letters are written",
        read(client, "loot").await,
        |read| *read == texts
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_copy_needs_the_rights_of_whoever_directed_it() {
    let mut secured = Secured::start(3).await;
    secured.create_topic("loot").await;
    let rights = vec![
        acl("", (Admin, Group), "q"),
        acl("", (Write, Topic), "loot"),
    ];
    let user = secured.user(rights).await;
    let (admin, access) = (&secured.admin, secured.admin.access());
    let direct = async |client: &Client| {
        let directed = configure(client, "q", |to| to.dead_letter_topic = Some("loot".into()));
        directed.await.unwrap();
    };
    direct(&secured.client(&user)).await;
    assert_eq!(admin.groups().list().await.unwrap().len(), 1);

    reject(admin, "secret").await;
    assert_held_up(admin, "lacks the read right").await;
    assert_copied(admin, &[]).await;
    access
        .grant(vec![acl(&user.name, (Read, Topic), X)])
        .await
        .unwrap();
    assert_copied(admin, &["secret"]).await;

    assert_fails(
        access.delete_user(&user.name).await,
        "USER_IN_USE",
        r#"["q"]"#,
    );
    access
        .revoke(vec![acl(&user.name, (Write, Topic), "loot")])
        .await
        .unwrap();
    reject(admin, "late").await;
    assert_held_up(admin, "lacks the write right").await;
    direct(admin).await;
    assert_copied(admin, &["secret", "late"]).await;
    access.delete_user(&user.name).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn health_names_a_queue_whose_right_was_revoked_before_any_dead_letter() {
    let mut secured = Secured::start(1).await;
    secured.create_topic("loot").await;
    let write = |user: &str| acl(user, (Write, Topic), "loot");
    let user = secured
        .user(vec![acl("", (Admin, Group), "q"), write("")])
        .await;
    let (admin, client) = (&secured.admin, secured.client(&user));
    let directed = configure(&client, "q", |to| {
        to.dead_letter_topic = Some("loot".into())
    });
    directed.await.unwrap();
    let is_named = async || {
        let status = format!("{:?}", admin.admin().replication_status().await);
        status.contains(r#"queue \"q\": dead letters cannot be written"#)
    };
    assert!(!is_named().await);
    admin
        .access()
        .revoke(vec![write(&user.name)])
        .await
        .unwrap();
    eventually!("health names the queue", is_named().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_setting_without_a_director_keeps_working_and_health_lists_it() {
    let secured = Secured::start(1).await;
    secured.create_topic("loot").await;
    let direct = async |client: &Client| {
        let directed = configure(client, "q", |to| to.dead_letter_topic = Some("loot".into()));
        directed.await.unwrap();
    };
    direct(&secured.admin).await;
    // As a release before logical version 5 stored it.
    let mut change = ChangeConfigs::default();
    let edits = [(DEAD_LETTER_TOPIC.director_key(), None)];
    change.groups.insert("q".into(), edits.into());
    let (core, context) = (
        secured.broker.cluster.nodes[0].core(),
        CallContext::node(Duration::from_secs(30)),
    );
    core.control.mutate(change, &context).await.unwrap();
    let admin = &secured.admin;
    let is_listed = async || {
        format!("{:?}", admin.admin().replication_status().await)
            .contains("without a check of rights")
    };
    eventually!("health lists the queue", is_listed().await).await;
    reject(admin, "old").await;
    assert_copied(admin, &["old"]).await;
    direct(admin).await;
    eventually!("health no longer lists it", !is_listed().await).await;
}
