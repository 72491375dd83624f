//! The settings that belong to the cluster: those that a command has set, and those that its nodes agree on.
//!
//! All values are canonical, and an empty one is no value. Applying a command compares them only as text, so it does not depend on
//! the keys that a binary knows.

use super::{ControllerState, mutation::Mutation};
use crate::{
    config::keys::{self, Key},
    failure::Failure,
    version::CLUSTER_SETTINGS,
};
use bytes::Bytes;
use imprint_proto::{envelope, ids::NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

const LOGINS: &str = keys::AUTH_REQUIRED.path;
const TRUE: &str = "true";
const FALSE: &str = "false";

pub type Values = BTreeMap<String, String>;

envelope! {
    /// A section of the controller's state, and the content of each node's file `settings`.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ClusterSettings: version 0, compat 0 {
        /// Counts changes.
        revision: u64,
        /// By a command.
        set: BTreeMap<String, String>,
        /// The last value that all nodes had. A key on which they have never agreed has none.
        adopted: BTreeMap<String, String>,
        /// By node id: the values of its own configuration.
        reported: BTreeMap<u64, BTreeMap<String, String>>,
        /// The nodes at whose peer port strangers could bypass logins.
        open_peer_ports: BTreeSet<u64>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct ReportSettings: version 0, compat 0 {
        node_id: u64,
        values: BTreeMap<String, String>,
        has_open_peer_port: bool,
    }
}

envelope! {
    /// Its values were checked by the proposer. `None` unsets a key.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ChangeSettings: version 0, compat 0 {
        changes: BTreeMap<String, Option<String>>,
    }
}

envelope! {
    /// From a node that has saved newer settings than the controller has, as after a restore from copies of different ages.
    #[derive(Debug, Clone, PartialEq)]
    pub struct RestoreSettings: version 0, compat 0 {
        saved: ClusterSettings,
    }
}

/// Why a value is in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Command,
    /// All nodes have it.
    Nodes,
    /// All nodes had it, and some no longer do.
    Earlier,
    /// The nodes have never agreed, and this is the highest of their limits.
    Highest,
    /// The nodes have not agreed, and this is the value of the one that was asked.
    Node,
}

impl ClusterSettings {
    /// What is in force on a node whose own value is `own`.
    pub fn value(&self, key: &Key, node: NodeId, own: &str) -> (String, Source) {
        if let Some(value) = self.set.get(key.path) {
            return (value.clone(), Source::Command);
        }
        let adopted = self.adopted.get(key.path);
        // A node that loses the setting stays closed until the controller has heard of that, and so has decided.
        let had_logins = || self.of_nodes(LOGINS).any(|it| it == (node.0, TRUE));
        if key.path == LOGINS
            && adopted.is_none_or(|it| it != TRUE)
            && (own == TRUE || had_logins())
        {
            return (TRUE.to_owned(), Source::Node);
        }
        let mut values = self.of_nodes(key.path).map(|(_, value)| value);
        match adopted {
            Some(value) if values.all(|one| one == value) => (value.clone(), Source::Nodes),
            Some(value) => (value.clone(), Source::Earlier),
            None if key.scope.shared().is_some_and(|it| it.is_limit) => {
                let highest = values.chain([own]).max_by_key(|it| height(key, it));
                match highest.filter(|highest| *highest != own) {
                    Some(highest) => (highest.to_owned(), Source::Highest),
                    None => (own.to_owned(), Source::Node),
                }
            }
            None => (own.to_owned(), Source::Node),
        }
    }

    /// Each node's own value.
    pub fn of_nodes<'a>(&'a self, path: &'a str) -> impl Iterator<Item = (u64, &'a str)> {
        let nodes = self.reported.iter();
        nodes.filter_map(move |(node, values)| Some((*node, values.get(path)?.as_str())))
    }

    /// Whether some node requires logins by its own configuration.
    pub fn has_closed_node(&self) -> bool {
        !self.set.contains_key(LOGINS) && self.of_nodes(LOGINS).any(|(_, value)| value == TRUE)
    }

    pub fn has_report(&self, report: &ReportSettings) -> bool {
        self.reported.get(&report.node_id) == Some(&report.values)
            && self.open_peer_ports.contains(&report.node_id) == report.has_open_peer_port
    }

    fn has_logins_off(&self) -> bool {
        self.set.get(LOGINS).is_some_and(|value| value == FALSE)
    }

    fn adopt(&mut self, nodes: &BTreeSet<u64>) {
        self.reported.retain(|node, _| nodes.contains(node));
        self.open_peer_ports.retain(|node| nodes.contains(node));
        let first = self.reported.values().next().cloned().unwrap_or_default();
        for (path, value) in first {
            let agreeing = self.of_nodes(&path).filter(|(_, own)| *own == value);
            let is_agreed = agreeing.count() == nodes.len();
            // Only a command opens a cluster.
            let stays_closed = path == LOGINS
                && self.adopted.get(LOGINS).is_some_and(|it| it == TRUE)
                && !self.has_logins_off();
            if is_agreed && !stays_closed {
                self.adopted.insert(path, value);
            }
        }
    }
}

/// Orders the values of a limit.
pub fn height(key: &Key, value: &str) -> u64 {
    key.number(value).unwrap_or(u64::MAX)
}

impl ControllerState {
    fn change_settings(&mut self, change: impl FnOnce(&mut ClusterSettings)) {
        let mut settings = ClusterSettings::clone(&self.sections.cluster_settings);
        change(&mut settings);
        settings.adopt(&self.nodes.keys().map(|node| node.0).collect());
        if settings != *self.sections.cluster_settings {
            settings.revision += 1;
            self.sections.cluster_settings = Arc::new(settings);
        }
    }

    /// Called after each command. The nodes that are left may agree.
    pub(super) fn forget_removed_nodes_settings(&mut self) {
        self.change_settings(|_| {});
    }
}

impl Mutation for ReportSettings {
    const KIND: u32 = 240;
    const FEATURE: &'static str = CLUSTER_SETTINGS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        state.change_settings(|settings| {
            // Whoever turns logins on in a node's configuration means more than an earlier command.
            let was_open = settings
                .of_nodes(LOGINS)
                .any(|it| it == (self.node_id, FALSE));
            if was_open
                && self.values.get(LOGINS).is_some_and(|it| it == TRUE)
                && settings.has_logins_off()
            {
                settings.set.remove(LOGINS);
            }
            settings.reported.insert(self.node_id, self.values);
            match self.has_open_peer_port {
                true => settings.open_peer_ports.insert(self.node_id),
                false => settings.open_peer_ports.remove(&self.node_id),
            };
        });
        Ok(Bytes::new())
    }
}

impl Mutation for ChangeSettings {
    const KIND: u32 = 241;
    const FEATURE: &'static str = CLUSTER_SETTINGS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        state.change_settings(|settings| {
            for (path, value) in self.changes {
                match value {
                    Some(value) => settings.set.insert(path, value),
                    None => settings.set.remove(&path),
                };
            }
        });
        Ok(Bytes::new())
    }
}

impl Mutation for RestoreSettings {
    const KIND: u32 = 242;
    const FEATURE: &'static str = CLUSTER_SETTINGS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        if self.saved.revision > state.sections.cluster_settings.revision {
            state.change_settings(|settings| *settings = self.saved);
        }
        Ok(Bytes::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::tests::node;

    const LIMIT: &str = keys::GROUPS_FORGET_AFTER.path;

    /// Three nodes with these values of one key.
    struct Three(ControllerState, &'static str, [&'static str; 3]);

    impl Three {
        fn new(path: &'static str, values: [&'static str; 3]) -> Self {
            let mut three = Self(ControllerState::default(), path, values);
            for id in 1..=3 {
                three.0.apply(node(id, id as u8));
            }
            for (id, value) in (1..).zip(values) {
                three.restart(id, value);
            }
            three
        }

        fn restart(&mut self, node_id: u64, value: &'static str) {
            self.2[node_id as usize - 1] = value;
            let report = ReportSettings {
                node_id,
                values: [(self.1.to_owned(), value.to_owned())].into(),
                has_open_peer_port: false,
            };
            report.apply(&mut self.0).unwrap();
        }

        fn set(&mut self, value: Option<&str>) {
            let changes = [(self.1.to_owned(), value.map(str::to_owned))].into();
            ChangeSettings { changes }.apply(&mut self.0).unwrap();
        }

        fn in_force(&self) -> [String; 3] {
            let (settings, key) = (
                &self.0.sections.cluster_settings,
                keys::find(self.1).unwrap(),
            );
            [1, 2, 3].map(|id| settings.value(key, NodeId(id), self.2[id as usize - 1]).0)
        }
    }

    #[test]
    fn a_value_holds_until_all_nodes_or_a_command_have_another() {
        let mut three = Three::new(LIMIT, ["7d", "30d", "1d"]);
        assert_eq!(three.in_force(), ["30d"; 3]);
        three.restart(3, "");
        assert_eq!(three.in_force(), [""; 3]);
        three.restart(2, "7d");
        three.restart(3, "7d");
        three.restart(1, "1d");
        three.restart(2, "1d");
        assert_eq!(three.in_force(), ["7d"; 3]);
        three.set(Some("9d"));
        assert_eq!(three.in_force(), ["9d"; 3]);
        three.0.nodes.remove(&NodeId(3));
        three.0.forget_removed_nodes_settings();
        three.set(None);
        assert_eq!(three.in_force(), ["1d"; 3]);
    }

    #[test]
    fn a_node_gives_back_only_settings_that_are_newer() {
        let mut three = Three::new(LIMIT, ["1d"; 3]);
        let older = three.0.clone();
        three.set(Some("9d"));
        let newer = std::mem::replace(&mut three.0, older.clone());
        for state in [newer, older] {
            let saved = ClusterSettings::clone(&state.sections.cluster_settings);
            RestoreSettings { saved }.apply(&mut three.0).unwrap();
            assert_eq!(three.in_force(), ["9d"; 3]);
        }
    }

    #[test]
    fn only_a_command_opens_a_cluster_that_all_nodes_have_closed() {
        let mut three = Three::new(LOGINS, [TRUE, TRUE, FALSE]);
        assert_eq!(three.in_force(), [TRUE, TRUE, FALSE]);
        assert!(three.0.sections.cluster_settings.has_closed_node());
        three.2[0] = FALSE;
        assert_eq!(three.in_force()[0], TRUE, "before its report");
        three.restart(3, TRUE);
        (1..=3).for_each(|id| three.restart(id, FALSE));
        assert_eq!(three.in_force(), [TRUE; 3]);
        three.set(Some(FALSE));
        three.set(None);
        assert_eq!(three.in_force(), [FALSE; 3]);
        three.set(Some(FALSE));
        three.restart(2, TRUE);
        assert_eq!(three.in_force(), [FALSE, TRUE, FALSE]);
    }
}
