//! Moves from three brokers, during which something else is wrong. Each trouble has topics of its own beside the script's.
//!
//! The moves run side by side and share one outage. Broker 3 is away for a while, and broker 1 just when that returns.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use imprint_client::Client;
use imprint_client::v1::MirrorState;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::{Instant, sleep};

use super::users::{PAUSE, Reader, Told, bounds, equal, require, retry, until};
use super::{Checked, Move, Sites};

/// The least time for which a step that must not succeed is tried.
const TRIED_FOR: Duration = Duration::from_secs(4);

/// The brokers 1 to 3 of a source.
#[expect(async_fn_in_trait, reason = "no future has to be Send")]
pub trait Brokers {
    /// Stops the others, then starts those of `running` that are down, and waits for the elections.
    async fn keep(&mut self, running: &[u64]);
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Trouble {
    /// Too few replicas are in sync, so the source does not show what it has acknowledged.
    HiddenRecords,
    /// A partition has its only replica on the broker that is away.
    NoLeader,
    OpenTransaction,
    /// A group or a queue is tried out here, while it goes on at the source.
    Drill,
    /// The replica that was away becomes the leader, and lacks records that were copied.
    UncleanElection,
    /// The source lowers a retention just before the promotion.
    LowerRetention,
}

use Trouble::*;

const TROUBLES: [Trouble; 6] = [
    HiddenRecords,
    NoLeader,
    OpenTransaction,
    Drill,
    UncleanElection,
    LowerRetention,
];

struct Troubled<'a, S> {
    run: Move<'a, S>,
    seed: u64,
    troubles: Vec<Trouble>,
    rng: StdRng,
    drilled: &'static str,
    /// Each is some words that one finding of the promotion must have.
    to_be_named: Vec<Vec<String>>,
}

/// The seeds take turns at `sites`. Returns how each broken promise was broken.
pub async fn run<S: Sites>(
    seeds: Range<u64>,
    sites: &[S],
    brokers: &mut impl Brokers,
    client: &Client,
) -> Vec<String> {
    let new = |(seed, sites)| Troubled::new(seed, sites, client);
    let mut moves = Moves {
        running: seeds.zip(sites.iter().cycle()).map(new).collect(),
        broken: Vec::new(),
    };
    moves.each(async |one| one.begin().await).await;
    brokers.keep(&[1, 2]).await;
    moves.each(async |one| one.meet_outage().await).await;
    brokers.keep(&[2, 3]).await;
    brokers.keep(&[1, 2, 3]).await;
    moves.each(async |one| one.finish().await).await;
    moves.broken
}

struct Moves<'a, S> {
    running: Vec<Troubled<'a, S>>,
    broken: Vec<String>,
}

impl<'a, S> Moves<'a, S> {
    async fn each(&mut self, stage: impl AsyncFn(&mut Troubled<'a, S>) -> Checked) {
        let results = join_all(self.running.iter_mut().map(|one| Box::pin(stage(one)))).await;
        for (one, result) in std::mem::take(&mut self.running).into_iter().zip(results) {
            match result {
                Ok(()) => self.running.push(one),
                Err(how) => self
                    .broken
                    .push(format!("seed {} with {:?}: {how}", one.seed, one.troubles)),
            }
        }
    }
}

impl<'a, S: Sites> Troubled<'a, S> {
    /// Any six seeds in a row have every trouble, and most have more than one.
    fn new(seed: u64, sites: &'a S, client: &'a Client) -> Self {
        let (mut rng, first) = (
            StdRng::seed_from_u64(!seed),
            TROUBLES[seed as usize % TROUBLES.len()],
        );
        let troubles = TROUBLES
            .into_iter()
            .filter(|one| rng.random_ratio(1, 4) || *one == first);
        Self {
            run: Move::new(seed, 3, sites, client),
            seed,
            troubles: troubles.collect(),
            drilled: if rng.random() {
                "drilled"
            } else {
                "drilled-queue"
            },
            rng,
            to_be_named: Vec::new(),
        }
    }

    fn has(&self, trouble: Trouble) -> bool {
        self.troubles.contains(&trouble)
    }

    /// The topics whose trouble holds the link's group offsets back.
    fn holding(&self) -> Vec<String> {
        let all = [(NoLeader, "orphan"), (OpenTransaction, "pending")].into_iter();
        all.filter(|(trouble, _)| self.has(*trouble))
            .map(|(_, topic)| self.named(topic))
            .collect()
    }

    fn named(&self, name: &str) -> String {
        self.run.link.named(name)
    }

    fn reader(&self, group: &str, topic: &str) -> Reader<'a> {
        Reader {
            client: self.run.link.client,
            group: self.named(group),
            topic: self.named(topic),
        }
    }

    /// Runs steps at the source, in which `@` stands for the prefix of all names.
    async fn steps(&self, steps: &str) {
        self.run
            .sites
            .steps(&steps.replace('@', &self.run.link.name))
            .await;
    }

    /// Creates a topic with 25 records, on these brokers and with the configs that follow them.
    async fn place(&mut self, topic: &str, brokers_and_configs: &str) {
        self.run.script.adopt(self.named(topic));
        self.steps(&format!(
            "place @{topic} {brokers_and_configs}; batches @{topic} 0 25"
        ))
        .await;
    }

    /// Waits for a mirror's first partition to have these bounds.
    async fn wait_bounds(&self, topic: &str, due: (u64, u64)) -> Checked {
        let (client, topic) = (self.run.link.client, self.named(topic));
        let has_them = async || equal(&topic, bounds(client, &topic, 0).await?, due);
        until("a mirror follows its source", has_them).await
    }

    async fn keep_short_for(&self, retention: &str) -> Checked {
        let (admin, topic) = (self.run.link.client.admin(), self.named("short"));
        let setting = || [("retention_ms".to_owned(), retention.to_owned())].into();
        retry(async || {
            admin
                .update_topic_accepting_deletion(&topic, setting(), Vec::new())
                .await
                .map(drop)
        })
        .await
    }

    async fn begin(&mut self) -> Checked {
        self.place("spare", "3,1,2").await;
        self.place("short", "3,2,1").await;
        self.steps("commit @worker @short 10 0").await;
        for trouble in self.troubles.clone() {
            match trouble {
                HiddenRecords => self.place("tail", "2,3 min.insync.replicas=2").await,
                NoLeader => self.place("orphan", "3").await,
                OpenTransaction => self.place("pending", "1,2,3").await,
                Drill => {
                    self.place("tried", "3,1,2").await;
                    self.steps(&format!(
                        "batches @tried 0 75; commit @{} @tried 10 0",
                        self.drilled
                    ))
                    .await;
                }
                UncleanElection => {
                    self.place(
                        "fragile",
                        "1,3 min.insync.replicas=1 unclean.leader.election.enable=true",
                    )
                    .await;
                    self.steps("commit @early @fragile 10 0").await;
                }
                LowerRetention => self.place("aging", "2,3,1 retention.ms=-1").await,
            }
        }
        self.run.change_source().await?;
        self.reader("worker", "short").wait_at(10).await?;
        self.keep_short_for("1s").await?;
        if self.has(Drill) {
            self.drill().await?;
        }
        if self.has(UncleanElection) {
            let early = self.reader("early", "fragile");
            let is_moved = async || self.run.link.move_group(&early.group).await;
            until("a group moves", is_moved).await?;
            self.wait_bounds("fragile", (0, 25)).await?;
            early.read_to(20).await?;
        }
        Ok(())
    }

    /// The group ends up behind the source's, or ahead of it.
    async fn drill(&mut self) -> Checked {
        let drilled = self.reader(self.drilled, "tried");
        drilled.wait_at(10).await?;
        self.wait_bounds("tried", (0, 100)).await?;
        drilled
            .drill(if self.rng.random() { 11 } else { 70 })
            .await?;
        self.steps(&format!("commit @{} @tried 40 0", self.drilled))
            .await;
        Ok(())
    }

    async fn meet_outage(&mut self) -> Checked {
        self.run.sites.begin_faults();
        for (trouble, steps) in [
            (HiddenRecords, "hurry @tail 50"),
            (
                OpenTransaction,
                "begin @pending 900000; batches @pending 0 5",
            ),
            (UncleanElection, "batches @fragile 0 50"),
        ] {
            if self.has(trouble) {
                self.steps(steps).await;
            }
        }
        self.steps("batches @spare 0 5; batches @short 0 5").await;
        self.run.play(3, &[100, 1000]).await;
        self.run.sites.end_faults();
        if !self.holding().is_empty() {
            self.check_others_go_on().await?;
        }
        let began = Instant::now();
        self.run.link.promote(&self.named("spare")).await?;
        if self.has(HiddenRecords) {
            self.check_tail_waits(TRIED_FOR.max(2 * began.elapsed()))
                .await?;
        }
        if self.has(UncleanElection) {
            self.wait_bounds("fragile", (0, 75)).await?;
        }
        if self.has(OpenTransaction) {
            let outcome = if self.rng.random() { "commit" } else { "abort" };
            self.steps(&format!("end @pending {outcome}")).await;
        }
        self.run.sites.begin_faults();
        Ok(())
    }

    /// The worker may have written its output to the topic in trouble, so its position waits. Nothing else does.
    async fn check_others_go_on(&mut self) -> Checked {
        self.steps("commit @worker @short 25 0; trim @short 20")
            .await;
        self.place("late", "1,2").await;
        self.steps("commit @newcomer @late 4 0").await;
        self.wait_bounds("short", (10, 30)).await?;
        self.run
            .link
            .wait_state(&self.named("late"), MirrorState::Mirroring)
            .await?;
        for topic in self.holding() {
            let is_named = async || self.run.link.fail_over(true).await?.names(&[&topic]);
            until("the failover warns", is_named).await?;
        }
        let position = self.reader("worker", "short").position().await?;
        equal("the group whose output may be missing", position, Some(10))
    }

    async fn check_tail_waits(&self, tried_for: Duration) -> Checked {
        let (topic, deadline) = (self.named("tail"), Instant::now() + tried_for);
        while Instant::now() < deadline {
            let result = self.run.link.try_promote(&topic).await;
            require(!matches!(result, Ok(Some(_))), || {
                format!("{topic} is promoted without the 50 records that its source does not show")
            })?;
            sleep(PAUSE).await;
        }
        self.run.link.wait_named(&topic).await
    }

    async fn finish(&mut self) -> Checked {
        self.run.sites.end_faults();
        self.keep_short_for("7d").await?;
        if self.has(UncleanElection) {
            self.recover_from_election().await?;
        }
        if self.has(Drill) {
            self.end_drill().await?;
        }
        if self.has(LowerRetention) {
            self.steps("set @aging retention.ms=86400000").await;
        }
        let told = self.run.promote().await?;
        self.run.check().await?;
        if self.has(LowerRetention) {
            self.check_retention(&told).await?;
        }
        let is_named =
            |words: &Vec<String>| told.names(&Vec::from_iter(words.iter().map(String::as_str)));
        self.to_be_named.iter().try_for_each(is_named)
    }

    /// No group moves onto the records that the source has replaced. The operator deletes the mirror, and may forget to add it again.
    async fn recover_from_election(&mut self) -> Checked {
        let (topic, link) = (self.named("fragile"), &self.run.link);
        self.steps("batches @fragile 0 3; batches @fragile 0 57; commit @diverged @fragile 60 0")
            .await;
        link.wait_state(&topic, MirrorState::Halted).await?;
        for _ in 0..3 {
            let moved = link.move_group(&self.named("diverged")).await;
            require(moved.is_err(), || {
                format!("a group is moved onto the diverged records of {topic}")
            })?;
        }
        // It has read on here, which the deletion undoes.
        link.wait_named(&self.named("early")).await?;
        if self.rng.random() {
            return self.run.copy_anew(&topic).await;
        }
        self.run.delete_mirror(&topic).await?;
        self.run.script.topics.remove(&topic);
        self.to_be_named.push(vec![topic]);
        Ok(())
    }

    /// The operator has the group followed again, or switches without that.
    async fn end_drill(&mut self) -> Checked {
        let group = self.named(self.drilled);
        self.run.link.wait_named(&group).await?;
        if self.rng.random() {
            self.run.unfollowed.insert(group.clone());
            self.to_be_named.push(vec![group]);
            return Ok(());
        }
        self.run.end_transactions().await;
        self.run.link.follow_again(&group).await?;
        self.steps(&format!("commit {group} @tried 45 0")).await;
        Ok(())
    }

    /// The operator may have accepted the change along with another.
    async fn check_retention(&self, told: &Told) -> Checked {
        let (admin, topic) = (self.run.link.client.admin(), self.named("aging"));
        let settings = retry(async || admin.get_topic(&topic).await)
            .await?
            .settings;
        match settings
            .get("retention_ms")
            .is_some_and(|ms| ms == "86400000")
        {
            true => Ok(()),
            false => told.names(&[&topic, "retention_ms=86400000"]),
        }
    }
}
