//! The record of erased keys in a backup, and its way into the cluster that restores.

use super::{format::Manifest, meter::Meter, restore::decode, store::Store};
use crate::cli::{exit::CliError, output};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use imprint_client::{Backups, ClientError, Code, v1};
use imprint_node_base::failure::Subreason;
use imprint_node_state::controller::erasures::{ErasureRecord, in_pages};
use imprint_proto::envelope;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

const RETRY_AFTER: Duration = Duration::from_millis(250);

/// As of the moment before a backup began. So it has no message of an erasure that is done here.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Saved {
    records_base64: Vec<String>,
    forgotten_us: u64,
}

impl Saved {
    pub async fn export(backups: &Backups) -> Result<Self, CliError> {
        let exported = match backups.export_erasures(None).await {
            // Such a release keeps no record.
            Err(error) if error.code() == Code::Unimplemented => Default::default(),
            exported => exported?,
        };
        Ok(Self {
            records_base64: exported
                .records
                .iter()
                .map(|record| STANDARD.encode(record))
                .collect(),
            forgotten_us: exported.forgotten_us,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.records_base64.is_empty() && self.forgotten_us == 0
    }

    /// The topics in which a key was erased.
    pub fn topics(&self) -> Result<BTreeSet<String>, CliError> {
        let names = |it: ErasureRecord| it.letter_topics.into_keys().chain([it.topic]);
        Ok(self.records()?.into_iter().flat_map(names).collect())
    }

    fn records(&self) -> Result<Vec<ErasureRecord>, CliError> {
        let record = |text: &String| {
            envelope::decode_checked(Bytes::from(decode("erasures", text)?)).map_err(|error| {
                CliError::Fault(format!("the backup's erasures are damaged: {error}"))
            })
        };
        self.records_base64.iter().map(record).collect()
    }
}

/// What a restore knows of erasures: its backup's, and those of the newest backup in the store.
pub struct Known {
    records: Vec<ErasureRecord>,
    forgotten_us: u64,
    /// The tokens of those that the restored backup reflects.
    pub done: Vec<u64>,
}

impl Known {
    pub async fn of(store: &Store, manifest: &Manifest) -> Result<Self, CliError> {
        let own = manifest.erasures.records()?;
        let done = own
            .iter()
            .filter(|it| it.done_us.is_some())
            .map(|it| it.token)
            .collect();
        let mut newest = Saved::default();
        for id in (&store.backups().await? | &store.incomplete_backups().await?)
            .into_iter()
            .rev()
        {
            match store.manifest(id).await {
                Err(CliError::Fault(damage)) => output::say(&format!(
                    "warning: {damage}; the erasures that only it knows are not repeated"
                )),
                manifest => {
                    newest = manifest?.erasures;
                    break;
                }
            }
        }
        Ok(Self {
            records: [newest.records()?, own].concat(),
            forgotten_us: newest.forgotten_us.max(manifest.erasures.forgotten_us),
            done,
        })
    }

    /// The last end of an erasure in these topics that cannot be repeated.
    pub fn unrecorded_us(&self, is_restored: impl Fn(&str) -> bool) -> u64 {
        let keyless = self
            .records
            .iter()
            .filter(|it| it.is_keyless() && is_restored(&it.topic));
        keyless
            .map(ErasureRecord::ended_us)
            .fold(self.forgotten_us, u64::max)
    }

    /// With `names`, only those of the first topic, which is restored as the second.
    pub async fn import(
        &self,
        backups: &Backups,
        names: Option<(&str, &str)>,
    ) -> Result<(), CliError> {
        let wanted = self
            .records
            .iter()
            .filter_map(|it| it.in_topic(names.map_or(&it.topic, |(original, _)| original)));
        for page in in_pages(wanted, |record| record) {
            let request = v1::ImportErasuresRequest {
                records: page.iter().map(envelope::encode_checked).collect(),
                forgotten_us: self.forgotten_us,
                topic: names.map_or("", |(_, name)| name).to_owned(),
            };
            backups.import_erasures(request).await?;
        }
        Ok(())
    }
}

/// Repeats the call that ends a restore while the cluster removes erased keys.
pub async fn finish(
    meter: &Meter,
    call: impl AsyncFn() -> Result<(), ClientError>,
) -> Result<(), CliError> {
    loop {
        match call().await {
            Err(error) if error.reason() == Some(Subreason::ErasureRunning.name()) => {
                meter.note_seldom(&format!("waiting: {}", error.message()));
                tokio::time::sleep(RETRY_AFTER).await;
            }
            result => return Ok(result?),
        }
    }
}
