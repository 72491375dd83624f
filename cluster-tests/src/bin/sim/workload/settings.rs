//! The operator of one topic, who changes its limits and its protection, and tells the model each request and answer.

use std::collections::HashMap;
use std::time::Duration;

use imprint_client::{Client, Outcome};
use tokio::time::timeout;

use super::{Actor, DEADLINE, connect, sleep};
use crate::check::published::{FIRST_VERSION, VERSION_SETTING};
use crate::check::settings::{Answer, Change, Limits, ONE_ATTEMPT, Settings};
use crate::history::note;
use crate::world::{Millis, now};

struct Operator<'a> {
    actor: &'a Actor,
    topic: &'a str,
    /// One for each node. The first is in use.
    clients: Vec<Client>,
}

/// Asks once for each change, at its time or as soon as a node reaches the controller. Times count from the call.
pub async fn follow_schedule(actor: Actor, topic: String, schedule: Vec<(Millis, Change)>) {
    let (mut operator, began) = (Operator::new(&actor, &topic), now());
    for (at, change) in schedule {
        sleep((began + at).saturating_sub(now())).await;
        operator.change(change).await;
    }
}

/// Returns once the topic has these limits.
pub async fn insist_on(actor: Actor, topic: String, limits: Limits) {
    let mut operator = Operator::new(&actor, &topic);
    for (limits, protected) in [(None, Some(false)), (Some(limits), None)] {
        while operator.change(Change { limits, protected }).await != Answer::Done {}
    }
}

fn request(change: Change, number: usize) -> HashMap<String, String> {
    let mut set = Vec::new();
    // Only a change that names nothing else ends a protection.
    if change.protected != Some(false) {
        set.push((VERSION_SETTING, (FIRST_VERSION + number).to_string()));
    }
    set.extend(change.protected.map(|it| ("protected", it.to_string())));
    if let Some(limits) = change.limits {
        let text = |limit: Option<u64>| limit.map_or("none".into(), |limit| limit.to_string());
        let policy = match (limits.tombstones, limits.deletes) {
            (Some(_), true) => "compact,delete",
            (Some(_), false) => "compact",
            (None, true) => "delete",
            (None, false) => "none",
        };
        set.extend([
            ("cleanup_policy", policy.into()),
            ("retention_ms", text(limits.ms)),
            ("retention_bytes", text(limits.bytes)),
        ]);
        let tombstones = limits.tombstones.map(|ms| ms.to_string());
        set.extend(tombstones.map(|ms| ("delete_retention_ms", ms)));
    }
    HashMap::from_iter(set.into_iter().map(|(name, value)| {
        (
            name.into(),
            imprint_node_state::controller::settings::spelled(name, &value),
        )
    }))
}

impl<'a> Operator<'a> {
    fn new(actor: &'a Actor, topic: &'a str) -> Self {
        let client = |node| {
            let options = actor.client.options().clone();
            connect(&[node], &actor.network, options, &actor.rng)
        };
        let mut clients = Vec::from_iter(actor.nodes.iter().copied().map(client));
        clients.rotate_left(actor.rng.index(actor.nodes.len()));
        Self {
            actor,
            topic,
            clients,
        }
    }

    /// A change with an unknown outcome would excuse deletions for the rest of the run. So an empty one first finds a node that answers.
    async fn change(&mut self, change: Change) -> Answer {
        let patience = Duration::from_millis(ONE_ATTEMPT);
        while self.ask(Change::default(), patience).await != Answer::Done {
            self.clients.rotate_left(1);
            sleep(10).await;
        }
        self.ask(change, DEADLINE).await
    }

    async fn ask(&self, change: Change, patience: Duration) -> Answer {
        let (actor, topic, began) = (self.actor, self.topic, now());
        let number = self.in_model(|settings| settings.ask(change));
        let admin = self.clients[0].admin();
        let update = admin.update_topic_with(imprint_client::v1::UpdateTopicRequest {
            name: topic.to_owned(),
            set: request(change, number),
            unset: Vec::new(),
            accept_deletion: true,
            move_keys: true,
        });
        let answer = match timeout(patience, update).await {
            Ok(Ok(_)) => Answer::Done,
            Ok(Err(error)) => {
                note!("{actor} does not change {topic}: {error}");
                actor.check_retriable("UpdateTopic", &error, &["TOPIC_PROTECTED"]);
                match error.outcome() {
                    Outcome::Unknown => Answer::Unknown,
                    _ => Answer::Refused,
                }
            }
            Err(_) => Answer::Unknown,
        };
        note!("{actor} {topic} change {number} from {began} ms is {answer:?}: {change:?}");
        self.in_model(|settings| settings.answered(topic, answer));
        answer
    }

    fn in_model<T>(&self, act: impl FnOnce(&mut Settings) -> T) -> T {
        let all = &mut self.actor.model().expiry.settings;
        act(all.get_mut(self.topic).expect("the topic is in the plan"))
    }
}
