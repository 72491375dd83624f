//! The in-sync set of a partition at the scripted Kafka source, and its elections.

use std::collections::BTreeMap;

use super::log::Log;
use crate::world::Host;

pub struct Replicas {
    pub all: Vec<Host>,
    /// Those that are out of sync, each with the end of its log.
    behind: BTreeMap<Host, u64>,
    /// `min.insync.replicas`.
    pub least_in_sync: usize,
    /// `unclean.leader.election.enable`.
    pub elects_unclean: bool,
}

impl Replicas {
    pub fn new(all: Vec<Host>) -> Self {
        Self {
            all,
            behind: BTreeMap::new(),
            least_in_sync: 1,
            elects_unclean: false,
        }
    }

    pub fn in_sync(&self) -> Vec<Host> {
        let all = self.all.iter().copied();
        all.filter(|one| !self.behind.contains_key(one)).collect()
    }

    /// Where the high watermark stays while too few replicas are in sync.
    pub fn held_at(&self) -> Option<u64> {
        let is_short = self.all.len() - self.behind.len() < self.least_in_sync.min(self.all.len());
        self.behind.values().copied().max().filter(|_| is_short)
    }
}

impl Log {
    /// From now on only these brokers run. The last replica in sync stays the leader while it is away, so that nobody leads.
    pub fn keep(&mut self, running: &[Host]) {
        let first_running =
            |hosts: &[Host]| hosts.iter().copied().find(|one| running.contains(one));
        if !running.contains(&self.leader) {
            let unclean =
                first_running(&self.replicas.all).filter(|_| self.replicas.elects_unclean);
            let Some(leader) = first_running(&self.replicas.in_sync()).or(unclean) else {
                return;
            };
            if let Some(end) = self.replicas.behind.remove(&leader) {
                self.truncate(end);
            }
            (self.leader, self.epoch) = (leader, self.epoch + 1);
        }
        for replica in &self.replicas.all {
            match running.contains(replica) {
                true => _ = self.replicas.behind.remove(replica),
                false => _ = self.replicas.behind.entry(*replica).or_insert(self.end),
            }
        }
    }
}
