//! Idempotent Kafka producers.

use super::client::Client;
use super::sender::{Library, Options, Outcome, Records, Sender, Stopped};
use crate::check::{MessageId, Partition};
use crate::history::note;
use crate::workload::Actor;

/// The topics' limit, in seeds with Kafka clients.
pub const MAX_BATCH_BYTES: usize = 32 << 10;
/// The most that a partition may remember, for [`split_after_eviction`].
pub(crate) const FEW_PRODUCERS: usize = 2;
/// More batches than a partition remembers of a producer.
const LONG_BURST: usize = 40;

struct Producer<'a> {
    actor: &'a Actor,
    library: Library,
    sender: Sender<'a, MessageId>,
}

/// Runs one producer after another, each on one partition.
pub async fn produce(actor: &Actor) {
    let mut client = Client::new(actor);
    while actor.next_turn(1..100).await {
        let Some(mut producer) = Producer::start(&mut client, actor.any_partition(), None).await
        else {
            continue;
        };
        // The model is told why it stopped.
        let _ = producer.run(&mut client).await;
    }
}

/// Producers that write one record each. They make a partition evict the others.
pub async fn visit(actor: &Actor) {
    let mut client = Client::new(actor);
    while actor.next_turn(300..2500).await {
        let partition = actor.any_partition();
        for _ in 0..actor.rng.within(1..6) {
            write_once(&mut client, &partition, None).await;
        }
    }
}

/// Returns a new producer, unless it has stopped over its first record.
async fn write_once<'a>(
    client: &mut Client<'a>,
    partition: &Partition,
    library: Option<Library>,
) -> Option<Producer<'a>> {
    let mut producer = Producer::start(client, partition.clone(), library).await?;
    let batches = vec![producer.batch(1, 16)];
    producer.deliver(client, batches).await.ok()?;
    Some(producer)
}

/// Each producer reuses sequences that its partition no longer remembers.
pub(crate) async fn restart_sequences(actor: &Actor) {
    let mut client = Client::new(actor);
    while actor.next_turn(1..100).await {
        let start = Producer::start(&mut client, actor.any_partition(), Some(Library::FranzGo));
        if let Some(mut producer) = start.await
            && producer
                .restart_after(&mut client, LONG_BURST)
                .await
                .is_ok()
        {
            // The model is told why it stopped.
            let _ = producer.write(&mut client).await;
        }
    }
}

/// The partition forgets each producer, and then gets its batches out of order: the first is too large, and comes again in halves.
pub(crate) async fn split_after_eviction(actor: &Actor) {
    let mut client = Client::new(actor);
    while actor.next_turn(1..100).await {
        let partition = actor.any_partition();
        let Some(mut producer) = write_once(&mut client, &partition, Some(Library::Java)).await
        else {
            continue;
        };
        for _ in 0..=FEW_PRODUCERS {
            write_once(&mut client, &partition, None).await;
        }
        let batches = vec![
            producer.batch(2, MAX_BATCH_BYTES * 3 / 5),
            producer.batch(1, 16),
        ];
        // The model is told why it stopped.
        let _ = producer.deliver(&mut client, batches).await;
    }
}

impl<'a> Producer<'a> {
    /// Without `library`, the seed picks one.
    async fn start(
        client: &mut Client<'a>,
        partition: Partition,
        library: Option<Library>,
    ) -> Option<Self> {
        let (actor, identity) = (client.actor, client.init_producer().await?);
        let library = library.unwrap_or_else(|| {
            actor.rng.pick(&[
                Library::Java,
                Library::Java,
                Library::Librdkafka,
                Library::FranzGo,
            ])
        });
        // franz-go never gives up a batch that it has sent.
        let expires = library != Library::FranzGo && actor.rng.one_in(3);
        let options = Options {
            library,
            transactional_id: None,
            delivery_timeout: expires.then_some(2000),
        };
        note!(
            "{actor} {partition} is {library:?} producer {}",
            identity.id.0
        );
        let own = partition.clone();
        let report = move |id, outcome| {
            note!("{actor} {own} {id:?} is {outcome:?}");
            match outcome {
                Outcome::Stored(offset) => actor.log(&own).acknowledged(id, offset),
                Outcome::Refused => actor.log(&own).refused(id),
                Outcome::Unknown => {}
            }
        };
        Some(Self {
            actor,
            library,
            sender: Sender::new(actor, options, identity, partition, report),
        })
    }

    fn batch(&self, records: usize, len: usize) -> Records<MessageId> {
        let mut log = self.actor.log(&self.sender.partition);
        (0..records)
            .map(|_| log.new_message(len, Some(self.actor.id)))
            .collect()
    }

    async fn run(&mut self, client: &mut Client<'_>) -> Result<(), Stopped> {
        let (actor, rng) = (self.actor, &self.actor.rng);
        if self.library == Library::FranzGo && rng.one_in(2) {
            self.restart_after(client, rng.pick(&[8, LONG_BURST, LONG_BURST]))
                .await?;
        }
        while !rng.one_in(12) && actor.next_turn(1..900).await {
            self.write(client).await?;
        }
        Ok(())
    }

    async fn restart_after(
        &mut self,
        client: &mut Client<'_>,
        batches: usize,
    ) -> Result<(), Stopped> {
        let batches = (0..batches).map(|_| self.batch(1, 16));
        self.deliver(client, batches.collect()).await?;
        self.sender.restart_sequences();
        Ok(())
    }

    async fn write(&mut self, client: &mut Client<'_>) -> Result<(), Stopped> {
        let rng = &self.actor.rng;
        // A batch that fails for good comes first. After one with an unknown outcome, the new epoch would store that one
        // twice, on Kafka too.
        let mut batches = match rng.within(0..12) {
            0 => vec![self.batch(1, MAX_BATCH_BYTES + 1)],
            1..4 => vec![self.batch(rng.pick(&[2, 3]), MAX_BATCH_BYTES * 3 / 5)],
            _ => Vec::new(),
        };
        for _ in 0..rng.pick(&[1, 1, 2, 3, 7]) {
            batches.push(self.batch(rng.pick(&[1, 1, 3]), rng.pick(&[16, 300, 2000])));
        }
        self.deliver(client, batches).await
    }

    async fn deliver(
        &mut self,
        client: &mut Client<'_>,
        batches: Vec<Records<MessageId>>,
    ) -> Result<(), Stopped> {
        let result = self.sender.deliver(client, batches).await;
        if let Err(stopped) = result {
            let (actor, partition) = (self.actor, &self.sender.partition);
            let id = self.sender.identity.id.0 as u64;
            let what = format!("{:?} producer {id} stopped: {stopped}", self.library);
            note!("{actor} {partition} {what}");
            actor.log(partition).producer_stopped(id, what);
        }
        result
    }
}
