//! What a row of the table of topic settings says, and how each kind of value is checked and read.

use super::{Settings, Unit};
use crate::{controller::setting_values as values, support::units::UnitError};
use std::collections::BTreeSet;

/// One topic setting.
#[derive(Debug)]
pub struct Row {
    pub name: &'static str,
    pub kind: Kind,
    /// What holds while a topic's record has no value: canonical text, or words that say where the value comes from.
    pub default: &'static str,
    pub meaning: &'static str,
    /// Must be active before the setting is proposed, since older replicas would reject the command.
    pub feature: Option<&'static str>,
    /// Written to the record of a new topic that gives no value, if the feature is active. Existing topics keep `default`.
    pub initial: Option<&'static str>,
    /// Kafka's topic config. Native calls accept it as an alias.
    pub kafka: Option<&'static str>,
    /// Values, or the `default`, that Kafka spells differently. Otherwise `none` is -1 and the rest is the same.
    pub kafka_values: &'static [(&'static str, &'static str)],
    /// The value of a topic that a Kafka client creates.
    pub kafka_initial: Option<&'static str>,
    /// Whether AlterConfigs, which resets the configs that it does not list, leaves this one alone.
    pub spared_by_alter_configs: bool,
}

impl Row {
    /// What a row has unless it says otherwise.
    pub(super) const PLAIN: Self = Self {
        name: "",
        kind: Kind::Boolean,
        default: "",
        meaning: "",
        feature: None,
        initial: None,
        kafka: None,
        kafka_values: &[],
        kafka_initial: None,
        spared_by_alter_configs: false,
    };

    /// Its text for a topic with these settings. Code that acts on the value reads [`super::TopicSettings`].
    pub fn of<'a>(&self, settings: &'a Settings) -> &'a str {
        settings.get(self.name).map_or(self.default, String::as_str)
    }

    /// The nearest value to Kafka's that the setting allows. Kafka users write Long.MAX_VALUE for "never", 0 or 1 for "at once",
    /// and a `max.message.bytes` far above what they send.
    pub fn nearest_to_kafka(&self, value: &str, max_batch_bytes: u64) -> String {
        if let Some((own, _)) = self
            .kafka_values
            .iter()
            .find(|(_, kafkas)| *kafkas == value)
        {
            return (*own).to_owned();
        }
        let (Kind::Number(range), Ok(number)) = (self.kind, value.parse::<i128>()) else {
            return self
                .kind
                .canonical(value)
                .unwrap_or_else(|_| value.to_owned());
        };
        let max = match self.name == super::MAX_BATCH_BYTES.name {
            true => max_batch_bytes,
            false => range.max,
        };
        match range.may_be_none && !(0..=max.into()).contains(&number) {
            true => values::NONE.to_owned(),
            false => number.min(max.into()).max(range.min.into()).to_string(),
        }
    }

    /// Whether `name` is its own or Kafka's, ignoring case and the kind of separator.
    pub(super) fn is_named(&self, name: &str) -> bool {
        let plain = |name: &str| name.to_ascii_lowercase().replace(['.', '-'], "_");
        let name = plain(name);
        name == self.name || self.kafka.is_some_and(|kafka| name == plain(kafka))
    }
}

/// The values that a setting allows.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    Number(Range),
    /// From 0 to 1.
    Ratio,
    Boolean,
    Choice(&'static [&'static str]),
    /// A choice between lists of words with commas.
    List(&'static [&'static str]),
}

impl Kind {
    /// Every value; empty for numbers and ratios.
    pub const fn choices(self) -> &'static [&'static str] {
        match self {
            Self::Number(_) | Self::Ratio => &[],
            Self::Boolean => &["false", "true"],
            Self::Choice(choices) | Self::List(choices) => choices,
        }
    }

    /// The allowed values in words.
    pub fn allowed(self) -> String {
        match self {
            Self::Number(range) => {
                let none = if range.may_be_none { " or none" } else { "" };
                let [min, max] = [range.min, range.max].map(|end| values::show(range.unit, end));
                let follows = if range.may_follow {
                    " or retention"
                } else {
                    ""
                };
                format!("{min} to {max}{none}{follows}")
            }
            Self::Ratio => "0 to 1".to_owned(),
            _ => self.choices().join(" or "),
        }
    }

    /// A value as it is stored: a plain number, `none`, or one of the choices.
    pub fn canonical(self, value: &str) -> Result<String, String> {
        let canonical = match self {
            Self::Number(range) => range.canonical(value),
            Self::Ratio => match value.parse::<f64>() {
                // `abs` removes the sign of -0.
                Ok(ratio) if (0.0..=1.0).contains(&ratio) => Ok(ratio.abs().to_string()),
                Ok(_) => Err(OUT_OF_RANGE.to_owned()),
                Err(_) => Err("not a number".to_owned()),
            },
            _ => {
                let given = words(value);
                let found = self.choices().iter().find(|known| words(known) == given);
                found
                    .map(ToString::to_string)
                    .ok_or_else(|| "unknown".to_owned())
            }
        };
        canonical.map_err(|problem| format!("{value:?} is {problem}; allowed: {}", self.allowed()))
    }
}

/// The value of a local retention that follows the topic's retention; Kafka's -2.
pub(super) const FOLLOWS: &str = "retention";
const OUT_OF_RANGE: &str = "out of range";

/// Ignores case, word separators and order, so that Kafka's `LogAppendTime` and `delete, compact` match.
fn words(list: &str) -> BTreeSet<String> {
    let plain = |word: &str| word.to_ascii_lowercase().replace([' ', '_', '-'], "");
    list.split(',').map(plain).collect()
}

/// The sizes or durations that a setting allows.
#[derive(Debug, Clone, Copy)]
pub struct Range {
    pub unit: Unit,
    pub min: u64,
    pub max: u64,
    /// `none` is a value, and stands for no limit.
    pub may_be_none: bool,
    /// [`FOLLOWS`] is a value.
    may_follow: bool,
    applied_min: u64,
}

impl Range {
    pub(super) const fn new(unit: Unit, min: u64, max: u64) -> Self {
        Self {
            unit,
            min,
            max,
            may_be_none: false,
            may_follow: false,
            applied_min: min,
        }
    }

    pub(super) const fn or_none(mut self) -> Self {
        self.may_be_none = true;
        self
    }

    pub(super) const fn or_retention(mut self) -> Self {
        self.may_follow = true;
        self
    }

    /// Commands are applied with the lower minimum of an earlier version, since replicas of all versions must decide alike.
    pub(super) const fn applied_from(mut self, min: u64) -> Self {
        self.applied_min = min;
        self
    }

    fn canonical(self, value: &str) -> Result<String, String> {
        if self.may_follow && (value.eq_ignore_ascii_case(FOLLOWS) || value == "-2") {
            return Ok(FOLLOWS.to_owned());
        }
        match values::parse(self.unit, value) {
            Ok(Some(number)) if (self.applied_min..=self.max).contains(&number) => {
                Ok(number.to_string())
            }
            Ok(None) if self.may_be_none => Ok(values::NONE.to_owned()),
            Ok(_) | Err(UnitError::Overflow) => Err(OUT_OF_RANGE.to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// The type of a field of [`super::TopicSettings`].
pub(super) trait Value {
    /// From canonical text, or from a row's default.
    fn read(text: &str) -> Self;
}

/// `None` for `none`, and for a default that comes from elsewhere.
impl Value for Option<u64> {
    fn read(text: &str) -> Self {
        text.parse().ok()
    }
}

/// How much of a tiered partition its replicas keep on their disks.
#[derive(Debug, Clone, Copy)]
pub enum LocalLimit {
    /// As much as the topic's retention keeps.
    Retention,
    /// `None` is no limit.
    Own(Option<u64>),
}

impl LocalLimit {
    /// Retention needs no help to delete local files.
    pub fn own(self) -> Option<u64> {
        match self {
            Self::Retention => None,
            Self::Own(limit) => limit,
        }
    }
}

impl Value for LocalLimit {
    fn read(text: &str) -> Self {
        match text {
            FOLLOWS => Self::Retention,
            _ => Self::Own(Value::read(text)),
        }
    }
}

impl Value for u64 {
    fn read(text: &str) -> Self {
        text.parse().unwrap_or_default()
    }
}

impl Value for f64 {
    fn read(text: &str) -> Self {
        text.parse().unwrap_or_default()
    }
}

impl Value for bool {
    fn read(text: &str) -> Self {
        text == "true"
    }
}

/// Declares the enum of a choice, with the text of each variant. A value from a newer version reads as the first.
macro_rules! choices {
    ($name:ident { $first:ident = $first_text:literal, $($variant:ident = $text:literal,)* }) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name {
            $first,
            $($variant,)*
        }

        impl $name {
            const VALUES: &'static [&'static str] = &[$first_text, $($text),*];
        }

        impl super::row::Value for $name {
            fn read(text: &str) -> Self {
                match text {
                    $($text => Self::$variant,)*
                    _ => Self::$first,
                }
            }
        }
    };
}
pub(super) use choices;

/// Declares a constant for each row, `ROWS`, and `TopicSettings` with a field for each. The field's name is the setting's.
macro_rules! topic_settings {
    ($($row:ident, $field:ident: $value:ty { $($key:ident: $given:expr,)* })*) => {
        $(pub const $row: super::Row =
            super::Row { name: stringify!($field), $($key: $given,)* ..super::Row::PLAIN };)*

        pub const ROWS: &[super::Row] = &[$($row),*];

        /// The settings of one topic, parsed, with the defaults of those that its record lacks.
        #[derive(Debug, Clone, Copy)]
        pub struct TopicSettings {
            $(pub $field: $value,)*
        }

        impl TopicSettings {
            pub fn of(settings: &super::Settings) -> Self {
                Self { $($field: super::row::Value::read($row.of(settings)),)* }
            }
        }
    };
}
pub(super) use topic_settings;
