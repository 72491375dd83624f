//! Member sessions: the time of each member's last heartbeat at the coordinator.
//!
//! Sessions use their own clock, which advances in small ticks. It ignores wall clock jumps, and barely advances while
//! the process is paused, starved or suspended, so a stall does not expire every member.
//!
//! A new coordinator gives each member a whole session. So that a series of them cannot keep a dead member for ever, each writes
//! long silences to the log, and they add up. Native members are exempt: they rely on a whole session after their last heartbeat,
//! and a coordinator can fail before it has taken a silence back.

use super::{CONFIRM_EVERY, Group, GroupsState, Protocol};
use crate::controller::{ControllerState, command::encode_command};
use bytes::Bytes;
use imprint_proto::envelope;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// How often the clock is moved on.
pub const TICK: Duration = Duration::from_millis(250);
/// The most that one step counts for.
const LONGEST_STEP: Duration = Duration::from_millis(500);

/// Member ids that were issued and not yet used. A client whose id is evicted asks for another.
const ISSUED_IDS: usize = 4096;

/// The kind of [`Silences`] as a command.
pub(super) const SILENCES: u32 = 31;
/// Members in one such command.
const MAX_SILENCES: usize = 1000;
/// Silence is counted in whole steps of this length.
const STEP_MS: u64 = 2000;
/// What a member needs to find a new coordinator. It does not count as silence.
const FIND_COORDINATOR_MS: u64 = 5000;

envelope! {
    /// Replaces the last such command. No snapshot keeps it, since it only ever hastens an expiry.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Silences: version 0, compat 0 {
        /// By group and member id, the counted steps since any coordinator heard the member.
        steps: BTreeMap<(String, String), u32>,
    }
}

impl Silences {
    pub fn encode(&self) -> Bytes {
        encode_command(SILENCES, self)
    }
}

/// Milliseconds for which this process has really run.
#[derive(Debug, Default)]
pub struct SessionClock {
    now_ms: AtomicU64,
    last: Mutex<Option<Instant>>,
}

impl SessionClock {
    /// Moves on by the time since the last call, or by one step if that was longer ago.
    pub fn tick(&self) {
        let now = Instant::now();
        let before = self.last.lock().replace(now);
        let passed = before.map_or(Duration::ZERO, |before| {
            now.saturating_duration_since(before)
        });
        let step = passed.min(LONGEST_STEP).as_millis() as u64;
        self.now_ms.fetch_add(step, Ordering::AcqRel);
    }

    pub fn now_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Acquire)
    }
}

/// A member's last sign of life.
#[derive(Debug, Clone)]
struct Heard {
    at_ms: u64,
    /// False: its session only began anew with this coordinator.
    really: bool,
    /// The steps of silence that earlier coordinators counted.
    inherited_steps: u32,
    /// In the consumer protocol: the controller's state at its last heartbeat, unless the outcome of that is unknown.
    answered: Option<Weak<ControllerState>>,
    /// In the consumer protocol: the connection of its last heartbeat.
    connection: Option<u64>,
    /// In the consumer protocol: its epoch, and the number of its partitions in the first response with that epoch.
    announced: Option<(i32, u32)>,
}

impl Heard {
    fn silent_steps(&self, session_timeout_ms: u32, now_ms: u64) -> u32 {
        let silent_ms = now_ms.saturating_sub(self.at_ms);
        // The pause between two heartbeats is not worth a log entry.
        if self.really && silent_ms < u64::from(session_timeout_ms / 2) {
            return 0;
        }
        let own = silent_ms.saturating_sub(FIND_COORDINATOR_MS) / STEP_MS;
        let own = u32::try_from(own).unwrap_or(u32::MAX);
        self.inherited_steps.saturating_add(own)
    }
}

/// A member expires after this many steps, under whichever coordinators: 1.3 sessions.
fn max_steps(session_timeout_ms: u32) -> u32 {
    (u64::from(session_timeout_ms) * 13 / 10 / STEP_MS) as u32 + 1
}

/// The sessions of one term of leadership.
#[derive(Debug)]
pub struct Sessions {
    /// The term.
    pub epoch: u64,
    /// When the question was asked to which a majority last said that this node leads.
    pub confirmed: Instant,
    /// By group, then member id.
    heard: HashMap<String, HashMap<String, Heard>>,
    /// The oldest first.
    issued: VecDeque<String>,
    /// When each rebalancing group entered its phase, by the command that ends that phase.
    phases: HashMap<Bytes, u64>,
}

impl Sessions {
    pub fn new(epoch: u64, confirmed: Instant) -> Self {
        Self {
            epoch,
            confirmed,
            heard: HashMap::new(),
            issued: VecDeque::new(),
            phases: HashMap::new(),
        }
    }

    /// Lets a classic member join with this id.
    pub fn issue(&mut self, member_id: String) {
        if self.issued.len() == ISSUED_IDS {
            self.issued.pop_front();
        }
        self.issued.push_back(member_id);
    }

    /// True once for each issued id, so that an expired member cannot return with the partitions that it has lost.
    pub fn redeem(&mut self, member_id: &str) -> bool {
        let at = self.issued.iter().rposition(|id| id == member_id);
        at.and_then(|at| self.issued.remove(at)).is_some()
    }

    /// The commands for the session and rebalance timeouts that have passed.
    pub fn timeouts(&mut self, state: &GroupsState, now_ms: u64) -> Vec<Bytes> {
        let mut commands = Vec::new();
        for (name, group, member_ids) in self.silent_members(state, now_ms) {
            tracing::info!(group = ?name, ?member_ids, "consumer group members timed out; rebalancing");
            commands.push(group.membership().expiry(name, member_ids));
        }
        let phases = std::mem::take(&mut self.phases);
        for (name, group) in state.groups_with_members() {
            for (timeout_ms, command) in group.membership().rebalance_timeouts(name) {
                let since_ms = phases.get(&command).copied().unwrap_or(now_ms);
                if now_ms - since_ms > u64::from(timeout_ms) {
                    let generation = group.current_generation();
                    tracing::info!(group = ?name, generation, "a rebalance timed out; removing the members that held it up");
                    commands.push(command);
                } else {
                    self.phases.insert(command, since_ms);
                }
            }
        }
        commands
    }

    /// What the next coordinator should know, as of the last [`Sessions::timeouts`].
    pub fn silences(&self, state: &GroupsState, now_ms: u64) -> Silences {
        let mut steps = BTreeMap::new();
        let groups = state.groups_with_members();
        for (name, group) in
            groups.filter(|(_, group)| group.membership().protocol() != Protocol::Native)
        {
            for (id, timeout_ms) in group.membership().sessions() {
                let heard = self.heard.get(name).and_then(|members| members.get(id));
                let silent = heard.map_or(0, |heard| heard.silent_steps(timeout_ms, now_ms));
                if silent > 0 && steps.len() < MAX_SILENCES {
                    steps.insert((name.clone(), id.clone()), silent);
                }
            }
        }
        Silences { steps }
    }

    /// Notes a sign of life of somebody who is a member.
    pub fn hear(&mut self, group: &str, member: &str, now_ms: u64) {
        let heard = Heard {
            at_ms: now_ms,
            really: true,
            inherited_steps: 0,
            answered: None,
            connection: None,
            announced: None,
        };
        if !self.heard.contains_key(group) {
            self.heard.insert(group.to_owned(), HashMap::new());
        }
        if let Some(members) = self.heard.get_mut(group) {
            match members.get_mut(member) {
                Some(known) => {
                    (known.at_ms, known.really, known.inherited_steps) = (now_ms, true, 0);
                }
                None => drop(members.insert(member.to_owned(), heard)),
            }
        }
    }

    /// Notes the state of the controller for which a heartbeat succeeded, or with `None` that one's outcome is open.
    pub fn answer(&mut self, group: &str, member: &str, state: Option<&Arc<ControllerState>>) {
        if let Some(heard) = self.heard_mut(group, member) {
            heard.answered = state.map(Arc::downgrade);
        }
    }

    /// Notes a heartbeat's connection. True if the last one used another, on which its response may have been lost.
    pub fn reconnects(&mut self, group: &str, member: &str, connection: u64) -> bool {
        self.heard_mut(group, member).is_none_or(|heard| {
            let is_new = heard.connection.replace(connection) != Some(connection);
            heard.answered.take_if(|_| is_new);
            is_new
        })
    }

    /// Notes the first response with a member's new epoch, with this many partitions.
    pub fn announce(&mut self, group: &str, member: &str, epoch: i32, partitions: u32) {
        if let Some(heard) = self.heard_mut(group, member) {
            heard.announced = Some((epoch, partitions));
        }
    }

    pub fn announced(&self, group: &str, member: &str) -> Option<(i32, u32)> {
        self.heard.get(group)?.get(member)?.announced
    }

    fn heard_mut(&mut self, group: &str, member: &str) -> Option<&mut Heard> {
        self.heard.get_mut(group)?.get_mut(member)
    }

    pub fn answered(&self, group: &str, member: &str) -> Option<Weak<ControllerState>> {
        self.heard.get(group)?.get(member)?.answered.clone()
    }

    /// Milliseconds since the member was heard by this coordinator.
    pub fn silence_ms(&self, group: &str, member: &str, now_ms: u64) -> Option<u64> {
        let heard = self.heard.get(group)?.get(member)?;
        heard.really.then(|| now_ms.saturating_sub(heard.at_ms))
    }

    /// The native members that have been silent for too long, by group. A session that isn't known begins now; what is known of others
    /// than members is dropped.
    pub fn expired(&mut self, state: &GroupsState, now_ms: u64) -> Vec<(String, Vec<String>)> {
        let silent = self.silent_members(state, now_ms).into_iter();
        let native =
            silent.filter(|(_, group, _)| group.membership().protocol() == Protocol::Native);
        native.map(|(name, _, ids)| (name.clone(), ids)).collect()
    }

    pub(super) fn silent_members<'a>(
        &mut self,
        state: &'a GroupsState,
        now_ms: u64,
    ) -> Vec<(&'a String, &'a Group, Vec<String>)> {
        self.heard.retain(|group, _| {
            state
                .group(group)
                .is_some_and(|group| group.member_count() > 0)
        });
        let groups = state.groups_with_members();
        let expired = groups.filter_map(|(name, group)| {
            if !self.heard.contains_key(name) {
                self.heard.insert(name.clone(), HashMap::new());
            }
            let inherited = |id: &String| {
                let steps = state.silences.steps.get(&(name.clone(), id.clone()));
                steps.copied().unwrap_or(0)
            };
            let silent = silent(self.heard.get_mut(name)?, group, inherited, now_ms);
            (!silent.is_empty()).then_some((name, group, silent))
        });
        expired.collect()
    }
}

fn silent(
    known: &mut HashMap<String, Heard>,
    group: &Group,
    inherited: impl Fn(&String) -> u32,
    now_ms: u64,
) -> Vec<String> {
    let sessions = group.membership().sessions();
    if known.len() > sessions.len() {
        let members: HashSet<_> = sessions.iter().map(|(id, _)| *id).collect();
        known.retain(|id, _| members.contains(id));
    }
    let begins = |id, session_timeout_ms| Heard {
        at_ms: now_ms,
        really: false,
        // It always gets the time to find this coordinator.
        inherited_steps: inherited(id).min(max_steps(session_timeout_ms) - 1),
        answered: None,
        connection: None,
        announced: None,
    };
    let is_native = group.membership().protocol() == Protocol::Native;
    let silent = sessions.into_iter().filter(|&(id, session_timeout_ms)| {
        let Some(heard) = known.get(id) else {
            known.insert(id.clone(), begins(id, session_timeout_ms));
            return false;
        };
        // The time at which it was heard may be a tick old. A deposed coordinator may also have answered since then, except
        // to a Kafka client that has found this one.
        let grace = match is_native || !heard.really {
            true => TICK + CONFIRM_EVERY,
            false => TICK,
        };
        let patience = u64::from(session_timeout_ms) + grace.as_millis() as u64;
        now_ms.saturating_sub(heard.at_ms) > patience
            || heard.silent_steps(session_timeout_ms, now_ms) >= max_steps(session_timeout_ms)
    });
    silent.map(|(id, _)| id.clone()).collect()
}
