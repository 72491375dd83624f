//! The promise of a move, checked by the simulator and against real Kafka.
//!
//! A seeded script changes a source until the moment of the promotion. The operator does only what a refusal asks for. Then both
//! sides run retention and compaction, and every group must get here all that it would get at the source, unless the switch has
//! named what it lacks. [`troubles`], [`small_disk`] and [`standby`] add what else can be wrong at that time.

mod script;
pub mod small_disk;
pub mod standby;
pub mod troubles;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use imprint_client::Client;
use imprint_client::v1::{self, link_source::Kind};
use tokio::time::{Instant, sleep};

use script::Script;
use users::{Link, PATIENCE, PAUSE, Told, retry};

/// Both sides check their retention within this time.
const CLEANING: Duration = Duration::from_secs(3);
/// Where the moved group stands in the first partition of the topic `a`.
const MOVED_AT: u64 = 7;

/// The error says how the promise was broken.
pub type Checked<T = ()> = Result<T, String>;
/// By topic, partition and offset: the key, a tab, and the rest of the record.
pub type Records = BTreeMap<(String, u32, u64), String>;
/// By group, topic and partition.
pub type Positions = BTreeMap<(String, String, u32), u64>;

#[derive(Clone, Copy)]
pub enum Side {
    Source,
    Here,
}

/// A Kafka source, and the cluster that takes over from it.
#[expect(async_fn_in_trait, reason = "no future has to be Send")]
pub trait Sites {
    /// The source's least `segment.bytes`.
    const SEGMENT_BYTES: u64;
    fn bootstrap(&self) -> String;
    /// Runs steps of `MirrorSteps.java` at the source, separated by `; `.
    async fn steps(&self, steps: &str);
    /// The source's offsets of the groups with this prefix.
    async fn positions(&self, prefix: &str) -> Positions;
    /// What a `read_committed` consumer gets.
    async fn records(&self, side: Side, topics: &[&str]) -> Records;
    fn begin_faults(&self) {}
    fn end_faults(&self) {}
}

struct Move<'a, S> {
    sites: &'a S,
    /// Its name is the prefix of the topics and groups.
    link: Link<'a>,
    script: Script,
    /// The group `moved` was moved, and its topic was not copied anew since.
    has_moved: bool,
    /// The groups that need not stand where they do at the source.
    unfollowed: BTreeSet<String>,
}

/// # Errors
/// How the promise was broken.
pub async fn run<S: Sites>(seed: u64, sites: &S, client: &Client) -> Checked {
    let mut run = Move::new(seed, 1, sites, client);
    run.change_source().await?;
    run.finish().await
}

/// As [`run`], for a source with one topic. It is created with the first config, and gets the second and more records
/// once it has had a mirror for `pause`.
///
/// # Errors
/// How the promise was broken.
pub async fn run_with_configs<S: Sites>(
    seed: u64,
    sites: &S,
    client: &Client,
    [first, second]: [&'static str; 2],
    pause: Duration,
) -> Checked {
    let mut run = Move::new(seed, 1, sites, client);
    let topic = run.link.named("a");
    let create = run.script.create(&topic, Some(first));
    run.sites.steps(&create).await;
    run.create_link().await?;
    retry(async || client.admin().get_topic(&topic).await).await?;
    sleep(pause).await;
    run.sites.steps(&run.script.change(&topic, second)).await;
    run.finish().await
}

impl<'a, S: Sites> Move<'a, S> {
    fn new(seed: u64, replicas: u64, sites: &'a S, client: &'a Client) -> Self {
        let name = format!("s{seed}-");
        Self {
            sites,
            script: Script::new(seed, &name, S::SEGMENT_BYTES, replicas),
            link: Link { client, name },
            has_moved: false,
            unfollowed: BTreeSet::new(),
        }
    }

    async fn finish(&mut self) -> Checked {
        self.promote().await?;
        self.check().await
    }

    async fn check(&self) -> Checked {
        self.check_positions().await?;
        self.check_records().await?;
        let topics = Vec::from_iter(self.script.topics.keys().map(String::as_str));
        let late_write = async {
            let step = format!("batches {} 0 3", self.link.named("a"));
            self.sites.steps(&step).await;
            Ok(())
        };
        users::check_writes(self.link.client, &topics, late_write).await
    }

    fn selection(&self) -> Option<v1::MirrorSelection> {
        self.link.select(&self.link.named("*"))
    }

    async fn play(&mut self, steps: u32, pauses_ms: &[u64]) {
        for _ in 0..steps {
            self.sites.steps(&self.script.step()).await;
            sleep(Duration::from_millis(self.script.pick(pauses_ms))).await;
        }
    }

    async fn create_link(&self) -> Checked {
        let source = Kind::Kafka(self.sites.bootstrap());
        self.link.create(source, None).await
    }

    async fn change_source(&mut self) -> Checked {
        let (first, moved) = (self.link.named("a"), self.link.named("moved"));
        let create = self.script.create(&first, None);
        self.sites
            .steps(&format!("{create}; commit {moved} {first} {MOVED_AT} 0"))
            .await;
        self.play(8, &[0]).await;
        self.create_link().await?;
        self.sites.begin_faults();
        self.play(10, &[0, 100, 1000]).await;
        self.sites.end_faults();
        if self.script.pick(&[false, true]) {
            self.accept().await;
        }
        self.has_moved = self.link.move_group(&moved).await.is_ok();
        let later = [
            format!("dissolve {moved}"),
            format!("commit {moved} {first} 20 0"),
        ];
        self.sites.steps(&later[self.script.pick(&[0, 1])]).await;
        self.play(4, &[100, 1000]).await;
        self.play(5, &[0]).await;
        Ok(())
    }

    async fn accept(&self) {
        let request = v1::AcceptMirrorSettingsRequest {
            mirrors: self.selection(),
        };
        _ = self.link.client.mirrors().accept_settings(request).await;
    }

    async fn end_transactions(&mut self) {
        while let Some(step) = self.script.end_transaction() {
            self.sites.steps(&step).await;
        }
    }

    async fn delete_mirror(&self, topic: &str) -> Checked {
        retry(
            async || match self.link.client.admin().delete_topic(topic).await {
                Err(error) if error.reason() == Some("TOPIC_NOT_FOUND") => Ok(()),
                deleted => deleted,
            },
        )
        .await
    }

    async fn copy_anew(&mut self, topic: &str) -> Checked {
        self.has_moved &= *topic != self.link.named("a");
        self.delete_mirror(topic).await?;
        let add = v1::UpdateLinkRequest {
            name: self.link.name.clone(),
            add_topics: vec![topic.to_owned()],
            ..Default::default()
        };
        retry(async || {
            self.link
                .client
                .mirrors()
                .update_link(add.clone())
                .await
                .map(drop)
        })
        .await
    }

    /// Returns what the promotion has warned of.
    async fn promote(&mut self) -> Checked<Told> {
        let mut request = v1::PromoteMirrorsRequest {
            mirrors: self.selection(),
            keep_groups: self.unfollowed.iter().cloned().collect(),
            ..Default::default()
        };
        let deadline = Instant::now() + PATIENCE;
        loop {
            let said = match self.link.client.mirrors().promote(request.clone()).await {
                Ok(reply) if !reply.topics.is_empty() => return Ok(Told::of(reply.verdict)),
                Ok(reply) => {
                    let differences = reply
                        .verification
                        .filter(|_| reply.done)
                        .unwrap_or_default()
                        .differences;
                    for topic in BTreeSet::from_iter(differences.iter().map(|one| &one.topic)) {
                        if self
                            .script
                            .topics
                            .get(topic)
                            .is_some_and(|known| !known.was_compacted)
                        {
                            return Err(format!("an exact copy has {differences:?}"));
                        }
                        self.copy_anew(topic).await?;
                    }
                    reply.waiting_for
                }
                Err(error) => error.to_string(),
            };
            request.accept_aborted |= said.contains("--accept-aborted");
            // Its commit at the source after its move is the script's own doing.
            let moved = self.link.named("moved");
            if said.contains(&format!("group {moved:?} is no longer followed")) {
                request.keep_groups.push(moved);
            }
            if said.contains("mirror accept") {
                self.accept().await;
            } else if said.contains("is halted") {
                self.copy_anew(said.split('"').nth(1).expect("it names the topic"))
                    .await?;
            } else if said.contains("open at the source")
                && let Some(step) = self.script.end_transaction()
            {
                self.sites.steps(&step).await;
            }
            if Instant::now() >= deadline {
                return Err(format!("the promotion does not end: {said}"));
            }
            sleep(PAUSE).await;
        }
    }

    /// The source's positions hold here, except that it no longer touches the moved group.
    async fn check_positions(&self) -> Checked {
        let mut here = users::positions(self.link.client).await?;
        let mut there = self.sites.positions(&self.link.name).await;
        let moved = (self.link.named("moved"), self.link.named("a"), 0);
        there.insert(moved.clone(), MOVED_AT);
        for positions in [&mut there, &mut here] {
            positions.retain(|at, _| {
                self.script.topics.contains_key(&at.1)
                    && !self.unfollowed.contains(&at.0)
                    && (self.has_moved || *at != moved)
            });
        }
        // A promoted queue follows the log start at once, and Kafka's at its next fetch. `check_records` finds a wrong start.
        for (at @ (group, topic, index), offset) in &mut there {
            let is_ahead = |ours: &&u64| group.ends_with("queue") && **ours > *offset;
            if let Some(&ours) = here.get(at).filter(is_ahead) {
                let logs =
                    retry(async || self.link.client.offsets(topic, &[*index], None).await).await?;
                if ours <= logs[0].start_offset {
                    *offset = ours;
                }
            }
        }
        match there == here {
            true => Ok(()),
            false => Err(format!("the groups are at {here:?}, not at {there:?}")),
        }
    }

    /// A group without a position reads from the start, so every record counts. A compacted topic promises the last of each key.
    async fn check_records(&self) -> Checked {
        let (admin, topics) = (
            self.link.client.admin(),
            Vec::from_iter(self.script.topics.keys().map(String::as_str)),
        );
        let known = retry(async || admin.list_topics().await).await?;
        for topic in &topics {
            let known = known.iter().find(|one| one.name == *topic);
            let settings = &known.ok_or(format!("{topic} is missing"))?.settings;
            if settings
                .get("cleanup_policy")
                .is_some_and(|policy| policy.contains("compact"))
            {
                retry(async || admin.compact_topic(topic, &[]).await).await?;
            }
        }
        sleep(CLEANING).await;
        let here = self.sites.records(Side::Here, &topics).await;
        let (there, mut keys) = (
            self.sites.records(Side::Source, &topics).await,
            BTreeSet::new(),
        );
        let lost = there.iter().rev().filter(|(at, record)| {
            let is_last = keys.insert((&at.0, at.1, record.split('\t').next()));
            (is_last || self.script.topics[&at.0].policy == "delete")
                && here.get(at) != Some(record)
        });
        match &Vec::from_iter(lost)[..] {
            [] => Ok(()),
            lost => Err(format!(
                "{} records are lost, up to {:?}",
                lost.len(),
                lost[0]
            )),
        }
    }
}

/// For the `ignore` of a failover whose operator accepts every loss that it names.
pub fn all_failover_findings() -> Vec<String> {
    let codes = imprint_node_base::finding::Code::ignorable(v1::SwitchStep::Failover);
    codes.into_iter().map(str::to_owned).collect()
}
