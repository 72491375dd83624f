//! Every configuration key, declared once: name, kind with its range, default and meaning.
//!
//! The environment variable and the flag follow from the name (`listen.client` is
//! `IMPRINT_LISTEN_CLIENT` and `--listen-client`), and the reference page is generated from this
//! table, so neither can drift.

mod reference;
mod scope;
mod table;
mod typed;

pub use reference::reference;
pub use scope::{Scope, Shared};
pub use table::KEYS;
pub use table::*;
pub use typed::Typed;

use crate::support::units::{format_duration, format_size, parse_duration, parse_size};
use std::time::Duration;

/// What a key's value looks like, with the range that is allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Integer {
        min: u64,
        max: u64,
    },
    /// In bytes.
    Size {
        min: u64,
        max: u64,
    },
    /// In microseconds.
    Duration {
        min: u64,
        max: u64,
    },
    Text,
    Choice(&'static [&'static str]),
    Address,
    AddressList,
}

/// One key.
#[derive(Debug)]
pub struct Key {
    pub path: &'static str,
    pub kind: Kind,
    /// As it would be written; empty: none, or derived from other keys as `doc` says.
    pub default: &'static str,
    pub doc: &'static str,
    pub scope: Scope,
}

impl Key {
    /// The environment variable that sets this key.
    pub fn env(&self) -> String {
        format!("IMPRINT_{}", self.path.replace('.', "_").to_uppercase())
    }

    /// The flag that sets this key; keys without a flag of their own are set by `--set key=value`.
    pub fn flag(&self) -> String {
        format!("--{}", self.path.replace(['.', '_'], "-"))
    }

    /// A value in bytes, microseconds or as a count. `None` if it is no number of this kind.
    pub fn number(&self, text: &str) -> Option<u64> {
        match self.kind {
            Kind::Integer { .. } => text.parse().ok(),
            Kind::Size { .. } => parse_size(text).ok(),
            Kind::Duration { .. } => parse_duration(text).ok()?.as_micros().try_into().ok(),
            _ => None,
        }
    }

    /// One spelling for all equal values.
    pub fn canonical(&self, text: &str) -> String {
        match (self.kind, self.number(text)) {
            (Kind::Size { .. }, Some(bytes)) => format_size(bytes),
            (Kind::Duration { .. }, Some(us)) => format_duration(Duration::from_micros(us)),
            (_, Some(count)) => count.to_string(),
            (Kind::Choice(_), None) => text.to_ascii_lowercase(),
            _ => Vec::from_iter(items(text)).join(","),
        }
    }

    /// The allowed range in words.
    pub fn range(&self) -> String {
        match self.kind {
            Kind::Integer { min, max } => format!("a whole number from {min} to {max}"),
            Kind::Size { min, max } => {
                format!("a size from {} to {}", format_size(min), format_size(max))
            }
            Kind::Duration { min, max } => format!(
                "a duration from {} to {}",
                format_duration(Duration::from_micros(min)),
                format_duration(Duration::from_micros(max))
            ),
            Kind::Text => "text".into(),
            Kind::Choice(of) => format!("one of {}", of.join(", ")),
            Kind::Address => "host:port".into(),
            Kind::AddressList => "a list of host:port".into(),
        }
    }
}

/// The items of a value with commas between them.
pub fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

/// The keys that belong to the cluster.
pub fn shared() -> impl Iterator<Item = (&'static Key, Shared)> {
    KEYS.iter()
        .filter_map(|key| Some((key, key.scope.shared()?)))
}

/// The declared key of that name.
pub fn find(path: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.path == path)
}

/// The declared name that is nearest to an unknown one, for the error message.
pub fn nearest(path: &str) -> Option<&'static str> {
    KEYS.iter()
        .map(|key| (strsim::levenshtein(key.path, path), key.path))
        .min()
        .filter(|(distance, _)| *distance <= 3)
        .map(|(_, path)| path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_variables_are_unique() {
        let mut seen = std::collections::BTreeSet::new();
        for key in KEYS {
            assert!(seen.insert(key.env()), "{} is declared twice", key.path);
            assert!(
                !key.doc.is_empty() && key.doc.ends_with('.'),
                "{}",
                key.path
            );
        }
    }

    #[test]
    fn a_typo_finds_its_key() {
        assert_eq!(nearest("node-id"), Some("node_id"));
        assert_eq!(nearest("listen.clients"), Some("listen.client"));
        assert_eq!(nearest("something.else"), None);
    }
}
