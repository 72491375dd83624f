//! The directions in which a group with members may change its protocol. An empty group always may.

use crate::{
    config::{Settings, keys},
    consumer_groups::GroupsState,
};
use imprint_proto::envelope_enum;

envelope_enum! {
    /// Kafka's `group.consumer.migration.policy`.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum MigrationPolicy: closed {
        Bidirectional = 0,
        Upgrade = 1,
        Downgrade = 2,
        /// Also keeps classic members out of a group of the consumer protocol.
        Disabled = 3,
    }
}

impl MigrationPolicy {
    pub fn of(settings: &Settings) -> Self {
        match settings
            .get(keys::KAFKA_CONSUMER_MIGRATION_POLICY)
            .as_deref()
        {
            Some("upgrade") => Self::Upgrade,
            Some("downgrade") => Self::Downgrade,
            Some("disabled") => Self::Disabled,
            _ => Self::Bidirectional,
        }
    }

    pub(super) fn allows_upgrade(self) -> bool {
        matches!(self, Self::Bidirectional | Self::Upgrade)
    }

    pub(super) fn allows_downgrade(self) -> bool {
        matches!(self, Self::Bidirectional | Self::Downgrade)
    }
}

impl GroupsState {
    pub(in crate::consumer_groups) fn migration_policy(&self) -> MigrationPolicy {
        self.limits()
            .map_or(MigrationPolicy::Bidirectional, |limits| limits.migration)
    }
}
