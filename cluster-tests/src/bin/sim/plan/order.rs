//! The plans of `--queues --order`, and the scenarios of its planted bugs: short runs with small messages and busy workers.

use super::{DELETE_RETENTIONS, FAULTS, Plan, QUEUE_STATE};
use crate::Variant;
use crate::check::content::Keys;
use crate::check::queue::Settings;
use crate::check::queue::order::Order;
use crate::faults::{Fault, Target};
use crate::workload::WorkerKind::{self, Carrier, Kafka, Library, Manual};
use crate::workload::kafka::producer::MAX_BATCH_BYTES;
use crate::workload::{Role, transactions};
use crate::world::{Host, Millis, Rng, Stop};

/// No reply is lost in this time, so that the checks of progress and delivery counts are exact.
const CALM: Millis = 1000;

fn settings(keys: Keys, resets: u32) -> Settings {
    Settings {
        lock: 1000,
        has_wrong_clock: false,
        delivery_limit: 5,
        max_in_flight: 2000,
        // A dead letter from before a reset would look like a false one.
        dead_letters_after: (resets > 0).then_some(600),
        backoff: &[],
        delay: 0,
        parks: false,
        keeps: false,
        order: Some(Order { keys, resets }),
    }
}

impl Plan {
    pub(crate) fn with_key_order(seed: u64, variant: &Variant, rng: &Rng) -> Self {
        let has_kafka = variant.kafka || matches!(seed % 10, 3 | 8);
        let has_transactions = variant.transactions || seed % 10 == 7;
        let compacts = variant.compaction || has_transactions || seed % 7 == 6;
        let resets = u32::from(rng.one_in(4));
        let duration = rng.within(2500..3500) - 800 * Millis::from(resets);
        let mut plan = Self::calm(&[Role::KeyWriter], duration);
        plan.nodes = if rng.one_in(10) { 5 } else { 3 };
        plan.unreliable = Host(1 + rng.within(0..plan.nodes));
        plan.choose_compression(rng);
        let topic = &mut plan.topics[0];
        topic.partitions = rng.pick(&[1, 1, 2]);
        if compacts {
            (topic.name, topic.partitions) = (transactions::TOPIC.into(), 2);
            topic.delete_retention = Some(rng.pick(&DELETE_RETENTIONS));
        }
        if has_kafka {
            topic.max_batch_bytes = Some(MAX_BATCH_BYTES);
        }
        plan.roles.extend(match (has_transactions, has_kafka) {
            (true, true) => Some(Role::KafkaTransactor),
            (true, false) => Some(Role::Transactor),
            (false, true) => Some(Role::KafkaProducer),
            (false, false) => None,
        });
        // A trim retries an ordered queue's kept messages, and the model cannot tell when.
        let keeps = seed % 4 == 2;
        plan.roles
            .extend((rng.one_in(3) && !keeps).then_some(Role::Trimmer));
        if !rng.one_in(6) {
            plan.depose_leader_of(QUEUE_STATE, rng);
            for _ in 0..rng.within(1..4) {
                plan.add(rng.pick(FAULTS)(rng), rng);
            }
        }
        if variant.flip_bit {
            plan.add(Fault::BitFlip, rng);
        }
        plan.put_off_faults(if resets > 0 { 0 } else { CALM });
        let keys = rng.pick(&[Keys::Few, Keys::Few, Keys::Many, Keys::Many, Keys::Hot]);
        let (usual, is_hot) = (settings(keys, resets), keys == Keys::Hot);
        let late_dead_letters = rng.one_in(4).then(|| rng.within(1000..3000));
        let settings = Settings {
            has_wrong_clock: plan.has_wrong_clock(),
            delivery_limit: rng.pick(&[2, 3, 5]),
            max_in_flight: if is_hot { 100 } else { 2000 },
            dead_letters_after: late_dead_letters.or(usual.dead_letters_after),
            backoff: rng.pick(&[&[][..], &[], &[100], &[100, 1200]]),
            delay: rng.pick(&[0, 0, 0, 400]),
            // The audit needs room beside the stuck key, and must know which of its messages remain.
            parks: rng.one_in(2) && !is_hot && !compacts,
            ..usual
        };
        let settings = if keeps { settings.keeping() } else { settings };
        let fifth = if has_kafka { Kafka } else { Carrier };
        plan.with_workers(settings, &[Library, Manual, Carrier, Kafka, fifth])
    }

    fn with_workers(mut self, settings: Settings, kinds: &[WorkerKind]) -> Self {
        let workers = kinds.iter().map(|kind| Role::Worker(*kind, settings));
        self.roles.extend(workers);
        self.roles.push(Role::QueueMonitor(settings));
        self.queue = Some(settings);
        self
    }
}

/// Locks expire while their acceptances are on the way to the coordinator, together with the claims of the next messages.
pub(crate) fn late_acceptances() -> Plan {
    Plan::calm(&[Role::KeyWriter; 2], 3500)
        .with_workers(settings(Keys::Many, 0), &[Carrier; 12])
        .with(Fault::Delay { ms: 40 }, Target::All, 1200..3500)
}

/// Workers ask a node that has not heard of a reset yet.
pub(crate) fn stale_resets() -> Plan {
    let mut plan = Plan::calm(&[Role::KeyWriter], 300);
    plan.topics[0].partitions = 2;
    plan.with_workers(
        settings(Keys::Many, 3),
        &[Carrier, Carrier, Carrier, Carrier, Kafka, Kafka],
    )
}

/// Messages are trimmed while they are held or await their dead letters, and a node that knew their keys restarts.
pub(crate) fn trimmed_keys() -> Plan {
    let settings = Settings {
        dead_letters_after: Some(3500),
        ..settings(Keys::Many, 0)
    };
    Plan::calm(&[Role::KeyWriter, Role::Trimmer, Role::Trimmer], 3500)
        .with_workers(settings, &[Carrier; 4])
        .with(Fault::Stop(Stop::Kill), Target::Node(Host(2)), 2000..2100)
}
