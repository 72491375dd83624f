//! A backup as a step of another command, which takes single topics and the schemas from it.

use super::{
    BackupArgs,
    format::{BackupId, Manifest},
    restore_topic::{self, TopicArgs},
    schemas::Saved,
    space::Space,
    store::{Mode, Store, StoreArgs},
    verify::verify,
};
use crate::cli::{context::Context, exit::CliError, output, time::now_micros};
use imprint_client::v1;
use imprint_node_state::retention::Retention;

pub struct Archive(Store);

/// A complete backup that was read back and checked.
pub struct Checked {
    pub id: String,
    pub topics: Vec<CheckedTopic>,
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

    /// Backs up the cluster of `context`.
    pub async fn make(
        context: &Context,
        location: &str,
        args: &StoreArgs,
    ) -> Result<Checked, CliError> {
        let backup = BackupArgs {
            destination: location.to_owned(),
            keep: None,
            max_rate: 0,
            store: args.clone(),
        };
        Box::pin(super::run(context, backup)).await?;
        let Self(store) = Self::open(location, args)?;
        let gone = || CliError::Fault(format!("the new backup in {location} is gone"));
        let id = store.backups().await?.pop_last().ok_or_else(gone)?;
        let manifest = store.manifest(id).await?;
        verify(&store, &manifest, u64::MAX, &mut Space::default()).await?;
        let topics = manifest.topics.into_iter().map(|topic| CheckedTopic {
            id: topic.topic_id,
            name: topic.name,
            ends: topic.partitions.iter().map(|one| one.end_offset).collect(),
        });
        Ok(Checked {
            id: id.to_string(),
            topics: topics.collect(),
        })
    }

    async fn find(&self, backup: &str) -> Result<(BackupId, Manifest), CliError> {
        let mut all = self.0.backups().await?.into_iter();
        let gone = || CliError::Fault(format!("{} lacks backup {backup}", self.0.location));
        let id = all.find(|id| id.to_string() == backup).ok_or_else(gone)?;
        Ok((id, self.0.manifest(id).await?))
    }

    /// As [`super::export_schemas`] gave them.
    pub async fn schemas(&self, backup: &str) -> Result<v1::ExportSchemasResponse, CliError> {
        let saved = Saved::of(&self.find(backup).await?.1)?;
        Ok(saved.map(|saved| saved.0).unwrap_or_default())
    }

    /// Restores a topic as `new_name`, with the offsets of the wanted groups. It leaves out a retention that would delete records at once.
    pub async fn restore(
        &self,
        context: &Context,
        (backup, name): (&str, &str),
        new_name: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<(), CliError> {
        let (id, mut manifest) = self.find(backup).await?;
        if !manifest.keep_only(name) {
            return Err(CliError::Fault(format!("backup {id} lacks topic {name:?}")));
        }
        if let Some(age_us) = Retention::of(&manifest.topics[0].settings).age_us
            && restore_topic::has_records(&self.0, &manifest, now_micros().saturating_sub(age_us))
                .await?
            && let Some(value) = manifest.topics[0].settings.remove("retention_ms")
        {
            output::say(&format!(
                "warning: topic {new_name} has no retention_ms, which would delete records at once; once they are read, run \
                 `imprint topic alter {new_name} --set retention_ms={value}`"
            ));
        }
        manifest.topics[0]
            .groups
            .retain(|group, _| is_wanted(group));
        let args = TopicArgs::with_offsets(Some(new_name).filter(|new| *new != name));
        Box::pin(restore_topic::run(
            context,
            &self.0,
            (id, manifest),
            args,
            0,
        ))
        .await
    }
}
