//! What the tables say about one of Kafka's configs, and how its values are checked.

use super::ShareStart;
use crate::{
    controller::settings::{Row, Settings, check_name},
    failure::Failure,
};
use imprint_proto::limits::MAX_RETRY_PAUSE_MS;

/// Kafka's limit too.
const MAX_VALUE_BYTES: usize = i16::MAX as usize;
/// One between each two deliveries, at the highest delivery limit.
const MAX_PAUSES: usize = 24;
/// The longest delay of a queue: 365 days.
pub const MAX_DELAY_MS: u64 = 365 * 86_400_000;
/// Begins the name under which a topic's settings hold a config as it was set.
pub const PREFIX: &str = "kafka.";

#[derive(Debug)]
pub struct Definition {
    pub name: &'static str,
    pub values: Values,
    /// The broker config that shows its default.
    pub synonym: Option<&'static str>,
    /// The topic setting that it stands for, which also has its default.
    pub row: Option<&'static Row>,
    /// Without this and a row, it is listed only where it is set.
    pub default: Option<&'static str>,
    pub documentation: &'static str,
}

impl Definition {
    pub(super) const fn new(
        name: &'static str,
        values: Values,
        documentation: &'static str,
    ) -> Self {
        Self {
            name,
            values,
            synonym: None,
            row: None,
            default: None,
            documentation,
        }
    }

    pub(super) const fn of(row: &'static Row, values: Values) -> Self {
        let Some(name) = row.kafka else {
            panic!("the row needs Kafka's name");
        };
        Self {
            row: Some(row),
            ..Self::new(name, values, row.meaning)
        }
    }

    pub(super) const fn or(mut self, default: &'static str) -> Self {
        self.default = Some(default);
        self
    }

    pub(super) const fn like(mut self, synonym: &'static str) -> Self {
        self.synonym = Some(synonym);
        self
    }

    pub fn find(table: &'static [Self], name: &str) -> Option<&'static Self> {
        table.iter().find(|known| known.name == name)
    }

    /// The value as Kafka would show it, or why it is refused.
    pub fn check(&self, value: &str) -> Result<String, String> {
        self.values.canonical(value)
    }

    /// As [`Self::check`], for a request that sets a broker's or a group's config, or deletes it with `None`.
    pub fn check_edit(&self, value: Option<&str>) -> Result<Option<String>, Failure> {
        let value = value.map(|value| self.check(value)).transpose();
        value.map_err(|problem| Failure::invalid(&format!("configs.{}", self.name), problem))
    }

    /// Its name among a topic's settings.
    pub fn key(&self) -> String {
        format!("{PREFIX}{}", self.name)
    }

    /// The value that a topic stores under [`Self::key`].
    pub fn stored<'a>(&self, settings: &'a Settings) -> Option<&'a str> {
        settings.get(&self.key()).map(String::as_str)
    }
}

/// Kafka's type of a config, with the values that it allows.
#[derive(Debug, Clone, Copy)]
pub enum Values {
    Boolean,
    /// From and to.
    Int(i32, i32),
    /// 1 to 9, or -1.
    GzipLevel,
    /// From.
    Long(i64),
    Ratio,
    Choice(&'static [&'static str]),
    List(&'static [&'static str]),
    /// `*`, or a list of `PARTITION:BROKER`.
    Replicas,
    /// Of Kafka, such as `2.8-IV1`.
    Version,
    /// See [`ShareStart`].
    Start,
    /// A topic's name, or empty.
    Topic,
    /// A list of topics' names.
    Topics,
    /// A list of milliseconds, each up to [`MAX_RETRY_PAUSE_MS`].
    Pauses,
    /// Milliseconds up to [`MAX_DELAY_MS`].
    Delay,
}

impl Values {
    pub fn is_list(self) -> bool {
        matches!(self, Self::List(_) | Self::Replicas)
    }

    fn canonical(self, value: &str) -> Result<String, String> {
        if value.len() > MAX_VALUE_BYTES {
            let length = value.len();
            return Err(format!("{length} bytes long; allowed: {MAX_VALUE_BYTES}"));
        }
        let canonical = self.parse(value.trim());
        canonical.ok_or_else(|| format!("{value:?} is invalid; allowed: {}", self.allowed()))
    }

    fn parse(self, value: &str) -> Option<String> {
        let number = |min: i64, max: i64| {
            let number = value.parse().ok().filter(|n| (min..=max).contains(n));
            number.map(|number: i64| number.to_string())
        };
        match self {
            Self::Boolean => Some(value.to_lowercase()).filter(|text| text.parse::<bool>().is_ok()),
            Self::Int(min, max) => number(min.into(), max.into()),
            Self::GzipLevel => number(1, 9).or_else(|| number(-1, -1)),
            Self::Long(min) => number(min, i64::MAX),
            Self::Ratio => {
                let ratio: f64 = value.parse().ok().filter(|n| (0.0..=1.0).contains(n))?;
                Some(format!("{:?}", ratio.abs()))
            }
            Self::Choice(choices) => choices.contains(&value).then(|| value.to_owned()),
            Self::List(choices) => {
                let mut listed = Vec::new();
                for item in items(value) {
                    choices.contains(&item).then_some(())?;
                    if !listed.contains(&item) {
                        listed.push(item);
                    }
                }
                Some(listed.join(","))
            }
            Self::Version => {
                let is_allowed = |byte: u8| byte.is_ascii_digit() || b".-IV".contains(&byte);
                ((1..=16).contains(&value.len()) && value.bytes().all(is_allowed))
                    .then(|| value.to_owned())
            }
            Self::Start => ShareStart::parse(value).map(|_| value.to_owned()),
            Self::Topic => {
                let is_topic = check_name(value).is_ok() && !value.starts_with("__");
                (value.is_empty() || is_topic).then(|| value.to_owned())
            }
            Self::Topics => {
                let listed = Vec::from_iter(items(value));
                let are_topics = listed.iter().all(|name| check_name(name).is_ok());
                are_topics.then(|| listed.join(","))
            }
            Self::Pauses => {
                let pause = |item| Self::Int(0, MAX_RETRY_PAUSE_MS as i32).parse(item);
                let listed: Vec<_> = items(value).map(pause).collect::<Option<_>>()?;
                (listed.len() <= MAX_PAUSES).then(|| listed.join(","))
            }
            Self::Delay => number(0, MAX_DELAY_MS as i64),
            Self::Replicas => {
                let is_id = |id: &str| id.bytes().all(|byte| byte.is_ascii_digit());
                let is_replica = |item: &&str| {
                    let ids = item.split_once(':');
                    item.is_empty() || ids.is_some_and(|(one, other)| is_id(one) && is_id(other))
                };
                let listed = Vec::from_iter(items(value));
                (value == "*" || listed.iter().all(is_replica)).then(|| listed.join(","))
            }
        }
    }

    fn allowed(self) -> String {
        match self {
            Self::Boolean => "true or false".to_owned(),
            Self::Int(min, max) => format!("{min} to {max}"),
            Self::GzipLevel => "1 to 9, or -1".to_owned(),
            Self::Long(min) => format!("{min} to {}", i64::MAX),
            Self::Ratio => "0 to 1".to_owned(),
            Self::Choice(choices) => choices.join(" or "),
            Self::List(choices) => format!("a list of {}", choices.join(" and ")),
            Self::Version => "a version such as 3.0-IV1".to_owned(),
            Self::Start => "latest, earliest or by_duration:PnDTnHnMn.nS".to_owned(),
            Self::Topic => "a topic name that does not start with __, or none".to_owned(),
            Self::Topics => "a list of topic names".to_owned(),
            Self::Pauses => format!(
                "a list of up to {MAX_PAUSES} pauses, each 0 to {MAX_RETRY_PAUSE_MS} ms (12 hours)"
            ),
            Self::Delay => format!("0 to {MAX_DELAY_MS} ms (365 days)"),
            Self::Replicas => "* or a list of PARTITION:BROKER".to_owned(),
        }
    }
}

/// The elements of a list. The empty text has none.
pub fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|_| !list.is_empty())
}
