//! The queues of a backup that need a feature of the cluster: key order, or kept messages. An older node would take their configs and
//! ignore them, and refuse their state only once all messages are restored. So the command asks first.

use super::format::{GroupOffset, Manifest};
use crate::cli::{context::Context, exit::CliError};
use base64::{Engine, engine::general_purpose::STANDARD};
use imprint_node_base::version::{KEPT_JOBS, KEY_ORDER};
use imprint_node_state::{
    controller::configs::{ChangeConfigs, SHARE_ORDER, is_key_order},
    queues::Queue,
};
use imprint_proto::envelope;
use std::collections::{BTreeMap, BTreeSet};

/// Queues that one refusal names.
const MAX_NAMED: usize = 10;
/// Newest first: a feature, its logical version, and what of a queue needs it.
const FEATURES: [(&str, u32, &str); 2] = [
    (KEPT_JOBS, 9, "list of kept messages"),
    (KEY_ORDER, 7, "key order"),
];

/// By feature, the queues that need it.
#[derive(Default)]
pub(super) struct QueueFeatures(BTreeMap<&'static str, BTreeSet<String>>);

impl QueueFeatures {
    /// Of the queues with a position in the manifest's topics.
    pub fn with_position(manifest: &Manifest) -> Self {
        let needed = |one: &GroupOffset| {
            let head = STANDARD.decode(one.queue_base64.get(..4)?).ok()?;
            Queue::needed_feature(&head)
        };
        let mut all = Self::default();
        for (name, offsets) in manifest.topics.iter().flat_map(|topic| &topic.groups) {
            for feature in offsets.iter().filter_map(needed) {
                all.0.entry(feature).or_default().insert(name.clone());
            }
        }
        all
    }

    /// Also of those that have only the setting. No cluster restores configs that cannot be decoded.
    pub fn of(manifest: &Manifest) -> Self {
        let bytes = STANDARD.decode(&manifest.group_configs_base64).ok();
        let configs =
            bytes.and_then(|bytes| envelope::decode_checked::<ChangeConfigs>(bytes.into()).ok());
        let mut all = Self::with_position(manifest);
        for (group, own) in configs.unwrap_or_default().groups {
            if is_key_order(own.get(SHARE_ORDER.name).and_then(Option::as_deref)) {
                all.0.entry(KEY_ORDER).or_default().insert(group);
            }
        }
        all
    }

    pub fn includes(&self, feature: &str) -> bool {
        self.0.contains_key(feature)
    }

    /// Refuses a cluster that lacks one. `otherwise` is the way on without an upgrade.
    pub async fn check(&self, context: &Context, otherwise: &str) -> Result<(), CliError> {
        let Some((feature, version, what)) = FEATURES.iter().find(|one| self.includes(one.0))
        else {
            return Ok(());
        };
        let active = context.admin().features().await?.active_version;
        if active >= *version {
            return Ok(());
        }
        let queues = &self.0[feature];
        let mut names = Vec::from_iter(
            queues
                .iter()
                .take(MAX_NAMED)
                .map(|name| format!("{name:?}")),
        );
        if let more @ 1.. = queues.len() - names.len() {
            names.push(format!("and {more} more"));
        }
        Err(CliError::Unusable(format!(
            "the {what} of queue {} needs logical version {version}, and the cluster runs {active}; nothing was changed: finish its upgrade, or {otherwise}",
            names.join(", "),
        )))
    }
}
