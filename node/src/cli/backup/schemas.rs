//! The schema registry in a backup: one `ExportSchemasResponse`, in which only the first entry with an id has the schema.

use super::{format::Manifest, restore::decode};
use crate::cli::{exit::CliError, schema::import_entries};
use imprint_client::{Client, ClientError, Code, v1};
use imprint_node_base::support::btree;
use imprint_node_state::schemas::READONLY;
use imprint_proto::paging::fold_pages;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// Returns an empty export if the registry was never used.
pub async fn export(client: &Client) -> Result<v1::ExportSchemasResponse, CliError> {
    let start = (v1::ExportSchemasResponse::default(), BTreeSet::new());
    let pages = fold_pages(start, |(mut all, mut ids), page_token| async move {
        let request = v1::ExportSchemasRequest {
            page_token,
            skip_denied: false,
        };
        let page = client.schemas().export(request).await?;
        for mut entry in page.entries {
            entry.schema.take_if(|schema| !ids.insert(schema.id));
            all.entries.push(entry);
        }
        let entries = all.entries;
        let all = v1::ExportSchemasResponse { entries, ..page };
        Ok::<_, ClientError>(((all, ids), page.next_page_token))
    });
    match pages.await {
        Ok((all, _)) if all.next_id > 1 || !all.configs.is_empty() => Ok(all),
        // While a node has an older release, the cluster has no registry.
        Err(error) if error.code() != Code::Unimplemented => Err(error.into()),
        _ => Ok(Default::default()),
    }
}

/// A backup's registry.
pub struct Saved(pub(super) v1::ExportSchemasResponse);

fn schemas_in(export: &v1::ExportSchemasResponse) -> BTreeMap<u32, &v1::Schema> {
    export
        .entries
        .iter()
        .flat_map(|entry| &entry.schema)
        .map(|schema| (schema.id, schema))
        .collect()
}

impl Saved {
    /// `None` if the backup has no schemas.
    pub fn of(manifest: &Manifest) -> Result<Option<Self>, CliError> {
        let bytes = decode("schemas", &manifest.schemas_base64)?;
        let export = v1::ExportSchemasResponse::decode(&bytes[..]).map_err(|error| {
            CliError::Fault(format!("the backup's schemas are damaged: {error}"))
        })?;
        Ok((!bytes.is_empty()).then_some(Self(export)))
    }

    /// Refuses a cluster in which an id or a version means something else.
    pub async fn check_fits(&self, client: &Client) -> Result<(), CliError> {
        let existing = export(client).await?;
        let (own, others) = (schemas_in(&self.0), schemas_in(&existing));
        let ids = btree::map(
            self.0
                .entries
                .iter()
                .flat_map(|entry| &entry.version)
                .map(|one| ((&one.subject, one.version), one.id)),
        );
        let differs = |one: &&v1::SchemaVersion| {
            own.get(&one.id).is_some_and(|schema| {
                others
                    .get(&one.id)
                    .is_none_or(|other| other.guid != schema.guid)
            }) || ids
                .get(&(&one.subject, one.version))
                .is_some_and(|id| *id != one.id)
        };
        match existing
            .entries
            .iter()
            .flat_map(|entry| &entry.version)
            .find(differs)
        {
            Some(one) => Err(CliError::Unusable(format!(
                "version {} of subject {:?} has id {} in this cluster, which conflicts with the backup's schemas; nothing was changed",
                one.version, one.subject, one.id
            ))),
            None => Ok(()),
        }
    }

    /// Safe to repeat after an interruption.
    pub async fn restore(&self, client: &Client) -> Result<(), CliError> {
        let defaults = |mode: &str| v1::SchemaConfig {
            mode: Some(mode.to_owned()),
            ..Default::default()
        };
        client
            .schemas()
            .configure(v1::ConfigureSchemasRequest {
                config: Some(defaults(READONLY)),
            })
            .await?;
        let schemas = schemas_in(&self.0);
        let entries = self.0.entries.iter().map(|entry| {
            let schema = entry
                .version
                .as_ref()
                .and_then(|version| schemas.get(&version.id).copied());
            v1::SchemaEntry {
                version: entry.version.clone(),
                schema: schema.cloned(),
            }
        });
        let mut problems = import_entries(client, entries, Vec::new(), self.0.next_id)
            .await?
            .problems;
        if problems.is_empty() {
            let own_mode = self
                .0
                .configs
                .iter()
                .find(|config| config.subject.is_empty())
                .map_or("", v1::SchemaConfig::mode);
            let configs = self.0.configs.iter().cloned().chain([defaults(own_mode)]);
            problems = import_entries(client, [], configs.collect(), 0)
                .await?
                .problems;
        }
        match problems.first() {
            Some(first) => Err(CliError::Unusable(format!(
                "{} schema(s) could not be restored, so no topic was; the first is {first}",
                problems.len()
            ))),
            None => Ok(()),
        }
    }

    /// The restore of one topic brings no schemas. Refuses it if its subjects had ids that this cluster lacks, or gives to others.
    pub async fn check_decodes(&self, client: &Client, topic: &str) -> Result<(), CliError> {
        let versions = self.0.entries.iter().flat_map(|entry| &entry.version);
        let ids = btree::set(
            versions
                .filter(|one| imprint_node_base::access::rights::topic_of(&one.subject) == topic)
                .map(|one| one.id),
        );
        for (id, saved) in schemas_in(&self.0)
            .into_iter()
            .filter(|(id, _)| ids.contains(id))
        {
            let existing = client
                .schemas()
                .get(v1::GetSchemaRequest {
                    id,
                    ..Default::default()
                })
                .await;
            let existing = match existing {
                Ok(existing) => existing.schema,
                Err(error) if [Code::NotFound, Code::Unimplemented].contains(&error.code()) => None,
                Err(error) => return Err(error.into()),
            };
            if existing.is_none_or(|existing| existing.guid != saved.guid) {
                return Err(CliError::Unusable(format!(
                    "this cluster does not have the topic's schema {id} under that id, so its records would not decode as they did; \
                     nothing was changed. Import the schemas with their ids first, or pass --no-schemas"
                )));
            }
        }
        Ok(())
    }
}
