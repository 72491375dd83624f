//! A backup as a step of another command, which takes single topics and the schemas from it.

use super::{
    BackupArgs, expiry,
    format::{BackupId, Manifest},
    lacks,
    queue_settings::IgnoreArgs,
    restore::users_of,
    restore_topic::{self, TopicArgs},
    schemas::Saved,
    space::Space,
    store::{Mode, Store, StoreArgs},
    verify::verify,
};
use crate::cli::{context::Context, exit::CliError, output};
use imprint_client::v1;
use imprint_node_base::{access::bindings::Binding, support::suggest::suggest};
use imprint_node_state::controller::settings::spelled;
use std::collections::BTreeSet;

pub struct Archive(Store);

/// A backup that was read back and checked.
pub struct Checked {
    pub id: String,
    pub topics: Vec<CheckedTopic>,
    pub lacks: Vec<String>,
}

pub struct CheckedTopic {
    pub id: u64,
    pub name: String,
    /// By partition.
    pub ends: Vec<u64>,
}

impl Archive {
    pub fn open(location: &str, args: &StoreArgs) -> Result<Self, CliError> {
        Store::open(location, args, Mode::Read).map(Self)
    }

    /// Backs up the cluster of `context`. The backup may lack partitions of the topics that `may_lack` accepts, and anything else if it accepts `*`.
    pub async fn make(
        context: &Context,
        location: &str,
        args: &StoreArgs,
        may_lack: impl Fn(&str) -> bool,
    ) -> Result<Checked, CliError> {
        let backup = BackupArgs {
            destination: location.to_owned(),
            keep: None,
            prune_recovered: false,
            max_rate: 0,
            store: args.clone(),
        };
        let archive = Self(Store::open(location, args, Mode::Write)?);
        let earlier = archive.ids().await?;
        let made = Box::pin(super::run(context, backup)).await;
        let Some(id) = (&archive.ids().await? - &earlier).pop_last() else {
            made?;
            return Err(CliError::Fault(format!(
                "the new backup in {location} is gone"
            )));
        };
        let Self(store) = archive;
        let manifest = store.manifest(id).await?;
        let optional = manifest
            .partitions()
            .filter(|(topic, ..)| may_lack(&topic.name));
        let optional = Vec::from_iter(
            optional.map(|(topic, index, _)| lacks::partition(&topic.name, index) + ":"),
        );
        let is_accepted =
            |lack: &String| may_lack("*") || optional.iter().any(|what| lack.starts_with(what));
        if id.is_complete || !manifest.lacks.iter().all(is_accepted) {
            made?;
        }
        verify(&store, &manifest, u64::MAX, &mut Space::default()).await?;
        let topics = manifest.topics.into_iter().map(|topic| CheckedTopic {
            id: topic.topic_id,
            name: topic.name,
            ends: topic.partitions.iter().map(|one| one.end_offset).collect(),
        });
        Ok(Checked {
            id: id.to_string(),
            topics: topics.collect(),
            lacks: manifest.lacks,
        })
    }

    async fn ids(&self) -> Result<BTreeSet<BackupId>, CliError> {
        Ok(&self.0.backups().await? | &self.0.incomplete_backups().await?)
    }

    async fn find(&self, backup: &str) -> Result<(BackupId, Manifest), CliError> {
        let mut all = self.ids().await?.into_iter();
        let gone = || CliError::Fault(format!("{} lacks backup {backup}", self.0.location));
        let id = all.find(|id| id.to_string() == backup).ok_or_else(gone)?;
        Ok((id, self.0.manifest(id).await?))
    }

    /// As [`super::export_schemas`] gave them.
    pub async fn schemas(&self, backup: &str) -> Result<v1::ExportSchemasResponse, CliError> {
        let saved = Saved::of(&self.find(backup).await?.1)?;
        Ok(saved.map(|saved| saved.0).unwrap_or_default())
    }

    pub async fn bindings(&self, backup: &str) -> Result<Vec<v1::Binding>, CliError> {
        let users = users_of(&self.find(backup).await?.1)?;
        Ok(users.bindings.sorted.iter().map(Binding::to_wire).collect())
    }

    /// Restores a topic as `new_name`, with the offsets of the wanted groups. It leaves out a retention that would delete records at once.
    pub async fn restore(
        &self,
        context: &Context,
        (backup, name): (&str, &str),
        new_name: &str,
        is_wanted: impl Fn(&str) -> bool,
        ignore: IgnoreArgs,
    ) -> Result<(), CliError> {
        let (id, mut manifest) = self.find(backup).await?;
        if !manifest.keep_only(name) {
            return Err(CliError::Fault(format!("backup {id} lacks topic {name:?}")));
        }
        if expiry::has_expired(&self.0, &manifest.topics[0]).await?
            && let Some(value) = manifest.topics[0].settings.remove("retention_ms")
        {
            output::say(&format!(
                "warning: topic {new_name} has no retention_ms, which would delete records at once; once they are read, run \
                 `{}`",
                suggest("topic alter").arg(new_name).flag(
                    "--set",
                    format!("retention_ms={}", spelled("retention_ms", &value))
                )
            ));
        }
        manifest.topics[0]
            .groups
            .retain(|group, _| is_wanted(group));
        // The link that made this cluster a standby has checked that.
        manifest.requires_logins = None;
        let args = TopicArgs::with_offsets(Some(new_name).filter(|new| *new != name), ignore);
        Box::pin(restore_topic::run(
            context,
            &self.0,
            (id, manifest),
            args,
            (0, true),
        ))
        .await
    }
}
