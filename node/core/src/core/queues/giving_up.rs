//! Confirms the configs by which a queue gives a message up: its delivery limit, and that it has no dead-letter topic.
//!
//! A command carries them as its proposer knew them. Most commands give nothing up, and need no confirmation.

use super::{Coordinator, Queues};
use crate::{
    core::configs::ShareConfigs,
    failure::{Failure, Reason},
    queues::{AckKind, AckRun, Phase, Queue, QueueChange, QueueCommand, QueuesState, Span},
};

/// What a command may give up, the worse last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum GivesUp {
    /// A rejected message, without a dead letter.
    Rejected,
    /// A message at the delivery limit.
    Exhausted,
}

impl Queues {
    /// Gives `command` the current configs if it may give a message up. Without a confirmation, a rejected message waits like a
    /// dead letter, and a command that would end a message's last delivery fails.
    pub(super) async fn confirm_giving_up(
        &self,
        coordinator: &Coordinator,
        command: &mut QueueCommand,
    ) -> Result<(), Failure> {
        let Some(what) = coordinator.shard.read(|state| gives_up(state, command)) else {
            return Ok(());
        };
        match self.router.confirm_deletion(&[coordinator.log.id]).await {
            Ok(confirmed) => {
                let (state, node) = (confirmed.state(), &self.node.settings);
                let configs = ShareConfigs::of(&state, node, &command.group);
                command.rules.delivery_limit = configs.delivery_limit;
                command.rules.has_dead_letters |= configs.dead_letter_topic.is_some();
            }
            Err(_) if what == GivesUp::Rejected => command.rules.has_dead_letters = true,
            Err(failure) => {
                let message = format!(
                    "a message has reached the delivery limit, which the coordinator cannot confirm: {}",
                    failure.message
                );
                return Err(Failure::new(Reason::NotReady, message));
            }
        }
        command.now_us = self.now_us(coordinator);
        Ok(())
    }
}

fn gives_up(state: &QueuesState, command: &QueueCommand) -> Option<GivesUp> {
    let queues = &state.record().groups.get(&command.group)?.queues;
    let each = command.edits.iter().flat_map(|edit| {
        let ids = edit.partition_id.map_or(0..=u64::MAX, |id| id..=id);
        let edited = queues.range(ids);
        edited.filter_map(move |(_, queue)| gives_up_in(queue, &edit.change, command))
    });
    each.max()
}

fn gives_up_in(queue: &Queue, change: &QueueChange, command: &QueueCommand) -> Option<GivesUp> {
    let (rules, spans) = (&command.rules, || queue.spans.iter());
    let is_last =
        |span: &Span| span.phase == Phase::Held && span.deliveries >= rules.delivery_limit;
    let exhausts = match change {
        QueueChange::Acknowledge(acks) => {
            let of_run = |run: &AckRun| match run.kind {
                AckKind::Release if queue.count(run.from..run.to, is_last) > 0 => {
                    Some(GivesUp::Exhausted)
                }
                AckKind::Reject if !rules.has_dead_letters => Some(GivesUp::Rejected),
                _ => None,
            };
            return acks.runs.iter().filter_map(of_run).max();
        }
        QueueChange::Expire(_) => {
            spans().any(|span| is_last(span) && span.has_expired(command.now_us))
        }
        // A claim of this holder may be in flight, and begin a last delivery.
        QueueChange::Release(all) => {
            let is_next_last = |span: &Span| {
                span.phase == Phase::Available
                    && span.deliveries.saturating_add(1) >= rules.delivery_limit
            };
            rules.delivery_limit <= 1
                || spans()
                    .any(|span| is_last(span) && span.holder == all.holder || is_next_last(span))
        }
        _ => false,
    };
    exhausts.then_some(GivesUp::Exhausted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        controller::{
            configs::{ChangeConfigs, DEAD_LETTER_TOPIC, DELIVERY_LIMIT},
            mutation::Mutation,
        },
        core::{
            Core, all_partitions,
            fake::FakeCluster,
            tests::{activate_latest_version, commit_unchecked, with_topic},
        },
        queues::{Acknowledge, Claim, ClaimRun, ExpireLocks, ReleaseHeld},
        request::context::CallContext,
    };
    use std::{sync::Arc, time::Duration};

    const HOLDER: u64 = 7;
    const PARTITION_ID: u64 = 1;

    /// The queue `q` with a delivery limit of 2, whose only message is in its second delivery.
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
            let claim = QueueChange::Claim(Claim {
                holder: HOLDER,
                runs: vec![ClaimRun {
                    from: 0,
                    to: 1,
                    has_messages: true,
                }],
                epoch: 0,
                generation: 0,
                after: Vec::new(),
            });
            let put = this.core.queues.put_change("q", &found, 0, false);
            for change in [put, claim.clone(), acknowledge(AckKind::Release), claim] {
                this.change(change).await.expect("committed");
            }
            assert_eq!(this.phase(), Some(Phase::Held));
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

        /// `None` once the message is done.
        fn phase(&self) -> Option<Phase> {
            let first =
                |state: &QueuesState| state.queue("q", PARTITION_ID)?.spans.first().copied();
            self.coordinator.shard.read(first).map(|span| span.phase)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_delivery_limit_that_was_raised_unseen_exhausts_nothing() {
        for change in [
            acknowledge(AckKind::Release),
            QueueChange::Release(ReleaseHeld { holder: HOLDER }),
            QueueChange::Expire(ExpireLocks {}),
        ] {
            let queue = LastDelivery::new().await;
            queue.configure_unseen(DELIVERY_LIMIT.name, "5").await;
            // Past the lock.
            tokio::time::sleep(Duration::from_secs(3600)).await;
            let refused = queue.change(change.clone()).await;
            assert_eq!(refused.expect_err("it waits").reason, Reason::NotReady);
            assert_eq!(queue.phase(), Some(Phase::Held));
            queue.cluster.group(0).heal();
            queue.core.router.confirm().await.expect("confirmed");
            queue.change(change).await.expect("committed");
            assert_eq!(queue.phase(), Some(Phase::Available));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_confirmed_limit_exhausts_a_message() {
        let queue = LastDelivery::new().await;
        queue
            .change(acknowledge(AckKind::Release))
            .await
            .expect("committed");
        assert_eq!(queue.phase(), None);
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
        assert_eq!(queue.phase(), Some(Phase::Rejected));
    }
}
