//! Applies commands. A refused one changes nothing.

use super::{
    Code, Configure, Delete, Import, MAX_STATE_BYTES, READONLY, READWRITE, Refusal, Register,
    SchemaAnswer, SchemaCommand, SchemasState, Version,
    lookup::no_subject,
    state::{schema_bytes, subject_entry_bytes},
};
use imprint_raft::planted::Bug;

/// Ids and versions are signed 32-bit numbers to clients.
const MAX_ID_OR_VERSION: u32 = i32::MAX as u32;
/// More ids than another registry, or a lost part of the log, can have issued.
const ID_GAP: u32 = 1_000_000;
/// Limit on the random addition to a gap. Two clusters that continue from one state, such as a standby and the cluster that it
/// replaces, would otherwise give the same ids to different schemas.
const ID_GAP_JITTER: u32 = 4_000_000;
/// The gap per forced recovery, if the registry has lost all its ids.
const LOST_ID_GAP: u32 = 100_000_000;

impl SchemasState {
    pub(super) fn apply(&mut self, command: SchemaCommand) -> SchemaAnswer {
        let mut versions = Vec::new();
        let changed = match command {
            SchemaCommand::Register(register) => self.register(register),
            SchemaCommand::Import(import) => self.import(import),
            SchemaCommand::Delete(delete) => self
                .delete(&delete)
                .map(|deleted| versions = deleted)
                .map(|()| true),
            SchemaCommand::Configure(configure) => self.configure(configure),
            SchemaCommand::SkipIds(skip) => {
                self.note_foreign_id(skip.next_id.saturating_sub(1));
                Ok(true)
            }
        };
        self.revision += u64::from(changed == Ok(true));
        SchemaAnswer {
            changed: changed == Ok(true),
            refusal: changed.err(),
            versions,
        }
    }

    fn note_foreign_id(&mut self, id: u32) {
        self.ids.last = self.ids.last.max(id);
        self.ids.is_behind = true;
    }

    /// The id that a new schema would get.
    pub(super) fn next_id(&self, recoveries: u32, spread: u32) -> u32 {
        let gap = match (self.ids.last, recoveries > self.ids.recoveries) {
            (0, true) => LOST_ID_GAP * recoveries.min(20),
            (_, was_recovered) if was_recovered || self.ids.is_behind => ID_GAP,
            _ => return self.ids.last.saturating_add(1),
        };
        self.ids
            .last
            .saturating_add(gap + spread % ID_GAP_JITTER + 1)
    }

    fn check_capacity(&self, subject: &str, more: u64) -> Result<(), Refusal> {
        match self.bytes() + 2 * subject_entry_bytes(subject) + more {
            bytes if bytes > MAX_STATE_BYTES => Err(Code::NotPermitted.refusal(format!(
                "the registry would hold {bytes} bytes; the limit is {MAX_STATE_BYTES}: delete unused subjects permanently"
            ))),
            _ => Ok(()),
        }
    }

    pub fn next_version(&self, subject: &str) -> u32 {
        self.versions(subject, true)
            .next_back()
            .map_or(1, |last| last.version + 1)
    }

    fn register(
        &mut self,
        Register {
            revision,
            subject,
            schema,
            recoveries,
            spread,
        }: Register,
    ) -> Result<bool, Refusal> {
        if revision != self.revision && !Bug::SchemaChecksRace.is_planted() {
            return Ok(false);
        }
        let hashes = schema.hashes();
        let own = self.find(&subject, hashes, true).map(|version| version.id);
        let known = own.or_else(|| self.ids_with_hash(hashes).next());
        let (id, number) = (
            known.unwrap_or_else(|| self.next_id(recoveries, spread)),
            self.next_version(&subject),
        );
        check_numbers(id, number)?;
        self.check_capacity(&subject, known.map_or(schema_bytes(&schema), |_| 0))?;
        if known.is_none() {
            (self.ids.last, self.ids.is_behind) = (id, false);
            self.ids.recoveries = self.ids.recoveries.max(recoveries);
            self.add_schema(id, schema);
        }
        self.add_version(
            &subject,
            number,
            Version {
                id,
                deleted: false,
                added: self.revision + 1,
            },
        );
        Ok(true)
    }

    /// The number of the version that an import would add or change; `None` if nothing would change.
    pub fn plan_import(&self, import: &Import) -> Result<Option<u32>, Refusal> {
        let Import {
            subject,
            id,
            schema,
            ..
        } = import;
        let conflict = |what: String| Err(Code::NotPermitted.refusal(what));
        let hashes = schema.hashes();
        let is_equal = |id: u32| self.ids_with_hash(hashes).any(|like| like == id);
        if (self.schemas.contains_key(id) && !is_equal(*id))
            || self
                .retired
                .get(id)
                .is_some_and(|hash| !hashes.contains(hash))
        {
            return conflict(format!("id {id} was given to another schema"));
        }
        if let Some(other) = self
            .ids_with_guid(schema.guid)
            .find(|other| !is_equal(*other))
        {
            return conflict(format!(
                "its GUID belongs to another schema, with id {other}"
            ));
        }
        let number = match import.version {
            0 => self
                .versions(subject, false)
                .rfind(|one| one.id == *id)
                .map_or_else(|| self.next_version(subject), |one| one.version),
            number => number,
        };
        check_numbers(*id, number)?;
        match self.version(subject, number, true) {
            Ok(existing) if existing.id != *id => {
                return conflict(format!(
                    "that version has id {} here, and not {id}",
                    existing.id
                ));
            }
            Ok(existing) if existing.deleted == import.deleted => return Ok(None),
            Ok(_) => {}
            Err(_) => self.check_capacity(
                subject,
                if is_equal(*id) {
                    0
                } else {
                    schema_bytes(schema)
                },
            )?,
        }
        if self.mode(subject) == READWRITE {
            return conflict(
                "only one registry may issue ids, so an import needs the mode READONLY or IMPORT"
                    .to_owned(),
            );
        }
        schema
            .references
            .iter()
            .try_for_each(|reference| self.referred(reference).map(drop))?;
        Ok(Some(number))
    }

    fn import(&mut self, import: Import) -> Result<bool, Refusal> {
        let Some(number) = self.plan_import(&import)? else {
            return Ok(false);
        };
        let Import {
            subject,
            id,
            deleted,
            schema,
            ..
        } = import;
        if !self.schemas.contains_key(&id) {
            self.note_foreign_id(id);
            self.add_schema(id, schema);
        }
        let existing = self
            .subjects
            .get(&subject)
            .and_then(|own| own.versions.get(&number));
        let added = existing.map_or(self.revision + 1, |version| version.added);
        self.add_version(&subject, number, Version { id, deleted, added });
        Ok(true)
    }

    /// The versions that the command deletes, unless it is refused.
    pub fn deleted_by(&self, delete: &Delete) -> Result<Vec<u32>, Refusal> {
        let Delete {
            subject,
            version,
            permanent,
        } = delete;
        if self.mode(subject) == READONLY {
            self.check_writable(subject)?;
        }
        let named = match *version {
            Some(0) => vec![self.version(subject, 0, *permanent)?],
            Some(number) => vec![self.version(subject, number, true)?],
            None => self.versions(subject, true).collect(),
        };
        let what = version
            .and(named.first())
            .map_or(String::new(), |one| format!("version {} of ", one.version))
            + &format!("subject {subject:?}");
        let (deleted, not_deleted) = match version {
            Some(_) => (Code::VersionSoftDeleted, Code::VersionNotSoftDeleted),
            None => (Code::SubjectSoftDeleted, Code::SubjectNotSoftDeleted),
        };
        match (named.iter().any(|one| !one.deleted), permanent) {
            _ if named.is_empty() => return Err(no_subject(subject)),
            (true, true) => {
                return Err(not_deleted.refusal(format!("{what} must be soft-deleted first")));
            }
            (false, false) => {
                return Err(deleted.refusal(format!("{what} is soft-deleted already")));
            }
            _ => {}
        }
        let numbers = Vec::from_iter(
            named
                .iter()
                .filter(|one| one.deleted == *permanent)
                .map(|one| one.version),
        );
        let is_being_deleted =
            |name: &str, number| name == subject && numbers.binary_search(&number).is_ok();
        for number in &numbers {
            let mut users = self
                .referrers_of(subject, *number)
                .flat_map(|id| self.uses(id));
            if let Some(user) = users.find(|user| {
                (*permanent || !user.deleted) && !is_being_deleted(&user.subject, user.version)
            }) {
                return Err(Code::Referenced.refusal(format!(
                    "the schema with id {} refers to version {number} of subject {subject:?}",
                    user.id
                )));
            }
        }
        Ok(numbers)
    }

    fn delete(&mut self, delete: &Delete) -> Result<Vec<u32>, Refusal> {
        let numbers = self.deleted_by(delete)?;
        let Delete {
            subject,
            version,
            permanent,
        } = delete;
        for number in &numbers {
            match permanent {
                true => self.remove_version(subject, *number),
                false => self.edit_subject(subject, |own| {
                    own.versions
                        .get_mut(number)
                        .into_iter()
                        .for_each(|one| one.deleted = true)
                }),
            }
        }
        if version.is_none() {
            self.edit_subject(subject, |own| own.level = None);
        }
        if Bug::SchemaIdReused.is_planted() {
            self.ids.last = self.schemas.keys().next_back().copied().unwrap_or(0);
        }
        Ok(numbers)
    }

    fn configure(
        &mut self,
        Configure {
            subject,
            level,
            mode,
            imported,
        }: Configure,
    ) -> Result<bool, Refusal> {
        let (old_level, old_mode) = self
            .subjects
            .get(&subject)
            .map_or((None, None), |own| (own.level.clone(), own.mode.clone()));
        let after = |given: Option<String>, old: &Option<String>| {
            given
                .or_else(|| old.clone())
                .filter(|value| !value.is_empty())
        };
        let (level, mode) = (after(level, &old_level), after(mode, &old_mode));
        if (&level, &mode) == (&old_level, &old_mode) {
            return Ok(false);
        }
        if mode == old_mode && self.mode(&subject) == READONLY && !imported {
            self.check_writable(&subject)?;
        }
        if !subject.is_empty() && !self.subjects.contains_key(&subject) {
            self.check_capacity(&subject, 0)?;
        }
        self.edit_subject(&subject, |own| (own.level, own.mode) = (level, mode));
        Ok(true)
    }
}

fn check_numbers(id: u32, version: u32) -> Result<(), Refusal> {
    match [("id", id), ("version", version)]
        .into_iter()
        .find(|(_, number)| !(1..=MAX_ID_OR_VERSION).contains(number))
    {
        Some((what, number)) => Err(Code::NotPermitted.refusal(format!(
            "the {what} {number} is not from 1 to {MAX_ID_OR_VERSION}"
        ))),
        None => Ok(()),
    }
}
