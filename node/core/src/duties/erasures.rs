//! The progress of the running erasures: this node's passes, and at the controller's leader what they waited for in the last round.

use imprint_node_base::finding::{Code, Finding};
use imprint_proto::ids::GroupId;
use imprint_raft::consensus::history::ErasurePass;
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// An erasure that is held up for this long is a problem. Elections and restarts take less.
const PROBLEM_AFTER: Duration = Duration::from_secs(30);

/// Of a topic's oldest running erasure. The later ones wait for that.
#[derive(Debug, Clone)]
pub(crate) struct Wait {
    pub topic: String,
    pub topic_id: u64,
    pub id: u64,
    pub detail: String,
    /// False while it makes the progress that the topic's settings allow.
    pub is_held_up: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Waits {
    /// By topic id, each with the time since which it has been held up, or not.
    known: Mutex<BTreeMap<u64, (Wait, Instant)>>,
    /// By topic id and erasure id.
    confirmed_at: Mutex<BTreeMap<(u64, u64), Instant>>,
    /// The last one in each partition that this node leads, while its topic has a running erasure.
    pub passes: Mutex<BTreeMap<GroupId, ErasurePass>>,
}

impl Waits {
    pub fn pass_of(&self, group: GroupId) -> ErasurePass {
        self.passes.lock().get(&group).copied().unwrap_or_default()
    }

    /// Replaces all waits.
    pub fn set(&self, waits: impl IntoIterator<Item = Wait>) {
        let mut known = self.known.lock();
        let before = std::mem::take(&mut *known);
        for wait in waits {
            let since = match before.get(&wait.topic_id) {
                Some((last, since)) if (last.id, last.is_held_up) == (wait.id, wait.is_held_up) => {
                    *since
                }
                _ => Instant::now(),
            };
            known.insert(wait.topic_id, (wait, since));
        }
        let mut confirmed_at = self.confirmed_at.lock();
        confirmed_at
            .retain(|(topic_id, id), _| known.get(topic_id).is_some_and(|it| it.0.id <= *id));
    }

    /// Notes that all nodes confirm an erasure, and returns for how long they have.
    pub fn confirmed_for(&self, topic_id: u64, id: u64) -> Duration {
        let mut confirmed_at = self.confirmed_at.lock();
        let since = confirmed_at
            .entry((topic_id, id))
            .or_insert_with(Instant::now);
        since.elapsed()
    }

    /// For a running erasure.
    pub fn detail(&self, topic_id: u64, id: u64) -> String {
        match self.known.lock().get(&topic_id) {
            Some((wait, _)) if wait.id == id => wait.detail.clone(),
            Some((wait, _)) if wait.id < id => {
                format!("after erasure {}: {}", wait.id, wait.detail)
            }
            _ => "not checked yet".to_owned(),
        }
    }

    pub fn problems(&self) -> Vec<Finding> {
        let known = self.known.lock();
        let stuck = known
            .values()
            .filter(|(wait, since)| wait.is_held_up && since.elapsed() >= PROBLEM_AFTER);
        Vec::from_iter(stuck.map(|(wait, _)| {
            let (id, topic, detail) = (wait.id, &wait.topic, &wait.detail);
            Code::ErasureStuck.about_topic(
                topic,
                format!("erasure {id} in topic {topic} cannot finish: {detail}"),
            )
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_erasure_is_a_problem_only_while_it_stays_held_up() {
        let waits = Waits::default();
        for (id, detail, is_held_up, problems) in [
            (1, "compacting", false, 0),
            (1, "compacting", false, 0),
            (1, "node 3 is down", true, 0),
            (1, "node 2 is down", true, 1),
            (2, "node 2 is down", true, 0),
            (2, "node 2 is down", true, 1),
        ] {
            waits.set([Wait {
                topic: "t".into(),
                topic_id: 7,
                id,
                detail: detail.into(),
                is_held_up,
            }]);
            assert_eq!(waits.problems().len(), problems, "{id} {detail}");
            assert_eq!(waits.detail(7, id), detail);
            tokio::time::sleep(PROBLEM_AFTER).await;
        }
        assert_eq!(waits.detail(7, 3), "after erasure 2: node 2 is down");
        waits.set([]);
        assert!(waits.problems().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_later_erasure_waits_for_late_uploads_from_its_own_confirmation() {
        let (waits, second) = (Waits::default(), Duration::from_secs(1));
        for id in [1, 2] {
            assert_eq!(waits.confirmed_for(7, id), Duration::ZERO);
            waits.set([Wait {
                topic: "t".into(),
                topic_id: 7,
                id: 1,
                detail: String::new(),
                is_held_up: false,
            }]);
            tokio::time::advance(second).await;
        }
        assert_eq!(waits.confirmed_for(7, 1), 2 * second);
        assert_eq!(waits.confirmed_for(7, 2), second);
        waits.set([]);
        assert!(waits.confirmed_at.lock().is_empty());
    }
}
