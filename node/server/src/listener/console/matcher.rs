//! Whether a record matches a search. A key or value that was decoded is searched as its JSON.

use super::{
    decode::attach,
    invalid,
    messages::{PREVIEW_BYTES, cut, message},
};
use crate::{
    failure::Failure,
    schema_codecs::{Part, Parts},
    support::{decimal, instant, scalars::scalar_text},
};
use imprint_client::{KEY_HEADER, Record};
use imprint_proto::kafka::EXTRA_HEADER;
use imprint_schemas::MAX_RECORD_BYTES;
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
    Above = Ordering::Greater as isize,
    Below = Ordering::Less as isize,
}

/// The name of the header or field that matched, and an excerpt. Either may be null.
type Found = (Value, Value);
type Doubt<'a, 'b> = &'a mut Option<&'b str>;

/// Takes time in proportion to the bytes that it passes over, whatever the text.
pub(super) struct Matcher {
    filter: Filter,
    finder: Finder<'static>,
}

impl Matcher {
    pub fn new(filter: Filter) -> Result<Self, Failure> {
        let bytes = filter.text.len().max(filter.header.len());
        let bytes = bytes.max(filter.path.len());
        if bytes > MAX_TEXT_BYTES {
            let message =
                format!("the search text has {bytes} bytes; the limit is {MAX_TEXT_BYTES}");
            return Err(invalid(message));
        }
        let bound = filter.text.trim();
        if filter.side.is_some()
            && instant::compare(bound, bound).is_none()
            && decimal::compare(bound, "0").is_none()
        {
            return Err(invalid(format!(
                "{bound:?} is neither a number such as 1000.5 nor a time such as 2025-01-31T23:59"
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

    /// An excerpt with the match. JSON may spell any character as an escape.
    fn find_in(&self, bytes: &[u8], doubt: Doubt) -> Option<Value> {
        if let Some(at) = self.find(bytes) {
            return Some(excerpt(bytes, at));
        }
        memchr::memchr_iter(b'\\', bytes)
            .find(|at| matches!(bytes.get(at + 1), Some(b'u' | b'/')))?;
        let plain = parsed(bytes, doubt)?.to_string();
        Some(excerpt(plain.as_bytes(), self.find(plain.as_bytes())?))
    }

    /// If the record matches, its preview with the part of the value or the header that does. `doubt` gets the reason why a
    /// field could not be compared.
    pub fn preview(&self, record: &Record<'_>, parts: &Parts, doubt: Doubt) -> Option<Value> {
        // A decoded string is searched without its quotes.
        let text_of = |part: Part| {
            let json = &parts[part as usize].as_ref()?.as_ref().ok()?.json;
            let text = serde_json::from_str::<String>(json).map(String::into_bytes);
            Some(text.map_or(Cow::from(json.as_bytes()), Cow::from))
        };
        let key = text_of(Part::Key).or(record.key().map(Cow::from));
        let value = text_of(Part::Value).unwrap_or(record.payload().into());
        let mut in_key = |key: &[u8]| self.find_in(key, doubt).map(|_| (Value::Null, Value::Null));
        let (label, excerpt) = match self.filter.field {
            Field::Tombstone if record.is_tombstone() => in_key(key.as_deref().unwrap_or_default()),
            Field::Tombstone => None,
            Field::Path => self.in_field(&value, doubt),
            _ => (key
                .as_deref()
                .filter(|_| self.looks_at(Part::Key))
                .and_then(in_key))
            .or_else(|| self.in_value(record, &value, doubt))
            .or_else(|| self.in_header(record)),
        }?;
        let mut preview = message(record, PREVIEW_BYTES, PREVIEW_BYTES);
        (preview["header"], preview["excerpt"]) = (label, excerpt);
        for (part, decoded) in Part::BOTH.into_iter().zip(parts) {
            if let Some(decoded) = decoded {
                attach(&mut preview[part.name()], decoded, PREVIEW_BYTES);
            }
        }
        Some(preview)
    }

    fn in_value(&self, record: &Record<'_>, value: &[u8], doubt: Doubt) -> Option<Found> {
        let is_searched = self.looks_at(Part::Value) && !record.is_tombstone();
        Some((
            Value::Null,
            self.find_in(is_searched.then_some(value)?, doubt)?,
        ))
    }

    fn in_field(&self, value: &[u8], doubt: Doubt) -> Option<Found> {
        let path = &self.filter.path;
        let found = self.at_path(&parsed(value, doubt)?, path, doubt)?;
        Some((cut(path.as_bytes(), PREVIEW_BYTES), found))
    }

    /// Any item of an array may match. A name may have dots itself, as the branch of an Avro union does.
    fn at_path(&self, value: &Value, path: &str, doubt: Doubt) -> Option<Value> {
        match value {
            Value::Array(all) => all.iter().find_map(|one| self.at_path(one, path, doubt)),
            _ if path.is_empty() => self.compare(value, doubt),
            Value::Object(fields) => fields.iter().find_map(|(name, inner)| {
                let rest = path.strip_prefix(name.as_str())?;
                let rest = rest.strip_prefix('.').or(rest.is_empty().then_some(""))?;
                self.at_path(inner, rest, doubt)
            }),
            _ => None,
        }
    }

    /// Strings compare as numbers too, since JSON has decimals and 64-bit integers as strings.
    fn compare(&self, field: &Value, doubt: Doubt) -> Option<Value> {
        let wanted = self.filter.text.trim();
        let text = field.as_str().map_or_else(|| field.to_string(), Into::into);
        let order = match (field.as_f64(), wanted.parse::<f64>()) {
            // Parsing has rounded the field.
            (Some(number), Ok(wanted)) if field.is_f64() => number.partial_cmp(&wanted),
            _ => decimal::compare(&text, wanted),
        };
        let at = match (
            self.filter.side,
            order.or_else(|| instant::compare(&text, wanted)),
        ) {
            (Some(side), Some(order)) => (order as i8 == side as i8).then_some(0),
            (None, Some(Ordering::Equal)) => Some(0),
            (None, None) if !(field.is_number() && self.filter.whole) => self.find(text.as_bytes()),
            (None, Some(_)) => self.find(text.as_bytes()),
            (_, None) if field.is_null() => None,
            (_, None) => {
                *doubt = Some("the field and the text are not both numbers, or both times");
                None
            }
        };
        Some(excerpt(text.as_bytes(), at?))
    }

    fn in_header(&self, record: &Record<'_>) -> Option<Found> {
        if ![Field::Any, Field::Header].contains(&self.filter.field) {
            return None;
        }
        let wanted = self.filter.header.as_bytes();
        let internal = [KEY_HEADER, EXTRA_HEADER].map(str::as_bytes);
        let mut headers = record.typed_headers().filter(|header| {
            !internal.contains(&header.key) && (wanted.is_empty() || header.key == wanted)
        });
        headers.find_map(|header| {
            let text = scalar_text(header.value_kind, header.value);
            let value = text.as_ref().map_or(header.value, String::as_bytes);
            let order = || decimal::compare(text.as_deref()?, self.filter.text.trim());
            let at = self.find(value).or_else(|| order()?.is_eq().then_some(0))?;
            Some((cut(header.key, PREVIEW_BYTES), excerpt(value, at)))
        })
    }
}

/// Has a doubt about what begins as JSON and cannot be read.
fn parsed(bytes: &[u8], doubt: Doubt) -> Option<Value> {
    let text = bytes
        .strip_prefix("\u{feff}".as_bytes())
        .unwrap_or(bytes)
        .trim_ascii_start();
    // Its tree takes tens of times its size.
    let result = match text.len() > MAX_RECORD_BYTES {
        true => Err("the value is too large to read its fields"),
        false => serde_json::from_slice(text).map_err(|_| "the value is not valid JSON"),
    };
    result
        .inspect_err(|why| {
            *doubt = matches!(text.first(), Some(b'{' | b'['))
                .then_some(*why)
                .or(*doubt)
        })
        .ok()
}

impl Filter {
    fn folded<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        let lower = || String::from_utf8_lossy(bytes).to_lowercase();
        match self.ignore_case {
            true => lower().into_bytes().into(),
            false => bytes.into(),
        }
    }
}

fn excerpt(bytes: &[u8], at: usize) -> Value {
    let mut start = at.min(bytes.len()).saturating_sub(LEAD_BYTES);
    if start > 0 {
        let is_continuation = |byte: &&u8| **byte >> 6 == 0b10;
        start += bytes[start..]
            .iter()
            .take(3)
            .take_while(is_continuation)
            .count();
    }
    let mut excerpt = cut(&bytes[start..], PREVIEW_BYTES);
    excerpt["skipped"] = start.into();
    excerpt
}
