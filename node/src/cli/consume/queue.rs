//! `imprint consume --queue`: takes messages from a work queue, and acknowledges each.
//!
//! A message is accepted once it has reached stdout's reader, or the output of an `--exec` command that exited with 0 has. A signal ends a
//! wait or a command, but never an acknowledgement. That also takes the next messages, which are given back if the worker ends first.

use super::exec::{Failure, HANDLING_MARGIN, Handler};
use super::range::{self, End};
use super::sink::Sink;
use super::write::Style;
use crate::cli::args::{ConsumeArgs, OnTrimmed};
use crate::cli::context::{Context, interrupted};
use crate::cli::exit::CliError;
use crate::cli::output::{say, stdout_closed};
use futures_util::{FutureExt, StreamExt, future::LocalBoxFuture, stream};
use imprint_client::{Job, Queues, Received, TopicPartition, Verdict, Worker, WorkerOptions, v1};
use imprint_node_base::support::suggest::suggest;
use imprint_raft::causes::with_causes;
use std::collections::BTreeMap;
use std::convert::identity;
use std::io::Write;
use std::time::Duration;
use tokio::time::sleep;

/// The exit status with which a command rejects its message: `EX_DATAERR` of sysexits.h.
const REJECT_STATUS: i32 = 65;
/// Messages written before they are flushed and accepted.
const AT_ONCE: u64 = 500;
const LONG_POLL: Duration = Duration::from_secs(5);
/// The wait between two checks whether the end is reached.
const SHORT_POLL: Duration = Duration::from_millis(200);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(1);
/// Without `--retry-after`, on a queue that has no backoff.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const GIVE_BACK_AT_ONCE: usize = 32;

/// Works until the end asked for, an error, or a signal; then releases what it holds.
pub(super) async fn run(
    context: &Context,
    args: &ConsumeArgs,
    queue: &str,
    style: &Style,
    out: &mut Sink<'_>,
) -> Result<(), CliError> {
    if matches!(args.on_trimmed, OnTrimmed::End) {
        let problem =
            "--on-trimmed end cannot be used with --queue; `imprint group reset` skips messages";
        return Err(CliError::Usage(problem.to_owned()));
    }
    let mut handler = match &args.exec {
        Some(command) => Some(Handler::start(command, args.exec_timeout).await?),
        None => None,
    };
    let mut stop = Stop::new();
    let mut held = range::Held::default();
    let ends = stop
        .or(Ends::find(context, args, queue, &mut held))
        .await??;
    let topics = Vec::from_iter(args.topics.iter().map(String::as_str));
    let mut options = WorkerOptions::default();
    options.on_trimmed = super::on_trimmed(args);
    options.max_handling = (args.exec_timeout)
        .saturating_add(args.retry_after.unwrap_or(RETRY_AFTER))
        .saturating_add(HANDLING_MARGIN);
    let worker = stop
        .or(context.client.worker(queue, &topics, options))
        .await??;
    let mut session = Session {
        args,
        queue,
        worker,
        stop,
        trimmed: 0,
    };
    let ended = session.work(handler.as_mut(), ends, style, out).await;
    if let Err(error) = session.worker.close().await {
        say(&format!(
            "warning: {}; unfinished messages are redelivered when their locks expire",
            with_causes(&error)
        ));
    }
    ended.and_then(|end| held.check(end))
}

/// A signal, or the end of stdout's reader.
struct Stop(LocalBoxFuture<'static, CliError>);

impl Stop {
    fn new() -> Self {
        let stop = async {
            tokio::select! {
                ended = interrupted() => ended,
                ended = stdout_closed() => ended,
            }
        };
        Self(stop.boxed_local())
    }

    /// Runs `work` unless the command must end. Not to be called again after an error.
    async fn or<T>(&mut self, work: impl Future<Output = T>) -> Result<T, CliError> {
        tokio::select! {
            biased;
            ended = &mut self.0 => Err(ended),
            done = work => Ok(done),
        }
    }
}

struct Session<'a> {
    queue: &'a str,
    args: &'a ConsumeArgs,
    worker: Worker,
    stop: Stop,
    /// The last count of trimmed messages.
    trimmed: u64,
}

impl Session<'_> {
    async fn work(
        &mut self,
        mut handler: Option<&mut Handler<'_>>,
        mut ends: Option<Ends<'_>>,
        style: &Style,
        out: &mut Sink<'_>,
    ) -> Result<End, CliError> {
        let mut left = self.args.count.unwrap_or(u64::MAX);
        while left > 0 {
            let at_once = if handler.is_some() { 1 } else { AT_ONCE };
            let wait = ends.as_mut().map_or(LONG_POLL, |ends| {
                std::mem::replace(&mut ends.next_check, SHORT_POLL)
            });
            let jobs = self
                .receive(out.batch_size(left.min(at_once)), wait)
                .await?;
            self.check_trimmed(self.worker.trimmed())?;
            // With a busy producer, there is always another message.
            let may_be_done = ends
                .as_ref()
                .is_some_and(|ends| jobs.iter().all(|job| ends.is_last_or_later(job)));
            // How many to take with the acknowledgement of these.
            let next = match may_be_done {
                true => 0,
                false => (left - jobs.len() as u64).min(at_once),
            };
            match &mut handler {
                Some(handler) => {
                    for job in jobs {
                        left -= u64::from(self.execute(handler, job, next, out).await?);
                    }
                }
                None => {
                    left -= jobs.len() as u64;
                    self.print(jobs, next, style, out).await?;
                }
            }
            if let Some(ends) = ends.as_mut().filter(|_| may_be_done)
                && self.stop.or(ends.are_reached()).await??
            {
                return self.check_nothing_lost(ends).map(|()| End::Offsets);
            }
        }
        let Some(ends) = &mut ends else {
            return Ok(End::Count);
        };
        self.stop.or(ends.are_reached()).await??;
        self.check_nothing_lost(ends).map(|()| End::Count)
    }

    fn check_nothing_lost(&mut self, ends: &Ends<'_>) -> Result<(), CliError> {
        self.check_trimmed(ends.trimmed)?;
        let (dropped, kept) = (ends.dropped.1.saturating_sub(ends.dropped.0), ends.kept);
        let retry = suggest("group retry").arg(self.queue);
        let keep = suggest("group configure")
            .arg(self.queue)
            .flag("--on-exhausted", "keep");
        match dropped {
            0 if kept > 0 => Err(CliError::Kept(kept, retry.to_string())),
            0 => Ok(()),
            count => Err(CliError::Dropped(count, keep.to_string())),
        }
    }

    fn check_trimmed(&mut self, count: u64) -> Result<(), CliError> {
        if count > std::mem::replace(&mut self.trimmed, count) {
            match self.args.on_trimmed {
                OnTrimmed::Fail => return Err(trimmed_error(self.queue, self.args, count)),
                _ => say(&format!(
                    "warning: {}",
                    trimmed_error(self.queue, self.args, count)
                )),
            }
        }
        Ok(())
    }

    async fn receive(&mut self, most: usize, wait: Duration) -> Result<Vec<Job>, CliError> {
        loop {
            match self
                .stop
                .or(self.worker.next_batch_within(most, wait))
                .await?
            {
                Err(error) if error.is_transient() => {
                    say(&format!("warning: {}; retrying", with_causes(&error)));
                    self.stop.or(sleep(PAUSE_AFTER_FAILURE)).await?;
                }
                Err(error) => {
                    return Err(error.trimmed().map_or_else(
                        || error.into(),
                        |count| trimmed_error(self.queue, self.args, count),
                    ));
                }
                Ok(jobs) => return Ok(jobs),
            }
        }
    }

    async fn print(
        &mut self,
        jobs: Vec<Job>,
        next: u64,
        style: &Style,
        out: &mut Sink<'_>,
    ) -> Result<(), CliError> {
        let print = async {
            for job in &jobs {
                let TopicPartition { topic, partition } = &job.partition;
                let more = [("deliveries", job.deliveries.into())];
                style
                    .write(out, (topic, *partition), &job.record(), &more)
                    .await?;
                out.end_message();
            }
            out.hand_over().await
        };
        let printed = self.stop.or(print).await.and_then(identity);
        self.accept_taken(jobs, printed, next, out).await
    }

    /// Accepts the messages that have reached stdout's reader. If that is not all, the others are given back.
    async fn accept_taken(
        &mut self,
        mut jobs: Vec<Job>,
        handed_over: Result<(), CliError>,
        mut next: u64,
        out: &mut Sink<'_>,
    ) -> Result<(), CliError> {
        let mut unread = Vec::new();
        if handed_over.is_err() {
            (unread, next) = (jobs.split_off(out.messages_taken().await), 0);
        }
        self.acknowledge(jobs, Verdict::Accept, out.batch_size(next))
            .await;
        // If this fails, closing the worker releases them.
        let calls = stream::iter(unread).map(Job::give_back);
        calls.buffer_unordered(GIVE_BACK_AT_ONCE).count().await;
        handed_over
    }

    /// Whether the message was accepted or rejected.
    async fn execute(
        &mut self,
        handler: &mut Handler<'_>,
        job: Job,
        next: u64,
        out: &mut Sink<'_>,
    ) -> Result<bool, CliError> {
        let handled = self.stop.or(handler.handle(&job, job.lost(), out)).await;
        // Before the job is dropped, which lets another worker have the message.
        handler.stop().await;
        let handled = match handled? {
            Err(cannot_start @ CliError::Usage(_)) => {
                // If either fails, the lock expires.
                let _ = if handler.lacks_program().await {
                    job.give_back().await
                } else {
                    warn_of_failure(
                        &job,
                        Verdict::Release,
                        "the command could not run something",
                    );
                    job.release().await
                };
                return Err(cannot_start);
            }
            handled => handled?,
        };
        // Before a signal can end the hand-over, which meets a failure again.
        let flushed = out.flush();
        if handled.is_err() {
            flushed?;
        }
        match handled {
            Ok(()) => {
                out.end_message();
                let handed_over = self.stop.or(out.hand_over()).await.and_then(identity);
                self.accept_taken(vec![job], handed_over, next, out).await?;
            }
            // Programs such as sendmail exit with it for reasons of their own, so it drops nothing unless the queue is told to drop.
            Err(Failure::Exit(status))
                if status.code() == Some(REJECT_STATUS) && !job.is_kept_when_exhausted() =>
            {
                warn_of_failure(&job, Verdict::Reject, "rejected by the command");
                self.acknowledge(vec![job], Verdict::Reject, out.batch_size(next))
                    .await;
            }
            Err(Failure::Lost) => {
                warn(
                    &job,
                    "the command was stopped because the message's lock was lost",
                );
                return Ok(false);
            }
            Err(why) => {
                let what = format!("delivery {} failed: {why}", job.deliveries);
                warn_of_failure(&job, Verdict::Release, &what);
                match self.args.retry_after {
                    // If this fails, the lock expires.
                    None if job.has_backoff() => _ = job.release().await,
                    pause => job.release_after(pause.unwrap_or(RETRY_AFTER)),
                }
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn acknowledge(&mut self, jobs: Vec<Job>, verdict: Verdict, next: usize) {
        let results = self
            .worker
            .acknowledge_and_take_next(jobs, verdict, next)
            .await;
        let failures = Vec::from_iter(results.into_iter().filter_map(Result::err));
        if let Some(first) = failures.first() {
            let (count, why) = (failures.len(), with_causes(first));
            say(&format!(
                "warning: {count} processed message(s) may be redelivered: {why}"
            ));
        }
    }
}

fn trimmed_error(queue: &str, args: &ConsumeArgs, count: u64) -> CliError {
    let accept = super::accepting_loss(queue, args);
    CliError::Trimmed(format!(
        "{count} unfinished message(s) of the queue were removed by retention or a trim; {accept}"
    ))
}

fn warn_of_failure(job: &Job, verdict: Verdict, what: &str) {
    let dropped = "; the message is dropped, since the queue has no dead-letter topic";
    let outcome = if job.is_dropped_by(verdict) {
        dropped
    } else if verdict == Verdict::Release && job.is_kept_by_release() {
        "; the message is kept until `imprint group retry`"
    } else {
        ""
    };
    warn(job, &format!("{what}{outcome}"));
}

fn warn(message: &Received, what: &str) {
    say(&format!(
        "warning: {}, offset {}: {what}",
        message.partition, message.offset
    ));
}

/// With `--exit-at-end`: where the partitions ended when the command started.
struct Ends<'a> {
    offsets: BTreeMap<TopicPartition, u64>,
    queues: Queues,
    queue: &'a str,
    has_warned: bool,
    /// What the queue had dropped in these topics at the start, and at the last look.
    dropped: (u64, u64),
    /// What it kept of them at the last look, in the partitions where that begins before the end.
    kept: u64,
    /// The trimmed messages of these topics at the last look.
    trimmed: u64,
    /// How long to wait for messages before the next look.
    next_check: Duration,
}

impl<'a> Ends<'a> {
    async fn find(
        context: &Context,
        args: &ConsumeArgs,
        queue: &'a str,
        held: &mut range::Held,
    ) -> Result<Option<Self>, CliError> {
        if !args.exit_at_end {
            return Ok(None);
        }
        let mut offsets = BTreeMap::new();
        for topic in &args.topics {
            for (partition, end) in range::until(context, args, topic, Some(held)).await? {
                offsets.insert(TopicPartition::new(topic, partition), end);
            }
        }
        offsets.retain(|_, end| *end > 0);
        let mut ends = Self {
            offsets,
            queues: context.client.queues(),
            queue,
            has_warned: false,
            dropped: (0, 0),
            kept: 0,
            next_check: SHORT_POLL,
            trimmed: 0,
        };
        match ends.queues.describe(queue).await {
            Ok(described) => ends.dropped.0 = ends.total(&described.partitions, |one| one.dropped),
            // Joining reports what matters of this.
            Err(error) if !error.is_transient() => {}
            Err(error) => return Err(error.into()),
        }
        Ok(Some(ends))
    }

    fn total(&self, partitions: &[v1::QueuePartition], of: fn(&v1::QueuePartition) -> u64) -> u64 {
        let own = partitions.iter().filter(|one| {
            let partition = TopicPartition::new(&one.topic, one.partition);
            self.offsets.contains_key(&partition)
        });
        own.map(of).sum()
    }

    fn is_last_or_later(&self, message: &Received) -> bool {
        let end = self.offsets.get(&message.partition);
        end.is_none_or(|end| message.offset + 1 >= *end)
    }

    /// Whether every message before them is finished or kept, by whichever worker.
    async fn are_reached(&mut self) -> Result<bool, CliError> {
        let partitions = match self.queues.describe(self.queue).await {
            Err(error) if error.is_transient() => return Ok(false),
            described => described?.partitions,
        };
        self.dropped.1 = self.total(&partitions, |one| one.dropped);
        let is_before_end = |one: &&v1::QueuePartition| {
            one.first_kept_offset.as_ref()
                < self
                    .offsets
                    .get(&TopicPartition::new(&one.topic, one.partition))
        };
        self.kept = partitions
            .iter()
            .filter(is_before_end)
            .map(|one| one.kept)
            .sum();
        self.trimmed = self.total(&partitions, |one| one.trimmed);
        // While nothing is in flight, no message is finished before the next one is due.
        let idle = partitions.iter().filter(|one| one.backlog != Some(0));
        let idle_ms = idle
            .map(|one| one.next_due_ms.filter(|_| one.in_flight == 0))
            .min();
        self.next_check =
            Duration::from_millis(idle_ms.flatten().unwrap_or(0) / 2).clamp(SHORT_POLL, LONG_POLL);
        let mut reached = 0;
        for one in &partitions {
            let Some(end) = self
                .offsets
                .get(&TopicPartition::new(&one.topic, one.partition))
            else {
                continue;
            };
            if one.start_offset.is_some_and(|start| start >= *end) {
                reached += 1;
            } else if !one.dead_letter_error.is_empty()
                && !std::mem::replace(&mut self.has_warned, true)
            {
                say(&format!(
                    "warning: waiting for dead letters: {}",
                    one.dead_letter_error
                ));
            }
        }
        Ok(reached == self.offsets.len())
    }
}
