//! Confirms the configs by which a queue gives a message up: its delivery limit, and that it neither dead-letters nor keeps it.
//!
//! A command carries them as its proposer knew them. Most commands give nothing up, and need no confirmation.

use super::{Coordinator, Queues};
use crate::{configs::ShareConfigs, routing::leader::confirm_leader};
use imprint_node_base::failure::Failure;
use imprint_node_state::queues::{
    AckKind, AckRun, Acknowledge, Phase, Queue, QueueChange, QueueCommand, QueueEdit, QueueRules,
    QueuesState, Span,
};
use std::sync::atomic::Ordering::Relaxed;
use tokio::time::{Instant, timeout_at};

/// No worker has this id.
const NOBODY: u64 = 0;

impl Queues {
    /// Gives `command` the current configs if it may give a message up. Without a confirmation, that message waits, and the rest
    /// of the command takes effect.
    pub(super) async fn confirm_giving_up(
        &self,
        coordinator: &Coordinator,
        command: &mut QueueCommand,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let (shard, replica) = (&coordinator.shard, coordinator.log.replica.as_ref());
        // A new leader may not have applied the last claims yet.
        let epoch = replica.epoch();
        if shard.caught_up_in_epoch.load(Relaxed) != epoch {
            confirm_leader(replica, deadline).await?;
            shard.caught_up_in_epoch.store(epoch, Relaxed);
        }
        command.now_us = self.now_us(coordinator);
        if !shard.read(|state| gives_up(state, command)) {
            return Ok(());
        }
        let log = [coordinator.log.id];
        let confirmed = timeout_at(deadline, self.router.confirm_deletion(log)).await;
        command.now_us = self.now_us(coordinator);
        if let Ok(Ok(confirmed)) = confirmed {
            let (state, node) = (confirmed.state(), &self.node.settings);
            let configs = ShareConfigs::of(&state, node, &command.group);
            command.rules.delivery_limit = configs.delivery_limit;
            command.rules.has_dead_letters |= configs.dead_letter_topic.is_some();
            command.rules.keeps_exhausted |= configs.keeps_exhausted;
        } else {
            shard.read(|state| give_nothing_up(state, command));
        }
        Ok(())
    }
}

/// The queues that an edit applies to.
fn edited<'a>(
    state: &'a QueuesState,
    group: &str,
    edit: &QueueEdit,
) -> impl Iterator<Item = (u64, &'a Queue)> + use<'a> {
    let ids = edit.partition_id.map_or(0..=u64::MAX, |id| id..=id);
    let group = state.record().groups.get(group);
    let queues = group.map(|group| group.queues.range(ids));
    queues.into_iter().flatten().map(|(id, queue)| (*id, queue))
}

fn is_last_delivery(span: &Span, rules: &QueueRules) -> bool {
    span.phase == Phase::Held && span.deliveries >= rules.delivery_limit
}

fn run_exhausts(queue: &Queue, holder: u64, run: &AckRun, rules: &QueueRules) -> bool {
    run.kind == AckKind::Release
        && queue.count(run.from..run.to, |span| is_last_delivery(span, rules)) > 0
        && queue.first_not_held(run.from..run.to, holder).is_none()
}

fn leave_exhausts(queue: &Queue, holder: u64, rules: &QueueRules) -> bool {
    queue.spans.iter().any(|span| match span.phase {
        // A claim of this worker may be in flight, and begin the last delivery.
        Phase::Available => span.deliveries.saturating_add(1) >= rules.delivery_limit,
        _ => span.holder == holder && is_last_delivery(span, rules),
    })
}

/// Whether the command may exhaust a message, or reject one without a dead letter.
fn gives_up(state: &QueuesState, command: &QueueCommand) -> bool {
    let rules = &command.rules;
    command.edits.iter().any(|edit| {
        edited(state, &command.group, edit).any(|(_, queue)| match &edit.change {
            QueueChange::Acknowledge(acks) => acks.runs.iter().any(|run| {
                run.kind == AckKind::Reject && !rules.has_dead_letters
                    || run_exhausts(queue, acks.holder, run, rules)
            }),
            QueueChange::Release(all) => leave_exhausts(queue, all.holder, rules),
            QueueChange::Expire(_) => {
                let mut expired = queue
                    .spans
                    .iter()
                    .filter(|it| it.has_expired(command.now_us));
                expired.any(|span| is_last_delivery(span, rules))
            }
            _ => false,
        })
    })
}

/// Changes the command so that rejected messages wait like dead letters, and last deliveries stay locked. An expiry ends those later.
fn give_nothing_up(state: &QueuesState, command: &mut QueueCommand) {
    let (rules, mut renewals) = (&command.rules, Vec::new());
    for edit in &mut command.edits {
        for (id, queue) in edited(state, &command.group, edit) {
            match &mut edit.change {
                QueueChange::Acknowledge(Acknowledge { holder, runs, .. }) => {
                    runs.retain(|run| !run_exhausts(queue, *holder, run, rules));
                }
                QueueChange::Release(all) if leave_exhausts(queue, all.holder, rules) => {
                    all.holder = NOBODY;
                }
                QueueChange::Expire(_) => {
                    let last = queue.ranges().filter(|(_, it)| is_last_delivery(it, rules));
                    renewals.extend(last.map(|(offsets, span)| {
                        let run = AckRun {
                            from: offsets.start,
                            to: offsets.end,
                            kind: AckKind::Renew,
                        };
                        let renewal = Acknowledge {
                            holder: span.holder,
                            runs: vec![run],
                            pause_ms: None,
                            default_backoff_ms: Vec::new(),
                            keeps_rejected: false,
                        };
                        QueueEdit::of(id, QueueChange::Acknowledge(renewal))
                    }));
                }
                _ => {}
            }
        }
    }
    command.rules.has_dead_letters = true;
    // A command in flight can make a renewal fail. One delivery too many is better than a lost message.
    command.rules.delivery_limit = u16::MAX;
    // Only the coordinator itself proposes an expiry, and it reads no outcomes.
    command.rules.renews |= !renewals.is_empty();
    command.edits.splice(..0, renewals);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Core, all_partitions,
        fake::FakeCluster,
        tests::{activate_latest_version, commit_unchecked, with_topic},
    };
    use imprint_node_base::request::CallContext;
    use imprint_node_state::{
        controller::{
            configs::{ChangeConfigs, DEAD_LETTER_TOPIC, DELIVERY_LIMIT},
            mutation::Mutation,
        },
        queues::{Claim, ClaimRun, ExpireLocks, ReleaseHeld},
    };
    use std::{sync::Arc, time::Duration};

    const HOLDER: u64 = 7;
    const PARTITION_ID: u64 = 1;

    /// The queue `q` with a delivery limit of 2, whose offset 0 is in its second delivery, and offset 1 in its first.
    struct LastDelivery {
        cluster: Arc<FakeCluster>,
        core: Arc<Core>,
        coordinator: Coordinator,
    }

    fn acknowledge(kind: AckKind) -> QueueChange {
        QueueChange::Acknowledge(Acknowledge {
            holder: HOLDER,
            runs: vec![AckRun {
                from: 0,
                to: 1,
                kind,
            }],
            pause_ms: None,
            default_backoff_ms: Vec::new(),
            keeps_rejected: false,
        })
    }

    impl LastDelivery {
        async fn new() -> Self {
            let cluster = with_topic().await;
            activate_latest_version(&cluster).await;
            let place = cluster
                .core(1)
                .queues
                .place_or_create("q", &CallContext::node(Duration::from_secs(5)))
                .await;
            let log = place.expect("created").group();
            tokio::time::sleep(Duration::from_millis(10)).await;
            cluster.group(log.0).set_leader(Some(2));
            let core = cluster.core(2);
            let this = Self {
                coordinator: core.queues.host.leader(log).expect("it leads"),
                cluster,
                core,
            };
            this.configure(DELIVERY_LIMIT.name, "2").await;
            let found = all_partitions(&this.core.controller().topics["t"]).remove(0);
            let claim = |to| {
                QueueChange::Claim(Claim {
                    holder: HOLDER,
                    runs: vec![ClaimRun {
                        from: 0,
                        to,
                        has_messages: true,
                    }],
                    epoch: 0,
                    generation: 0,
                    after: Vec::new(),
                    keys: Vec::new(),
                })
            };
            let put = QueueChange::Put(this.core.queues.put_command("q", &found, 0, false));
            for change in [put, claim(1), acknowledge(AckKind::Release), claim(2)] {
                this.change(change).await.expect("committed");
            }
            assert_eq!(this.phases(), [Phase::Held; 2]);
            this
        }

        async fn configure(&self, name: &str, value: &str) {
            let edits = [(name.to_owned(), Some(value.to_owned()))];
            let change = ChangeConfigs {
                groups: [("q".to_owned(), edits.into())].into(),
                ..ChangeConfigs::default()
            };
            commit_unchecked(&self.cluster, change.to_command()).await;
        }

        /// The coordinator does not hear of this change.
        async fn configure_unseen(&self, name: &str, value: &str) {
            self.cluster.group(0).state.lock().lagging.insert(2);
            self.configure(name, value).await;
        }

        async fn change(&self, change: QueueChange) -> Result<(), Failure> {
            let queues = &self.core.queues;
            queues
                .change_here(&self.coordinator, "q", PARTITION_ID, change)
                .await
        }

        /// Of the messages from the first unfinished one.
        fn phases(&self) -> Vec<Phase> {
            self.coordinator.shard.read(|state| {
                let spans = &state.queue("q", PARTITION_ID).expect("open").spans;
                Vec::from_iter(spans.iter().map(|span| span.phase))
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_delivery_limit_that_was_raised_unseen_exhausts_nothing() {
        let expire = QueueChange::Expire(ExpireLocks {});
        let past_the_lock = || tokio::time::sleep(Duration::from_secs(3600));
        for (change, other) in [
            (acknowledge(AckKind::Release), Phase::Held),
            (
                QueueChange::Release(ReleaseHeld { holder: HOLDER }),
                Phase::Held,
            ),
            (expire.clone(), Phase::Available),
        ] {
            let queue = LastDelivery::new().await;
            queue.configure_unseen(DELIVERY_LIMIT.name, "5").await;
            past_the_lock().await;
            queue.change(change).await.expect("committed");
            assert_eq!(queue.phases(), [Phase::Held, other]);
            queue.cluster.group(0).heal();
            queue.core.router.confirm().await.expect("confirmed");
            past_the_lock().await;
            queue.change(expire.clone()).await.expect("committed");
            assert_eq!(queue.phases(), [Phase::Available; 2]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_confirmed_limit_exhausts_a_message() {
        let queue = LastDelivery::new().await;
        queue
            .change(acknowledge(AckKind::Release))
            .await
            .expect("committed");
        assert_eq!(queue.phases(), [Phase::Held]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejected_message_waits_for_a_dead_letter_topic_that_was_set_unseen() {
        let queue = LastDelivery::new().await;
        queue.configure_unseen(DEAD_LETTER_TOPIC.name, "dead").await;
        queue
            .change(acknowledge(AckKind::Reject))
            .await
            .expect("committed");
        let written = queue
            .core
            .queues
            .write_dead_letters(&queue.coordinator, "q", PARTITION_ID);
        written.await.expect_err("it waits");
        assert_eq!(queue.phases(), [Phase::Rejected, Phase::Held]);
    }
}
