//! Finds a request's schema among a subject's versions, for look-ups and registrations alike.

use super::{Schemas, State, check::Parsed};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::schemas::{Fingerprints, Refusal, Source};
use imprint_proto::v1;
use std::sync::Arc;

#[derive(Clone, Copy)]
pub(super) struct Search<'a> {
    pub subject: &'a str,
    pub source: &'a Source,
    pub normalize: bool,
    /// Whether a soft-deleted version counts.
    pub deleted: bool,
}

pub(super) enum Outcome {
    Found(v1::SchemaVersion),
    New(Box<Parsed>),
}

/// The schema to store, and the fingerprints to search for.
type Prepared = Result<(Parsed, Fingerprints), Refusal>;

fn as_given(source: Source) -> Prepared {
    let given = Parsed::of(&source)?;
    let mut wanted = Fingerprints::of(&given.stored, &given.schema);
    wanted.normalized = None;
    let text = given.schema.as_text()?;
    Ok((given.with_text(text, source)?, wanted))
}

fn normalized(source: Source) -> Prepared {
    let given = Parsed::of(&source)?;
    let before = Fingerprints::of(&given.stored, &given.schema);
    let text = given.schema.as_normalized_text()?;
    let new = given.with_text(text, source)?;
    let after = Fingerprints::of(&new.stored, &new.schema);
    // Unless normalizing has changed the indexes, a version in the given order is the closest.
    let keeps_indexes = before.normalized.is_some() && before.normalized == after.normalized;
    Ok((new, if keeps_indexes { before } else { after }))
}

impl Schemas {
    /// Needs no parse.
    pub(super) fn search_text(state: &State, search: Search<'_>) -> Option<v1::SchemaVersion> {
        let schema = &search.source.schema;
        let found = state.read(|state| state.find_text(search.subject, schema, search.deleted));
        // Normalizing changes the indexes only of a descriptor, or of a text that spells out a map entry.
        let may_change = search.normalize
            && schema.format == "PROTOBUF"
            && (schema.text.contains("map_entry") || !schema.text.contains(' '));
        found.filter(|_| !may_change)
    }

    pub(super) async fn search(
        &self,
        state: &State,
        search: Search<'_>,
        context: &CallContext,
    ) -> Result<Outcome, Failure> {
        let Search {
            subject,
            source,
            normalize,
            deleted,
        } = search;
        if let Some(version) = Self::search_text(state, search) {
            return Ok(Outcome::Found(version));
        }
        let (prepare, source) = (
            if normalize { normalized } else { as_given },
            source.clone(),
        );
        let (new, wanted) = self
            .parse(subject, source.bytes(), context, move || prepare(source))
            .await??;
        if let Some(version) =
            state.read(|state| state.find(subject, [wanted.canonical; 2], deleted))
        {
            return Ok(Outcome::Found(version));
        }
        let mut alike = Vec::new();
        for version in state.read(|state| Vec::from_iter(state.versions(subject, deleted))) {
            let stored = self.fingerprints(state, &version, context).await?;
            let likeness = stored.and_then(|stored| wanted.likeness(&stored));
            alike.extend(likeness.map(|likeness| (likeness, version)));
        }
        let closest = alike
            .into_iter()
            .max_by_key(|(likeness, one)| (*likeness, !one.deleted, one.version));
        let same_text = || state.read(|state| state.find_text(subject, &new.stored, deleted));
        let found = closest.map(|(_, version)| version).or_else(same_text);
        Ok(found.map_or_else(|| Outcome::New(Box::new(new)), Outcome::Found))
    }

    async fn fingerprints(
        &self,
        state: &State,
        version: &v1::SchemaVersion,
        context: &CallContext,
    ) -> Result<Option<Fingerprints>, Failure> {
        let id = version.id;
        if let Some(cached) = state.fingerprints.get(id) {
            return Ok(cached);
        }
        let Ok(source) = state.read(|state| state.source(Arc::clone(state.schema(id)?))) else {
            return Ok(None);
        };
        let (state, bytes) = (Arc::clone(state), source.bytes());
        // Cached by the work itself, so that the retry of a request that timed out gets further.
        let work = move || {
            let found = source
                .parse()
                .ok()
                .map(|parsed| Fingerprints::of(&source.schema, &parsed));
            state.fingerprints.insert(id, found);
            found
        };
        self.parse(&version.subject, bytes, context, work).await
    }
}
