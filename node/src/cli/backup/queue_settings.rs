//! The settings of the queues in a restored topic. The server decides which of them can come.

use super::{format::Manifest, restore::decode};
use crate::cli::exit::CliError;
use bytes::Bytes;
use clap::Args;
use imprint_client::v1;
use imprint_node_base::finding::Code;
use imprint_node_state::controller::configs::ChangeConfigs;
use imprint_proto::envelope;

/// A restore's `--ignore` takes the code of a switch's finding.
const QUEUE_SETTINGS: &str = Code::QueueSettings.name();

/// Queues that one refusal names.
const MAX_NAMED: usize = 10;

#[derive(Debug, Clone, Args)]
pub struct IgnoreArgs {
    /// Restore although erased messages may come back; or one topic although some of a queue's settings cannot come with it, or although it gets more readers than its original has
    #[arg(long, value_name = "FINDING", value_delimiter = ',', value_parser = [QUEUE_SETTINGS, Code::OpensCopy.name(), Code::BringsBack.name()])]
    ignore: Vec<String>,
}

impl IgnoreArgs {
    pub fn codes(&self) -> Vec<&str> {
        self.ignore.iter().map(String::as_str).collect()
    }
}

pub(super) struct QueueSettings(ChangeConfigs);

impl QueueSettings {
    /// Of the queues that have a position in the manifest's only topic.
    pub fn of(manifest: &Manifest) -> Result<Self, CliError> {
        let is_queue = |group: &String| {
            let mut offsets = manifest.topics[0].groups.get(group).into_iter().flatten();
            offsets.any(|one| !one.queue_base64.is_empty())
        };
        if manifest.group_configs_base64.is_empty()
            || !manifest.topics[0].groups.keys().any(is_queue)
        {
            return Ok(Self(ChangeConfigs::default()));
        }
        let bytes = Bytes::from(decode("group configs", &manifest.group_configs_base64)?);
        let mut configs: ChangeConfigs = envelope::decode_checked(bytes).map_err(|error| {
            CliError::Fault(format!("the backup's group configs are damaged: {error}"))
        })?;
        configs.groups.retain(|group, _| is_queue(group));
        Ok(Self(configs))
    }

    pub fn encode(&self) -> Bytes {
        match self.0.groups.is_empty() {
            true => Bytes::new(),
            false => envelope::encode_checked(&self.0),
        }
    }

    /// Refuses a restore that leaves settings out. With the flag, returns warnings instead.
    pub fn check(
        &self,
        reply: &v1::BeginTopicRestoreResponse,
        args: &IgnoreArgs,
    ) -> Result<Vec<String>, CliError> {
        let lacks = self.0.groups.keys().filter_map(|group| {
            let what = match reply.takes_group_configs {
                true => reply.omitted_settings.get(group)?.as_str(),
                false => "its settings, since the server's release does not restore them: upgrade every node first",
            };
            Some(format!("queue {group:?} would lack {what}"))
        });
        let mut lacks = Vec::from_iter(lacks);
        if lacks.is_empty() || args.codes().contains(&QUEUE_SETTINGS) {
            return Ok(lacks);
        }
        if let more @ 1.. = lacks.len().saturating_sub(MAX_NAMED) {
            lacks.truncate(MAX_NAMED);
            lacks.push(format!("and {more} more"));
        }
        Err(CliError::Unusable(format!(
            "{}; --ignore {QUEUE_SETTINGS} restores without that",
            lacks.join("; ")
        )))
    }
}
