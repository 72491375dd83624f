//! A model test of changes: random ones through every entry, with others in between, and files that are interrupted.
//!
//! After each step it looks at the cluster as its users do. Any loss or gain that no accepted finding has announced fails it. It
//! shares no code with the checks.

mod file;
mod probe;

use super::*;
use crate::{
    Core,
    guards::{Guard, TAKEN_OUT},
    replicated::INTERNAL_TOPICS,
    tasks::retention,
};
use imprint_node_base::{
    access::Principal,
    config::Settings,
    finding::Code as Risk,
    request::{Caller, Identity},
};
use imprint_proto::v1::change::Kind;
use probe::{Announced, Seen};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use std::collections::HashMap;

const TOPICS: [&str; 4] = ["pay", "pay-eu", "jobs", "dead"];
const USERS: [&str; 3] = ["ann", "bob", "cyd"];
const GROUP: &str = "g";
const QUEUE: &str = "q";
const TENANT: &str = "pay";
const STEPS: usize = 20;

/// What went wrong.
type Checked = Result<(), String>;

struct World {
    core: Arc<Core>,
    rng: StdRng,
    _cluster: Arc<FakeCluster>,
}

fn as_user(name: &str) -> CallContext {
    let principal = Principal::forwarded(name, None, None);
    Caller::new(Identity::Client(principal)).context(Duration::from_secs(30))
}

fn as_admin() -> CallContext {
    as_user("admin")
}

fn binding(user: &str, topic: &str, deny: bool) -> v1::Binding {
    v1::Binding {
        principal: format!("User:{user}"),
        host: "*".into(),
        deny,
        operation: v1::BindingOperation::Read.into(),
        resource: v1::BindingResource::Topic.into(),
        name: topic.into(),
        prefix: false,
    }
}

impl World {
    async fn new(seed: u64) -> Self {
        let settings = Settings::from_pairs(&[("auth.required", "true")]).unwrap();
        let cluster = FakeCluster::start_at(LATEST, 1, &settings).await;
        let core = cluster.core(1);
        tokio::spawn(retention::run(Arc::clone(&core), Duration::from_secs(30)));
        for topic in INTERNAL_TOPICS {
            let core = Arc::clone(&core);
            tokio::spawn(async move { (topic.driver)(&core).await });
        }
        let mut world = Self {
            core,
            rng: StdRng::seed_from_u64(seed),
            _cluster: cluster,
        };
        for name in TOPICS {
            world.create(name).await;
        }
        for _ in 0..8 {
            world.use_topics().await;
            world.change_access().await;
        }
        world
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        *all.choose(&mut self.rng).expect("some")
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.rng.random_ratio(1, count)
    }

    fn topic_config(&mut self) -> HashMap<String, String> {
        // Each batch is a segment, and the active one stays.
        let (name, value) = self.pick(&[
            ("cleanup_policy", "delete"),
            ("cleanup_policy", "none"),
            ("retention_bytes", "1B"),
            ("retention_bytes", "1GiB"),
        ]);
        [(name.to_owned(), value.to_owned())].into()
    }

    fn some_binding(&mut self) -> v1::Binding {
        let (user, topic) = (self.pick(&USERS), self.pick(&TOPICS));
        match self.rng.random_range(0..4) {
            0 => binding("*", "*", false),
            1 => binding(user, topic, false),
            _ => binding(user, topic, true),
        }
    }

    fn some_right(&mut self, user: &str) -> v1::Acl {
        let name = self.pick(&["", "pay", "pay-", "jobs"]);
        v1::Acl {
            user: user.into(),
            right: v1::AclRight::Read.into(),
            resource: v1::AclResource::Topic.into(),
            name: name.into(),
            prefix: true,
        }
    }

    /// A call whose failure is no fault: its subject may be missing, or be there already.
    async fn attempt(&self, request: impl crate::calls::Unary) {
        _ = self.core.call(request, &as_admin()).await;
    }

    async fn create(&mut self, name: &str) {
        let settings = self.topic_config();
        self.attempt(v1::CreateTopicRequest {
            name: name.into(),
            partitions: 1,
            replication: 1,
            settings,
        })
        .await;
    }

    /// What applications do, and changes that lose nothing.
    async fn use_topics(&mut self) {
        let topic = self.pick(&TOPICS).to_owned();
        let to = Some(v1::Position {
            at: Some(At::Offset(0)),
        });
        match self.rng.random_range(0..9) {
            0 => self.create(&topic).await,
            1 => {
                self.attempt(v1::SeekGroupRequest {
                    group: GROUP.into(),
                    topic,
                    to,
                    ..Default::default()
                })
                .await
            }
            2 => {
                self.attempt(v1::ResetQueueRequest {
                    group: QUEUE.into(),
                    topic: "jobs".into(),
                    to,
                    ..Default::default()
                })
                .await
            }
            3 => {
                let settings = v1::QueueSettings {
                    dead_letter_topic: Some("dead".into()),
                    ..Default::default()
                };
                self.attempt(v1::ConfigureQueueRequest {
                    group: QUEUE.into(),
                    settings: Some(settings),
                    replace: false,
                })
                .await;
            }
            4 => {
                let tenant = v1::Tenant {
                    prefix: TENANT.into(),
                    max_partitions: Some(9),
                    ..Default::default()
                };
                self.attempt(v1::SetTenantRequest {
                    tenant: Some(tenant),
                    ..Default::default()
                })
                .await;
            }
            _ => {
                for _ in 0..3 {
                    self.attempt(v1::SendRequest {
                        topic: topic.clone(),
                        ..send(batch(2))
                    })
                    .await;
                }
            }
        }
    }

    /// Each of these is named for what it opens.
    async fn change_access(&mut self) {
        let name = self.pick(&USERS);
        match self.rng.random_range(0..4) {
            0 => {
                self.attempt(v1::CreateUserRequest {
                    name: name.into(),
                    ..Default::default()
                })
                .await
            }
            1 => {
                let acls = vec![self.some_right(name)];
                self.attempt(v1::CreateAclsRequest { acls }).await;
            }
            _ => {
                let bindings = vec![self.some_binding()];
                self.attempt(v1::CreateBindingsRequest { bindings }).await;
            }
        }
    }

    /// What others do between a review and its answer.
    async fn meanwhile(&mut self) {
        for _ in 0..self.rng.random_range(0..4) {
            self.use_topics().await;
            let (name, set) = (self.pick(&TOPICS).into(), self.topic_config());
            self.attempt(v1::UpdateTopicRequest {
                name,
                set,
                ..Default::default()
            })
            .await;
        }
    }

    /// A change, with the risks that its own call is named for.
    fn some_change(&mut self) -> (Kind, Vec<Risk>) {
        let name = self.pick(&TOPICS).to_owned();
        let position = Some(v1::Position {
            at: Some(At::Offset(self.pick(&[0, 2, 4]))),
        });
        match self.rng.random_range(0..9) {
            0 => (
                Kind::DeleteTopic(v1::DeleteTopicRequest { name }),
                vec![Risk::DeletesTopic, Risk::HasReaders],
            ),
            1 => {
                let trim = v1::TrimTopicRequest {
                    topic: name,
                    before: position,
                    ..Default::default()
                };
                (Kind::TrimTopic(trim), vec![Risk::DeletesMessages])
            }
            2 => {
                let seek = v1::SeekGroupRequest {
                    group: GROUP.into(),
                    topic: name,
                    to: position,
                    ..Default::default()
                };
                (
                    Kind::SeekGroup(seek),
                    vec![Risk::SkipsMessages, Risk::RepeatsMessages],
                )
            }
            3 => {
                let bindings = vec![binding(self.pick(&USERS), &name, true)];
                (
                    Kind::DeleteBindings(v1::DeleteBindingsRequest { bindings }),
                    vec![Risk::OpensData],
                )
            }
            4 => (
                Kind::DeleteUser(v1::DeleteUserRequest {
                    name: self.pick(&USERS).into(),
                }),
                Vec::new(),
            ),
            _ => {
                let (set, accept_deletion) = (self.topic_config(), self.one_in(3));
                let update = v1::UpdateTopicRequest {
                    name,
                    set,
                    accept_deletion,
                    ..Default::default()
                };
                (
                    Kind::UpdateTopic(update),
                    Vec::from_iter(accept_deletion.then_some(Risk::DeletesMessages)),
                )
            }
        }
    }

    async fn own_call(&self, kind: Kind, context: &CallContext) {
        let core = &self.core;
        match kind {
            Kind::DeleteTopic(request) if context.is_kafka => {
                if let Some(topic) = core.controller().topics.get(&request.name) {
                    _ = core.delete_topic_by_id(topic, context).await;
                }
            }
            Kind::DeleteTopic(request) => _ = core.call(request, context).await,
            Kind::TrimTopic(request) => _ = core.call(request, context).await,
            Kind::SeekGroup(request) => _ = core.call(request, context).await,
            Kind::DeleteBindings(request) => _ = core.call(request, context).await,
            Kind::DeleteUser(request) => _ = core.call(request, context).await,
            Kind::UpdateTopic(request) => _ = core.call(request, context).await,
            other => unreachable!("{other:?}"),
        }
    }

    /// By gRPC, which is also the way of `--yes`, or by Kafka's protocol.
    async fn change_directly(&mut self) -> Checked {
        let ((kind, mut named), mut context) = (self.some_change(), as_admin());
        if self.one_in(3) {
            context.is_kafka = true;
            // Kafka does both without asking.
            named.extend([Risk::DeletesMessages, Risk::LosesDeadLetters]);
        } else if self.one_in(3) {
            context = context.accepting([Risk::LosesDeadLetters]);
            named.push(Risk::LosesDeadLetters);
        }
        let (before, what) = (self.look().await, format!("{kind:?}"));
        self.own_call(kind, &context).await;
        before
            .explains(&self.look().await, &Announced::by_code(&named))
            .map_err(|why| format!("{what}: {why}"))
    }

    /// Each is judged before the other is committed.
    async fn change_twice_at_once(&mut self) -> Checked {
        let (name, context) = (self.pick(&TOPICS), as_admin());
        let [one, other] = [(); 2].map(|()| v1::UpdateTopicRequest {
            name: name.into(),
            set: self.topic_config(),
            ..Default::default()
        });
        let (before, what) = (self.look().await, format!("{one:?} beside {other:?}"));
        _ = tokio::join!(
            self.core.call(one, &context),
            self.core.call(other, &context)
        );
        before
            .explains(&self.look().await, &Announced::default())
            .map_err(|why| format!("{what}: {why}"))
    }

    /// As the console and a question on a terminal do.
    async fn change_after_review(&mut self) -> Checked {
        let (kind, named) = self.some_change();
        let (what, change) = (
            format!("a review of {kind:?}"),
            Some(v1::Change { kind: Some(kind) }),
        );
        let before = self.look().await;
        let review = self
            .core
            .call(v1::ReviewRequest { change }, &as_admin())
            .await;
        before.explains(&self.look().await, &Announced::default())?;
        let Ok(review) = review else { return Ok(()) };
        self.meanwhile().await;
        // A deletion's review lists its readers as a fact.
        let mut announced = Announced::by_code(&Vec::from_iter(
            named.into_iter().filter(|risk| *risk == Risk::HasReaders),
        ));
        announced.shown = review.findings;
        let before = self.look().await;
        self.attempt(v1::ConfirmRequest { plan: review.plan }).await;
        before
            .explains(&self.look().await, &announced)
            .map_err(|why| format!("{what}: {why}"))
    }

    async fn restore_under_another_name(&mut self) -> Checked {
        let (original, copy, is_accepted) = (
            self.pick(&TOPICS),
            self.pick(&["pay-old", "old"]),
            self.one_in(4),
        );
        let topic = v1::BackupTopic {
            name: copy.into(),
            replication: 1,
            partitions: vec![Default::default()],
            ..Default::default()
        };
        let begin = v1::BeginTopicRestoreRequest {
            source: "a backup".into(),
            topic: Some(topic),
            original_name: original.into(),
            ..Default::default()
        };
        let context = as_admin().accepting(is_accepted.then_some(Risk::OpensCopy));
        if self.core.call(begin, &context).await.is_err() {
            return Ok(());
        }
        for user in USERS {
            if self.may_read(user, copy).await
                && !self.may_read(user, original).await
                && !is_accepted
            {
                return Err(format!("{user} reads {original} as {copy}"));
            }
        }
        self.attempt(v1::DeleteTopicRequest { name: copy.into() })
            .await;
        Ok(())
    }

    async fn run(mut self) -> Checked {
        for _ in 0..STEPS {
            match self.rng.random_range(0..11) {
                0 | 1 => self.use_topics().await,
                10 => self.change_twice_at_once().await?,
                2 => self.change_access().await,
                3 | 4 => self.change_directly().await?,
                5 => self.change_after_review().await?,
                6 => self.restore_under_another_name().await?,
                _ => self.apply_a_file().await?,
            }
        }
        Ok(())
    }
}

/// The first seed that fails, with its fault.
fn first_fault(seeds: std::ops::Range<u64>) -> Option<(u64, String)> {
    seeds.into_iter().find_map(|seed| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        let checked = runtime.block_on(async { Box::pin(World::new(seed).await.run()).await });
        Some((seed, checked.err()?))
    })
}

/// Version 9 shows that the two do race.
#[tokio::test(start_paused = true)]
async fn two_harmless_changes_at_once_do_not_delete_together() {
    for (version, made) in [(9, 2), (LATEST, 1)] {
        let cluster = FakeCluster::start_at(version, 1, &Settings::default()).await;
        let (core, context) = (cluster.core(1), context());
        let set = |name: &str, value: &str| HashMap::from([(name.to_owned(), value.to_owned())]);
        let create = v1::CreateTopicRequest {
            name: "pay".into(),
            partitions: 1,
            replication: 1,
            settings: set("cleanup_policy", "none"),
        };
        core.call(create, &context).await.unwrap();
        for _ in 0..3 {
            let request = v1::SendRequest {
                topic: "pay".into(),
                ..send(batch(2))
            };
            core.call(request, &context).await.unwrap();
        }
        let alter = |set| {
            let name = "pay".into();
            core.call(
                v1::UpdateTopicRequest {
                    name,
                    set,
                    ..Default::default()
                },
                &context,
            )
        };
        let both = [
            set("cleanup_policy", "delete"),
            set("retention_bytes", "1B"),
        ];
        let results = futures_util::future::join_all(both.map(alter)).await;
        assert_eq!(results.iter().flatten().count(), made, "{results:?}");
    }
}

#[test]
fn no_change_does_more_than_was_accepted() {
    assert_eq!(first_fault(0..10), None);
}

#[test]
#[ignore = "long"]
fn long_no_change_does_more_than_was_accepted() {
    let halves = [10..1000, 1000..2000].map(|seeds| std::thread::spawn(|| first_fault(seeds)));
    assert_eq!(halves.map(|half| half.join().unwrap()), [None, None]);
}

#[test]
#[ignore = "long"]
fn long_the_model_notices_each_guard_that_is_taken_out() {
    for (guard, fault) in [
        (Guard::SparedKeepsDenials, "which is spared"),
        (Guard::DenialsComeFirst, "only between two steps"),
        (Guard::CopyIsJudged, " as "),
        (Guard::NewRiskIsStale, "was not announced"),
        (Guard::ReadersAreJudged, "has-readers"),
    ] {
        TAKEN_OUT.set(Some(guard));
        let found = first_fault(0..200);
        TAKEN_OUT.set(None);
        println!("{guard:?}: {found:?}");
        assert!(
            found.as_ref().is_some_and(|(_, why)| why.contains(fault)),
            "{guard:?}: {found:?}"
        );
    }
}
