//! The retry loop.
//!
//! A call runs attempts one after another until one succeeds, an error is final, or the deadline is
//! over. Each attempt goes where `routes` says and is judged by `retry`; this module only carries the
//! decisions out.
//!
//! What is cancelled when the future of a call is dropped? The attempt in flight: its stream is
//! reset, and a write that was sent may still be stored.

use super::{Client, Shared};
use crate::error::{ClientError, NO_ANSWER, Outcome, TLS_FAILED, UNREACHABLE};
use crate::liveness;
use crate::options::RetryUnknown;
use crate::pool::Channel;
use crate::retry::{self, Next, Repeat};
use crate::routes::Want;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Response, Status};

/// No further attempt is begun with less time than this left.
const SHORTEST_ATTEMPT: Duration = Duration::from_millis(20);
/// What a server said so recently is still what is wrong, though others or itself are silent since.
const NEWS_FOR: Duration = Duration::from_secs(1);

/// What decides about a call as a whole.
#[derive(Debug)]
pub(crate) struct Plan {
    pub want: Want,
    pub repeat: Repeat,
    /// Time that the server was asked to wait, on top of the usual ones; or [`ALL_THE_TIME`].
    pub wait: Duration,
}

/// One attempt may take as long as the whole call: what it does takes time, and is not to be begun twice.
pub(crate) const ALL_THE_TIME: Duration = Duration::MAX;

impl Plan {
    /// A call that may be repeated, and for which the server does not wait.
    pub(crate) fn idempotent(want: Want) -> Self {
        Self {
            want,
            repeat: Repeat::Harmless,
            wait: Duration::ZERO,
        }
    }

    fn on_top(&self) -> Duration {
        match self.wait {
            ALL_THE_TIME => Duration::ZERO,
            wait => wait,
        }
    }
}

impl Client {
    /// Runs a call: attempts until success, a final error or the deadline.
    pub(crate) async fn call<T, F, A>(&self, plan: Plan, attempt: F) -> Result<T, ClientError>
    where
        F: Fn(Channel, Duration) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        Ok(self.call_at(plan, attempt).await?.0)
    }

    /// The same, with the address that replied.
    pub(crate) async fn call_at<T, F, A>(
        &self,
        plan: Plan,
        attempt: F,
    ) -> Result<(T, Arc<str>), ClientError>
    where
        F: Fn(Channel, Duration) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + self.shared.options.deadline + plan.on_top();
        let mut progress = Progress::default();
        let mut only_tls_failures = true;
        let mut late_failure: Option<ClientError> = None;
        loop {
            let error = match self.attempt(&plan, &progress, deadline, &attempt).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            progress.attempts += 1;
            progress.any_unknown |= error.outcome() == Outcome::Unknown;
            // Also when this call gives up: the next one must not go the same way.
            self.learn_from(&plan, &error);
            if retry::next(&error, plan.repeat) == Next::GiveUp {
                return Err(error.after(progress.attempts, progress.any_unknown));
            }
            let pause = self.prepare_next(&plan, &error, &mut progress);
            // Waiting does not help a client whose handshake fails with every server.
            only_tls_failures &= error.reason() == Some(TLS_FAILED);
            let misconfigured = only_tls_failures && progress.rounds > 0;
            // An attempt that can't be answered in time would only hide what is known already.
            if misconfigured || Instant::now() + pause + SHORTEST_ATTEMPT >= deadline {
                // A timeout of a short last attempt explains less than the same server's failure before it.
                let cause = late_failure.filter(|cause| {
                    error.reason() == Some(NO_ANSWER) && cause.server() == error.server()
                });
                let error = progress.in_the_end(cause.unwrap_or(error));
                return Err(error.after(progress.attempts, progress.any_unknown));
            }
            // A write that is unsafe to repeat keeps its timeout, which says that it may have taken effect.
            if plan.repeat == Repeat::Harmless && Instant::now() + pause + NEWS_FOR >= deadline {
                late_failure = Some(error);
            }
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }
    }

    async fn attempt<T, F, A>(
        &self,
        plan: &Plan,
        progress: &Progress,
        deadline: Instant,
        attempt: &F,
    ) -> Result<(T, Arc<str>), ClientError>
    where
        F: Fn(Channel, Duration) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let Shared {
            routes, options, ..
        } = &*self.shared;
        let (address, channel) = self.reach(&plan.want, progress)?;
        let repeatable = plan.wait != ALL_THE_TIME
            && ![Repeat::Never, Repeat::Writes(RetryUnknown::No)].contains(&plan.repeat);
        if !repeatable && routes.has_others(&[], &address) {
            Box::pin(self.check_responds(&address, channel.clone(), deadline)).await?;
        }
        let left = deadline.saturating_duration_since(Instant::now());
        let mut budget = left.min(options.attempt_timeout.saturating_add(plan.wait));
        if repeatable && routes.has_others(&progress.tried, &address) {
            // One that is silent must not take the time in which another one would answer.
            budget = budget.min(plan.wait + left.saturating_sub(plan.wait) / 2);
        }
        // Boxed, or each layer around it would hold a copy of this large future.
        let reply = Box::pin(attempt(channel, budget));
        let reply = match repeatable {
            true => self.reply_from(&address, budget, reply).await?,
            // It cannot go elsewhere, and the server may yet come back.
            false => self.reply_within(&address, budget, reply).await?,
        };
        routes.reached(&address);
        Ok((reply.into_inner(), address))
    }

    /// Probes a server that has not been heard lately. A frozen one accepts connections, and the outcome of a request would be unknown.
    async fn check_responds(
        &self,
        server: &Arc<str>,
        channel: Channel,
        deadline: Instant,
    ) -> Result<(), ClientError> {
        let activity = self.shared.pool.activity(server);
        let heard = activity.and_then(|activity| activity.last_read());
        if heard.is_some_and(|at| at.elapsed() < NEWS_FOR) {
            return Ok(());
        }
        let left = deadline.saturating_duration_since(Instant::now());
        let budget = self.shared.options.attempt_timeout.min(left / 2);
        match self
            .reply_from(server, budget, liveness::ask_health(channel))
            .await
        {
            Err(error) if error.is_silence() => Err(error.about(1, Outcome::NotSent)),
            _ => Ok(()),
        }
    }

    /// Completes when `server`, whose reply has been awaited `since`, is found to be down.
    pub(crate) async fn server_down(&self, server: &Arc<str>, since: Instant) -> ClientError {
        self.shared.liveness.down(server, since).await
    }

    /// Waits for a reply from `server`: at most `budget`, and no longer than the server is up.
    pub(crate) async fn reply_from<T>(
        &self,
        server: &Arc<str>,
        budget: Duration,
        reply: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, ClientError> {
        tokio::select! {
            biased;
            reply = self.reply_within(server, budget, reply) => reply,
            error = self.server_down(server, Instant::now()) => Err(error),
        }
    }

    async fn reply_within<T>(
        &self,
        server: &str,
        budget: Duration,
        reply: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, ClientError> {
        let reply = tokio::time::timeout(budget, reply).await;
        let reply = reply.map_err(|_| ClientError::timed_out(server))?;
        reply.map_err(|status| {
            let activity = self.shared.pool.activity(server);
            let cause = activity.and_then(|activity| activity.diagnosis());
            ClientError::from_status(&status, server).diagnosed(cause)
        })
    }

    /// The server for the next attempt, and the connection to it.
    pub(crate) fn reach(
        &self,
        want: &Want,
        progress: &Progress,
    ) -> Result<(Arc<str>, Channel), ClientError> {
        let Shared { pool, routes, .. } = &*self.shared;
        let address = routes.pick(want, &progress.tried, Instant::now());
        match pool.channel(&address) {
            Ok(channel) => Ok((address, channel)),
            Err(error) => Err(ClientError::local(
                Code::Unavailable,
                UNREACHABLE,
                format!("address {address}: {error}"),
                Outcome::NotSent,
                &address,
            )),
        }
    }

    /// Notes what the error teaches about the server that it came from.
    pub(crate) fn learn_from(&self, plan: &Plan, error: &ClientError) {
        let Shared { pool, routes, .. } = &*self.shared;
        let address: Arc<str> = Arc::from(error.server());
        tracing::debug!(server = %address, reason = error.reason(), %error, "attempt failed");
        if error.is_silence() {
            routes.failed(&address, Instant::now());
            pool.forget(&address);
        } else {
            routes.reached(&address);
            routes.refused(&plan.want, &address);
        }
    }

    /// How long to wait before the next attempt.
    pub(crate) fn prepare_next(
        &self,
        plan: &Plan,
        error: &ClientError,
        progress: &mut Progress,
    ) -> Duration {
        let Shared {
            routes, options, ..
        } = &*self.shared;
        if !error.is_silence() || error.reason() == Some(TLS_FAILED) {
            progress.told = Some((progress.rounds, Instant::now(), error.clone()));
        }
        let address: Arc<str> = Arc::from(error.server());
        if !progress.tried.contains(&address) {
            progress.tried.push(address);
        }
        if self.follow_hint(plan, error, progress) {
            return Duration::ZERO;
        }
        // An overloaded cluster is not helped by asking its other nodes at once.
        let overloaded = error.code() == Code::ResourceExhausted;
        if !overloaded && !routes.exhausted(&progress.tried) {
            return Duration::ZERO;
        }
        progress.tried.clear();
        let pause = match progress.awaits_election() {
            true => retry::election_pause(options, progress.rounds),
            false => retry::pause(options, progress.rounds, error.retry_after()),
        };
        progress.rounds += 1;
        pause
    }

    /// Whether the error named a leader that has not been asked in this round.
    fn follow_hint(&self, plan: &Plan, error: &ClientError, progress: &Progress) -> bool {
        let (Want::Leader(key), Some(hint)) = (&plan.want, error.leader()) else {
            return false;
        };
        self.shared.routes.learn_node(hint.node_id, &hint.address);
        if hint.address.is_empty() || progress.tried.iter().any(|tried| **tried == *hint.address) {
            return false;
        }
        self.shared.routes.learn_leader(key, &hint.address);
        true
    }
}

/// Where a call stands.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    attempts: u32,
    /// Full rounds over the servers.
    rounds: u32,
    any_unknown: bool,
    /// Addresses that failed in this round.
    tried: Vec<Arc<str>>,
    /// What a server said last, in which round, and when.
    told: Option<(u32, Instant, ClientError)>,
}

impl Progress {
    /// Whether the last server to reply in this round knew no leader.
    fn awaits_election(&self) -> bool {
        matches!(&self.told, Some((round, _, told)) if *round == self.rounds && told.reason() == Some("NO_LEADER"))
    }

    /// What the caller hears if this was the last failure: that some servers are silent explains less than what another one
    /// has just said.
    pub fn in_the_end(&self, error: ClientError) -> ClientError {
        match &self.told {
            Some((round, when, told)) if error.is_silence() => {
                // The last attempts have so little time left that the same server may seem silent, for several short rounds.
                let is_news = round + 2 > self.rounds || when.elapsed() < NEWS_FOR;
                if is_news { told.clone() } else { error }
            }
            _ => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::ClientOptions;

    #[test]
    fn an_election_is_followed_without_back_off_and_an_outage_with_it() {
        let client = Client::connect(&["a:1", "b:1"], ClientOptions::default()).unwrap();
        let mut status = Status::unavailable("");
        status
            .metadata_mut()
            .insert("imprint-reason", "NO_LEADER".parse().unwrap());
        let (no_leader, dead) = (
            ClientError::from_status(&status, "a:1"),
            ClientError::timed_out("b:1"),
        );
        let plan = Plan {
            want: Want::Any,
            repeat: Repeat::Harmless,
            wait: Duration::ZERO,
        };
        let mut progress = Progress::default();
        let round = |_| {
            assert!(
                client
                    .prepare_next(&plan, &no_leader, &mut progress)
                    .is_zero()
            );
            client.prepare_next(&plan, &dead, &mut progress)
        };
        let pauses: Vec<_> = (0..60).map(round).collect();
        let options = client.options();
        assert!(
            pauses[..50]
                .iter()
                .all(|pause| *pause <= options.backoff_first)
        );
        assert!(pauses[59] >= options.backoff_max / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_said_just_now_counts_more_than_silence_however_many_rounds_ago() {
        let refused = ClientError::from_status(&Status::unavailable("no leader"), "a:1");
        let mut progress = Progress {
            rounds: 9,
            told: Some((0, Instant::now(), refused)),
            ..Progress::default()
        };
        let in_the_end = |progress: &Progress| progress.in_the_end(ClientError::timed_out("b:1"));
        assert_eq!(in_the_end(&progress).server(), "a:1");
        tokio::time::advance(NEWS_FOR).await;
        assert_eq!(in_the_end(&progress).server(), "b:1");
        progress.rounds = 1;
        assert_eq!(in_the_end(&progress).server(), "a:1");
    }
}
