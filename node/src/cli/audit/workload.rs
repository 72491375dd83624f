//! Producers and readers that record every request and reply.

use super::RunArgs;
use super::history::{Event, FORMAT, MAX_RUN_BYTES};
use futures_util::future::try_join_all;
use imprint_client::{
    BatchBuilder, BatchLimits, Client, Message, Outcome, PollOptions, Position, ProducerBatch,
    SendOptions, v1,
};
use imprint_proto::batch::{StampedBatch, split_batches};
use std::cell::Cell;
use std::fs::File;
use std::io::{self, Write};

/// All clients run on one task, so the order of the lines is the order of the events.
pub struct Workload<'a> {
    client: &'a Client,
    args: &'a RunArgs,
    file: File,
    written: Cell<u64>,
    clients: Cell<u64>,
}

impl<'a> Workload<'a> {
    /// Starts the ledger in an empty file.
    pub fn begin(client: &'a Client, args: &'a RunArgs, file: File) -> io::Result<Self> {
        let workload = Self {
            client,
            args,
            file,
            written: Cell::new(0),
            clients: Cell::new(0),
        };
        workload.record(&Event::Begin {
            format: FORMAT,
            topic: args.topic.clone(),
        })?;
        Ok(workload)
    }

    /// Runs until the ledger is full. Safe to cancel: requests in flight have an unknown outcome.
    pub async fn run(&self) -> io::Result<()> {
        let producers = try_join_all((0..self.args.producers).map(|_| self.produce()));
        let readers = try_join_all((0..self.args.readers).map(|_| self.read()));
        tokio::try_join!(producers, readers).map(drop)
    }

    pub fn finish(self) -> io::Result<()> {
        self.file.sync_all()
    }

    async fn produce(&self) -> io::Result<()> {
        let mut client = self.new_client();
        while self.next_turn().await {
            let id: u128 = rand::random();
            let payload = format!("{id:032x}");
            let batch = batch_of(id, &payload)?;
            self.record(&Event::Append { client, payload })?;
            // The default options never repeat an append whose outcome is unknown.
            let options = SendOptions::default();
            match self.client.send(&self.args.topic, 0, &batch, options).await {
                Ok(reply) => {
                    let offset = reply.base_offset;
                    self.record(&Event::Appended { client, offset })?;
                }
                // It may yet be stored after later messages, so those belong to another client.
                Err(error) if error.outcome() == Outcome::Unknown => client = self.new_client(),
                Err(_) => self.record(&Event::Refused { client })?,
            }
        }
        Ok(())
    }

    async fn read(&self) -> io::Result<()> {
        let client = self.new_client();
        while self.next_turn().await {
            self.record(&Event::Read { client })?;
            if let Ok(reply) = read_newest(self.client, &self.args.topic).await {
                let (end, last) = (reply.next_offset, last_payload(reply));
                self.record(&Event::Saw { client, end, last })?;
            }
        }
        Ok(())
    }

    async fn next_turn(&self) -> bool {
        tokio::time::sleep(self.args.pause).await;
        self.written.get() < MAX_RUN_BYTES
    }

    fn new_client(&self) -> u64 {
        self.clients.replace(self.clients.get() + 1)
    }

    fn record(&self, event: &Event) -> io::Result<()> {
        let mut line = serde_json::to_vec(event)?;
        line.push(b'\n');
        self.written.set(self.written.get() + line.len() as u64);
        (&self.file).write_all(&line)
    }
}

/// A linearizable read of the newest message.
pub async fn read_newest(
    client: &Client,
    topic: &str,
) -> Result<v1::PollResponse, imprint_client::ClientError> {
    let options = PollOptions {
        linearizable: true,
        ..PollOptions::default()
    };
    client.poll(topic, 0, Position::Last(1), options).await
}

fn batch_of(id: u128, payload: &str) -> io::Result<ProducerBatch> {
    let mut builder = BatchBuilder::new(BatchLimits::default());
    let message = Message {
        id,
        payload: payload.as_bytes(),
        ..Message::default()
    };
    builder.push(message).map_err(io::Error::other)?;
    builder.build().map_err(io::Error::other)
}

/// A corrupt reply is recorded as a payload that nobody sent, which verification reports.
fn last_payload(reply: v1::PollResponse) -> Option<String> {
    let bytes = split_batches(reply.batches).last()?.ok();
    let batch = bytes.and_then(|bytes| StampedBatch::verify_unbound(bytes).ok());
    let frame = batch.as_ref().and_then(|batch| batch.frames().last());
    let payload = frame.map_or(&b"(corrupt reply)"[..], |frame| frame.payload);
    Some(String::from_utf8_lossy(payload).into_owned())
}
