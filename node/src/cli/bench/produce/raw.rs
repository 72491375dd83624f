//! The load of a generator that does nothing but send: batches that were built before, over one gRPC stream per
//! producer, to the leader, with nothing of the client in between.

use super::load::{Load, Measured, Window};
use crate::cli::exit::{CliError, ExitStatus};
use bytes::Bytes;
use imprint_client::v1::{self, send_stream_response::Kind};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// Different batches, sent in turn.
const BATCHES: usize = 16;
/// Between two attempts to have a stream again.
const TRY_EVERY: Duration = Duration::from_millis(50);

struct Stream {
    requests: mpsc::Sender<v1::SendStreamRequest>,
    answers: Streaming<v1::SendStreamResponse>,
}

pub async fn produce(load: Arc<Load>, number: u32, window: Window) -> Result<Measured, CliError> {
    let batches = (0..BATCHES).map(|at| load.build(at * load.args.batch as usize));
    let batches: Vec<Bytes> = batches
        .map(|batch| Ok(batch?.into_bytes()))
        .collect::<Result<_, CliError>>()?;
    let mut stream = to_leader(&load, load.partition_of(number)).await?;
    let mut measured = Measured::new()?;
    let mut under_way = VecDeque::new();
    for batch in batches.iter().cycle() {
        if window.is_over() {
            break;
        }
        if under_way.len() >= load.args.in_flight as usize {
            let answered = wait(&mut stream, &mut under_way, &mut measured, &window).await;
            if let Err(error) = answered {
                // The partition's leader changed, or is gone.
                measured.lost(under_way.len() + 1, &error);
                under_way.clear();
                stream = again(&load, number, error).await?;
            }
        }
        let request = v1::SendStreamRequest {
            batch: batch.clone(),
            ..v1::SendStreamRequest::default()
        };
        under_way.push_back(Instant::now());
        // Never full; a stream that is over says so where the answer is awaited.
        let _ = stream.requests.try_send(request);
    }
    while !under_way.is_empty() {
        let answered = wait(&mut stream, &mut under_way, &mut measured, &window).await;
        if let Err(error) = answered {
            measured.lost(under_way.len() + 1, &error);
            break;
        }
    }
    Ok(measured)
}

/// Another stream after one ended, as soon as somebody leads.
async fn again(load: &Load, number: u32, mut ended: CliError) -> Result<Stream, CliError> {
    let give_up = Instant::now() + load.client.options().deadline;
    while ended.status() == ExitStatus::Unavailable && Instant::now() < give_up {
        tokio::time::sleep(TRY_EVERY).await;
        match to_leader(load, load.partition_of(number)).await {
            Ok(stream) => return Ok(stream),
            Err(error) => ended = error,
        }
    }
    Err(ended)
}

async fn wait(
    stream: &mut Stream,
    under_way: &mut VecDeque<Instant>,
    measured: &mut Measured,
    window: &Window,
) -> Result<(), CliError> {
    let sent = under_way.pop_front();
    match stream.answers.message().await {
        Ok(Some(_)) => {
            sent.into_iter()
                .for_each(|sent| measured.acknowledged(window, sent));
            Ok(())
        }
        Ok(None) => Err(broken(&Status::unavailable("the stream ended"))),
        Err(status) => Err(broken(&status)),
    }
}

async fn to_leader(load: &Load, partition: u32) -> Result<Stream, CliError> {
    let first = load.client.servers().next().unwrap_or_default();
    let (stream, leader) = open(load, partition, first).await?;
    if leader.is_empty() || leader == first {
        return Ok(stream);
    }
    // An address that only works elsewhere costs a hop, no more.
    let direct = open(load, partition, &leader).await;
    Ok(direct.map_or(stream, |(direct, _)| direct))
}

/// Opens a stream; gives the leader's address.
async fn open(load: &Load, partition: u32, address: &str) -> Result<(Stream, String), CliError> {
    let failed = |error: tonic::transport::Error| {
        CliError::NotInTime(format!("no connection to {address}: {error}"))
    };
    let mut log = load.client.raw_log_service(address).map_err(failed)?;
    let (requests, queue) = mpsc::channel(load.args.in_flight as usize + 1);
    let opening = v1::SendStreamRequest {
        topic: load.topic.clone(),
        partition,
        ..v1::SendStreamRequest::default()
    };
    let _ = requests.try_send(opening);
    let answers = log.send_stream(ReceiverStream::new(queue)).await;
    let mut answers = answers.map_err(|status| broken(&status))?.into_inner();
    let first = answers.message().await.map_err(|status| broken(&status))?;
    let leader = match first.and_then(|first| first.kind) {
        Some(Kind::Opened(opened)) => opened.leader.unwrap_or_default().address,
        _ => return Err(broken(&Status::internal("the stream did not open"))),
    };
    Ok((Stream { requests, answers }, leader))
}

fn broken(status: &Status) -> CliError {
    let code = super::super::super::exit::status_of(status.code());
    CliError::Stream {
        message: status.message().to_owned(),
        status: code,
    }
}
