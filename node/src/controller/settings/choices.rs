//! Topic settings whose value is one of a few words.

use super::Settings;
use crate::version::KAFKA;

pub(crate) struct Choice {
    pub name: &'static str,
    /// The first is the default.
    pub values: &'static [&'static str],
    /// Must be active before the setting is proposed, since older replicas would reject the command.
    pub feature: &'static str,
    pub meaning: &'static str,
}

pub(crate) const CLEANUP_POLICY: Choice = Choice {
    name: "cleanup_policy",
    values: &["delete", "compact", "compact,delete"],
    feature: KAFKA,
    meaning: "Without delete, retention is off. With compact, Kafka producers must send keys, but nothing is compacted.",
};

pub(crate) const TIMESTAMP_TYPE: Choice = Choice {
    name: "timestamp_type",
    values: &["create_time", "log_append_time"],
    feature: KAFKA,
    meaning: "Whether Kafka consumers see the producer's time or the server's, for records from Kafka producers.",
};

pub(crate) const TRANSACTIONS: Choice = Choice {
    name: "transactions",
    values: &["false", "true"],
    feature: crate::version::TRANSACTIONS,
    meaning: "Whether producers may write transactions, which older native clients cannot read. Topics created through Kafka start with true.",
};

pub(crate) const CHOICES: &[Choice] = &[CLEANUP_POLICY, TIMESTAMP_TYPE, TRANSACTIONS];

impl Choice {
    pub fn find(name: &str) -> Option<&'static Self> {
        CHOICES.iter().find(|choice| choice.name == name)
    }

    /// Its value for a topic with these settings.
    pub fn of<'a>(&self, settings: &'a Settings) -> &'a str {
        settings
            .get(self.name)
            .map_or(self.values[0], String::as_str)
    }

    pub fn allowed(&self) -> String {
        self.values.join(" or ")
    }

    /// Ignores case, word separators and the order of a list, so Kafka's `LogAppendTime` and `delete, compact` match.
    pub(super) fn canonical(&self, value: &str) -> Result<String, String> {
        let words = |list: &str| -> std::collections::BTreeSet<String> {
            let words = list.split(',');
            words
                .map(|word| word.to_ascii_lowercase().replace([' ', '_', '-'], ""))
                .collect()
        };
        let given = words(value);
        match self.values.iter().find(|known| words(known) == given) {
            Some(known) => Ok(known.to_string()),
            None => Err(format!("{value:?} is unknown; allowed: {}", self.allowed())),
        }
    }
}
