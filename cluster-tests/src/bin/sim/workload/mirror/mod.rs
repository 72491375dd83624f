//! A cluster mirrors a source under faults, catches up, and takes over. Each stage checks its invariants.

mod broker;
pub mod changes;
pub(crate) mod forced;
mod log;
mod observe;
mod replicas;
mod script;
mod second;
pub mod standby;
mod switch;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use imprint_client::v1::{self, link_source::Kind};

use super::kafka::Client;
use super::{Actor, sleep};
use crate::check::Invariant::{Liveness, MirrorGroups, MirrorKeeps, MirrorTable};
use crate::history::{note, require};
use crate::world::{Host, Interface, KAFKA_PORT, Millis, now};
use broker::SharedSource;
use observe::Records;
use script::Mishap;

pub const BROKERS: [Host; 2] = [Host(8), Host(9)];
/// The source of `changes` has one more.
pub const THREE_BROKERS: [Host; 3] = [BROKERS[0], BROKERS[1], Host(10)];
const LINK: &str = "old";
/// It has transactions and a short retention, and may get a second partition.
const INPUT: &str = "k.input";
/// It keeps everything, although its source is trimmed.
const OUTPUT: &str = "k.output";
const TABLE: &str = "k.table";
const FRAGILE: &str = "k.fragile";
const TOPICS: [&str; 4] = [INPUT, OUTPUT, TABLE, FRAGILE];
const APP: &str = "app";
const TRIAL: &str = "trial";
/// Within this time after the faults, a mirror has caught up or is halted.
const PATIENCE: Millis = 30_000;

/// What the run tells the injector of faults.
#[derive(Default)]
pub struct Stage {
    pub has_faults: Cell<bool>,
}

struct Run {
    actor: Actor,
    stage: Rc<Stage>,
    source: SharedSource,
    is_writing: Cell<bool>,
    /// The source may trim, add partitions and have its mishap.
    may_change: Cell<bool>,
    mishap: Cell<Option<Mishap>>,
    /// By the application's committed offset, the end of its output at that commit.
    outputs: RefCell<BTreeMap<u64, u64>>,
    /// How far each mirror's partition was read.
    seen: RefCell<BTreeMap<(&'static str, usize), u64>>,
    has_unknown_seek: Cell<bool>,
}

fn start(actor: Actor, stage: Rc<Stage>) -> Run {
    let source = Rc::new(RefCell::new(script::source(&actor.rng)));
    for host in THREE_BROKERS {
        tokio::task::spawn_local(broker::serve(
            Rc::clone(&source),
            Interface {
                host,
                network: Arc::clone(&actor.network),
            },
        ));
    }
    let (may_change, mishap, outputs, seen, has_unknown_seek) = Default::default();
    Run {
        actor,
        stage,
        source,
        is_writing: true.into(),
        may_change,
        mishap,
        outputs,
        seen,
        has_unknown_seek,
    }
}

fn bootstrap() -> String {
    BROKERS.map(|host| format!("{host}:{KAFKA_PORT}")).join(",")
}

pub async fn run(actor: Actor, second: Option<Host>, stage: Rc<Stage>) {
    let run = start(actor, stage);
    let standby = async {
        if let Some(host) = second {
            Box::pin(second::run(&run, host)).await;
        }
    };
    let stages = async {
        let (promotable, ()) = tokio::join!(Box::pin(run.copy_under_faults()), standby);
        Box::pin(run.switch(promotable)).await;
    };
    tokio::select! {
        biased;
        () = stages => {}
        () = script::play(&run) => {}
    }
}

/// The last value of each key that is not deleted.
fn table_of<'a>(records: impl IntoIterator<Item = &'a log::Record>) -> BTreeMap<String, String> {
    let last = BTreeMap::from_iter(
        records
            .into_iter()
            .map(|record| (record.key.clone(), record.value.clone())),
    );
    last.into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .collect()
}

impl Run {
    /// Repeats an attempt until it succeeds. The time during faults does not count.
    async fn in_time<T>(&self, what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
        let mut deadline = now() + PATIENCE;
        loop {
            if let Some(result) = attempt().await {
                return result;
            }
            if self.stage.has_faults.get() {
                deadline = now() + PATIENCE;
            }
            require!(
                Liveness,
                now() < deadline,
                "not in time: {what}: {:?}",
                self.mirrors().await
            );
            sleep(100).await;
        }
    }

    async fn create_link(&self, name: &str, kind: Kind, topics: &str) {
        let source = Some(v1::LinkSource {
            kind: Some(kind),
            allow_open: false,
        });
        let request = v1::CreateLinkRequest {
            name: name.into(),
            source,
            topics: vec![topics.into()],
            ..Default::default()
        };
        self.in_time("the link is created", async || {
            self.actor
                .client
                .mirrors()
                .create_link(request.clone())
                .await
                .ok()
        })
        .await;
        note!("link {name} is created");
    }

    async fn mirrors(&self) -> Option<BTreeMap<String, v1::Mirror>> {
        let links = self
            .actor
            .client
            .mirrors()
            .list_links(v1::ListLinksRequest::default())
            .await
            .ok()?
            .links;
        Some(
            links
                .into_iter()
                .flat_map(|link| link.mirrors)
                .map(|mirror| (mirror.topic.clone(), mirror))
                .collect(),
        )
    }

    fn source_ends(&self, topic: &str) -> Vec<u64> {
        self.source.borrow().topics[topic]
            .logs
            .iter()
            .map(|log| log.end)
            .collect()
    }

    async fn ends(&self, topic: &str) -> Option<Vec<u64>> {
        Some(
            self.bounds(topic)
                .await?
                .iter()
                .map(|(_, end)| *end)
                .collect(),
        )
    }

    /// The start of a partition, and its records below `end`.
    async fn read_all(&self, partition: (&str, usize), end: u64) -> (u64, Records) {
        let mut client = Client::new(&self.actor);
        self.in_time("a partition is read", async || {
            let start = self.bounds(partition.0).await?[partition.1].0;
            let (mut all, mut next) = (Records::new(), start);
            while next < end {
                let (records, after) = self
                    .fetch(&mut client, partition, next)
                    .await
                    .filter(|(_, after)| *after > next)?;
                all.extend(records.into_iter().filter(|(offset, _)| *offset < end));
                next = after;
            }
            Some((start, all))
        })
        .await
    }

    async fn copy_under_faults(&self) -> Vec<&'static str> {
        let rng = &self.actor.rng;
        sleep(rng.within(0..3000)).await;
        self.copy(async {
            sleep(rng.pick(&[0, 2000])).await;
            self.stage.has_faults.set(true);
            sleep(rng.within(5000..12_000)).await;
        })
        .await
    }

    /// Returns the topics that equal their source, once `troubles` and the writes have ended.
    async fn copy(&self, troubles: impl Future<Output = ()>) -> Vec<&'static str> {
        let first_output = self.source.borrow().topics[OUTPUT].logs[0].start;
        self.create_link(LINK, Kind::Kafka(bootstrap()), "k.*")
            .await;
        let stages = async {
            troubles.await;
            note!("healed");
            self.stage.has_faults.set(false);
            self.is_writing.set(false);
            sleep(100).await;
            self.catch_up().await
        };
        let mut equal = tokio::select! {
            biased;
            equal = stages => equal,
            _ = async { tokio::join!(self.read(), self.watch_groups(), self.try_to_write()) } => unreachable!("they are endless"),
        };
        self.may_change.set(false);
        for topic in TOPICS {
            for (index, end) in self
                .in_time("the ends are read", async || self.ends(topic).await)
                .await
                .into_iter()
                .enumerate()
            {
                let (start, records) = self.read_all((topic, index), end).await;
                require!(
                    MirrorKeeps,
                    topic != OUTPUT || start == first_output,
                    "{topic} has followed its source's start to {start}"
                );
                let has_lost = self.check_copied((topic, index), &records, false);
                require!(
                    super::Invariant::MirrorHistory,
                    !(has_lost && equal.contains(&topic)),
                    "{topic} has lost records, and is not halted"
                );
                let differs = self.compare((topic, index), start..end, &records);
                if differs && equal.contains(&topic) {
                    let is_suspect = self
                        .in_time("the status is read", async || self.mirrors().await)
                        .await[topic]
                        .suspect;
                    require!(
                        MirrorTable,
                        is_suspect,
                        "the table differs from the source's, and is not suspect"
                    );
                    let verified = self.verify(topic).await;
                    require!(
                        MirrorTable,
                        !verified.differences.is_empty(),
                        "a table that differs has passed its verification"
                    );
                    equal.retain(|other| *other != topic);
                }
            }
        }
        let request = v1::MoveGroupRequest {
            link: LINK.into(),
            group: APP.into(),
            ..Default::default()
        };
        self.in_time("the group moves", async || {
            self.actor
                .client
                .mirrors()
                .move_group(request.clone())
                .await
                .ok()
                .filter(|moved| moved.done)
        })
        .await;
        let (ours, theirs) = (
            self.in_time("its offset is read", async || self.committed(APP).await)
                .await,
            self.source.borrow().offsets[&(APP, INPUT, 0)],
        );
        require!(
            MirrorGroups,
            ours == theirs,
            "the group has moved to {ours}, from {theirs}"
        );
        equal
    }

    /// Only the table may lack a committed record. Returns whether its values differ.
    fn compare(
        &self,
        (topic, index): (&str, usize),
        offsets: std::ops::Range<u64>,
        records: &Records,
    ) -> bool {
        let source = self.source.borrow();
        let log = &source.topics[topic].logs[index];
        if topic == TABLE {
            return table_of(records.values())
                != table_of(log.committed.range(..offsets.end).map(|(_, record)| record));
        }
        let missing = log
            .committed
            .range(offsets)
            .find(|(offset, _)| !records.contains_key(offset));
        require!(
            MirrorKeeps,
            missing.is_none(),
            "{topic}/{index} lacks {missing:?}"
        );
        false
    }

    /// Returns the topics that are not halted. Only a mishap may halt one, and a skip ends that after a trim.
    async fn catch_up(&self) -> Vec<&'static str> {
        self.in_time("the mirrors catch up", async || {
            let (mirrors, mut following) = (self.mirrors().await?, Vec::new());
            for topic in TOPICS {
                let (mirror, mishap) = (
                    mirrors.get(topic)?,
                    self.mishap.get().filter(|_| topic == FRAGILE),
                );
                match mirror.state() {
                    v1::MirrorState::Halted if mishap == Some(Mishap::Trim) => {
                        let mirrors = Some(v1::MirrorSelection {
                            link: LINK.into(),
                            topics: vec![topic.into()],
                            ..Default::default()
                        });
                        _ = self
                            .actor
                            .client
                            .mirrors()
                            .resume(v1::ResumeMirrorsRequest {
                                mirrors,
                                skip: true,
                            })
                            .await;
                        return None;
                    }
                    v1::MirrorState::Halted => require!(
                        Liveness,
                        mishap.is_some(),
                        "{topic} is halted: {}",
                        mirror.problem
                    ),
                    v1::MirrorState::Mirroring
                        if mishap == Some(Mishap::NewTopic) && !self.source.borrow().is_old =>
                    {
                        return None;
                    }
                    v1::MirrorState::Mirroring
                        if mirror.lag_ms == 0
                            && self.ends(topic).await? == self.source_ends(topic) =>
                    {
                        following.push(topic)
                    }
                    _ => return None,
                }
            }
            Some(following)
        })
        .await
    }

    async fn verify(&self, topic: &str) -> v1::MirrorVerification {
        let request = v1::VerifyMirrorsRequest {
            mirrors: Some(v1::MirrorSelection {
                link: LINK.into(),
                topics: vec![topic.into()],
                ..Default::default()
            }),
            last_bytes: 0,
        };
        self.in_time("a verification ends", async || {
            self.actor
                .client
                .mirrors()
                .verify(request.clone())
                .await
                .ok()
                .filter(|verified| verified.done)
        })
        .await
    }
}
