//! The producing half of a fake server: streams of batches, and the account of who sent what.

use super::{Fault, Log, Service, overload, refusal};
use imprint_client::v1::{self, send_stream_response::Kind};
use imprint_proto::batch::ProducerStamp;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Status, Streaming};

/// What the log knows of its producers. They are never forgotten, and neither are their batches.
#[derive(Default)]
pub struct Account {
    producers: HashMap<u64, Known>,
    names: HashMap<String, (u64, u32)>,
    last_id: u64,
}

#[derive(Default)]
struct Known {
    epoch: u16,
    next_sequence: u32,
    /// Offsets by first sequence.
    stored: HashMap<u32, u64>,
}

impl Account {
    /// The offset of a batch that was stored before, or `None` for one that is next.
    pub fn judge(&self, stamp: ProducerStamp) -> Result<Option<u64>, Status> {
        let Some(known) = self.producers.get(&stamp.producer_id) else {
            return match stamp.first_sequence {
                0 => Ok(None),
                _ => Err(refusal(Code::Aborted, "SEQUENCE_GAP")),
            };
        };
        let (first, next) = (stamp.first_sequence, known.next_sequence);
        if stamp.epoch < known.epoch {
            return Err(refusal(Code::FailedPrecondition, "PRODUCER_FENCED"));
        }
        let next = if stamp.epoch > known.epoch { 0 } else { next };
        match first.cmp(&next) {
            std::cmp::Ordering::Equal => Ok(None),
            std::cmp::Ordering::Greater => Err(refusal(Code::Aborted, "SEQUENCE_GAP")),
            std::cmp::Ordering::Less => Ok(known.stored.get(&first).copied()),
        }
    }

    pub fn note(&mut self, stamp: ProducerStamp, messages: u32, offset: u64) {
        let known = self.producers.entry(stamp.producer_id).or_default();
        if known.epoch != stamp.epoch {
            *known = Known::default();
        }
        known.epoch = stamp.epoch;
        known.next_sequence = stamp.next_sequence(messages);
        known.stored.insert(stamp.first_sequence, offset);
    }

    fn identify(&mut self, name: &str) -> (u64, u32) {
        if let Some((id, epoch)) = self.names.get_mut(name) {
            *epoch += 1;
            return (*id, *epoch);
        }
        self.last_id += 1;
        if !name.is_empty() {
            self.names.insert(name.to_owned(), (self.last_id, 0));
        }
        (self.last_id, 0)
    }
}

/// What batches on streams meet: first what is scripted, then what chance says.
#[derive(Default)]
pub struct Obstacles {
    script: VecDeque<Fault>,
    /// State of the dice, and how many of a hundred batches meet something.
    chance: Option<(u64, u64)>,
}

impl Obstacles {
    pub fn script(&mut self, faults: impl IntoIterator<Item = Fault>) {
        self.script.extend(faults);
    }

    pub fn by_chance(&mut self, seed: u64, percent: u64) {
        self.chance = Some((seed, percent));
    }

    /// What was scripted is over.
    pub fn clear(&mut self) {
        self.script.clear();
    }

    fn next(&mut self) -> Option<Fault> {
        if let Some(fault) = self.script.pop_front() {
            return Some(fault);
        }
        let (dice, percent) = self.chance.as_mut()?;
        *dice = dice
            .wrapping_mul(0x5851_f42d_4c95_7f2d)
            .wrapping_add(0x1405_7b7e_f767_814f);
        let thrown = *dice >> 33;
        if thrown % 100 >= *percent {
            return None;
        }
        Some(match thrown / 100 % 8 {
            0 | 1 => Fault::Refuse(refusal(Code::Unavailable, "NO_LEADER")),
            2 => Fault::Refuse(overload(Duration::from_millis(2))),
            3..=5 => Fault::StoreThen(refusal(Code::Unavailable, "OUTCOME_UNKNOWN")),
            6 => Fault::Mute,
            _ => Fault::Silence,
        })
    }
}

impl Log {
    pub fn identify(&mut self, request: &v1::InitProducerRequest) -> v1::InitProducerResponse {
        let (producer_id, epoch) = self.account.identify(&request.name);
        v1::InitProducerResponse {
            producer_id,
            epoch,
            remembered_batches: 32,
            expires_after_ms: 3_600_000,
        }
    }
}

/// `LogService.SendStream`.
pub fn send_stream(
    service: Service,
    request: Request<Streaming<v1::SendStreamRequest>>,
) -> Response<BoxStream<v1::SendStreamResponse>> {
    let (answers, taken) = mpsc::unbounded_channel();
    tokio::spawn(serve(service, request.into_inner(), answers));
    Response::new(Box::pin(UnboundedReceiverStream::new(taken)))
}

type Answers = mpsc::UnboundedSender<Result<v1::SendStreamResponse, Status>>;

async fn serve(service: Service, mut requests: Streaming<v1::SendStreamRequest>, answers: Answers) {
    *service.0.streams.lock().unwrap() += 1;
    let Ok(Some(first)) = requests.message().await else {
        return;
    };
    let answer = |kind| v1::SendStreamResponse { kind: Some(kind) };
    let opened = v1::SendStreamOpened {
        window_bytes: 8 << 20,
        leader: Some(service.leader()),
        topic_id: 0,
    };
    let _ = answers.send(Ok(answer(Kind::Opened(opened))));
    let mut mute = false;
    while let Ok(Some(request)) = requests.message().await {
        let request = v1::SendRequest {
            topic: first.topic.clone(),
            partition: first.partition,
            batch: request.batch,
            expected_offset: request.expected_offset,
            topic_id: 0,
        };
        let fault = service.0.obstacles.lock().unwrap().next();
        let result = match fault {
            None => service.store(&request),
            Some(Fault::Refuse(status)) => Err(status),
            Some(Fault::StoreThen(status)) => service.store(&request).and(Err(status)),
            Some(Fault::Silence) => return answers.closed().await,
            Some(Fault::Mute) => {
                mute = true;
                service.store(&request)
            }
        };
        let failed = result.is_err();
        if !mute {
            let _ = answers.send(result.map(|stored| answer(Kind::Stored(stored))));
        }
        if failed {
            return;
        }
    }
    answers.closed().await;
}
