//! The logical version of the cluster, and which of its features are switched on. See [`crate::version`].

use super::command::{Answer, MoveVersion, SwitchFeature, Verdict};
use super::records::VersionsRecord;
use crate::version::{FIRST, SERVED_FROM, feature};
use std::collections::BTreeSet;

/// The cluster's active logical version and its enabled features.
#[derive(Debug, Clone, PartialEq)]
pub struct Versions {
    active: u32,
    /// Features that are active, by name: also such as this binary does not know.
    on: BTreeSet<String>,
}

impl Default for Versions {
    fn default() -> Self {
        Self {
            active: FIRST,
            on: BTreeSet::new(),
        }
    }
}

impl Versions {
    /// The version in force.
    pub fn active(&self) -> u32 {
        self.active
    }

    /// Whether nodes serve clients at this version.
    pub fn is_served(&self) -> bool {
        self.active >= SERVED_FROM
    }

    /// Whether a feature may be used.
    pub fn is_on(&self, name: &str) -> bool {
        self.on.contains(name)
    }

    pub(super) fn activate(&mut self, step: &MoveVersion) -> Answer {
        if let Some(refusal) = self.refuse_step(step) {
            return refusal;
        }
        self.active = step.to;
        self.on.extend(step.features.iter().cloned());
        Answer::done()
    }

    fn refuse_step(&self, step: &MoveVersion) -> Option<Answer> {
        if step.from == self.active && self.active.checked_add(1) == Some(step.to) {
            return None;
        }
        let reason = format!(
            "the logical version is {}, it can't go from {} to {}",
            self.active, step.from, step.to
        );
        Some(Answer::refused(Verdict::Stale, reason))
    }

    pub fn switch(&mut self, switch: &SwitchFeature) -> Answer {
        let name = &switch.name;
        match feature(name) {
            None => {
                let reason = format!("there is no feature {name:?}");
                Answer::refused(Verdict::FeatureNotFound, reason)
            }
            Some(feature) if feature.always => {
                let reason =
                    format!("feature {name} is part of its logical version and can't be switched");
                Answer::refused(Verdict::FeatureInactive, reason)
            }
            Some(feature) if feature.since > self.active => Answer::refused(
                Verdict::FeatureInactive,
                format!(
                    "feature {name} needs logical version {}, the cluster runs {}: see `imprint cluster features`",
                    feature.since, self.active
                ),
            ),
            Some(_) => {
                if switch.on {
                    self.on.insert(name.clone());
                } else {
                    self.on.remove(name);
                }
                Answer::done()
            }
        }
    }

    pub(super) fn to_record(&self) -> Option<VersionsRecord> {
        (*self != Self::default()).then(|| VersionsRecord {
            active: self.active,
            on: self.on.iter().cloned().collect(),
        })
    }

    pub(super) fn from_record(record: Option<VersionsRecord>) -> Self {
        record.map_or_else(Self::default, |record| Self {
            active: record.active,
            on: record.on.into_iter().collect(),
        })
    }
}
