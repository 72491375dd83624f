//! The heartbeat task: keeps the member in its group and receives its assignment.
//!
//! It runs separately from the consumer, so that handling a message may take longer than the session timeout. The two
//! communicate through watch channels, and neither blocks the other:
//!
//! * [`MemberState`], from the task: the assignment and the state of the session.
//! * [`OwnedPartitions`], from the consumer: the partitions that it has not released.
//!
//! Heartbeats report a newly assigned partition as owned at once, even before the consumer reads it. They report a revoked one
//! as owned until the consumer releases it, and only then does the next owner get it. A rebalance thus takes one reply, plus
//! one heartbeat if partitions are revoked.
//!
//! If no heartbeat succeeds for a whole session timeout, the member is *in doubt*: its partitions may have been reassigned.
//! The consumer delivers nothing until a reply arrives. If the coordinator still knows the member, delivery resumes. Otherwise
//! the member has lost all its partitions and rejoins.

use super::admin::Groups;
use super::error::GroupError;
use crate::error::ClientError;
use crate::partition::TopicPartition;
use crate::retry;
use imprint_proto::v1;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The error reason when another member has joined under the same static name.
const MEMBER_FENCED: &str = "MEMBER_FENCED";

/// The member's assignment and session state, published by the heartbeat task.
#[derive(Debug, Clone)]
pub(super) struct MemberState {
    /// Incremented on each rejoin, which loses all partitions held before.
    pub join_count: u64,
    pub generation: u64,
    /// The assigned partitions, each with its topic id.
    pub partitions: BTreeMap<TopicPartition, u64>,
    /// More partitions will be assigned once their current owners release them.
    pub has_pending_partitions: bool,
    /// When the last successful heartbeat or join was sent.
    last_heartbeat: Instant,
    session_timeout: Duration,
    /// The member left because a handler exceeded `max_handling`. It rejoins when the caller asks for the next message.
    pub has_left: bool,
    /// The transient error of the last heartbeat or join, until one succeeds.
    pub transient_error: Option<GroupError>,
    /// The permanent error that ended the heartbeat task.
    pub fatal_error: Option<GroupError>,
}

impl MemberState {
    /// Whether the session may have expired, so that other members may own these partitions.
    pub fn session_may_have_expired(&self, now: Instant) -> bool {
        now > self.session_expires_at()
    }

    /// When the session may expire, unless another heartbeat is answered.
    pub fn session_expires_at(&self) -> Instant {
        self.last_heartbeat + self.session_timeout
    }

    /// Whether the partitions that were assigned during `membership` are lost.
    pub fn has_ended(&self, membership: u64) -> bool {
        self.join_count != membership || self.has_left || self.fatal_error.is_some()
    }

    /// Applies a join or heartbeat reply. Returns whether the consumer must be notified.
    fn apply_reply(&mut self, answer: &v1::GroupAssignment, sent: Instant) -> bool {
        let partitions = answer.partitions.iter();
        let partitions = partitions
            .map(|one| (TopicPartition::from(one), one.topic_id))
            .collect();
        let changed = self.session_may_have_expired(Instant::now())
            || self.transient_error.is_some()
            || self.generation != answer.generation
            || self.has_pending_partitions != answer.more_to_come
            || self.partitions != partitions;
        self.generation = answer.generation;
        self.partitions = partitions;
        self.has_pending_partitions = answer.more_to_come;
        self.last_heartbeat = sent;
        self.session_timeout = Duration::from_millis(answer.session_timeout_ms.into());
        self.transient_error = None;
        changed
    }
}

/// The consumer's state, published to the heartbeat task.
#[derive(Debug, Clone, Default)]
pub(super) struct OwnedPartitions {
    /// Partitions that the consumer has not released.
    pub partitions: BTreeSet<TopicPartition>,
    /// Incremented when the caller asks for a message after exceeding `max_handling`. Triggers the rejoin.
    pub rejoin_requests: u64,
}

/// When the caller received the message that it is handling; `None` between messages.
#[derive(Debug, Default)]
pub(super) struct HandlingSince(Mutex<Option<Instant>>);

impl HandlingSince {
    pub fn set(&self, since: Option<Instant>) {
        *self.0.lock() = since;
    }

    fn exceeds(&self, most: Duration) -> bool {
        self.0.lock().is_some_and(|since| since.elapsed() > most)
    }
}

/// The configuration of the heartbeat task.
#[derive(Debug)]
pub(super) struct SessionConfig {
    pub groups: Groups,
    /// The join request, reused unchanged for every rejoin.
    pub join_request: v1::JoinGroupRequest,
    /// The member leaves if handling one message or batch takes longer.
    pub max_handling: Duration,
    pub handling_since: Arc<HandlingSince>,
}

/// The consumer's ends of the channels to the heartbeat task.
#[derive(Debug)]
pub(super) struct SessionChannels {
    pub member_state: watch::Receiver<MemberState>,
    pub owned_partitions: watch::Sender<OwnedPartitions>,
}

/// Why the heartbeat loop ended.
enum HeartbeatExit {
    /// A heartbeat failed permanently, usually with `UNKNOWN_MEMBER`. The member must rejoin.
    MustRejoin,
    /// A handler exceeded `max_handling`.
    HandlerTimeout,
    /// The member was fenced and must not rejoin.
    Fenced(GroupError),
    /// The consumer was dropped.
    Closed,
}

impl SessionConfig {
    /// Joins the group. The caller must then spawn [`Session::run`].
    pub async fn start(self) -> Result<(Session, SessionChannels), GroupError> {
        let sent = Instant::now();
        let answer = self.groups.join(self.join_request.clone()).await?;
        let mut share = MemberState {
            join_count: 1,
            generation: 0,
            partitions: BTreeMap::new(),
            has_pending_partitions: false,
            last_heartbeat: sent,
            session_timeout: Duration::ZERO,
            has_left: false,
            transient_error: None,
            fatal_error: None,
        };
        share.apply_reply(&answer, sent);
        let (share, share_seen) = watch::channel(share);
        // Make the consumer apply the first assignment like any later change.
        let mut share_seen = share_seen;
        share_seen.mark_changed();
        let (wishes, wishes_seen) = watch::channel(OwnedPartitions::default());
        let session = Session {
            heartbeat_interval: heartbeat_interval_of(&answer),
            member: self,
            member_state: share,
            owned_partitions: wishes_seen,
            join_attempts: 0,
        };
        let ends = SessionChannels {
            member_state: share_seen,
            owned_partitions: wishes,
        };
        Ok((session, ends))
    }
}

/// The state of the heartbeat task.
#[derive(Debug)]
pub(super) struct Session {
    member: SessionConfig,
    member_state: watch::Sender<MemberState>,
    owned_partitions: watch::Receiver<OwnedPartitions>,
    heartbeat_interval: Duration,
    /// Join attempts since the last successful heartbeat. Determines the back-off.
    join_attempts: u32,
}

impl Session {
    /// Keeps the member in its group until the consumer is gone or the group refuses it permanently.
    pub async fn run(mut self) {
        loop {
            let over = match self.run_heartbeats().await {
                HeartbeatExit::Closed => return,
                HeartbeatExit::Fenced(error) => Some(error),
                HeartbeatExit::MustRejoin => self.rejoin().await.err(),
                HeartbeatExit::HandlerTimeout => {
                    self.leave_until_polled().await;
                    self.rejoin().await.err()
                }
            };
            if over.is_some() {
                self.member_state
                    .send_modify(|share| share.fatal_error = over);
                return;
            }
        }
    }

    async fn run_heartbeats(&mut self) -> HeartbeatExit {
        loop {
            if self.member.handling_since.exceeds(self.member.max_handling) {
                return HeartbeatExit::HandlerTimeout;
            }
            let request = self.heartbeat_request();
            let sent = Instant::now();
            let answer = tokio::select! {
                answer = self.member.groups.heartbeat(request) => answer,
                // The owned partitions changed. Report that at once, since another member may be waiting for one.
                changed = self.owned_partitions.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return HeartbeatExit::Closed,
                },
            };
            match answer {
                Ok(answer) => {
                    self.join_attempts = 0;
                    self.heartbeat_interval = heartbeat_interval_of(&answer);
                    let changed = self
                        .member_state
                        .send_if_modified(|share| share.apply_reply(&answer, sent));
                    if !changed && self.delay_next_heartbeat(sent).await.is_err() {
                        return HeartbeatExit::Closed;
                    }
                }
                Err(error) if error.reason() == Some(MEMBER_FENCED) => {
                    let static_name = self.member.join_request.static_name.clone();
                    return HeartbeatExit::Fenced(GroupError::Fenced { static_name });
                }
                // The call has used up its own retries; continue with a new heartbeat.
                Err(error) if error.is_transient() => self.report_transient(error),
                Err(error) => {
                    tracing::info!(group = %self.member.join_request.group, %error, "no longer a member");
                    return HeartbeatExit::MustRejoin;
                }
            }
        }
    }

    fn heartbeat_request(&mut self) -> v1::GroupHeartbeatRequest {
        let held = self.owned_partitions.borrow_and_update().partitions.clone();
        let share = self.member_state.borrow();
        let owned: BTreeSet<&TopicPartition> = share.partitions.keys().chain(&held).collect();
        // A coordinator failover restarts the long poll. With a full wait the session could then seem expired, which would
        // interrupt a slow handler.
        let short = self.heartbeat_interval / 3;
        let wait = match self.member.handling_since.exceeds(short) {
            true => short,
            false => self.heartbeat_interval,
        };
        v1::GroupHeartbeatRequest {
            group: self.member.join_request.group.clone(),
            member_id: self.member.join_request.member_id.clone(),
            generation: share.generation,
            owned: owned.into_iter().map(v1::TopicPartition::from).collect(),
            max_wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
        }
    }

    /// Delays the next heartbeat after an early reply without changes, to avoid a busy loop.
    async fn delay_next_heartbeat(&mut self, sent: Instant) -> Result<(), watch::error::RecvError> {
        let early = (self.heartbeat_interval / 4).saturating_sub(sent.elapsed());
        if early.is_zero() {
            return Ok(());
        }
        tokio::select! {
            () = sleep(early) => Ok(()),
            changed = self.owned_partitions.changed() => {
                // Consuming the notification is safe: the next heartbeat reads the current value.
                changed
            }
        }
    }

    /// Leaves the group so that other members take over, and waits until the caller asks for messages again.
    async fn leave_until_polled(&mut self) {
        let join = &self.member.join_request;
        tracing::warn!(
            group = %join.group,
            longest = ?self.member.max_handling,
            "a message took too long to handle: its partition goes to another member"
        );
        let returns = self.owned_partitions.borrow().rejoin_requests;
        // Set before leaving, so that the consumer stops delivering before its partitions are reassigned.
        self.member_state.send_modify(|share| share.has_left = true);
        // If this fails, the session times out.
        let _ = self.member.groups.leave(&join.group, &join.member_id).await;
        // An error means that the consumer was dropped, which the heartbeat loop detects.
        let _ = self
            .owned_partitions
            .wait_for(|wishes| wishes.rejoin_requests != returns)
            .await;
    }

    async fn rejoin(&mut self) -> Result<(), GroupError> {
        loop {
            if self.join_attempts > 0 {
                let options = self.member.groups.options();
                sleep(retry::pause(options, self.join_attempts, None)).await;
            }
            self.join_attempts += 1;
            let sent = Instant::now();
            match self
                .member
                .groups
                .join(self.member.join_request.clone())
                .await
            {
                Ok(answer) => {
                    self.heartbeat_interval = heartbeat_interval_of(&answer);
                    self.member_state.send_modify(|share| {
                        share.apply_reply(&answer, sent);
                        share.join_count += 1;
                        share.has_left = false;
                    });
                    return Ok(());
                }
                Err(error) if error.is_transient() => self.report_transient(error),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn report_transient(&self, error: ClientError) {
        tracing::warn!(group = %self.member.join_request.group, %error, "the group can't be reached");
        self.member_state
            .send_modify(|share| share.transient_error = Some(error.into()));
    }
}

/// The heartbeat's long-poll time: the coordinator's interval, but at most a third of the session timeout.
fn heartbeat_interval_of(answer: &v1::GroupAssignment) -> Duration {
    let third = answer.session_timeout_ms / 3;
    let asked = match answer.heartbeat_interval_ms {
        0 => third,
        asked => asked.min(third),
    };
    Duration::from_millis(asked.max(1).into())
}
