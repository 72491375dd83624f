//! Member sessions: the time of each member's last heartbeat at the coordinator.
//!
//! Sessions use their own clock, which advances in small ticks. It ignores wall clock jumps, and barely advances while
//! the process is paused, starved or suspended, so a stall does not expire every member.

use super::{CONFIRM_EVERY, Group, GroupsState};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tokio::time::Instant;

/// How often the clock is moved on.
pub const TICK: Duration = Duration::from_millis(250);
/// The most that one step counts for.
const LONGEST_STEP: Duration = Duration::from_millis(500);
/// A member has fallen silent this long after its session: a majority's word on who leads may be that old, and so may the time
/// at which it was heard.
const GRACE_MS: u64 = (CONFIRM_EVERY.as_millis() + TICK.as_millis()) as u64;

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
#[derive(Debug, Clone, Copy)]
struct Heard {
    at_ms: u64,
    /// False: its session only began anew with this coordinator.
    really: bool,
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
}

impl Sessions {
    pub fn new(epoch: u64, confirmed: Instant) -> Self {
        Self {
            epoch,
            confirmed,
            heard: HashMap::new(),
        }
    }

    /// Notes a sign of life of somebody who is a member.
    pub fn hear(&mut self, group: &str, member: &str, now_ms: u64) {
        let heard = Heard {
            at_ms: now_ms,
            really: true,
        };
        if !self.heard.contains_key(group) {
            self.heard.insert(group.to_owned(), HashMap::new());
        }
        if let Some(members) = self.heard.get_mut(group) {
            match members.get_mut(member) {
                Some(known) => *known = heard,
                None => drop(members.insert(member.to_owned(), heard)),
            }
        }
    }

    /// Milliseconds since the member was heard by this coordinator.
    pub fn silence_ms(&self, group: &str, member: &str, now_ms: u64) -> Option<u64> {
        let heard = self.heard.get(group)?.get(member)?;
        heard.really.then(|| now_ms.saturating_sub(heard.at_ms))
    }

    /// The members that have been silent for too long, by group. A session that isn't known begins now; what is known of others
    /// than members is dropped.
    pub fn expired(&mut self, state: &GroupsState, now_ms: u64) -> Vec<(String, Vec<String>)> {
        self.heard.retain(|group, _| state.group(group).is_some());
        let groups = state.groups().iter();
        let groups = groups.filter(|(_, group)| !group.members.is_empty());
        let expired = groups.filter_map(|(name, group)| {
            if !self.heard.contains_key(name) {
                self.heard.insert(name.clone(), HashMap::new());
            }
            let silent = silent(self.heard.get_mut(name)?, group, now_ms);
            (!silent.is_empty()).then(|| (name.clone(), silent))
        });
        expired.collect()
    }
}

fn silent(known: &mut HashMap<String, Heard>, group: &Group, now_ms: u64) -> Vec<String> {
    if known.len() > group.members.len() {
        known.retain(|id, _| group.member(id).is_ok());
    }
    let begins = Heard {
        at_ms: now_ms,
        really: false,
    };
    let silent = group.members.values().filter(|member| {
        let Some(heard) = known.get(&member.id) else {
            known.insert(member.id.clone(), begins);
            return false;
        };
        let patience = u64::from(member.session_timeout_ms) + GRACE_MS;
        now_ms.saturating_sub(heard.at_ms) > patience
    });
    silent.map(|member| member.id.clone()).collect()
}
