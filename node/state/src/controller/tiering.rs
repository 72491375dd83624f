//! Where tiered topics keep their objects, and the rules for their settings.
//!
//! All objects of a cluster are under one random prefix. A copy of the cluster has that prefix too, so after a restore from copies
//! uploads and deletes pause, and resume only under a new one.

use super::{
    ControllerState,
    mutation::Mutation,
    settings::{
        LOCAL_RETENTION_BYTES, LOCAL_RETENTION_MS, LocalLimit, RETENTION_BYTES, RETENTION_MS,
        Refusal, Settings, TIERED, TopicSettings, show,
    },
};
use crate::{failure::Failure, version::TIERING};
use bytes::Bytes;
use imprint_proto::envelope;
use std::sync::Arc;

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct TieringRecord: version 0, compat 0 {
        url: Option<String>,
        /// Begins the names of new objects.
        prefix: String,
        /// Whether a topic has ever been tiered.
        is_used: bool,
        is_paused: bool,
        /// Rows may still name objects under these.
        old_prefixes: Vec<String>,
    }
}

envelope! {
    /// Every node has proved access to the URL.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SetBucket: version 0, compat 0 {
        url: String,
        /// Taken only if there is none yet.
        prefix: String,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct PauseTiering: version 0, compat 0 {
        /// The prefix that the proposer saw. A late repeat must not undo a resumption.
        prefix: String,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct ResumeTiering: version 0, compat 0 {
        new_prefix: String,
    }
}

impl TieringRecord {
    pub fn is_fixed(&self) -> bool {
        self.is_used && self.url.is_some()
    }

    pub fn is_fixed_at(&self, url: &str) -> bool {
        self.is_used && self.url.as_deref() == Some(url)
    }

    /// Fails if the URL would replace one that is fixed.
    pub fn check_url(&self, url: &str) -> Result<(), Failure> {
        match &self.url {
            Some(fixed) if self.is_used && fixed != url => Err(Failure::invalid(
                "url",
                format!(
                    "the bucket is {fixed:?}, and cannot change once a topic has been tiered, unless its objects were copied: see --copied"
                ),
            )),
            _ => Ok(()),
        }
    }
}

impl Mutation for SetBucket {
    const KIND: u32 = 140;
    const FEATURE: &'static str = TIERING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let tiering = Arc::make_mut(&mut state.sections.tiering);
        tiering.check_url(&self.url)?;
        if tiering.url.replace(self.url).is_none() {
            tiering.prefix = self.prefix;
        }
        Ok(Bytes::new())
    }
}

impl Mutation for PauseTiering {
    const KIND: u32 = 141;
    const FEATURE: &'static str = TIERING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let tiering = Arc::make_mut(&mut state.sections.tiering);
        tiering.is_paused |= tiering.url.is_some() && tiering.prefix == self.prefix;
        Ok(Bytes::new())
    }
}

impl Mutation for ResumeTiering {
    const KIND: u32 = 142;
    const FEATURE: &'static str = TIERING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let tiering = Arc::make_mut(&mut state.sections.tiering);
        if tiering.is_paused && tiering.prefix != self.new_prefix {
            let old = std::mem::replace(&mut tiering.prefix, self.new_prefix);
            tiering.old_prefixes.push(old);
            tiering.is_paused = false;
        }
        Ok(Bytes::new())
    }
}

impl ControllerState {
    /// Checks the settings that a topic is about to get, as Kafka does. If they tier it, the bucket's URL becomes fixed.
    pub(super) fn admit_tiered(&mut self, field: &str, settings: &Settings) -> Result<(), Refusal> {
        let topic = TopicSettings::of(settings);
        if !topic.tiered {
            return Ok(());
        }
        let refuse = |name: &str, problem| {
            let field = format!("{field}.{name}");
            Err(Refusal { field, problem })
        };
        if topic.cleanup_policy.compacts() {
            let problem = "a topic cannot both be tiered and have compact in its cleanup_policy";
            return refuse(TIERED.name, problem.to_owned());
        }
        for (local_row, local, row, total) in [
            (
                LOCAL_RETENTION_BYTES,
                topic.local_retention_bytes,
                RETENTION_BYTES,
                topic.retention_bytes,
            ),
            (
                LOCAL_RETENTION_MS,
                topic.local_retention_ms,
                RETENTION_MS,
                topic.retention_ms,
            ),
        ] {
            if let (LocalLimit::Own(local), Some(total)) = (local, total)
                && local.is_none_or(|local| local > total)
            {
                let [local, total] = [&local_row, &row].map(|row| show(row.name, row.of(settings)));
                return refuse(
                    local_row.name,
                    format!("{local} is above {}, {total}", row.name),
                );
            }
        }
        Arc::make_mut(&mut self.sections.tiering).is_used = true;
        Ok(())
    }
}
