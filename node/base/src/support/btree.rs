//! Collects into B-trees by insertion. `collect` sorts first, which compiles a whole sort for each iterator type.

use std::collections::{BTreeMap, BTreeSet};

/// Of equal keys, the last one's value stays.
pub fn map<K: Ord, V>(entries: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, V> {
    let mut map = BTreeMap::new();
    map.extend(entries);
    map
}

pub fn set<T: Ord>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
    let mut set = BTreeSet::new();
    set.extend(items);
    set
}
