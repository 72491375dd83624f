//! Membership: one task that joins, is heard in time, and learns what the member's assignment is.
//!
//! It runs beside the consumer, so that a message may take longer than a session lasts. The two meet in
//! two places, and neither waits for the other:
//!
//! * [`Share`], from the task: what the group wants this member to read.
//! * [`Wishes`], from the consumer: what it has not released yet, though it is no longer in its assignment.
//!
//! What is new in an assignment counts as held at once, whether the consumer has begun to read it or not. What
//! has left the assignment counts as held until the consumer says otherwise; only then does the next owner get
//! it. So a change is one answer and, where something is let go, one heartbeat more.
//!
//! When is a member in doubt? When no heartbeat was answered for as long as its session lasts: the group
//! may have given its assignment to others. The consumer delivers nothing more until an answer comes. If
//! that says that all is as before, it continues where it was; if the member is unknown by now, everything
//! it held is lost and it rejoins.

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

/// The reason with which a member hears that another one took its static name.
const MEMBER_FENCED: &str = "MEMBER_FENCED";

/// What the group wants this member to read.
#[derive(Debug, Clone)]
pub(super) struct Share {
    /// Rises each time the member had to rejoin: what it held before is lost.
    pub membership: u64,
    pub generation: u64,
    /// With the ids of their topics.
    pub partitions: BTreeMap<TopicPartition, u64>,
    /// More of the assignment comes when others have released it.
    pub more_to_come: bool,
    /// When the last heartbeat left that was answered.
    heard: Instant,
    session: Duration,
    /// The member has left because a message took too long, and rejoins when it is wanted.
    pub is_away: bool,
    /// What hinders the heartbeats now.
    pub trouble: Option<GroupError>,
    /// Why the task has ended.
    pub over: Option<GroupError>,
}

impl Share {
    /// Whether others may have been given this assignment.
    pub fn in_doubt(&self, now: Instant) -> bool {
        now > self.expires()
    }

    /// When the session may expire, unless another heartbeat is answered.
    pub fn expires(&self) -> Instant {
        self.heard + self.session
    }

    /// Whether the partitions that were assigned during `membership` are lost.
    pub fn has_ended(&self, membership: u64) -> bool {
        self.membership != membership || self.is_away || self.over.is_some()
    }

    /// Takes an answer over; says whether the consumer should look.
    fn take(&mut self, answer: &v1::GroupAssignment, sent: Instant) -> bool {
        let partitions = answer.partitions.iter();
        let partitions = partitions
            .map(|one| (TopicPartition::from(one), one.topic_id))
            .collect();
        let changed = self.in_doubt(Instant::now())
            || self.trouble.is_some()
            || self.generation != answer.generation
            || self.more_to_come != answer.more_to_come
            || self.partitions != partitions;
        self.generation = answer.generation;
        self.partitions = partitions;
        self.more_to_come = answer.more_to_come;
        self.heard = sent;
        self.session = Duration::from_millis(answer.session_timeout_ms.into());
        self.trouble = None;
        changed
    }
}

/// What the consumer tells the task.
#[derive(Debug, Clone, Default)]
pub(super) struct Wishes {
    /// Partitions that it has not released.
    pub held: BTreeSet<TopicPartition>,
    /// Rises when the consumer is back from a message that took too long.
    pub returns: u64,
}

/// Since when a message has been with the caller.
#[derive(Debug, Default)]
pub(super) struct Busy(Mutex<Option<Instant>>);

impl Busy {
    pub fn set(&self, since: Option<Instant>) {
        *self.0.lock() = since;
    }

    fn longer_than(&self, most: Duration) -> bool {
        self.0.lock().is_some_and(|since| since.elapsed() > most)
    }
}

/// What the task works with.
#[derive(Debug)]
pub(super) struct Member {
    pub groups: Groups,
    /// What it joins with, again and again the same.
    pub join: v1::JoinGroupRequest,
    /// Longest time for one message.
    pub max_handling: Duration,
    pub busy: Arc<Busy>,
}

/// The consumer's ends.
#[derive(Debug)]
pub(super) struct Ends {
    pub share: watch::Receiver<Share>,
    pub wishes: watch::Sender<Wishes>,
}

/// Why heartbeats ended.
enum Gone {
    /// The group knows nothing of this member.
    Unknown,
    /// A message took too long.
    TooBusy,
    /// For good.
    Refused(GroupError),
    /// The consumer is no more.
    Closed,
}

impl Member {
    /// Joins; what remains to be done is [`Session::run`].
    pub async fn start(self) -> Result<(Session, Ends), GroupError> {
        let sent = Instant::now();
        let answer = self.groups.join(self.join.clone()).await?;
        let mut share = Share {
            membership: 1,
            generation: 0,
            partitions: BTreeMap::new(),
            more_to_come: false,
            heard: sent,
            session: Duration::ZERO,
            is_away: false,
            trouble: None,
            over: None,
        };
        share.take(&answer, sent);
        let (share, share_seen) = watch::channel(share);
        // The first assignment is news too.
        let mut share_seen = share_seen;
        share_seen.mark_changed();
        let (wishes, wishes_seen) = watch::channel(Wishes::default());
        let session = Session {
            interval: interval_of(&answer),
            member: self,
            share,
            wishes: wishes_seen,
            joins: 0,
        };
        let ends = Ends {
            share: share_seen,
            wishes,
        };
        Ok((session, ends))
    }
}

/// The task.
#[derive(Debug)]
pub(super) struct Session {
    member: Member,
    share: watch::Sender<Share>,
    wishes: watch::Receiver<Wishes>,
    interval: Duration,
    /// Times that it rejoined without a heartbeat answered in between.
    joins: u32,
}

impl Session {
    /// Keeps the member in its group until the consumer is gone or the group refuses it permanently.
    pub async fn run(mut self) {
        loop {
            let over = match self.heartbeats().await {
                Gone::Closed => return,
                Gone::Refused(error) => Some(error),
                Gone::Unknown => self.join_anew().await.err(),
                Gone::TooBusy => {
                    self.stay_away().await;
                    self.join_anew().await.err()
                }
            };
            if over.is_some() {
                self.share.send_modify(|share| share.over = over);
                return;
            }
        }
    }

    async fn heartbeats(&mut self) -> Gone {
        loop {
            if self.member.busy.longer_than(self.member.max_handling) {
                return Gone::TooBusy;
            }
            let request = self.heartbeat();
            let sent = Instant::now();
            let answer = tokio::select! {
                answer = self.member.groups.heartbeat(request) => answer,
                // Something was released: said at once, since somebody waits for it.
                changed = self.wishes.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return Gone::Closed,
                },
            };
            match answer {
                Ok(answer) => {
                    self.joins = 0;
                    self.interval = interval_of(&answer);
                    let changed = self.share_modified(|share| share.take(&answer, sent));
                    if !changed && self.pace(sent).await.is_err() {
                        return Gone::Closed;
                    }
                }
                Err(error) if error.reason() == Some(MEMBER_FENCED) => {
                    let static_name = self.member.join.static_name.clone();
                    return Gone::Refused(GroupError::Fenced { static_name });
                }
                // The call has tried for as long as it may: on with the next one.
                Err(error) if error.is_transient() => self.mention(error),
                Err(error) => {
                    tracing::info!(group = %self.member.join.group, %error, "no longer a member");
                    return Gone::Unknown;
                }
            }
        }
    }

    fn heartbeat(&mut self) -> v1::GroupHeartbeatRequest {
        let held = self.wishes.borrow_and_update().held.clone();
        let share = self.share.borrow();
        let owned: BTreeSet<&TopicPartition> = share.partitions.keys().chain(&held).collect();
        // A failover restarts the wait. With a full one the session could seem expired, which stops a slow handler.
        let short = self.interval / 3;
        let wait = match self.member.busy.longer_than(short) {
            true => short,
            false => self.interval,
        };
        v1::GroupHeartbeatRequest {
            group: self.member.join.group.clone(),
            member_id: self.member.join.member_id.clone(),
            generation: share.generation,
            owned: owned.into_iter().map(v1::TopicPartition::from).collect(),
            max_wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
        }
    }

    /// A server that answers at once though nothing has changed is not asked at once again.
    async fn pace(&mut self, sent: Instant) -> Result<(), watch::error::RecvError> {
        let early = (self.interval / 4).saturating_sub(sent.elapsed());
        if early.is_zero() {
            return Ok(());
        }
        tokio::select! {
            () = sleep(early) => Ok(()),
            changed = self.wishes.changed() => {
                // Seen here, so the next heartbeat has to carry it, and it does: it reads the wishes again.
                changed
            }
        }
    }

    /// Leaves, so that others get on with the work, until the consumer asks for messages again.
    async fn stay_away(&mut self) {
        let join = &self.member.join;
        tracing::warn!(
            group = %join.group,
            longest = ?self.member.max_handling,
            "a message took too long to handle: its partition goes to another member"
        );
        let returns = self.wishes.borrow().returns;
        // First: the consumer must not continue with what others get by this.
        self.share.send_modify(|share| share.is_away = true);
        // If it fails, the session ends by itself.
        let _ = self.member.groups.leave(&join.group, &join.member_id).await;
        // An error means that the consumer is gone, which the next heartbeat finds out.
        let _ = self
            .wishes
            .wait_for(|wishes| wishes.returns != returns)
            .await;
    }

    async fn join_anew(&mut self) -> Result<(), GroupError> {
        loop {
            if self.joins > 0 {
                let options = self.member.groups.options();
                sleep(retry::pause(options, self.joins, None)).await;
            }
            self.joins += 1;
            let sent = Instant::now();
            match self.member.groups.join(self.member.join.clone()).await {
                Ok(answer) => {
                    self.interval = interval_of(&answer);
                    self.share.send_modify(|share| {
                        share.take(&answer, sent);
                        share.membership += 1;
                        share.is_away = false;
                    });
                    return Ok(());
                }
                Err(error) if error.is_transient() => self.mention(error),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn mention(&self, error: ClientError) {
        tracing::warn!(group = %self.member.join.group, %error, "the group can't be reached");
        self.share
            .send_modify(|share| share.trouble = Some(error.into()));
    }

    fn share_modified(&self, change: impl FnOnce(&mut Share) -> bool) -> bool {
        self.share.send_if_modified(change)
    }
}

/// How long a heartbeat waits for news: a third of the session, or what the group asks for if that is less.
fn interval_of(answer: &v1::GroupAssignment) -> Duration {
    let third = answer.session_timeout_ms / 3;
    let asked = match answer.heartbeat_interval_ms {
        0 => third,
        asked => asked.min(third),
    };
    Duration::from_millis(asked.max(1).into())
}
