//! `imprint produce`: stdin or a file into a topic, in bounded memory.
//!
//! A thread of its own reads, because a read of a terminal or a pipe can't be cancelled; two chunks
//! wait at most. The producer's buffer bounds the rest.

use super::args::{Format, InputFormat, KeyHash, ProduceArgs};
use super::context::{Context, interrupted, interrupted_again};
use super::encode::Encoder;
use super::exit::CliError;
use super::input::{Decoder, Line};
use super::lines::Splitter;
use super::output::{self, say};
use super::progress;
use imprint_client::{
    Guarantee, NewMessage, Outcome, Partitioner, ProduceError, Producer, ProducerOptions,
    TransactionOptions, UserHeader,
};
use imprint_node_base::support::{suggest::suggest, text_file, units::format_size};
use imprint_node_state::{
    controller::settings::{Settings, TopicSettings},
    schema_codecs::Part,
};
use imprint_raft::causes::with_causes;
use indicatif::ProgressBar;
use serde_json::json;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Bytes per read.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNKS_AHEAD: usize = 2;
/// A signal to a whole pipeline also ends the input. This is the time for it to be noticed before the commit.
const SIGNAL_LAG: Duration = Duration::from_millis(50);

/// What was handed to the producer.
#[derive(Debug, Default)]
struct Sent {
    messages: u64,
    bytes: u64,
    /// Set once the input was opened.
    begun: Option<Instant>,
}

/// From a line of the input to a message.
struct Conversion<'a> {
    decoder: Decoder<'a>,
    encoder: Encoder,
}

/// Produces until the input ends, an error, or Ctrl-C; then waits for the answers and says how much was stored.
pub async fn run(context: &Context, mut args: ProduceArgs) -> Result<(), CliError> {
    args.file.take_if(|path| path.as_os_str() == "-");
    let conversion = Conversion {
        decoder: Decoder::new(&args)?,
        encoder: Encoder::new(&context.client, &args).await?,
    };
    if args.tombstones {
        check_compacted(context, &args.topic).await?;
    }
    if let Some(id) = &args.transactional_id {
        return Box::pin(transact(context, &args, id, conversion)).await;
    }
    let producer = context
        .client
        .producer(&args.topic, options(context, &args))
        .await?;
    let producer = producer.with_partitioner(partitioner(&args));
    check_recent_keys(context, &args, &producer).await?;
    let mut sent = Sent::default();
    let copied = copy(&producer, &args, conversion, &mut sent).await;
    summary(context.format, &args.topic, producer.acknowledged(), &sent)?;
    copied
}

/// Commits the whole input, or none of it.
async fn transact(
    context: &Context,
    args: &ProduceArgs,
    id: &str,
    conversion: Conversion<'_>,
) -> Result<(), CliError> {
    let mut settings = TransactionOptions::default();
    settings.timeout = args.transaction_timeout.unwrap_or(settings.timeout);
    settings.producer = options(context, args);
    settings.partitioner = partitioner(args);
    let (timeout, mut sent) = (settings.timeout, Sent::default());
    let mut producer = context.client.transactional_producer(id, settings).await?;
    let topic = producer.topic(&args.topic).await?;
    let copied = async {
        check_recent_keys(context, args, topic).await?;
        copy(topic, args, conversion, &mut sent).await?;
        if args.file.is_none() {
            tokio::time::sleep(SIGNAL_LAG).await;
        }
        Ok(())
    };
    let mut result = tokio::select! {
        biased;
        ended = interrupted() => Err(ended),
        copied = copied => copied,
    };
    if result.is_ok() {
        result = producer.commit().await.map_err(CliError::Call);
    }
    if matches!(&result, Err(CliError::Call(error)) if error.outcome() == Outcome::Unknown) {
        say("the transaction may be committed: `imprint transaction describe` shows its outcome");
        return result;
    }
    let closed = tokio::select! {
        closed = producer.close() => closed.map_err(CliError::from),
        ended = interrupted_again() => Err(ended),
    };
    if let Err(error) = closed {
        say(&format!(
            "warning: readers may not see the transaction's outcome yet: {error}"
        ));
    }
    match result {
        Ok(()) => summary(context.format, &args.topic, sent.messages, &sent)?,
        Err(_) if sent.begun.is_some_and(|begun| begun.elapsed() >= timeout) => say(&format!(
            "nothing was committed: the input took more than {timeout:?} (--transaction-timeout)"
        )),
        Err(_) => say("nothing was committed"),
    }
    result
}

fn partitioner(args: &ProduceArgs) -> Partitioner {
    match args.partitioner {
        None => Partitioner::OfTopic,
        Some(KeyHash::Xxh3) => Partitioner::Xxh3,
        Some(KeyHash::Murmur2) => Partitioner::Murmur2,
        Some(KeyHash::Crc32) => Partitioner::Crc32,
        Some(KeyHash::Fnv1a) => Partitioner::Fnv1a,
    }
}

/// `None` for a user who may not see the topic's settings.
async fn is_compacted(context: &Context, topic: &str) -> Result<Option<bool>, CliError> {
    let settings = Settings::from_iter(context.admin().get_topic(topic).await?.settings);
    // Such a user gets only this one.
    let is_known = settings.keys().any(|name| name != "max_batch_bytes");
    Ok(is_known.then(|| TopicSettings::of(&settings).is_compacted()))
}

/// Refuses tombstones that would delete nothing.
async fn check_compacted(context: &Context, topic: &str) -> Result<(), CliError> {
    match is_compacted(context, topic).await? {
        Some(true) => {}
        Some(false) => {
            let trim = suggest("topic trim").arg(topic).flag("--before", "OFFSET");
            return Err(CliError::Unusable(format!(
                "topic {topic} is not compacted, so a tombstone deletes nothing. `{trim}` and retention delete whole ranges of \
                 messages; to send a null value anyway, use --input json with a null payload"
            )));
        }
        None => say(&format!(
            "warning: a tombstone deletes nothing unless topic {topic} is compacted, and you may not see its settings"
        )),
    }
    Ok(())
}

/// Refuses to write values or tombstones that would miss the stored ones, because other producers ignore the topic's partitioner.
/// It only warns where nothing is superseded, and most keys are where it would put them or fit no hash.
async fn check_recent_keys(
    context: &Context,
    args: &ProduceArgs,
    producer: &Producer,
) -> Result<(), CliError> {
    let has_keys =
        args.key.is_some() || args.key_delimiter.is_some() || args.input == InputFormat::Json;
    if !has_keys || args.partition.is_some() || args.partitioner.is_some() {
        return Ok(());
    }
    // Producing reports any failure that matters.
    let (admin, topic) = (context.client.admin(), &args.topic);
    let Ok(hashes) = admin.key_hashes(topic).await else {
        return Ok(());
    };
    if hashes.is_empty() {
        return Ok(());
    }
    let own = match producer.partitioner().await {
        Ok(own) => own.name(),
        Err(error) if error.is_transient() => return Err(error.into()),
        Err(_) => return Ok(()),
    };
    let Some((rank, recent)) = hashes.into_iter().enumerate().find(|(_, hash)| hash != own) else {
        return Ok(());
    };
    // Keys also fit no hash after partitions were added, which was accepted then.
    let (remedy, supersedes) = match Partitioner::named(&recent) {
        None => ("--partition".to_owned(), args.tombstones),
        Some(_) => (
            format!("--partitioner {recent}"),
            rank == 0 || is_compacted(context, topic).await? != Some(false),
        ),
    };
    let problem = format!(
        "recent keys of {topic} were not placed by its partitioner, so a key may land in another partition than before, where it \
         supersedes nothing; use {remedy}"
    );
    if supersedes {
        let refusal = format!("{problem}, or accept that with --partitioner {own}");
        return Err(CliError::Unusable(refusal));
    }
    say(&format!("warning: {problem}"));
    Ok(())
}

/// Sends the input and waits for the acknowledgements, as slowly as the user's write quota demands.
async fn copy(
    producer: &Producer,
    args: &ProduceArgs,
    conversion: Conversion<'_>,
    sent: &mut Sent,
) -> Result<(), CliError> {
    producer.wait_for_quota(true);
    tokio::select! {
        biased;
        never = warn_of_quota(producer) => match never {},
        copied = send_and_flush(producer, args, conversion, sent) => copied,
    }
}

async fn warn_of_quota(producer: &Producer) -> Infallible {
    let quota = producer.throttled().await;
    let size = format_size(quota);
    let unit = if size.ends_with('B') { "" } else { " bytes" };
    say(&format!(
        "warning: slowed down by the user's write quota of {size}{unit}/s"
    ));
    std::future::pending().await
}

async fn send_and_flush(
    producer: &Producer,
    args: &ProduceArgs,
    conversion: Conversion<'_>,
    sent: &mut Sent,
) -> Result<(), CliError> {
    check_partition(producer, args)?;
    check_key(producer, args)?;
    let limit = usize::try_from(producer.limits().max_batch_bytes).unwrap_or(usize::MAX);
    let input = read_ahead(args.file.as_deref(), args.input)?;
    sent.begun = Some(Instant::now());
    let mut splitter = Splitter::new(
        &args.delimiter.0,
        args.keep_delimiter,
        conversion.decoder.max_line_bytes(limit),
    );
    let pumped = tokio::select! {
        pumped = pump(producer, args, input, &mut splitter, conversion, sent) => pumped,
        ended = interrupted() => Err(ended),
    };
    // A second Ctrl-C does not wait for the answers, but says what is known.
    let impatient = async {
        match &pumped {
            Err(CliError::Interrupted | CliError::Terminated) => {
                // The buffer may hold hours of a small quota.
                producer.wait_for_quota(false);
                interrupted_again().await
            }
            _ => interrupted().await,
        }
    };
    let flushed = tokio::select! {
        flushed = producer.flush() => Ok(flushed),
        ended = impatient => Err(ended),
    }?;
    // The first batch that failed explains more than what stopped because of it.
    producer.first_failure().map_or(flushed, Err)?;
    pumped
}

/// Said before anything is read: there may be no message to fail.
fn check_partition(producer: &Producer, args: &ProduceArgs) -> Result<(), ProduceError> {
    let count = producer.partitions();
    match args.partition.filter(|partition| *partition >= count) {
        None => Ok(()),
        Some(partition) => Err(ProduceError::UnknownPartition {
            topic: args.topic.clone(),
            partition,
            count,
        }),
    }
}

fn check_key(producer: &Producer, args: &ProduceArgs) -> Result<(), CliError> {
    let limit = producer.limits().max_header_field_bytes as usize;
    match args.key.as_ref().map_or(0, String::len) {
        len if len > limit => Err(CliError::Usage(format!(
            "--key: {len} bytes, the limit is {limit}"
        ))),
        _ => Ok(()),
    }
}

fn options(context: &Context, args: &ProduceArgs) -> ProducerOptions {
    let defaults = ProducerOptions::default();
    ProducerOptions {
        guarantee: match (args.at_least_once, args.at_most_once) {
            (true, _) => Guarantee::AtLeastOnce,
            (_, true) => Guarantee::AtMostOnce,
            _ => Guarantee::ExactlyOnce,
        },
        name: args.name.clone().unwrap_or_default(),
        batch_messages: args.batch,
        linger: args.linger_ms,
        delivery_timeout: context.timeout.unwrap_or(defaults.delivery_timeout),
        // Leaves no gaps in a partition, so the user can resume after the last stored message.
        stop_at_failure: true,
        ..defaults
    }
}

async fn pump(
    producer: &Producer,
    args: &ProduceArgs,
    mut input: mpsc::Receiver<io::Result<Vec<u8>>>,
    splitter: &mut Splitter,
    Conversion {
        mut decoder,
        mut encoder,
    }: Conversion<'_>,
    sent: &mut Sent,
) -> Result<(), CliError> {
    let headers: Vec<UserHeader<'_>> = args
        .header
        .iter()
        .map(|(key, value)| UserHeader::text(key, value))
        .collect();
    let common = NewMessage {
        partition: args.partition,
        key: args.key.as_deref().map(str::as_bytes),
        headers: &headers,
        ..NewMessage::default()
    };
    let progress = match io::stdin().is_terminal() {
        true => ProgressBar::hidden(),
        false => progress::counter("{msg} messages, {decimal_bytes_per_sec}"),
    };
    while let Some(chunk) = input.recv().await {
        let chunk = chunk.map_err(|error| input_error(args, error))?;
        splitter.push(&chunk);
        while let Some(line) = splitter
            .next_message()
            .map_err(|error| CliError::Usage(error.to_string()))?
        {
            send_line(
                (producer, &args.topic),
                decoder.decode(line)?,
                &mut encoder,
                common,
                sent,
            )
            .await?;
        }
        if let Some(error) = producer.first_failure() {
            return Err(error.into());
        }
        progress.set_message(sent.messages.to_string());
        progress.set_position(sent.bytes);
    }
    if let Some(line) = splitter.rest() {
        send_line(
            (producer, &args.topic),
            decoder.decode(line)?,
            &mut encoder,
            common,
            sent,
        )
        .await?;
    }
    Ok(())
}

/// Sends a line's message. `common` has the partition, default key and extra headers from the flags.
async fn send_line(
    (producer, topic): (&Producer, &str),
    line: Line<'_>,
    encoder: &mut Encoder,
    common: NewMessage<'_>,
    sent: &mut Sent,
) -> Result<(), CliError> {
    let all_headers: Vec<UserHeader<'_>>;
    let mut time = None;
    let (key, payload, headers) = match &line {
        Line::Blank => return Ok(()),
        Line::Plain { key, payload } => (*key, *payload, common.headers),
        Line::Tombstone { key } => {
            all_headers = [common.headers, &[NewMessage::tombstone_header()]].concat();
            (*key, &[][..], &all_headers[..])
        }
        Line::Json(json) => {
            encoder.check_decoded(topic, json.was_decoded).await?;
            time = json.origin_timestamp_us;
            all_headers = json
                .headers()
                .chain(common.headers.iter().copied())
                .collect();
            (json.key.as_deref(), &json.payload[..], &all_headers[..])
        }
    };
    let message = NewMessage {
        key: key.or(common.key),
        payload,
        headers,
        ..common
    };
    if encoder.is_off() {
        return send(producer, message, time, sent).await;
    }
    // A tombstone's header says that its empty payload is null.
    let is_extra = |header: &UserHeader<'_>| header.key == NewMessage::tombstone_header().key;
    let is_tombstone = payload.is_empty() && headers.iter().any(is_extra);
    if encoder.encodes(Part::Value)
        && matches!(line, Line::Plain { key: None, .. })
        && payload.trim_ascii().is_empty()
    {
        return Ok(());
    }
    let key = encoder.encode(Part::Key, message.key, sent.messages + 1)?;
    let value = encoder.encode(
        Part::Value,
        (!is_tombstone).then_some(payload),
        sent.messages + 1,
    )?;
    let headers = Vec::from_iter(
        headers
            .iter()
            .copied()
            .filter(|header| !encoder.replaces(header)),
    );
    let message = NewMessage {
        key: key.as_deref().or(message.key),
        payload: value.as_deref().unwrap_or(payload),
        headers: &headers,
        ..message
    };
    send(producer, message, time, sent).await
}

async fn send(
    producer: &Producer,
    message: NewMessage<'_>,
    time_us: Option<u64>,
    sent: &mut Sent,
) -> Result<(), CliError> {
    let bytes = message.payload.len() as u64;
    let accepted = producer
        .send_at(message, time_us)
        .await
        .map_err(|error| match error {
            ProduceError::Message(reason) => CliError::Usage(format!(
                "message {} with {bytes} bytes of payload: {}",
                sent.messages + 1,
                with_causes(&reason)
            )),
            error => error.into(),
        });
    // The answer is looked at by `first_failure` and `flush`.
    drop(accepted?);
    sent.messages += 1;
    sent.bytes += bytes;
    Ok(())
}

fn summary(format: Format, topic: &str, stored: u64, sent: &Sent) -> Result<(), CliError> {
    let Some(begun) = sent.begun else {
        return Ok(());
    };
    let seconds = begun.elapsed().as_secs_f64().max(1e-6);
    let rate = sent.bytes as f64 / seconds / 1e6;
    let messages = match stored == sent.messages {
        true => format!("{stored} messages stored"),
        false => format!("{stored} of {} messages known to be stored", sent.messages),
    };
    say(&format!(
        "{messages} in {topic}, {} bytes of payload, {seconds:.3} s, {:.0} msg/s, {rate:.2} MB/s",
        sent.bytes,
        stored as f64 / seconds,
    ));
    if format == Format::Table {
        return Ok(());
    }
    let value = json!({
        "topic": topic,
        "messages": stored,
        "messages_read": sent.messages,
        "payload_bytes_read": sent.bytes,
        "seconds": seconds,
    });
    output::document(format, &value, String::new)
}

fn input_error(args: &ProduceArgs, error: io::Error) -> CliError {
    CliError::file(args.file.as_deref().unwrap_or(Path::new("stdin")), error)
}

/// Starts the reading thread. It ends with the input, an error, or when nobody takes its chunks.
fn read_ahead(
    file: Option<&Path>,
    format: InputFormat,
) -> Result<mpsc::Receiver<io::Result<Vec<u8>>>, CliError> {
    let mut source: Box<dyn Read + Send> = match file {
        None => Box::new(io::stdin()),
        Some(path) => Box::new(File::open(path).map_err(|error| CliError::file(path, error))?),
    };
    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
    std::thread::spawn(move || {
        // Lines are bytes, whereas JSON is text.
        if format == InputFormat::Json {
            source = match text_file::stream(io::BufReader::new(source)) {
                Ok(text) => text,
                Err(error) => return drop(sender.blocking_send(Err(error))),
            };
        }
        loop {
            let chunk = match read_chunk(&mut source) {
                Ok(chunk) if chunk.is_empty() => return,
                other => other,
            };
            let failed = chunk.is_err();
            if sender.blocking_send(chunk).is_err() || failed {
                return;
            }
        }
    });
    Ok(chunks)
}

fn read_chunk(source: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match source.read(&mut chunk) {
            Ok(length) => {
                chunk.truncate(length);
                return Ok(chunk);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
