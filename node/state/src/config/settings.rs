//! The value of every node setting, by key.
//!
//! [`super::NodeConfig`] is built from these. It is a public struct that cannot gain fields, so the node reads every key that
//! it lacks with `Settings::get` and a constant of [`keys`]. The methods that take a name are for other crates.

use super::{
    ConfigErrors, HostPort, ServeArgs, Written, keys, load, units,
    written::{Entry, Text},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Validated settings. A key that was not set has its declared default.
#[derive(Debug, Clone, Default)]
pub struct Settings(pub(super) Arc<BTreeMap<&'static str, Entry>>);

impl Settings {
    /// The settings of a configuration that [`load`] accepted.
    pub fn of(written: &Written) -> Self {
        Self(Arc::new(written.entries.clone()))
    }

    /// Validates pairs of key and value, as `--set` does.
    pub fn from_pairs(pairs: &[(&str, &str)]) -> Result<Self, ConfigErrors> {
        let set = pairs.iter().map(|(key, value)| format!("{key}={value}"));
        let args = ServeArgs {
            set: set.collect(),
            ..ServeArgs::default()
        };
        load(&args, &BTreeMap::new()).map(|(_, written)| Self::of(&written))
    }

    #[doc(hidden)]
    pub fn get<T>(&self, key: keys::Typed<T>) -> T {
        (key.read)(self, key.path)
    }

    /// Whether the operator has set the key, if only to its default.
    #[doc(hidden)]
    pub fn is_given<T>(&self, key: keys::Typed<T>) -> bool {
        self.0
            .get(key.path)
            .is_some_and(|entry| entry.origin != super::written::Origin::Default)
    }

    pub(super) fn list(&self, key: &str) -> Vec<String> {
        match self.0.get(key).map(|entry| &entry.text) {
            Some(Text::Many(items)) => items.clone(),
            Some(Text::One(item)) => vec![item.clone()],
            None => Vec::new(),
        }
    }

    /// The value as written; `None` if it is empty.
    pub fn text(&self, key: &str) -> Option<&str> {
        debug_assert!(keys::find(key).is_some(), "{key} is not declared");
        let text = match self.0.get(key).map(|entry| &entry.text) {
            Some(Text::One(text)) => text.as_str(),
            _ => keys::find(key)?.default,
        };
        (!text.is_empty()).then_some(text)
    }

    /// Whether a choice has this value, ignoring case.
    pub fn is(&self, key: &str, choice: &str) -> bool {
        self.text(key)
            .is_some_and(|text| text.eq_ignore_ascii_case(choice))
    }

    /// Whether the value is `true`.
    pub fn flag(&self, key: &str) -> bool {
        self.is(key, "true")
    }

    /// 0 if there is no value.
    pub fn integer(&self, key: &str) -> u64 {
        let value = self.text(key).and_then(|text| text.parse().ok());
        value.unwrap_or(0)
    }

    /// In bytes; 0 if there is no value, or it is `none`.
    pub fn size(&self, key: &str) -> u64 {
        let value = self.text(key).and_then(|text| units::parse_size(text).ok());
        value.unwrap_or(0)
    }

    /// Zero if there is no value.
    pub fn duration(&self, key: &str) -> Duration {
        let value = self.text(key).map(units::parse_duration);
        value.and_then(Result::ok).unwrap_or_default()
    }

    pub fn address(&self, key: &str) -> Option<HostPort> {
        self.text(key)?.parse().ok()
    }
}
