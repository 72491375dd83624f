//! The names that the registry accepts: subjects, formats, compatibility levels and modes.

use super::{Code, Refusal};
use imprint_proto::v1;
use imprint_schemas::Format;

/// Fits a topic name plus a record name.
const MAX_SUBJECT_BYTES: usize = 512;

pub const READWRITE: &str = "READWRITE";
pub const READONLY: &str = "READONLY";
const MODES: [&str; 3] = [READWRITE, READONLY, "IMPORT"];
pub(super) const DEFAULT_LEVEL: &str = "BACKWARD";
const LEVELS: [&str; 7] = [
    "NONE",
    DEFAULT_LEVEL,
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
];

/// What a compatibility level demands of a new schema.
#[derive(Debug, Clone, Copy)]
pub struct Level {
    /// The new schema must read the old records.
    pub backward: bool,
    /// The old schemas must read the new records.
    pub forward: bool,
    /// All versions are compared, not just the latest.
    pub transitive: bool,
}

impl Level {
    pub fn of(name: &str) -> Self {
        let has = |direction| name.starts_with(direction) || name.starts_with("FULL");
        Self {
            backward: has("BACKWARD"),
            forward: has("FORWARD"),
            transitive: name.ends_with("_TRANSITIVE"),
        }
    }
}

pub(crate) fn format_name(format: Format) -> &'static str {
    match format {
        Format::Avro => "AVRO",
        Format::Protobuf => "PROTOBUF",
        Format::Json => "JSON",
    }
}

pub(crate) fn format_of(name: &str) -> Result<Format, Refusal> {
    let mut all = [Format::Avro, Format::Protobuf, Format::Json].into_iter();
    let found =
        all.find(|format| name.is_empty() || name.eq_ignore_ascii_case(format_name(*format)));
    found.ok_or_else(|| {
        Code::InvalidSchema.refusal(format!(
            "the schema type \"{name:.40}\" is none of AVRO, PROTOBUF and JSON"
        ))
    })
}

pub fn check_subject(name: &str) -> Result<(), Refusal> {
    let problem = if !(1..=MAX_SUBJECT_BYTES).contains(&name.len()) {
        format!(
            "a subject has {} bytes; it must have 1 to {MAX_SUBJECT_BYTES}",
            name.len()
        )
    } else if name.contains(char::is_control) || [".", ".."].contains(&name) {
        format!("the subject {name:?} has a control character, or is a path of dots")
    } else if name.starts_with(":.") {
        format!("the subject {name:?} names a context, and only the default context exists")
    } else {
        return Ok(());
    };
    Err(Code::InvalidSubject.refusal(problem))
}

/// Also puts the values in upper case.
pub fn check_config(mut config: v1::SchemaConfig) -> Result<v1::SchemaConfig, Refusal> {
    if !config.subject.is_empty() {
        check_subject(&config.subject)?;
    }
    let fields = [
        (
            &mut config.compatibility,
            &LEVELS[..],
            Code::InvalidLevel,
            "compatibility level",
        ),
        (&mut config.mode, &MODES[..], Code::InvalidMode, "mode"),
    ];
    for (value, known, code, what) in fields {
        if let Some(value) = value.as_mut().filter(|value| !value.is_empty()) {
            *value = value.to_ascii_uppercase().replace('-', "_");
            if !known.contains(&value.as_str()) {
                return Err(code.refusal(format!(
                    "the {what} \"{value:.40}\" is none of {}",
                    known.join(", ")
                )));
            }
        }
    }
    Ok(config)
}
