//! `imprint schema ambiguous`: the Protobuf ids whose records may count nested messages in different ways.

use crate::cli::{
    context::Context,
    exit::CliError,
    output::{self, joined, table},
};
use clap::ValueEnum;
use imprint_node_state::schema_codecs::{Codec, request_for};
use imprint_schemas::{Numbering, Tag};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) const HELP: &str = "A record names its message by position, and clients differ in whether a map takes one. Earlier releases gave both \
kinds of client one id. Only a record whose own type is a nested message after a map is affected. Restart its writers, so that each \
gets an id with its numbering, and read older records with `consume --decode --message-indexes`.";

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum MessageIndexes {
    /// The messages that the schema's text declares
    Text,
    /// Also each map: Python, Java's generated classes, and `produce` of earlier releases
    WithMaps,
    /// No map: Java with normalize.schemas
    WithoutMaps,
}

impl From<MessageIndexes> for Numbering {
    fn from(indexes: MessageIndexes) -> Self {
        match indexes {
            MessageIndexes::Text => Self::Text,
            MessageIndexes::WithMaps => Self::WithMaps,
            MessageIndexes::WithoutMaps => Self::WithoutMaps,
        }
    }
}

pub(in crate::cli) fn warn_if_ambiguous(codec: &Codec) {
    if codec.is_ambiguous {
        output::say(&format!(
            "warning: the writers of schema {} may have counted its nested messages in different ways; see `imprint schema ambiguous --help`",
            codec.id
        ));
    }
}

pub(super) async fn run(context: &Context) -> Result<(), CliError> {
    let mut uses = BTreeMap::<u32, Vec<(String, u32)>>::new();
    for (config, subject) in super::all_subjects(context, "").await? {
        for one in subject.versions {
            uses.entry(one.id)
                .or_default()
                .push((config.subject.clone(), one.version));
        }
    }
    let mut listed = Vec::new();
    for (id, uses) in uses {
        if is_ambiguous(context, id).await? {
            listed.push((id, uses));
        }
    }
    let values = listed.iter().map(|(id, uses)| {
        let uses = uses
            .iter()
            .map(|(subject, version)| json!({ "subject": subject, "version": version }));
        json!({ "id": id, "uses": Value::from_iter(uses) })
    });
    output::document(context.format, &values.collect(), || {
        table! {
            for (id, uses) in &listed,
            "ID" => id,
            "VERSIONS" => joined(uses.iter().map(|(subject, version)| format!("{subject}:{version}")), ", "),
        }
    })
}

/// A schema that cannot be checked counts as ambiguous.
async fn is_ambiguous(context: &Context, id: u32) -> Result<bool, CliError> {
    let response = context
        .client
        .schemas()
        .get(request_for(Tag::Id(id)))
        .await?;
    if response
        .schema
        .as_ref()
        .is_some_and(|one| one.format != "PROTOBUF")
    {
        return Ok(false);
    }
    let codec = Codec::parse(&response).inspect_err(|failure| {
        output::say(&format!(
            "warning: schema {id} is listed unchecked: {}",
            failure.message
        ))
    });
    Ok(codec.map_or(true, |codec| codec.is_ambiguous))
}
