//! Imports the schemas that only the old cluster has, with their ids. The standby's versions, levels and deletes stay as they are.

use super::directory::Directory;
use crate::cli::{backup::export_schemas, exit::CliError, output, schema::import_entries};
use imprint_client::{Client, v1};
use imprint_node_base::support::btree;
use imprint_node_state::schemas::READONLY;
use std::collections::BTreeMap;

type Export = v1::ExportSchemasResponse;

pub async fn import(
    client: &Client,
    directory: &mut Directory,
    old: Export,
) -> Result<(), CliError> {
    let own = export_schemas(client).await?;
    let entries = missing(&old, &own);
    if entries.is_empty() {
        return Ok(());
    }
    let known = versions(&own).map(|one| &one.subject);
    let known = btree::set(known.chain(own.configs.iter().map(|config| &config.subject)));
    let is_new =
        |config: &&v1::SchemaConfig| !config.subject.is_empty() && !known.contains(&config.subject);
    let configs = old.configs.iter().filter(is_new).cloned().collect();
    let defaults = own.configs.iter().find(|config| config.subject.is_empty());
    directory.plan.registry_mode = Some(defaults.map_or("", v1::SchemaConfig::mode).to_owned());
    directory.store()?;
    let imported = async {
        set_mode(client, READONLY).await?;
        import_entries(client, entries, configs, old.next_id).await
    };
    let (imported, restored) = (imported.await, restore_mode(client, directory).await);
    let v1::ImportSchemasResponse { changed, problems } = imported?;
    restored?;
    output::say(&format!(
        "imported {changed} schema version(s) and level(s)"
    ));
    for problem in &problems {
        output::say(&format!("not imported: {problem}"));
    }
    match problems.len() {
        0 => Ok(()),
        count => Err(CliError::Unusable(format!(
            "{count} schema(s) were not imported, so no record was appended; pass --abandon-schemas, \
             and --abandon-topic for the topics whose records need them"
        ))),
    }
}

/// Ends the pause of registrations that an import needs, also after an interruption.
pub async fn restore_mode(client: &Client, directory: &mut Directory) -> Result<(), CliError> {
    let Some(mode) = directory.plan.registry_mode.take() else {
        return Ok(());
    };
    set_mode(client, &mode).await?;
    directory.store()
}

async fn set_mode(client: &Client, mode: &str) -> Result<(), CliError> {
    let config = Some(v1::SchemaConfig {
        mode: Some(mode.to_owned()),
        ..Default::default()
    });
    client
        .schemas()
        .configure(v1::ConfigureSchemasRequest { config })
        .await?;
    Ok(())
}

fn versions(export: &Export) -> impl Iterator<Item = &v1::SchemaVersion> {
    export.entries.iter().flat_map(|entry| &entry.version)
}

fn by_id(export: &Export) -> BTreeMap<u32, &v1::Schema> {
    let schemas = export.entries.iter().flat_map(|entry| &entry.schema);
    btree::map(schemas.map(|schema| (schema.id, schema)))
}

/// The entries to import. Where the standby has versions of its own, they come soft-deleted and, if their numbers are taken, with new
/// ones. So their ids resolve, and the standby's latest version stays the latest.
fn missing(old: &Export, own: &Export) -> Vec<v1::SchemaEntry> {
    let (old_schemas, own_schemas) = (by_id(old), by_id(own));
    let old_uses = btree::set(versions(old).map(|one| (&one.subject, one.id)));
    let own_uses = btree::map(versions(own).map(|one| ((&one.subject, one.id), one)));
    let taken = btree::map(versions(own).map(|one| ((&one.subject, one.version), one.id)));
    let forked = own_uses.keys().filter(|key| !old_uses.contains(*key));
    let forked = btree::set(forked.map(|(subject, _)| *subject));
    let mut highest = BTreeMap::<_, u32>::new();
    for one in versions(old).chain(versions(own)) {
        let number = highest.entry(&one.subject).or_default();
        *number = one.version.max(*number);
    }
    let (mut entries, mut renumbered) = (Vec::new(), BTreeMap::new());
    for one in versions(old) {
        let schema = old_schemas.get(&one.id).copied();
        let occupant = taken.get(&(&one.subject, one.version));
        let mut version = one.clone();
        if let Some(existing) = own_uses.get(&(&one.subject, one.id)) {
            if occupant != Some(&one.id) {
                renumbered.insert((one.subject.clone(), one.version), existing.version);
            }
            if own_schemas.get(&one.id).map(|own| &own.guid) == schema.map(|old| &old.guid) {
                continue;
            }
            // The registry decides whether the id means the same on both sides.
            version = (*existing).clone();
        } else if occupant.is_some() {
            let number = highest.entry(&one.subject).or_default();
            *number += 1;
            (version.version, version.deleted) = (*number, true);
            renumbered.insert((one.subject.clone(), one.version), *number);
        } else {
            version.deleted |= forked.contains(&one.subject);
        }
        entries.push(v1::SchemaEntry {
            version: Some(version),
            schema: schema.cloned(),
        });
    }
    let schemas = entries.iter_mut().flat_map(|entry| &mut entry.schema);
    for reference in schemas.flat_map(|schema| &mut schema.references) {
        let number = renumbered.get(&(reference.subject.clone(), reference.version));
        reference.version = number.copied().unwrap_or(reference.version);
    }
    entries
}
