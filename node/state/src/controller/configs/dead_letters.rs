//! The configs that direct a queue's dead letters, and who set them.

use super::{ChangeConfigs, DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC, Definition};
use std::collections::BTreeMap;

impl Definition {
    /// The key among a group's configs that records who set this one.
    pub fn director_key(&self) -> String {
        format!("imprint.set.by.{}", self.name)
    }
}

/// Whether this value of the topic's or the copies' config sends something to the dead-letter topic.
pub fn directs(value: Option<&str>) -> bool {
    value.is_some_and(|value| !value.is_empty())
}

impl ChangeConfigs {
    /// The topics that it names for dead letters. The server writes them on the caller's behalf.
    pub fn dead_letter_topics(&self) -> impl Iterator<Item = &str> {
        let groups = self.groups.values();
        let named = groups.filter_map(|own| own.get(DEAD_LETTER_TOPIC.name)?.as_deref());
        named.filter(|topic| !topic.is_empty())
    }

    /// Whether it makes its caller responsible for dead letters, even if it changes no value.
    pub fn directs_dead_letters(&self) -> bool {
        self.groups.values().any(directs_dead_letters)
    }
}

pub fn directs_dead_letters(edits: &BTreeMap<String, Option<String>>) -> bool {
    let value = |config: &Definition| edits.get(config.name)?.as_deref();
    directs(value(&DEAD_LETTER_TOPIC)) || value(&DEAD_LETTER_COPIES) == Some("true")
}
