//! What a volume gets for each byte that is appended, and how long appends wait for it. Time is simulated.

use std::collections::VecDeque;
use std::sync::Arc;

use imprint_proto::batch::AdmittedBatch;
use imprint_raft::disk::{Io, SimDisk};
use imprint_raft::journal::{Journal, JournalConfig, NewEntry, StateLog, group_dir};
use parking_lot::Mutex;

use crate::journal_support::draw::Draw;
use crate::journal_support::timeline::Timeline;
use crate::journal_support::volume::{Counts, SYNC_US, Volume};
use crate::journal_support::{Counter, append_ok, at, batch_for, blank, data};

const SECOND: u64 = 1_000_000;
/// Java's default batch of 1 KiB records.
const FULL: usize = 15_600;
const SMALL: usize = 1_000;
/// The brokers that a producer is connected to. This node has a replica of all their partitions.
const BROKERS: usize = 3;
/// Java's default request of 1 MB.
const BATCHES_PER_REQUEST: usize = 64;
/// From a sync's end until the producer's next request arrives.
const TURNAROUND_US: u64 = 500;

struct Node {
    time: Timeline,
    volume: Volume,
    partitions: Vec<(Arc<Journal>, AdmittedBatch)>,
    totals: Mutex<Totals>,
    draw: Mutex<Draw>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Totals {
    batches: u64,
    bytes: u64,
    waited_us: u64,
}

/// What happened during a measurement.
#[derive(Debug)]
struct Costs {
    device: Counts,
    appended: Totals,
    micros: u64,
}

impl Costs {
    fn bytes_per_byte(&self) -> f64 {
        self.device.bytes as f64 / self.appended.bytes as f64
    }

    fn megabytes_per_second(&self) -> u64 {
        self.appended.bytes / self.micros
    }

    fn mean_wait_us(&self) -> u64 {
        self.appended.waited_us / self.appended.batches
    }
}

impl Node {
    fn new(partitions: u64, batch_bytes: usize) -> Arc<Self> {
        let time = Timeline::default();
        let (offload, clock) = (Arc::new(time.clone()), Arc::new(time.clone()));
        let mut io = Io::new(Arc::new(SimDisk::new()), offload, clock);
        // Outermost, since the disk of an `Io` holds a lock during a sync.
        let volume = Volume::new(io.disk, time.clone());
        io.disk = Arc::new(volume.clone());
        let state = StateLog::open(io.clone(), &data().join("state")).unwrap();
        state.share_syncs_growing(16 << 20, Arc::new(Counter::default()));
        let open = |group| {
            let (dir, config) = (group_dir(&data(), group), JournalConfig::default());
            let journal = Journal::open(io.clone(), dir, Arc::clone(&state), group, config);
            let journal = journal.unwrap();
            append_ok(&journal, vec![blank(1, 0)]);
            (journal, batch_for(group, 2, 1, batch_bytes))
        };
        let node = Arc::new(Self {
            partitions: (1..=partitions).map(open).collect(),
            totals: Mutex::default(),
            draw: Mutex::new(Draw(partitions)),
            time,
            volume,
        });
        (0..node.partitions.len()).for_each(|partition| node.append(partition, || {}));
        flush_marks(node.time.clone(), state);
        node
    }

    fn append(self: &Arc<Self>, partition: usize, then: impl FnOnce() + Send + 'static) {
        let batch = self.partitions[partition].1.clone();
        let (journal, bytes) = (&self.partitions[partition].0, batch.batch_length());
        let entry = NewEntry::Admit {
            pos: at(1, journal.last().unwrap().index + 1),
            batch,
            expected_offset: None,
            turn: None,
        };
        let (node, since) = (Arc::clone(self), self.time.now());
        let done = move |result: std::io::Result<()>| {
            result.unwrap();
            {
                let (mut totals, waited) = (node.totals.lock(), node.time.now() - since);
                totals.batches += 1;
                totals.bytes += bytes;
                totals.waited_us += waited;
            }
            then();
        };
        journal.append(vec![entry], Box::new(done)).unwrap();
    }

    /// Appends to random partitions at random times, whether or not earlier appends are acknowledged.
    fn append_open_loop(self: &Arc<Self>, per_second: u64, micros: u64) {
        let mut draw = self.draw.lock();
        for _ in 0..per_second * micros / SECOND {
            let partition = draw.below(self.partitions.len() as u64) as usize;
            let node = Arc::clone(self);
            let append = move || node.append(partition, || {});
            self.time.after(draw.below(micros), append);
        }
    }

    fn measure(&self, micros: u64) -> Costs {
        self.volume.take_counts();
        *self.totals.lock() = Totals::default();
        self.time.run_for(micros);
        let costs = Costs {
            device: self.volume.take_counts(),
            appended: *self.totals.lock(),
            micros,
        };
        let (partitions, ratio) = (self.partitions.len(), costs.bytes_per_byte());
        let (rate, wait) = (costs.megabytes_per_second(), costs.mean_wait_us());
        println!(
            "{partitions} partitions: {ratio:.2} bytes per byte, {rate} MB/s, {wait} µs, {costs:?}"
        );
        costs
    }
}

/// As a node does.
fn flush_marks(time: Timeline, state: Arc<StateLog>) {
    time.clone().after(SECOND / 10, move || {
        state.flush_lazy();
        flush_marks(time, state);
    });
}

/// A producer with a backlog. A request has one batch for each of a broker's partitions, and replies come in order.
struct Producer {
    node: Arc<Node>,
    /// The mean time that it takes to bring one batch to the journal.
    cpu_us: u64,
    state: Mutex<ProducerState>,
}

#[derive(Default)]
struct ProducerState {
    cpu_free_at: u64,
    connections: [Connection; BROKERS],
}

#[derive(Default)]
struct Connection {
    batches_sent: usize,
    requests_answered: usize,
    /// For each request in flight.
    unsynced_batches: VecDeque<usize>,
}

impl Producer {
    fn start(node: &Arc<Node>, in_flight: usize, cpu_us: u64) -> Arc<Self> {
        let producer = Arc::new(Self {
            node: Arc::clone(node),
            cpu_us,
            state: Mutex::default(),
        });
        let brokers = BROKERS.min(node.partitions.len());
        (0..in_flight * brokers).for_each(|request| producer.send(request % brokers));
        producer
    }

    fn send(self: &Arc<Self>, broker: usize) {
        let (node, state) = (&self.node, &mut *self.state.lock());
        let connection = &mut state.connections[broker];
        let led = node.partitions.len().div_ceil(BROKERS);
        let request = connection.requests_answered + connection.unsynced_batches.len();
        let batches = led.min(BATCHES_PER_REQUEST);
        connection.unsynced_batches.push_back(batches);
        state.cpu_free_at = state.cpu_free_at.max(node.time.now() + TURNAROUND_US);
        for _ in 0..batches {
            let partition = connection.batches_sent % led * BROKERS + broker;
            connection.batches_sent += 1;
            state.cpu_free_at += node.draw.lock().below(2 * self.cpu_us);
            let (node, producer) = (Arc::clone(node), Arc::clone(self));
            let append = move || node.append(partition, move || producer.synced(broker, request));
            let time = &self.node.time;
            time.after(state.cpu_free_at - time.now(), append);
        }
    }

    fn synced(self: &Arc<Self>, broker: usize, request: usize) {
        let mut answered = 0;
        {
            let connection = &mut self.state.lock().connections[broker];
            let requests = &mut connection.unsynced_batches;
            requests[request - connection.requests_answered] -= 1;
            while requests.pop_front_if(|left| *left == 0).is_some() {
                answered += 1;
            }
            connection.requests_answered += answered;
        }
        (0..answered).for_each(|_| self.send(broker));
    }
}

fn at_full_speed(partitions: u64, in_flight: usize, cpu_us: u64) -> Costs {
    let node = Node::new(partitions, FULL);
    Producer::start(&node, in_flight, cpu_us);
    // Until the write-ahead log has grown.
    node.time.run_for(SECOND + partitions * SECOND / 40);
    node.measure(SECOND)
}

#[test]
fn a_producer_that_is_faster_than_the_volume_gets_what_writing_twice_allows() {
    // One partition is limited by its producer's five batches per sync.
    for (partitions, megabytes) in [(1, 15), (6, 50), (12, 50), (300, 50)] {
        let costs = at_full_speed(partitions, 5, 50);
        assert!(costs.bytes_per_byte() <= 2.3, "{partitions}: {costs:?}");
        assert!(
            costs.megabytes_per_second() >= megabytes,
            "{partitions}: {costs:?}"
        );
    }
}

#[test]
fn a_producer_that_is_slower_than_the_volume_keeps_its_own_rate() {
    // The CPU brings 45 MB/s, and waits for the syncs where few partitions leave it few batches in flight.
    for (partitions, megabytes) in [(1, 15), (6, 35), (12, 42), (300, 42)] {
        let costs = at_full_speed(partitions, 5, 350);
        assert!(
            costs.megabytes_per_second() >= megabytes,
            "{partitions}: {costs:?}"
        );
    }
}

#[test]
fn a_producer_with_one_batch_in_flight_waits_for_one_sync() {
    let costs = at_full_speed(1, 1, 50);
    assert!(costs.mean_wait_us() < SYNC_US * 5 / 4, "{costs:?}");
}

#[test]
fn light_writes_wait_only_for_their_sync() {
    for bytes in [SMALL, FULL] {
        let node = Node::new(1, bytes);
        node.append_open_loop(50, 4 * SECOND);
        let costs = node.measure(4 * SECOND);
        assert_eq!(costs.device.segment_syncs, 0);
        assert!(costs.mean_wait_us() < SYNC_US * 5 / 4, "{costs:?}");
    }
}

#[test]
fn small_batches_share_syncs_at_any_rate() {
    let node = Node::new(12, 4 * SMALL);
    node.append_open_loop(3_000, 2 * SECOND);
    node.time.run_for(SECOND);
    let costs = node.measure(SECOND);
    assert!(costs.device.wal_bytes >= costs.appended.bytes, "{costs:?}");
    assert!(
        costs.device.segment_syncs < costs.appended.batches / 50,
        "{costs:?}"
    );
    assert!(costs.mean_wait_us() < 2 * SYNC_US, "{costs:?}");
}

#[test]
fn large_batches_are_written_once() {
    let node = Node::new(3, 8 * FULL);
    Producer::start(&node, 5, 50);
    let costs = node.measure(SECOND);
    assert!(costs.bytes_per_byte() <= 1.2, "{costs:?}");
}

#[test]
fn reserved_space_is_at_most_a_mebibyte() {
    let node = Node::new(1, FULL);
    Producer::start(&node, 5, 50);
    node.measure(2 * SECOND);
    let reserved = node.volume.reserved_bytes();
    assert!((1..=1 << 20).contains(&reserved), "{reserved}");
}
