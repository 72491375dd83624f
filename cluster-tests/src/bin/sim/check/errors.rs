//! Elections, moves and restarts give a correct client only errors that it retries (I38).
//!
//! Each client knows its own timeouts, and reports an error that they do not explain. This module knows the faults that explain more.

use super::Invariant::RetriableErrors;
use crate::faults::Fault;
use crate::history::{note, violated};
use crate::world::{Millis, now};

/// Clocks of different hosts differ by less than this, unless a fault skews one.
const CLOCK_SLACK: Millis = 10;

#[derive(Default)]
pub struct Errors {
    /// Partitions remember only a few producers.
    pub evicts_producers: bool,
    has_had_fault: bool,
    has_wrong_clock: bool,
    /// The end of the last fault that can hold back a request or hide an election from a node.
    delays_until: Option<Millis>,
    first_unexplained: Option<String>,
}

impl Errors {
    pub fn fault_began(&mut self, fault: Fault, until: Millis) {
        self.has_had_fault = true;
        match fault {
            Fault::ClockSkew { .. } => self.has_wrong_clock = true,
            Fault::Stop(_)
            | Fault::ManifestStall { .. }
            | Fault::BitFlip
            | Fault::DamageIndexes
            | Fault::DamageHeader(_)
            | Fault::Bucket(_) => {}
            _ => self.delays_until = self.delays_until.max(Some(until)),
        }
    }

    /// No reply has been lost or held up so far.
    pub fn is_calm(&self) -> bool {
        !self.has_had_fault
    }

    pub fn had_delays_since(&self, time: Millis) -> bool {
        self.delays_until >= Some(time)
    }

    /// Whether a coordinator may have aborted a transaction for its age, which it reads from wall clocks.
    pub fn may_have_timed_out(&self, began: Millis, timeout: Millis) -> bool {
        self.has_wrong_clock || now() + CLOCK_SLACK >= began + timeout
    }

    /// The run goes on, since the same bug may yet violate an invariant about the data.
    pub fn unexplained(&mut self, what: String) {
        note!("not retriable: {what}");
        self.first_unexplained
            .get_or_insert(format!("at {} ms {what}", now()));
    }

    pub fn audit(&self) {
        if let Some(what) = &self.first_unexplained {
            violated!(RetriableErrors, "{what}");
        }
    }
}
