//! Puts the cluster's settings in force on this node. [`crate::tasks`] saves them first, and reports the node's own.

use super::LocalNode;
use crate::batch_size::BatchSizes;
use imprint_node_base::{
    config::{
        Limits, Settings, format_size,
        keys::{self, Key},
    },
    failure::Failure,
    version::CLUSTER_SETTINGS,
};
use imprint_node_state::controller::{
    ControllerState,
    cluster_settings::{ClusterSettings, ReportSettings, Source},
};
use parking_lot::{Mutex, RwLock};
use std::{
    collections::BTreeMap,
    num::NonZeroU32,
    sync::{Arc, OnceLock},
};
use tokio::sync::watch;

/// The settings that every batch needs, parsed once.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchSettings {
    pub sizes: BatchSizes,
    pub max_producers: NonZeroU32,
    pub max_record_bytes: usize,
}

impl BatchSettings {
    fn new(limits: &Limits, settings: &Settings) -> Self {
        let max_producers = u32::try_from(settings.get(keys::LIMITS_MAX_PRODUCERS)).ok();
        Self {
            sizes: BatchSizes::new(limits, settings),
            max_producers: max_producers
                .and_then(NonZeroU32::new)
                .unwrap_or(NonZeroU32::MAX),
            max_record_bytes: settings.get(keys::KAFKA_MAX_DECOMPRESSED_RECORD_BYTES) as usize,
        }
    }
}

pub(crate) struct Board {
    pub in_force: watch::Sender<Arc<ClusterSettings>>,
    /// The controller's state has been current since the start.
    pub is_confirmed: watch::Sender<bool>,
    /// Unset in a core without a node.
    pub report: OnceLock<ReportSettings>,
    /// For each compared setting that names files, what they hold.
    pub contents: Mutex<BTreeMap<&'static str, String>>,
    older_volume: Mutex<Option<[u8; 16]>>,
    batches: RwLock<BatchSettings>,
}

impl Board {
    pub fn new(limits: &Limits, settings: &Settings) -> Self {
        Self {
            in_force: watch::Sender::default(),
            is_confirmed: watch::Sender::new(false),
            report: OnceLock::new(),
            contents: Mutex::default(),
            older_volume: Mutex::default(),
            batches: BatchSettings::new(limits, settings).into(),
        }
    }
}

impl LocalNode {
    /// Called once, before any listener serves. Without `saved` settings, the node waits to learn them. `older_volume` is its
    /// storage id, unless the directory is of a logical version that has them.
    pub fn resume_settings(
        &self,
        saved: Option<ClusterSettings>,
        older_volume: Option<[u8; 16]>,
        has_open_peer_port: bool,
    ) {
        let mut values = self.settings.shared_values();
        let ceiling = format_size(self.batch_sizes().ceiling.bytes);
        values.insert(keys::LIMITS_MAX_TOPIC_BATCH_BYTES.path.to_owned(), ceiling);
        self.shared.report.get_or_init(|| ReportSettings {
            node_id: self.node_id().0,
            values,
            has_open_peer_port,
        });
        *self.shared.older_volume.lock() = older_volume;
        self.access.set_knows_settings(saved.is_some());
        if let Some(saved) = saved {
            self.put_in_force(Arc::new(saved));
        }
    }

    /// A cluster that had no settings when this volume was a member has had none since without it.
    pub(crate) fn note_if_without_settings(&self, state: &ControllerState) {
        let volume = state.nodes.get(&self.node_id()).map(|own| own.storage_id);
        if !state.versions.is_on(CLUSTER_SETTINGS)
            && volume.is_some()
            && volume == *self.shared.older_volume.lock()
        {
            self.access.set_knows_settings(true);
        }
    }

    /// For health, if the cluster's limit on batches does not fit this node's buffers.
    pub(crate) fn clamped_batches_warning(&self) -> Option<String> {
        let (key, most) = (
            keys::LIMITS_MAX_BATCH_BYTES,
            self.batch_sizes().ceiling.bytes,
        );
        (self.settings.get(key) > most).then(|| {
            format!(
                "node {} takes batches of only {}, less than the cluster's {key}: raise its limits.max_topic_batch_bytes",
                self.node_id(),
                format_size(most)
            )
        })
    }

    pub(crate) fn put_in_force(&self, all: Arc<ClusterSettings>) {
        let values = keys::shared().map(|(key, _)| (key.path, self.shared_value(&all, key).0));
        self.settings.put_in_force(values);
        *self.shared.batches.write() = BatchSettings::new(self.limits(), &self.settings);
        self.access.follow(&self.settings, all.has_closed_node());
        self.shared.in_force.send_replace(all);
    }

    /// Waits until the settings in force are as new as the controller's state, which the caller has just confirmed.
    pub(crate) async fn confirm_settings(&self) {
        let revision = self.controller().sections.cluster_settings.revision;
        let mut in_force = self.shared.in_force.subscribe();
        // The sender is in this node.
        _ = in_force.wait_for(|it| it.revision >= revision).await;
        self.shared
            .is_confirmed
            .send_if_modified(|is| !std::mem::replace(is, true));
        self.access.set_knows_settings(true);
    }

    /// Whether the node has yet to get the cluster's settings, or to have its own counted among them.
    pub(crate) fn awaits_settings(&self) -> bool {
        let is_counted = |report| self.cluster_settings().has_report(report);
        let is_on = self.controller.borrow().versions.is_on(CLUSTER_SETTINGS);
        !self.access.knows_settings() || is_on && !self.shared.report.get().is_none_or(is_counted)
    }

    /// Those that are in force.
    pub fn cluster_settings(&self) -> Arc<ClusterSettings> {
        Arc::clone(&self.shared.in_force.borrow())
    }

    /// This node's settings as they would be with `all` in force.
    pub(crate) fn settings_under(&self, all: &ClusterSettings) -> Settings {
        keys::shared().fold(self.settings.own(), |settings, (key, _)| {
            settings.with(key.path, self.shared_value(all, key).0)
        })
    }

    /// As [`LocalNode::shared_value`], by the key's path.
    pub(crate) fn shared_text(&self, all: &ClusterSettings, path: &str) -> String {
        keys::find(path)
            .map(|key| self.shared_value(all, key).0)
            .unwrap_or_default()
    }

    /// What `all` puts in force on this node.
    pub fn shared_value(&self, all: &ClusterSettings, key: &Key) -> (String, Source) {
        let own = key.canonical(self.settings.text(key.path).unwrap_or_default());
        all.value(key, self.node_id(), &own)
    }

    /// Whether every node requires logins.
    pub(crate) fn is_closed(&self) -> bool {
        let (all, key) = (self.cluster_settings(), keys::AUTH_REQUIRED.path);
        let source = keys::find(key).map(|key| self.shared_value(&all, key).1);
        let is_shared =
            source != Some(Source::Node) || all.of_nodes(key).all(|(_, own)| own == "true");
        self.access.is_required() && is_shared
    }

    pub fn batch_sizes(&self) -> BatchSizes {
        self.batch_settings().sizes
    }

    pub(crate) fn batch_settings(&self) -> BatchSettings {
        *self.shared.batches.read()
    }

    pub(crate) fn check_min_replication(&self, replicas: usize) -> Result<(), Failure> {
        let (key, replicas) = (keys::TOPICS_MIN_REPLICATION, replicas as u64);
        match self.settings.get(key) {
            least if replicas < least => Err(Failure::invalid(
                "replication",
                format!("{replicas} is below {least} ({key})"),
            )),
            _ => Ok(()),
        }
    }

    /// For a new topic that sets none.
    pub fn segment_bytes(&self) -> u64 {
        self.settings.get(keys::STORAGE_SEGMENT_BYTES)
    }
}
