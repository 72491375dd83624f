//! A standby follows an Imprint cluster with its users and rights, and takes over. Both require logins.
//!
//! The main cluster changes rights at random, and may then deny the link one topic. Each user must be allowed at the standby just what
//! the main cluster allows, before the switch and after it. A group may be drilled, and the main cluster fenced before a failover.

use std::collections::BTreeMap;
use std::time::Duration;

use imprint_client::v1::{self, AclRight, BindingOperation, link_source::Kind};
use imprint_client::{
    Client, ClientError, Credentials, NewTopic, PollOptions, Position, SendOptions,
};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio::time::sleep;
use tonic::Code;

use super::users::{
    Link, Reader, Told, bounds, check_writes, equal, read, require, retry, text, until,
};
use super::{Checked, Side};
use crate::load::batch_of;

/// The standby has a source file of this name, with the main cluster's address and this login.
pub const SOURCE: &str = "main";
pub const LINK_USER: &str = "mirror";
pub const LINK_PASSWORD: &str = "only-for-tests";

const ORDERS: &str = "site.orders";
const SECRET: &str = "site.secret";
const TOPICS: [&str; 2] = [ORDERS, SECRET];
const USERS: [&str; 3] = ["app", "auditor", "leaver"];
const GROUP: &str = "site.billing";

/// Two clusters.
pub trait Pair {
    /// Without credentials, a client of a user in `auth.admins`.
    fn client(&self, side: Side, credentials: Option<Credentials>) -> Client;
    fn begin_faults(&self) {}
    fn end_faults(&self) {}
}

/// By user and topic, whether a call is allowed.
type Allowed = BTreeMap<(&'static str, &'static str), bool>;

struct Run<'a> {
    rng: StdRng,
    main: &'a Client,
    link: Link<'a>,
    /// By user, a client of each side.
    users: BTreeMap<&'static str, [Client; 2]>,
}

/// # Errors
/// How the promise was broken.
pub async fn run(seed: u64, pair: &impl Pair) -> Checked {
    let [main, standby] = [Side::Source, Side::Here].map(|side| pair.client(side, None));
    let link = Link {
        client: &standby,
        name: "site.".into(),
    };
    let mut run = Run {
        rng: StdRng::seed_from_u64(seed),
        main: &main,
        link,
        users: BTreeMap::new(),
    };
    run.set_up(pair).await?;
    pair.begin_faults();
    for _ in 0..20 {
        // The checks ask the main cluster what it allows, so it does not matter whether a change took effect.
        _ = run.change_main().await;
        sleep(Duration::from_millis(run.rng.random_range(0..400))).await;
    }
    pair.end_faults();
    run.go_on_at_main(10).await?;
    run.wait_followed(&TOPICS).await?;
    run.group(&standby).wait_at(10).await?;

    let [is_denied, is_drilled, is_planned] =
        [!seed.is_multiple_of(4), run.rng.random(), run.rng.random()];
    let denial = denial(
        "*",
        *[BindingOperation::Read, BindingOperation::All]
            .choose(&mut run.rng)
            .expect("two"),
        SECRET,
    );
    if is_denied {
        run.deny_link(&denial).await?;
    }
    let is_unfollowed = is_drilled && run.drill(is_denied).await?;
    run.go_on_at_main(20).await?;
    if is_planned {
        retry(async || main.access().delete_bindings(vec![denial.clone()]).await).await?;
    }
    if is_planned && is_unfollowed {
        run.check_promotion_stops().await?;
        run.link.follow_again(GROUP).await?;
    }
    let writes = run.allowed(Side::Source, write).await?;
    let (told, position) = match is_planned {
        true => (run.promote(&writes).await?, 20),
        false => (
            run.fail_over(&writes, is_denied, is_unfollowed).await?,
            if is_denied { 10 } else { 20 },
        ),
    };
    if is_unfollowed && !is_planned {
        told.names(&[GROUP, "puts it back"])?;
    }
    let here = run.group(&standby).position().await?;
    equal("the group", here, Some(position))?;
    let reads = run.allowed(Side::Source, poll).await?;
    equal(
        "who may read after the switch",
        run.allowed(Side::Here, poll).await?,
        reads,
    )?;
    check_writes(&standby, &TOPICS, run.write(ORDERS, 3)).await
}

fn denial(user: &str, operation: BindingOperation, topic: &str) -> v1::Binding {
    v1::Binding {
        principal: format!("User:{user}"),
        host: "*".into(),
        deny: true,
        operation: operation.into(),
        resource: v1::BindingResource::Topic.into(),
        name: topic.into(),
        prefix: false,
    }
}

fn grant(user: &str, right: AclRight, topic: &str) -> v1::Acl {
    v1::Acl {
        user: user.into(),
        right: right.into(),
        resource: v1::AclResource::Topic.into(),
        name: topic.into(),
        prefix: false,
    }
}

async fn poll(client: &Client, topic: &str) -> Result<(), ClientError> {
    client
        .poll(topic, 0, Position::First, PollOptions::default())
        .await
        .map(drop)
}

async fn write(client: &Client, topic: &str) -> Result<(), ClientError> {
    client
        .send(topic, 0, &batch_of(b"a record"), SendOptions::default())
        .await
        .map(drop)
}

/// An earlier attempt may have succeeded.
fn or_exists<T>(result: Result<T, ClientError>) -> Result<(), ClientError> {
    match result {
        Err(error) if error.code() != Code::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

impl Run<'_> {
    fn group<'c>(&self, client: &'c Client) -> Reader<'c> {
        Reader {
            client,
            group: GROUP.into(),
            topic: ORDERS.into(),
        }
    }

    async fn write(&self, topic: &str, count: u64) -> Checked {
        for _ in 0..count {
            retry(async || write(self.main, topic).await).await?;
        }
        Ok(())
    }

    async fn go_on_at_main(&self, offset: u64) -> Checked {
        self.write(ORDERS, 10).await?;
        self.group(self.main).read_to(offset).await
    }

    async fn create_user(&self, name: &str, password: Option<&str>, acls: Vec<v1::Acl>) -> Checked {
        let request = v1::CreateUserRequest {
            name: name.into(),
            password: password.map(str::to_owned),
            ..Default::default()
        };
        let access = self.main.access();
        retry(async || or_exists(access.create_user(request.clone()).await)).await?;
        retry(async || access.grant(acls.clone()).await).await
    }

    async fn set_up(&mut self, pair: &impl Pair) -> Checked {
        for topic in TOPICS {
            let new = NewTopic {
                name: topic.into(),
                partitions: 1,
                replication: 1,
                settings: Default::default(),
            };
            retry(async || or_exists(self.main.admin().create_topic(new.clone()).await)).await?;
            self.write(topic, 5).await?;
        }
        let backup = v1::Acl {
            resource: v1::AclResource::Cluster.into(),
            ..grant(LINK_USER, AclRight::Backup, "")
        };
        self.create_user(LINK_USER, Some(LINK_PASSWORD), vec![backup])
            .await?;
        for user in USERS {
            let rights = TOPICS.map(|topic| {
                [AclRight::Read, AclRight::Write].map(|right| grant(user, right, topic))
            });
            self.create_user(user, None, rights.concat()).await?;
            let request = v1::CreateTokenRequest {
                user: user.into(),
                ..Default::default()
            };
            let token = retry(async || self.main.access().create_token(request.clone()).await)
                .await?
                .token;
            let client = |side| pair.client(side, Some(Credentials::token(&token)));
            self.users
                .insert(user, [Side::Source, Side::Here].map(client));
        }
        let following = v1::LinkFollowing {
            schemas: self.rng.random(),
            users: true,
            queues: true,
            all_resources: self.rng.random(),
            names: Vec::new(),
        };
        self.link
            .create(Kind::File(SOURCE.into()), Some(following))
            .await
    }

    /// The leaver keeps all rights until it is deleted.
    async fn change_main(&mut self) -> Result<(), ClientError> {
        let (user, topic) = (
            USERS[self.rng.random_range(0..2)],
            TOPICS[self.rng.random_range(0..2)],
        );
        let (right, operation) = match self.rng.random() {
            true => (AclRight::Read, BindingOperation::Read),
            false => (AclRight::Write, BindingOperation::Write),
        };
        let (acls, bindings) = (
            vec![grant(user, right, topic)],
            vec![denial(user, operation, topic)],
        );
        let access = self.main.access();
        match self.rng.random_range(0..8) {
            0 | 1 => access.grant(acls).await,
            2 => access.revoke(acls).await.map(drop),
            3 | 4 => access.delete_bindings(bindings).await.map(drop),
            5 => access.create_bindings(bindings).await,
            _ => write(self.main, topic).await,
        }
    }

    async fn allowed(
        &self,
        side: Side,
        call: impl AsyncFn(&Client, &str) -> Result<(), ClientError>,
    ) -> Checked<Allowed> {
        let mut allowed = Allowed::new();
        for (user, clients) in &self.users {
            for topic in TOPICS {
                let is_allowed = async || match call(&clients[side as usize], topic).await {
                    Err(error)
                        if [Code::PermissionDenied, Code::Unauthenticated]
                            .contains(&error.code()) =>
                    {
                        Ok(false)
                    }
                    result => result.map(|()| true),
                };
                allowed.insert((*user, topic), retry(is_allowed).await?);
            }
        }
        Ok(allowed)
    }

    async fn check_copied(&self, topic: &str) -> Checked {
        let (there, here) = (
            read(self.main, topic, 0, 0).await?,
            read(self.link.client, topic, 0, 0).await?,
        );
        require(there == here, || {
            format!(
                "{topic} has {} records, and {} at the source",
                here.len(),
                there.len()
            )
        })
    }

    /// The standby gets these topics' records, and the same users may read.
    async fn wait_followed(&self, topics: &[&str]) -> Checked {
        until("the standby follows", async || {
            let there = self.allowed(Side::Source, poll).await?;
            equal("who may read", self.allowed(Side::Here, poll).await?, there)?;
            for topic in topics {
                self.check_copied(topic).await?;
            }
            Ok(())
        })
        .await
    }

    /// All else is still followed, and above all the revocations.
    async fn deny_link(&mut self, denial: &v1::Binding) -> Checked {
        let access = self.main.access();
        retry(async || access.create_bindings(vec![denial.clone()]).await).await?;
        let readable = bounds(self.main, SECRET, 0).await?.1;
        self.write(SECRET, 3).await?;
        access.delete_user("leaver").await.map_err(text)?;
        for _ in 0..4 {
            _ = self.change_main().await;
        }
        self.write(ORDERS, 3).await?;
        self.wait_followed(&[ORDERS]).await?;
        equal(
            "the end of the denied topic",
            bounds(self.link.client, SECRET, 0).await?.1,
            readable,
        )
    }

    /// Returns whether the group is left as the drill has left it. While offsets wait for a topic, it can't be followed again.
    async fn drill(&mut self, offsets_wait: bool) -> Checked<bool> {
        self.group(self.link.client)
            .drill(self.rng.random_range(11..15))
            .await?;
        self.link.wait_named(GROUP).await?;
        let is_left = offsets_wait || self.rng.random();
        if !is_left {
            self.link.follow_again(GROUP).await?;
        }
        Ok(is_left)
    }

    async fn check_promotion_stops(&self) -> Checked {
        until("the promotion stops for the drilled group", async || {
            let said = self.link.try_promote("site.*").await.err();
            let is_stopped = said
                .as_ref()
                .is_some_and(|said| said.contains("--keep-group"));
            require(is_stopped, || format!("{said:?}"))
        })
        .await
    }

    async fn promote(&self, writes: &Allowed) -> Checked<Told> {
        let told = self.link.promote("site.*").await?;
        for topic in TOPICS {
            self.check_copied(topic).await?;
        }
        self.wait_writers(writes).await?;
        Ok(told)
    }

    /// A node that has missed the wait of a change applies it later.
    async fn wait_writers(&self, writes: &Allowed) -> Checked {
        let are_same = async || {
            equal(
                "who may write",
                &self.allowed(Side::Here, write).await?,
                writes,
            )
        };
        until("the rights hold after the switch", are_same).await
    }

    /// Waits for the lag, so that all that the standby lacks afterwards must have been named.
    async fn fail_over(
        &mut self,
        writes: &Allowed,
        is_denied: bool,
        is_unfollowed: bool,
    ) -> Checked<Told> {
        let (fence, is_fenced) = (denial("*", BindingOperation::Write, "*"), self.rng.random());
        if is_fenced {
            retry(async || {
                self.main
                    .access()
                    .create_bindings(vec![fence.clone()])
                    .await
            })
            .await?;
        }
        self.wait_round().await?;
        self.wait_followed(&TOPICS[..if is_denied { 1 } else { 2 }])
            .await?;
        match (is_denied, is_unfollowed) {
            (true, _) => {}
            (false, false) => self.group(self.link.client).wait_at(20).await?,
            (false, true) => self.link.wait_named("would repeat").await?,
        }
        for (is_due, word) in [(is_denied, SECRET), (is_fenced, "acl unbind")] {
            let is_named = async || self.link.fail_over(true).await?.names(&[word]);
            if is_due {
                until("the failover warns", is_named).await?;
            }
        }
        let told = self.link.fail_over(false).await?;
        // A link that is limited to its resources has made one fence for each topic.
        let access = self.link.client.access();
        let mut fences = retry(async || access.list_bindings().await).await?;
        fences.retain(|one| one.principal == fence.principal && one.operation == fence.operation);
        if is_fenced {
            retry(async || access.delete_bindings(fences.clone()).await).await?;
        }
        self.wait_writers(writes).await?;
        Ok(told)
    }

    /// Waits for a sync of the rights that begins after this call.
    async fn wait_round(&self) -> Checked {
        let called = tokio::time::Instant::now();
        until("the rights are synced", async || {
            let (waited, link) = (called.elapsed(), self.link.status().await?);
            let age = link.following_age_ms.map(Duration::from_millis);
            require(age.is_some_and(|age| age < waited), || {
                format!("{:?}", link.problems)
            })
        })
        .await
    }
}
