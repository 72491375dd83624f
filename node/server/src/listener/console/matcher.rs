//! Whether a record matches a search. A key or value that was decoded is searched as its JSON.

use super::{
    decode::attach,
    invalid,
    messages::{PREVIEW_BYTES, cut, message},
};
use crate::{
    failure::Failure,
    schema_codecs::{Part, Parts},
    support::scalars::scalar_text,
};
use imprint_client::{KEY_HEADER, Record};
use imprint_proto::kafka::EXTRA_HEADER;
use memchr::memmem::Finder;
use serde::Deserialize;
use serde_json::Value;
use std::{borrow::Cow, cmp::Ordering};

const MAX_TEXT_BYTES: usize = 1024;
/// Of an excerpt, the bytes before the match.
const LEAD_BYTES: usize = 32;

#[derive(Deserialize)]
pub(super) struct Filter {
    field: Field,
    /// With [`Field::Header`], its exact name; empty for any header.
    header: String,
    /// With [`Field::Path`], names with dots between them.
    #[serde(default)]
    path: String,
    text: String,
    /// Whether the text is the whole field, instead of a part.
    whole: bool,
    /// With [`Field::Path`], the side of the text on which the field must be.
    #[serde(default)]
    side: Option<Side>,
    ignore_case: bool,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Field {
    Any,
    Key,
    Value,
    /// A field of a value that is JSON, or decodes to it.
    Path,
    Header,
    /// The key of a tombstone.
    Tombstone,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Side {
    Above,
    Below,
}

/// Takes time in proportion to the bytes that it passes over, whatever the text.
pub(super) struct Matcher {
    filter: Filter,
    finder: Finder<'static>,
}

impl Matcher {
    pub fn new(filter: Filter) -> Result<Self, Failure> {
        let bytes = filter
            .text
            .len()
            .max(filter.header.len())
            .max(filter.path.len());
        if bytes > MAX_TEXT_BYTES {
            return Err(invalid(format!(
                "the search text has {bytes} bytes; the limit is {MAX_TEXT_BYTES}"
            )));
        }
        let finder = Finder::new(&filter.folded(filter.text.as_bytes())).into_owned();
        Ok(Self { filter, finder })
    }

    pub fn looks_at(&self, part: Part) -> bool {
        let own = match part {
            Part::Key => [Field::Any, Field::Key, Field::Tombstone],
            Part::Value => [Field::Any, Field::Value, Field::Path],
        };
        own.contains(&self.filter.field)
    }

    /// The position of the match. Lower case can differ in length, so it is approximate.
    fn find(&self, bytes: &[u8]) -> Option<usize> {
        let bytes = self.filter.folded(bytes);
        match self.filter.whole {
            true => (*bytes == *self.finder.needle()).then_some(0),
            false => self.finder.find(&bytes),
        }
    }

    /// If the record matches, its preview with the part of the value or the header that does.
    pub fn preview(&self, record: &Record<'_>, parts: &Parts) -> Option<Value> {
        // A decoded string is searched without its quotes.
        let text_of = |part: Part| {
            let json = &parts[part as usize].as_ref()?.as_ref().ok()?.json;
            Some(
                serde_json::from_str(json).map_or(Cow::from(json.as_bytes()), |text: String| {
                    text.into_bytes().into()
                }),
            )
        };
        let (key, value) = (
            text_of(Part::Key).or(record.key().map(Cow::from)),
            text_of(Part::Value).unwrap_or(record.payload().into()),
        );
        let is_in_key = match self.filter.field {
            Field::Tombstone => {
                record.is_tombstone() && self.find(&key.unwrap_or_default()).is_some()
            }
            _ => self.looks_at(Part::Key) && key.is_some_and(|key| self.find(&key).is_some()),
        };
        let (label, excerpt) = match is_in_key {
            true => (None, None),
            false => self
                .in_value(record, &value)
                .or_else(|| self.in_header(record))
                .map(|(label, excerpt)| (label, Some(excerpt)))?,
        };
        let mut preview = message(record, PREVIEW_BYTES, PREVIEW_BYTES);
        for (name, value) in [("header", label), ("excerpt", excerpt)] {
            value.into_iter().for_each(|value| preview[name] = value);
        }
        for (part, decoded) in Part::BOTH.into_iter().zip(parts) {
            decoded
                .iter()
                .for_each(|decoded| attach(&mut preview[part.name()], decoded, PREVIEW_BYTES));
        }
        Some(preview)
    }

    /// The name of what matched, and an excerpt.
    fn in_value(&self, record: &Record<'_>, value: &[u8]) -> Option<(Option<Value>, Value)> {
        if !self.looks_at(Part::Value) || record.is_tombstone() {
            return None;
        }
        if self.filter.field != Field::Path {
            return Some((None, excerpt(value, self.find(value)?)));
        }
        // Its tree takes tens of times its size.
        let parsed = serde_json::from_slice(
            Some(value).filter(|value| value.len() <= imprint_schemas::MAX_RECORD_BYTES)?,
        )
        .ok()?;
        let found = self.at_path(&parsed, &self.filter.path)?;
        Some((Some(cut(self.filter.path.as_bytes(), PREVIEW_BYTES)), found))
    }

    /// Any item of an array may match. A name may have dots itself, as the branch of an Avro union does.
    fn at_path(&self, value: &Value, path: &str) -> Option<Value> {
        match value {
            Value::Array(items) => items.iter().find_map(|item| self.at_path(item, path)),
            Value::Object(fields) if !path.is_empty() => fields.iter().find_map(|(name, inner)| {
                let rest = path.strip_prefix(name.as_str())?;
                self.at_path(
                    inner,
                    rest.strip_prefix('.').or(rest.is_empty().then_some(""))?,
                )
            }),
            _ if !path.is_empty() => None,
            _ => {
                let text = value
                    .as_str()
                    .map_or_else(|| value.to_string(), str::to_owned);
                let at = match self.filter.side {
                    Some(_) if !(value.is_number() || value.is_string()) => return None,
                    Some(Side::Above) => order(&text, &self.filter.text)?.is_gt().then_some(0)?,
                    Some(Side::Below) => order(&text, &self.filter.text)?.is_lt().then_some(0)?,
                    None => self.find(text.as_bytes())?,
                };
                Some(excerpt(text.as_bytes(), at))
            }
        }
    }

    fn in_header(&self, record: &Record<'_>) -> Option<(Option<Value>, Value)> {
        if ![Field::Any, Field::Header].contains(&self.filter.field) {
            return None;
        }
        let wanted = self.filter.header.as_bytes();
        let mut headers = record.typed_headers().filter(|header| {
            let is_internal = [KEY_HEADER, EXTRA_HEADER]
                .map(str::as_bytes)
                .contains(&header.key);
            !is_internal && (wanted.is_empty() || header.key == wanted)
        });
        headers.find_map(|header| {
            let text = scalar_text(header.value_kind, header.value);
            let value = text.as_ref().map_or(header.value, String::as_bytes);
            Some((
                Some(cut(header.key, PREVIEW_BYTES)),
                excerpt(value, self.find(value)?),
            ))
        })
    }
}

/// As numbers if the limit is one, since JSON has decimals and 64-bit integers as strings. Otherwise as text, which suits dates.
fn order(text: &str, limit: &str) -> Option<Ordering> {
    if let (Ok(number), Ok(limit)) = (text.parse::<i128>(), limit.trim().parse()) {
        return Some(number.cmp(&limit));
    }
    match limit.trim().parse() {
        Ok(limit) => text.parse::<f64>().ok()?.partial_cmp(&limit),
        Err(_) => Some(text.cmp(limit)),
    }
}

impl Filter {
    fn folded<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        match self.ignore_case {
            true => String::from_utf8_lossy(bytes)
                .to_lowercase()
                .into_bytes()
                .into(),
            false => bytes.into(),
        }
    }
}

fn excerpt(bytes: &[u8], at: usize) -> Value {
    let start = at.min(bytes.len()).saturating_sub(LEAD_BYTES);
    let continuations = bytes[start..]
        .iter()
        .take(3)
        .take_while(|byte| **byte >> 6 == 0b10);
    let start = if start == 0 {
        0
    } else {
        start + continuations.count()
    };
    let mut excerpt = cut(&bytes[start..], PREVIEW_BYTES);
    excerpt["skipped"] = start.into();
    excerpt
}
