//! The topic that a benchmark writes to: the one named, or a temporary one.

use crate::cli::context::{Context, interrupted};
use crate::cli::exit::CliError;
use crate::cli::output::say;
use imprint_client::{Ambient, NewTopic, SystemAmbient};
use serde_json::Value;

#[derive(Debug)]
pub struct BenchTopic {
    pub name: String,
    pub partitions: u32,
    /// Whether [`BenchTopic::run`] deletes it.
    pub is_temporary: bool,
}

impl BenchTopic {
    /// Looks up the named topic, or creates one with these partitions and replicas.
    pub async fn open(
        context: &Context,
        name: Option<&str>,
        partitions: u32,
        replication: u32,
    ) -> Result<BenchTopic, CliError> {
        let admin = context.admin();
        let topic = match name {
            Some(name) => admin.get_topic(name).await?,
            None => {
                let name = format!("bench-{:016x}", SystemAmbient.random_u64());
                admin
                    .create_topic(NewTopic {
                        name,
                        partitions,
                        replication,
                        ..NewTopic::default()
                    })
                    .await?
            }
        };
        Ok(BenchTopic {
            partitions: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX),
            is_temporary: name.is_none(),
            name: topic.name,
        })
    }

    /// Measures until done or interrupted, then cleans up.
    pub async fn run(
        &self,
        context: &Context,
        measure: impl Future<Output = Result<Value, CliError>>,
    ) -> Result<Value, CliError> {
        let measured = tokio::select! {
            measured = measure => measured,
            ended = interrupted() => Err(ended),
        };
        if self.is_temporary
            && let Err(error) = context.admin().delete_topic(&self.name).await
        {
            say(&format!(
                "warning: topic {} was not deleted: {error}",
                self.name
            ));
        }
        measured
    }
}
