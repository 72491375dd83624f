//! The queues of a backup that keep each key in order. A node of 0.1.6 would take their configs and ignore them, and refuse their
//! state only once all messages are restored. So the command asks first.

use super::format::{GroupOffset, Manifest};
use crate::cli::{context::Context, exit::CliError};
use base64::{Engine, engine::general_purpose::STANDARD};
use imprint_node_state::{
    controller::configs::{ChangeConfigs, SHARE_ORDER, is_key_order},
    queues::Queue,
    version::KEY_ORDER,
};
use imprint_proto::envelope;
use std::collections::BTreeSet;

/// Queues that one refusal names.
const MAX_NAMED: usize = 10;

pub(super) struct OrderedQueues(BTreeSet<String>);

impl OrderedQueues {
    /// Those with a position in the manifest's topics.
    pub fn with_position(manifest: &Manifest) -> Self {
        let is_ordered = |one: &GroupOffset| {
            let head = one.queue_base64.get(..4).unwrap_or_default();
            STANDARD
                .decode(head)
                .is_ok_and(|head| Queue::needs_order(&head))
        };
        let groups = manifest.topics.iter().flat_map(|topic| &topic.groups);
        let ordered = groups.filter(|(_, offsets)| offsets.iter().any(is_ordered));
        Self(ordered.map(|(name, _)| name.clone()).collect())
    }

    /// Also those that have only the setting. No cluster restores configs that cannot be decoded.
    pub fn of(manifest: &Manifest) -> Self {
        let bytes = STANDARD.decode(&manifest.group_configs_base64).ok();
        let configs =
            bytes.and_then(|bytes| envelope::decode_checked::<ChangeConfigs>(bytes.into()).ok());
        let mut all = Self::with_position(manifest);
        for (group, own) in configs.unwrap_or_default().groups {
            if is_key_order(own.get(SHARE_ORDER.name).and_then(Option::as_deref)) {
                all.0.insert(group);
            }
        }
        all
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Refuses a cluster without key order. `otherwise` is the way on without an upgrade.
    pub async fn check(&self, context: &Context, otherwise: &str) -> Result<(), CliError> {
        if self.is_empty() {
            return Ok(());
        }
        let status = context.admin().features().await?;
        let mut features = status.features.iter();
        if features.any(|one| one.name == KEY_ORDER && one.since_version <= status.active_version) {
            return Ok(());
        }
        let mut names = Vec::from_iter(
            self.0
                .iter()
                .take(MAX_NAMED)
                .map(|name| format!("{name:?}")),
        );
        if let more @ 1.. = self.0.len() - names.len() {
            names.push(format!("and {more} more"));
        }
        Err(CliError::Unusable(format!(
            "the key order of queue {} needs logical version 7, and the cluster runs {}; nothing was changed: finish its upgrade, or {otherwise}",
            names.join(", "),
            status.active_version
        )))
    }
}
