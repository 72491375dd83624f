//! The subjects that a link brings by default. Those of the source's other topics stay there, unless a schema refers to them.

use super::registry::{VersionKey, parts};
use imprint_node_base::access::rights::{is_named_after_topic, topic_of};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::{LinkSpec, matches_any},
};
use imprint_proto::v1;
use std::collections::BTreeMap;

/// The patterns and the exclusions of each link from one source, since only one of them can follow the registry.
#[derive(PartialEq)]
pub(super) struct Subjects(Vec<(Vec<String>, Vec<String>)>);

impl Subjects {
    /// The link need not exist yet.
    pub fn of(state: &ControllerState, link: &LinkSpec) -> Self {
        let links = state.sections.mirrors.links.values();
        let alike = Vec::from_iter(links.filter(|one| one.spec.cluster_id == link.cluster_id));
        let is_new = !alike
            .iter()
            .any(|one| one.spec.topics.starts_with(&link.topics));
        let known = alike
            .iter()
            .map(|one| (one.spec.topics.clone(), one.excluded.clone()));
        let new = is_new.then(|| (link.topics.clone(), Vec::new()));
        Self(known.chain(new).collect())
    }

    /// A subject that is not named after a topic can be used in any.
    pub fn contains(&self, subject: &str) -> bool {
        let topic = topic_of(subject);
        let copies = |(topics, excluded): &(Vec<String>, Vec<String>)| {
            matches_any(topics, &topic) && !matches_any(excluded, &topic)
        };
        !is_named_after_topic(subject) || self.0.iter().any(copies)
    }
}

/// Picks versions from the pages of an export, in which a version comes after those that it refers to.
#[derive(Default)]
pub(super) struct Picker {
    seen: usize,
    /// Each with its place in the export.
    skipped: BTreeMap<VersionKey, (usize, v1::SchemaEntry)>,
}

impl Picker {
    /// The entries of `subjects`, each after the skipped ones that it needs.
    pub fn pick(
        &mut self,
        entries: Vec<v1::SchemaEntry>,
        subjects: &Subjects,
    ) -> Vec<v1::SchemaEntry> {
        let mut picked = Vec::new();
        for entry in entries {
            let Some((key, ..)) = parts(&entry) else {
                continue;
            };
            self.seen += 1;
            if subjects.contains(&key.0) {
                picked.push((self.seen, entry));
            } else {
                self.skipped.insert(key, (self.seen, entry));
            }
        }
        let mut next = 0;
        while let Some((_, entry)) = picked.get(next) {
            let references = entry.schema.iter().flat_map(|one| &one.references);
            let keys = references.map(|one| (one.subject.clone(), one.version));
            let needed = Vec::from_iter(keys.filter_map(|key| self.skipped.remove(&key)));
            picked.extend(needed);
            next += 1;
        }
        picked.sort_by_key(|(place, _)| *place);
        picked.into_iter().map(|(_, entry)| entry).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(subject: &str, refers_to: &[&str]) -> v1::SchemaEntry {
        let reference = |subject: &&str| v1::SchemaReference {
            subject: (*subject).to_owned(),
            version: 1,
            ..Default::default()
        };
        v1::SchemaEntry {
            version: Some(v1::SchemaVersion {
                subject: subject.to_owned(),
                version: 1,
                ..Default::default()
            }),
            schema: Some(v1::Schema {
                references: refers_to.iter().map(reference).collect(),
                ..Default::default()
            }),
        }
    }

    #[test]
    fn another_topics_subject_comes_only_before_a_schema_that_refers_to_it() {
        let subjects = Subjects(vec![(vec!["o*".into()], vec!["own".into()])]);
        let mut picker = Picker::default();
        let mut pick = |page: &[v1::SchemaEntry]| {
            let picked = picker.pick(page.to_vec(), &subjects).into_iter();
            Vec::from_iter(picked.map(|one| one.version.unwrap().subject))
        };
        let first = [
            entry("a-value", &[]),
            entry("b-value", &["a-value"]),
            entry("salaries-value", &[]),
            entry("own-value", &[]),
            entry("Shared", &[]),
        ];
        assert_eq!(pick(&first), ["Shared"]);
        assert_eq!(
            pick(&[entry("orders-value", &["b-value"])]),
            ["a-value", "b-value", "orders-value"]
        );
    }
}
