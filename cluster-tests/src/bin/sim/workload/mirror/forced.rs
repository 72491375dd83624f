//! The named scenarios of a mirror. Each scripts what happens while the link copies, and the usual checks follow.

use std::rc::Rc;

use super::log::{Log, Record};
use super::script::{self, Mishap, TOMBSTONE_MS};
use super::switch::BACKLOGS;
use super::{BROKERS, FRAGILE, INPUT, OUTPUT, Run, TABLE, TOPICS, start};
use crate::history::note;
use crate::workload::{Actor, sleep};
use crate::world::{Host, now};

impl Run {
    fn at_source(&self, topic: &str, change: impl FnOnce(&mut Log)) {
        let mut source = self.source.borrow_mut();
        change(&mut source.topics.get_mut(topic).expect("it stays").logs[0]);
    }

    /// Appends a batch with one record or tombstone.
    fn put(&self, topic: &str, key: &str, has_value: bool) {
        self.at_source(topic, |log| {
            let record = Record {
                key: key.into(),
                value: has_value.then(|| format!("v{}-{}", log.epoch, log.end)),
                time_ms: now().cast_signed(),
            };
            log.append(vec![record], None, false, &self.actor.rng);
        });
    }

    fn throttle_from(&self, topic: &str, offset: Option<u64>) {
        note!("the source throttles {topic} from {offset:?}");
        self.at_source(topic, |log| log.throttled_from = offset);
    }

    /// Cuts or restores the links between two sides. Either way, what the first side has in flight is lost.
    fn set_cut(&self, near: &[Host], far: &[Host], is_cut: bool) {
        note!("{near:?} are cut off from {far:?}: {is_cut}");
        let mut network = self.actor.network.lock();
        for &a in near {
            network.reset_connections(a);
            for &b in far.iter().filter(|b| **b != a) {
                network.link(a, b).cuts = is_cut.into();
                network.link(b, a).cuts = is_cut.into();
            }
        }
    }

    /// Runs `stages` while the source's own clients write.
    async fn while_written(&self, stages: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = Box::pin(stages) => {}
            () = script::play(self) => {}
        }
    }
}

/// The source writes a tombstone and removes it during an outage. The mirror's last record stays, so only a gap shows it.
pub(crate) async fn missed_tombstone(actor: Actor) {
    let run = start(actor, Rc::default());
    let outage = async {
        run.put(TABLE, "deleted", true);
        run.put(TABLE, "kept", true);
        run.catch_up().await;
        run.set_cut(&BROKERS, &run.actor.nodes, true);
        run.put(TABLE, "deleted", false);
        run.put(TABLE, "later", true);
        sleep(TOMBSTONE_MS + 100).await;
        run.at_source(TABLE, |log| log.clean(TOMBSTONE_MS, &run.actor.rng));
        run.set_cut(&BROKERS, &run.actor.nodes, false);
    };
    Box::pin(run.copy(outage)).await;
}

/// A leader is cut off while its successor copies records that the source then trims. It reaches the source before its peers.
pub(crate) async fn deposed_copier(actor: Actor) {
    let run = start(actor, Rc::default());
    let (admin, nodes) = (run.actor.client.admin(), &run.actor.nodes);
    let depose = async {
        run.put(OUTPUT, "first", true);
        run.catch_up().await;
        let transfer = async || admin.transfer_leader(OUTPUT, 0, None, false).await.ok();
        let leader = [Host(
            run.in_time("a leader is chosen", transfer).await.to_node,
        )];
        run.put(OUTPUT, "second", true);
        run.catch_up().await;
        run.set_cut(&leader, &[&nodes[..], &BROKERS].concat(), true);
        run.put(OUTPUT, "third", true);
        let has_all = async || (run.ends(OUTPUT).await? == run.source_ends(OUTPUT)).then_some(());
        run.in_time("the successor copies", has_all).await;
        run.at_source(OUTPUT, |log| log.trim(log.end));
        run.set_cut(&leader, &BROKERS, false);
        sleep(3000).await;
        run.set_cut(&leader, nodes, false);
        sleep(2000).await;
    };
    Box::pin(run.copy(depose)).await;
}

/// A new leader of the source lacks a record that was copied, and writes beyond the mirror's end.
pub(crate) async fn truncated_source(actor: Actor) {
    let run = start(actor, Rc::default());
    let truncate = async {
        run.put(FRAGILE, "kept", true);
        run.put(FRAGILE, "lost", true);
        run.catch_up().await;
        run.mishap.set(Some(Mishap::Truncation));
        run.at_source(FRAGILE, |log| {
            log.truncate(log.end - 1);
            log.elect(&run.actor.rng);
        });
        run.put(FRAGILE, "other", true);
        run.put(FRAGILE, "later", true);
    };
    Box::pin(run.copy(truncate)).await;
}

/// Every partition of the source gets another leader, so also one that a node copies without surveying the source.
pub(crate) async fn source_elections(actor: Actor) {
    let run = start(actor, Rc::default());
    let elect = async {
        run.catch_up().await;
        for topic in TOPICS {
            run.at_source(topic, |log| {
                let other = BROKERS.into_iter().find(|broker| *broker != log.leader);
                (log.leader, log.epoch) = (other.expect("there are two"), log.epoch + 1);
            });
            run.put(topic, "later", true);
        }
    };
    Box::pin(run.copy(elect)).await;
}

/// The source's application commits offsets, while the output that it wrote before them is not copied.
pub(crate) async fn lagging_mirror(actor: Actor) {
    let run = start(actor, Rc::default());
    let lag = async {
        run.in_time("the mirrors follow", async || {
            run.may_change.get().then_some(())
        })
        .await;
        run.throttle_from(OUTPUT, Some(run.source_ends(OUTPUT)[0]));
        sleep(3000).await;
        run.throttle_from(OUTPUT, None);
    };
    run.while_written(async { _ = run.copy(lag).await }).await;
}

/// The source runs ahead of the mirror during a promotion.
pub(crate) async fn promotion_with_backlog(actor: Actor) {
    let run = start(actor, Rc::default());
    let topics = Box::pin(run.copy(async {})).await;
    let end = || Some(run.source_ends(INPUT)[0]);
    run.throttle_from(INPUT, end());
    // The first attempt's verification ends during a later attempt, whose backlog is not copied yet.
    let release = async {
        sleep(500).await;
        let first_backlog = end();
        sleep(1000).await;
        run.throttle_from(INPUT, first_backlog);
        sleep(2000).await;
        run.throttle_from(INPUT, None);
    };
    tokio::join!(Box::pin(run.promote(topics, BACKLOGS)), release);
}

/// The source writes, aborts and commits offsets, while it is copied and during the switch.
pub(crate) async fn busy_source(actor: Actor) {
    let run = start(actor, Rc::default());
    run.while_written(async {
        let topics = run.copy(sleep(4000)).await;
        run.switch(topics).await;
    })
    .await;
}
