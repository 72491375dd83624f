//! What the fake server does beside polls: subscriptions, epochs, times, trims.

use super::{Log, Service, refusal};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Code, Response, Status};

use imprint_client::v1;
use imprint_proto::batch::{HEADER_LEN, PACKED_HEADER_KEY, StampedBatch, user_headers};
use xxhash_rust::xxh3::xxh3_64;

/// How subscriptions behave.
#[derive(Default)]
pub struct Subscriptions {
    /// Unset: the server does not know them.
    pub known: bool,
    /// Each of the next ones ends so after this many answers.
    pub ends: Vec<(u32, Status)>,
    /// How many were opened.
    pub opened: u32,
}

/// Wakes whoever waits at the end of the log.
pub type News = Arc<Notify>;

impl Log {
    /// The epochs of what lies in `from..to`, as answers give them.
    pub fn epochs_of(&self, from: u64, to: u64) -> Vec<v1::EpochRange> {
        let mut epochs: Vec<v1::EpochRange> = Vec::new();
        for (epoch, start) in &self.epochs {
            if *start <= from {
                epochs.clear();
            }
            if *start < to {
                epochs.push(v1::EpochRange {
                    epoch: *epoch,
                    start_offset: (*start).max(from),
                });
            }
        }
        epochs
    }

    /// A leader of a later epoch writes from here on, where the log ended or was cut back to.
    pub fn begin_epoch(&mut self, epoch: u64, start: u64) {
        self.batches.retain(|batch| batch.next_offset() <= start);
        self.epochs.retain(|(_, begun)| *begun < start);
        self.next_offset = start;
        self.epochs.push((epoch, start));
    }

    pub fn end_of_epoch(&self, asked: u64) -> v1::OffsetForEpochResponse {
        let mut known = self.epochs.iter().filter(|(epoch, _)| *epoch <= asked);
        let later = self.epochs.iter().find(|(epoch, _)| *epoch > asked);
        v1::OffsetForEpochResponse {
            epoch: known.next_back().map_or(0, |(epoch, _)| *epoch),
            end_offset: later.map_or(self.next_offset, |(_, start)| *start),
        }
    }

    /// Refuses an offset that the log doesn't hold, as servers do.
    pub fn check_within(&self, offset: u64) -> Result<(), Status> {
        if (self.start_offset..=self.next_offset).contains(&offset) {
            return Ok(());
        }
        let mut status = refusal(Code::OutOfRange, "OFFSET_OUT_OF_RANGE");
        let metadata = status.metadata_mut();
        let number = |number: u64| number.to_string().parse().unwrap();
        metadata.insert("imprint-start-offset", number(self.start_offset));
        metadata.insert("imprint-end-offset", number(self.next_offset));
        Err(status)
    }
}

/// The end of a subscription that the test asked for, if one is due.
fn next_end(log: &Mutex<Log>) -> Option<(u32, Status)> {
    let mut log = log.lock().unwrap();
    log.subscriptions.opened += 1;
    let ends = &mut log.subscriptions.ends;
    (!ends.is_empty()).then(|| ends.remove(0))
}

pub(super) fn subscribe(
    service: Service,
    request: v1::SubscribeRequest,
) -> Result<Response<BoxStream<v1::PollResponse>>, Status> {
    if !service.log().subscriptions.known {
        return Err(Status::unimplemented(""));
    }
    let news = Arc::clone(&service.log().news);
    let mut end = next_end(&service.0.log);
    let mut poll = v1::PollRequest {
        topic: request.topic,
        partition: request.partition,
        position: request.position,
        max_bytes: request.max_bytes,
        packed: request.packed,
        ..v1::PollRequest::default()
    };
    let idle = Duration::from_millis(request.idle_ms.into());
    let (sender, answers) = mpsc::channel(1);
    tokio::spawn(async move {
        loop {
            if let Some((left, status)) = &mut end {
                if *left == 0 {
                    let _ = sender.send(Err(status.clone())).await;
                    return;
                }
                *left -= 1;
            }
            let more = news.notified();
            tokio::pin!(more);
            more.as_mut().enable();
            let mut answer = service.answer(&poll);
            if answer
                .as_ref()
                .is_ok_and(|answer| answer.batches.is_empty())
            {
                let _ = tokio::time::timeout(idle, more).await;
                answer = service.answer(&poll);
            }
            let next = answer.as_ref().map(|answer| answer.next_offset).ok();
            if sender.send(answer).await.is_err() || next.is_none() {
                return;
            }
            let at = next.map(v1::position::At::Offset);
            poll.position = Some(v1::Position { at });
        }
    });
    Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
}

/// A packed batch with another encoding's number, and right checksums.
pub(super) fn in_a_later_encoding(batch: &StampedBatch) -> Vec<u8> {
    let headers = batch.frames().next().unwrap().user_headers;
    let envelope = user_headers::find(headers, PACKED_HEADER_KEY)
        .unwrap()
        .value;
    let mut bytes = batch.to_contiguous().to_vec();
    let encoding_at = bytes.len() - envelope.len() + imprint_proto::envelope::HEADER_LEN;
    bytes[encoding_at] = 99;
    let of_frame = xxh3_64(&bytes[HEADER_LEN + 8..]).to_le_bytes();
    bytes[HEADER_LEN..HEADER_LEN + 8].copy_from_slice(&of_frame);
    let of_batch = xxh3_64(&[&bytes[..40], &bytes[48..52], &of_frame[..]].concat());
    bytes[40..48].copy_from_slice(&of_batch.to_le_bytes());
    bytes
}
