//! One connection: requests take effect in order and are answered in order.
//!
//! The reader turns each request into a future of its response, and the writer awaits those in turn. Only Produce is pipelined: the
//! reader proposes its batches and continues. Any other request runs in the writer, and the next request waits for it.

use super::{
    Call, Connection,
    api::{self, Reply},
    cut_off, throttle,
};
use crate::{
    clients::Event,
    config::keys,
    failure::Failure,
    listener::{accept::Accepted, stalled::time_is_up},
};
use bytes::Bytes;
use imprint_node_core::{Core, Pipeline};
use imprint_proto::kafka::requests::{self, RequestError};
use imprint_raft::{ready::ready_or, timers::IdleTimer};
use kafka_protocol::{
    messages::{ApiKey, RequestHeader},
    protocol::{Decodable, StrBytes},
};
use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf},
    sync::{Mutex, mpsc},
    time::{Instant, error::Elapsed, timeout},
};

/// Requests whose responses have not been written.
const MAX_IN_FLIGHT: usize = 32;
/// How long requests in flight may continue once no more are read. A client may commit or leave its group and close at once.
const LINGER: Duration = Duration::from_secs(1);
/// Memory for an array element of a request, decoded and answered.
const ELEMENT_BYTES: usize = 256;
/// The most that one system call takes.
const PIECES_PER_WRITE: usize = 1024;

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub(super) enum Closed {
    #[error("the client closed the connection")]
    ByClient,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the connection was idle or stalled")]
    Idle(#[from] Elapsed),
    #[error(
        "a request of {size} bytes exceeds kafka.max_request_bytes ({limit}), or the client uses another protocol"
    )]
    TooLarge { size: u32, limit: u64 },
    #[error("a request of {size} bytes before authentication, the limit is {limit}")]
    BeforeLogin { size: u32, limit: u64 },
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("a response can't be encoded: {0}")]
    Encoding(String),
    #[error(transparent)]
    Unavailable(Failure),
    #[error("this node reaches no majority")]
    CutOff,
}

pub(super) async fn serve(connection: Arc<Connection>, stream: Accepted) {
    let core = &connection.server.core;
    let (input, output) = tokio::io::split(stream);
    let (replies, queued) = mpsc::channel(MAX_IN_FLIGHT);
    let reader = Reader {
        connection: Arc::clone(&connection),
        input: BufReader::new(input),
        pipeline: core.pipeline(),
        turn: Arc::default(),
        idle: IdleTimer::new(idle_timeout(core)),
    };
    let reading = async {
        let read = connection
            .closing
            .run_until_cancelled(Box::pin(reader.run(replies)))
            .await;
        report(&connection, read.unwrap_or(Ok(())));
        tokio::time::sleep(LINGER).await;
    };
    tokio::select! {
        biased;
        () = connection.aborted.cancelled() => {}
        // First, so that a client that never pauses still gets its responses.
        written = write_in_order(&connection, output, queued) => report(&connection, written),
        () = reading => {}
        failure = Box::pin(connection.login_ended()) => report(&connection, Err(Closed::Unavailable(failure))),
    }
}

fn idle_timeout(core: &Core) -> Duration {
    core.node.settings.get(keys::KAFKA_IDLE_TIMEOUT)
}

fn report(connection: &Connection, result: Result<(), Closed>) {
    let Err(reason) = result else { return };
    let (id, peer) = (connection.id, connection.peer);
    if matches!(
        reason,
        Closed::ByClient | Closed::Io(_) | Closed::Idle(_) | Closed::CutOff
    ) {
        tracing::debug!(id, %peer, %reason, "a Kafka connection ended");
        return;
    }
    connection.server.core.metrics().refused("kafka_requests");
    connection.note(Event::Error);
    if connection.server.may_warn() {
        tracing::warn!(%peer, %reason, "closing a Kafka connection");
    }
}

struct Reader {
    connection: Arc<Connection>,
    input: BufReader<ReadHalf<Accepted>>,
    pipeline: Pipeline,
    /// Held by the request that is taking effect.
    turn: Arc<Mutex<()>>,
    idle: IdleTimer,
}

impl Reader {
    async fn run(mut self, replies: mpsc::Sender<Reply>) -> Result<(), Closed> {
        let core = Arc::clone(&self.connection.server.core);
        let context = self
            .connection
            .caller
            .lock()
            .context(core.limits().default_deadline);
        let active = timeout(context.left(), core.control.need_served_version(&context)).await?;
        active.map_err(Closed::Unavailable)?;
        core.control.wait_initial_version(&context).await;
        core.logins
            .await_settings()
            .await
            .map_err(Closed::Unavailable)?;
        while let Ok(slot) = replies.reserve().await {
            self.wait_for_request().await?;
            slot.send(self.start_request().await?);
        }
        Ok(())
    }

    async fn wait_for_request(&mut self) -> Result<(), Closed> {
        loop {
            let was_busy = self.turn.try_lock().is_err();
            match self.idle.wait(self.input.fill_buf()).await {
                Some(Ok([])) => return Err(Closed::ByClient),
                Some(read) => return read.map(drop).map_err(Closed::Io),
                None if was_busy => {}
                None => return Err(Closed::Io(io::ErrorKind::TimedOut.into())),
            }
        }
    }

    async fn start_request(&mut self) -> Result<Reply, Closed> {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        if self.connection.closing.is_cancelled() {
            return Err(Closed::ByClient);
        }
        let server = &self.connection.server;
        throttle::before_request(&self.connection, self.input.buffer()).await;
        let login_limit = self.connection.login_limit();
        let (mut body, mut charge) = server.inbox.read(&mut self.input, login_limit).await?;
        if let Some(reply) = self.connection.bare_sasl(&body).await? {
            return Ok(reply);
        }
        let checked = match requests::check(&body) {
            Ok(checked) => checked,
            Err(error) => return api::refuse(error),
        };
        let (key, version) = (checked.key, checked.version);
        self.connection.check_login(key).await?;
        if cut_off::refuses(server, key).await {
            return Err(Closed::CutOff);
        }
        let decoded_bytes = (checked.elements * ELEMENT_BYTES) as u64;
        charge.permit.settle(body.len() as u64 + decoded_bytes);
        let header = RequestHeader::decode(&mut body, key.request_header_version(version));
        let header = header.map_err(|_| RequestError::Malformed)?;
        let call = Call {
            core: Arc::clone(&server.core),
            version,
            // Copied, since a slice would keep the whole request in memory.
            client_id: StrBytes::from_string(header.client_id.unwrap_or_default().to_string()),
            connection: Arc::clone(&self.connection),
        };
        self.connection.note(Event::Request {
            client_id: Some(call.client_id.as_str()),
            software: None,
        });
        let (reply, turn) = if key == ApiKey::Produce {
            let reply =
                api::pipelined(call, &mut self.pipeline, header.correlation_id, body).await?;
            charge.shrink(decoded_bytes);
            (reply, None)
        } else {
            (
                api::dispatch(key, call, header.correlation_id, body)?,
                Some(turn),
            )
        };
        Ok(Box::pin(async move {
            let response = reply.await;
            drop((turn, charge));
            response
        }))
    }
}

async fn write_in_order(
    connection: &Connection,
    mut output: WriteHalf<Accepted>,
    mut queued: mpsc::Receiver<Reply>,
) -> Result<(), Closed> {
    let core = &connection.server.core;
    while let Some(reply) = queued.recv().await {
        let response = reply.await?;
        if connection.aborted.is_cancelled() {
            break;
        }
        write(core, &mut output, response.into()).await?;
    }
    Ok(output.shutdown().await?)
}

/// Writes a response, and frees each piece with its share of the read budget as soon as it is sent.
async fn write(
    core: &Core,
    output: &mut WriteHalf<Accepted>,
    mut pieces: VecDeque<Bytes>,
) -> Result<(), Closed> {
    let mut kept: usize = pieces.iter().map(Bytes::len).sum();
    let mut held = core.read_budget().take_anyway(kept as u64);
    // Of the first piece.
    let mut sent = 0;
    while kept > 0 {
        let slices = pieces.iter().take(PIECES_PER_WRITE);
        let mut slices: Vec<_> = slices.map(|piece| IoSlice::new(piece)).collect();
        slices[0].advance(sent);
        match unless_stalled(core, output.write_vectored(&slices)).await? {
            0 => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
            written => sent += written,
        }
        while let Some(length) = pieces.front().map(Bytes::len).filter(|len| *len <= sent) {
            pieces.pop_front();
            (sent, kept) = (sent - length, kept - length);
        }
        held.settle(kept as u64);
    }
    unless_stalled(core, output.flush()).await
}

/// Consumers leave a prefetched response unread while they work. So one that takes nothing is dropped only when memory is short.
async fn unless_stalled<T>(
    core: &Core,
    progress: impl Future<Output = io::Result<T>>,
) -> Result<T, Closed> {
    let written = ready_or(pin!(progress), |mut progress| async move {
        let (budget, started) = (core.read_budget(), Instant::now());
        let mut since = started;
        loop {
            tokio::select! {
                biased;
                written = &mut progress => return written,
                () = time_is_up(since, core.limits().slow_reader, budget) => since = Instant::now(),
            }
            if budget.used() > budget.limit() / 2 || since - started >= idle_timeout(core) {
                core.metrics().slow_reader();
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    })
    .await;
    Ok(written?)
}
