//! Names the settings and listeners that differ between nodes.

use super::{Operations, survey::Survey};
use imprint_node_base::finding::{Code, Finding};
use imprint_node_base::{
    config::{
        keys::{self, KEYS, Key, Scope},
        without_credentials,
    },
    support::list::abridged,
};
use imprint_node_state::controller::listeners::KAFKA_PREFIX;
use std::collections::BTreeMap;

const MAX_NAMED: usize = 10;

fn named(nodes: impl IntoIterator<Item: ToString>) -> String {
    format!(
        "node {}",
        abridged(nodes.into_iter().map(|node| node.to_string()), MAX_NAMED)
    )
}

impl Operations {
    /// For `NodeReport::settings`.
    pub(super) fn own_settings(&self) -> BTreeMap<String, String> {
        let contents = self.node.shared.contents.lock();
        let own = KEYS
            .iter()
            .filter(|key| key.scope != Scope::Node)
            .filter_map(|key| {
                let text = self.node.settings.text(key.path)?;
                let value = match key.path {
                    // The controller knows their names.
                    path if path == keys::KAFKA_LISTENERS.path => return None,
                    path if path == keys::LISTEN_REGISTRY.path => "set".to_owned(),
                    path => contents
                        .get(path)
                        .cloned()
                        .unwrap_or_else(|| key.canonical(&without_credentials(text))),
                };
                (value != key.canonical(key.default)).then(|| (key.path.to_owned(), value))
            });
        own.collect()
    }
}

impl Survey {
    fn settings(&self) -> impl Iterator<Item = (u64, &(bool, BTreeMap<String, String>))> {
        let reports = self.reports.iter();
        reports.filter_map(|(node, report)| Some((*node, report.settings.as_ref()?)))
    }

    pub(super) fn open_nodes_problem(&self) -> Option<Finding> {
        let (closed, open): (Vec<_>, Vec<_>) =
            self.settings().partition(|(_, (is_closed, _))| *is_closed);
        (!closed.is_empty() && !open.is_empty()).then(|| {
            let [closed, open] = [closed, open].map(|nodes| named(nodes.iter().map(|(node, _)| node)));
            Code::LoginsDiffer.about_cluster(format!("{closed} has auth.required, but {open} serves anyone: set it there too, or for the cluster"))
        })
    }

    pub(super) fn open_peer_ports_problem(&self) -> Option<Finding> {
        let open = &self.state.sections.cluster_settings.open_peer_ports;
        (!open.is_empty() && self.settings().any(|(_, (is_closed, _))| *is_closed)).then(|| {
            Code::PeerPortOpen.about_cluster(format!(
"anyone who reaches the peer port of {} can bypass logins: give it TLS, or tls.peer = \"off\" to accept that",
                named(open)))
        })
    }

    pub(super) fn differences(&self) -> impl Iterator<Item = Finding> {
        let listeners = self.state.missing_listeners().map(|(name, lacking)| {
            let sheds = lacking.iter().all(|node| self.state.is_hidden_from_kafka(*node));
            let lacking = named(lacking);
            let text = match name.strip_prefix(KAFKA_PREFIX) {
                Some(name) if sheds => format!(
                    "{lacking} lacks the Kafka listener {name:?} (kafka.listeners), so it leads only partitions that no other node can"
                ),
                Some(name) => format!(
                    "{lacking} lacks the Kafka listener {name:?} (kafka.listeners), whose clients cannot write to partitions that it leads"
                ),
                None => format!("{lacking} lacks the listener {name:?}, whose clients are told its default address"),
};
Code::ListenerMissing.about(format_args!("listener {name}"), text)
        });
        listeners.chain(KEYS.iter().filter_map(|key| self.difference(key)))
    }

    fn difference(&self, key: &Key) -> Option<Finding> {
        let shared = &self.state.sections.cluster_settings;
        let mut by_value: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        for (node, (_, values)) in self
            .settings()
            .filter(|_| !shared.set.contains_key(key.path))
        {
            by_value.entry(values.get(key.path)).or_default().push(node);
        }
        // Who the administrators are is not for everyone to see.
        let shown = |value: Option<&String>| match value {
            None => "the default".to_owned(),
            Some(_) if key.path == keys::AUTH_ADMINS.path => "a list".to_owned(),
            Some(value) => format!("\"{value:.200}\""),
        };
        let parts = Vec::from_iter(
            by_value
                .iter()
                .map(|(value, nodes)| format!("{} has {}", named(nodes), shown(*value))),
        );
        let hint = match key.scope {
            Scope::Cluster(_) => "; `imprint cluster config get` shows what is in force",
            _ => "",
        };
        let text = || format!("{} differs: {}{hint}", key.path, parts.join(", "));
        (parts.len() > 1).then(|| Code::SettingsDiffer.about(key.path, text()))
    }
}
