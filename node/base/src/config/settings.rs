//! The value of every node setting, by key.
//!
//! [`super::NodeConfig`] is built from these, and the node reads every key that it lacks with `Settings::get` and a constant of [`keys`].

use super::{
    ConfigErrors, HostPort, ServeArgs, Written, keys, load,
    written::{Entry, Origin, Text},
};
use crate::support::units;
use parking_lot::RwLock;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Validated settings. A key that was not set has its declared default.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The node's own values. Only [`Settings::get`] looks beyond them.
    pub(super) entries: Arc<BTreeMap<&'static str, Entry>>,
    /// The same with the cluster's values, shared among clones.
    in_force: Option<Arc<RwLock<Settings>>>,
}

impl Settings {
    /// The settings of a configuration that [`load`] accepted.
    pub fn of(written: &Written) -> Self {
        Self {
            entries: Arc::new(written.entries.clone()),
            in_force: None,
        }
    }

    /// The node's own settings with another value, which is not checked. An empty one is no value.
    #[must_use]
    pub fn with(&self, path: &'static str, value: String) -> Self {
        let mut own = self.own();
        let origin = own.entries.get(path).map(|entry| entry.origin.clone());
        let entry = Entry {
            text: Text::One(value),
            origin: origin.unwrap_or(Origin::Default),
        };
        Arc::make_mut(&mut own.entries).insert(path, entry);
        own
    }

    /// Without the cluster's values.
    #[must_use]
    pub fn own(&self) -> Self {
        Self {
            entries: Arc::clone(&self.entries),
            in_force: None,
        }
    }

    /// The node's own values of the cluster's keys, canonical.
    pub fn shared_values(&self) -> BTreeMap<String, String> {
        let value = |key: &keys::Key| key.canonical(self.text(key.path).unwrap_or_default());
        let values = keys::shared().map(|(key, _)| (key.path.to_owned(), value(key)));
        values.collect()
    }

    /// Settings that follow [`Settings::put_in_force`], as their clones do.
    #[must_use]
    pub fn live(&self) -> Self {
        Self {
            in_force: Some(Arc::new(RwLock::new(self.own()))),
            ..self.own()
        }
    }

    pub fn put_in_force(&self, values: impl Iterator<Item = (&'static str, String)>) {
        let all = values.fold(self.own(), |all, (path, value)| all.with(path, value));
        if let Some(in_force) = &self.in_force {
            *in_force.write() = all;
        }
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

    pub fn get<T>(&self, key: keys::Typed<T>) -> T {
        match &self.in_force {
            Some(in_force) => (key.read)(&in_force.read(), key.path),
            None => (key.read)(self, key.path),
        }
    }

    /// Whether the operator has set the key, if only to its default.
    pub fn is_given<T>(&self, key: keys::Typed<T>) -> bool {
        self.entries
            .get(key.path)
            .is_some_and(|entry| entry.origin != Origin::Default)
    }

    pub(super) fn list(&self, key: &str) -> Vec<String> {
        match self.entries.get(key).map(|entry| &entry.text) {
            Some(Text::Many(items)) => items.clone(),
            Some(Text::One(item)) => vec![item.clone()],
            None => Vec::new(),
        }
    }

    /// The node's own value as written; `None` if it is empty.
    pub fn text(&self, key: &str) -> Option<&str> {
        debug_assert!(keys::find(key).is_some(), "{key} is not declared");
        let text = match self.entries.get(key).map(|entry| &entry.text) {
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
