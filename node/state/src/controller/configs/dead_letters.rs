//! The configs that direct a queue's dead letters, and who set them.

use super::{ChangeConfigs, DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC, Definition};
use crate::{access::Principal, controller::ControllerState};
use std::collections::BTreeMap;

/// The key among a group's configs that names its dead-letter topic, if its director has accepted that denied users can read it.
pub const OPEN_LETTERS_KEY: &str = "imprint.set.open.errors.deadletterqueue.topic.name";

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

/// Those of a group's configs that send something to a dead-letter topic, each with who set it, if that is recorded.
pub fn directors(configs: &BTreeMap<String, String>) -> Vec<(&'static str, Principal)> {
    let value = |config: &Definition| configs.get(config.name).map(String::as_str);
    let has_topic = directs(value(&DEAD_LETTER_TOPIC));
    let has_copies = has_topic && value(&DEAD_LETTER_COPIES) == Some("true");
    let both = [
        (&DEAD_LETTER_TOPIC, has_topic),
        (&DEAD_LETTER_COPIES, has_copies),
    ];
    let directing = both.into_iter().filter(|(_, is_on)| *is_on);
    Vec::from_iter(directing.filter_map(|(config, _)| {
        let director = Principal::from_stored(configs.get(&config.director_key())?)?;
        Some((config.name, director))
    }))
}

impl ControllerState {
    /// The queues that write dead letters with this user's rights.
    pub fn queues_directed_by(&self, user: &str) -> Vec<&str> {
        let groups = self.sections.configs.groups.iter();
        let directed = groups.filter(|(_, own)| {
            (directors(own).iter()).any(|(_, director)| director.user() == Some(user))
        });
        directed.map(|(group, _)| group.as_str()).collect()
    }
}
