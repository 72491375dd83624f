//! Reads of the registry's state.

use super::{
    Code, Hash, READWRITE, Reference, Refusal, SchemasState, StoredSchema, SubjectRecord, Version,
    format_of, rules::DEFAULT_LEVEL,
};
use crate::access::rights::is_named_after_topic;
use imprint_proto::v1;
use imprint_schemas::{Dependency, MAX_REFERENCES, Schema};
use prost::Message;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

/// A page ends with the item that reaches this size.
const PAGE_BYTES: usize = 1 << 20;

/// A schema with the dependencies needed to parse it.
#[derive(Debug, Clone, PartialEq)]
pub struct Source {
    pub schema: Arc<StoredSchema>,
    /// Named dependencies, each before those that refer to it.
    pub dependencies: Vec<(String, Arc<StoredSchema>)>,
}

impl Source {
    /// The size of all texts.
    pub fn bytes(&self) -> usize {
        self.schema.text.len()
            + self
                .dependencies
                .iter()
                .map(|(_, one)| one.text.len())
                .sum::<usize>()
    }

    /// Blocks for up to about a second.
    pub fn parse(&self) -> Result<Schema, Refusal> {
        let all = Vec::from_iter(self.dependencies.iter().map(|(name, schema)| Dependency {
            name,
            text: &schema.text,
        }));
        Ok(Schema::parse(
            format_of(&self.schema.format)?,
            &self.schema.text,
            &all,
        )?)
    }
}

pub fn no_subject(name: &str) -> Refusal {
    Code::SubjectNotFound.refusal(format!("there is no subject {name:?}"))
}

fn wire_version(subject: &str, number: u32, version: &Version) -> v1::SchemaVersion {
    v1::SchemaVersion {
        subject: subject.to_owned(),
        version: number,
        id: version.id,
        deleted: version.deleted,
    }
}

fn wire_config(name: &str, subject: &SubjectRecord) -> v1::SchemaConfig {
    v1::SchemaConfig {
        subject: name.to_owned(),
        compatibility: subject.level.clone(),
        mode: subject.mode.clone(),
    }
}

impl SchemasState {
    fn effective<'a>(
        &'a self,
        subject: &str,
        of: impl Fn(&SubjectRecord) -> Option<&str>,
    ) -> Option<&'a str> {
        [subject, ""]
            .into_iter()
            .find_map(|name| of(self.subjects.get(name)?))
    }

    pub fn level(&self, subject: &str) -> &str {
        self.effective(subject, |own| own.level.as_deref())
            .unwrap_or(DEFAULT_LEVEL)
    }

    /// A subject's own mode cannot lift the default one, which keeps a standby from issuing ids.
    pub fn mode(&self, subject: &str) -> &str {
        self.effective(subject, |own| {
            own.mode.as_deref().filter(|mode| *mode != READWRITE)
        })
        .unwrap_or(READWRITE)
    }

    pub fn check_writable(&self, subject: &str) -> Result<(), Refusal> {
        match self.mode(subject) {
            READWRITE => Ok(()),
            mode => Err(Code::NotPermitted.refusal(format!(
                "the mode is {mode}; `imprint schema configure --mode` changes it"
            ))),
        }
    }

    pub fn schema(&self, id: u32) -> Result<&Arc<StoredSchema>, Refusal> {
        self.schemas
            .get(&id)
            .ok_or_else(|| Code::SchemaNotFound.refusal(format!("there is no schema with id {id}")))
    }

    pub fn ids_with_guid(&self, guid: [u8; 16]) -> impl Iterator<Item = u32> {
        self.by_guid
            .range((guid, 0)..=(guid, u32::MAX))
            .map(|(_, id)| *id)
    }

    /// A subject's versions in ascending order. `deleted` includes the soft-deleted ones.
    pub fn versions<'a>(
        &'a self,
        subject: &'a str,
        deleted: bool,
    ) -> impl DoubleEndedIterator<Item = v1::SchemaVersion> {
        let all = self
            .subjects
            .get(subject)
            .into_iter()
            .flat_map(|own| &own.versions);
        all.filter(move |(_, version)| deleted || !version.deleted)
            .map(|(number, version)| wire_version(subject, *number, version))
    }

    /// Version 0 stands for the latest.
    pub fn version(
        &self,
        subject: &str,
        number: u32,
        deleted: bool,
    ) -> Result<v1::SchemaVersion, Refusal> {
        let found = self
            .subjects
            .get(subject)
            .and_then(|own| own.versions.get(&number));
        if let Some(version) = found.filter(|version| deleted || !version.deleted) {
            return Ok(wire_version(subject, number, version));
        }
        match (self.versions(subject, deleted).next_back(), number) {
            (None, _) => Err(no_subject(subject)),
            (Some(latest), 0) => Ok(latest),
            (Some(_), _) => Err(Code::VersionNotFound
                .refusal(format!("subject {subject:?} has no version {number}"))),
        }
    }

    pub fn uses(&self, id: u32) -> impl Iterator<Item = v1::SchemaVersion> {
        self.uses_of(id)
            .filter_map(|(subject, number)| self.version(subject, number, true).ok())
    }

    /// The subject's newest version whose schema has one of these hashes.
    pub fn find(
        &self,
        subject: &str,
        hashes: [Hash; 2],
        deleted: bool,
    ) -> Option<v1::SchemaVersion> {
        self.newest_with(subject, self.ids_with_hash(hashes), deleted)
    }

    /// The subject's newest version with one of these ids. A soft-deleted one comes last.
    pub fn newest_with(
        &self,
        subject: &str,
        ids: impl Iterator<Item = u32>,
        deleted: bool,
    ) -> Option<v1::SchemaVersion> {
        let key = |id, number| (id, subject.to_owned(), number);
        let uses = ids.flat_map(|id| self.uses.range(key(id, 0)..=key(id, u32::MAX)));
        let versions = uses.filter_map(|(.., number)| self.version(subject, *number, deleted).ok());
        versions.max_by_key(|version| (!version.deleted, version.version))
    }

    /// Whether one of these versions is in a readable subject, or a schema of one refers to it, directly or not.
    pub fn is_readable<'a>(
        &'a self,
        mut versions: Vec<(&'a str, u32)>,
        may_read: &dyn Fn(&str) -> bool,
    ) -> bool {
        let mut seen = BTreeSet::new();
        while let Some((subject, number)) = versions.pop() {
            if may_read(subject) {
                return true;
            }
            for id in self
                .referrers_of(subject, number)
                .filter(|id| seen.insert(*id))
            {
                versions.extend(self.uses_of(id));
            }
        }
        false
    }

    pub fn is_id_readable(&self, id: u32, may_read: &dyn Fn(&str) -> bool) -> bool {
        self.uses_of(id).any(|(subject, _)| may_read(subject))
            || self.is_readable(self.uses_of(id).collect(), may_read)
    }

    pub(super) fn referred(&self, reference: &Reference) -> Result<&Arc<StoredSchema>, Refusal> {
        let version = self.version(&reference.subject, reference.version, true);
        let lacks = |why: Refusal| {
            Code::InvalidSchema.refusal(format!(
                "the reference {:?} leads nowhere: {}",
                reference.name, why.message
            ))
        };
        self.schema(version.map_err(lacks)?.id)
    }

    pub fn source(&self, schema: Arc<StoredSchema>) -> Result<Source, Refusal> {
        let mut dependencies = Vec::new();
        self.gather_dependencies(&schema, &mut BTreeMap::new(), &mut dependencies)?;
        Ok(Source {
            schema,
            dependencies,
        })
    }

    /// Of several references with one name, that of the nearer schema counts. `named` has those that are yet to be gathered.
    fn gather_dependencies<'a>(
        &'a self,
        schema: &'a StoredSchema,
        named: &mut BTreeMap<&'a str, Option<&'a Reference>>,
        gathered: &mut Vec<(String, Arc<StoredSchema>)>,
    ) -> Result<(), Refusal> {
        for reference in &schema.references {
            named.entry(&reference.name).or_insert(Some(reference));
        }
        if named.len() > MAX_REFERENCES {
            return Err(Code::TooLarge.refusal(format!(
                "the schema has more than {MAX_REFERENCES} references, with the indirect ones"
            )));
        }
        for Reference { name, .. } in &schema.references {
            if let Some(reference) = named.get_mut(name.as_str()).and_then(Option::take) {
                let referred = self.referred(reference)?;
                self.gather_dependencies(referred, named, gathered)?;
                gathered.push((name.clone(), Arc::clone(referred)));
            }
        }
        Ok(())
    }

    pub fn list(
        &self,
        request: &v1::ListSubjectsRequest,
        may_read: &dyn Fn(&str) -> bool,
    ) -> v1::ListSubjectsResponse {
        let prefix = request.subject.as_ref().unwrap_or(&request.prefix);
        let start = match request.page_token >= *prefix {
            true => Bound::Excluded(&request.page_token),
            false => Bound::Included(prefix),
        };
        let is_wanted = |name: &String| {
            name.starts_with(prefix) && request.subject.as_ref().is_none_or(|only| only == name)
        };
        let wanted = self
            .subjects
            .range::<String, _>((start, Bound::Unbounded))
            .take_while(|(name, _)| is_wanted(name));
        let defaults = v1::SchemaConfig {
            subject: String::new(),
            compatibility: Some(self.level("").into()),
            mode: Some(self.mode("").into()),
        };
        let (mut page, mut bytes) = (
            v1::ListSubjectsResponse {
                defaults: Some(defaults),
                ..Default::default()
            },
            0,
        );
        for (name, subject) in wanted.filter(|(name, _)| may_read(name)) {
            let last = subject
                .versions
                .values()
                .next_back()
                .and_then(|version| self.schemas.get(&version.id));
            let subject = v1::Subject {
                config: Some(wire_config(name, subject)),
                format: last.map(|schema| schema.format.clone()).unwrap_or_default(),
                versions: subject
                    .versions
                    .iter()
                    .map(|(number, version)| wire_version("", *number, version))
                    .collect(),
            };
            bytes += subject.encoded_len();
            page.subjects.push(subject);
            if bytes >= PAGE_BYTES {
                page.next_page_token.clone_from(name);
                break;
            }
        }
        page
    }

    /// The versions added after this revision, oldest first, so that a change between two pages leaves no dangling reference.
    pub fn export(
        &self,
        after: u64,
        recoveries: u32,
        may_read: &dyn Fn(&str) -> bool,
    ) -> v1::ExportSchemasResponse {
        if after == u64::MAX {
            return v1::ExportSchemasResponse {
                next_id: self.next_id(recoveries, 0),
                revision: Some(self.revision),
                ..Default::default()
            };
        }
        let all = self.subjects.iter().flat_map(|(name, subject)| {
            subject
                .versions
                .iter()
                .map(move |(number, version)| (name, *number, version))
        });
        let mut later = Vec::from_iter(all.filter(|(.., version)| version.added > after));
        later.sort_by_key(|(.., version)| version.added);
        let (mut page, mut bytes) = (v1::ExportSchemasResponse::default(), 0);
        for (name, number, version) in later {
            if !self.is_readable(vec![(name.as_str(), number)], may_read) {
                continue;
            }
            let schema = self
                .schemas
                .get(&version.id)
                .map(|schema| schema.to_wire(version.id));
            let entry = v1::SchemaEntry {
                version: Some(wire_version(name, number, version)),
                schema,
            };
            bytes += entry.encoded_len();
            page.entries.push(entry);
            if bytes >= PAGE_BYTES {
                page.next_page_token = version.added;
                return page;
            }
        }
        let (permitted, denied): (Vec<_>, Vec<_>) = self
            .subjects
            .iter()
            .partition(|(name, _)| name.is_empty() || may_read(name));
        for (name, subject) in denied {
            let is_exported =
                |number: &u32| self.is_readable(vec![(name.as_str(), *number)], may_read);
            match subject.versions.keys().all(is_exported) {
                true if subject.level.is_none() => {}
                false if !is_named_after_topic(name) => page.withheld_other_subjects += 1,
                _ => page.withheld_topic_subjects += 1,
            }
        }
        // A missing config then does not stand for the default.
        let lists_all = page.withheld_topic_subjects + page.withheld_other_subjects > 0;
        let configured = permitted
            .into_iter()
            .filter(|(_, subject)| lists_all || subject.level.is_some() || subject.mode.is_some());
        page.configs = configured
            .map(|(name, subject)| wire_config(name, subject))
            .collect();
        page.next_id = self.next_id(recoveries, 0);
        page
    }
}
