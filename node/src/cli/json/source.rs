//! The text of the values inside valid JSON. A `Value` sorts keys, drops repeated ones, rounds large numbers, and can take many times
//! the memory of its text.

use serde::de::IgnoredAny;
use serde_json::{Deserializer, Map, Value};
use std::borrow::Cow;

/// Of a message, or of one of its headers.
const MAX_FIELDS: usize = 1000;
/// Room for the fields that `consume` writes.
const USUAL_FIELDS: usize = 16;

/// One JSON value as it was written, without the whitespace around it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Item<'a>(pub &'a str);

impl<'a> Item<'a> {
    pub fn is_null(self) -> bool {
        self.0 == "null"
    }

    pub fn is_string(self) -> bool {
        self.0.starts_with('"')
    }

    /// `None` unless this is a valid string.
    pub fn text(self) -> Option<Cow<'a, str>> {
        self.is_string().then(|| self.unquote().ok())?
    }

    /// Arrays and objects are left empty.
    pub fn shallow_value(self) -> serde_json::Result<Value> {
        match self.0.as_bytes() {
            [b'[', ..] => Ok(Value::Array(Vec::new())),
            [b'{', ..] => Ok(Value::Object(Map::new())),
            _ => serde_json::from_str(self.0),
        }
    }

    /// The elements of an array, or the alternating names and values of an object.
    pub fn items(self) -> impl Iterator<Item = Item<'a>> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            // Each item follows a bracket, a colon or a comma.
            let after = rest.trim_ascii_start().strip_prefix(['[', '{', ':', ','])?;
            let after = after.trim_ascii_start();
            let mut values = Deserializer::from_str(after).into_iter::<IgnoredAny>();
            values.next()?.ok()?;
            let item;
            (item, rest) = after.split_at(values.byte_offset());
            Some(Item(item))
        })
    }

    /// The contents of a string, which are copied only if they have an escape.
    fn unquote(self) -> serde_json::Result<Cow<'a, str>> {
        match memchr::memchr(b'\\', self.0.as_bytes()) {
            None => Ok(Cow::Borrowed(&self.0[1..self.0.len() - 1])),
            Some(_) => serde_json::from_str(self.0).map(Cow::Owned),
        }
    }

    /// Finds what a check of the syntax lets pass: a number that is out of range, or half of a surrogate pair.
    fn check(self) -> serde_json::Result<()> {
        match self.is_string() && !self.0.contains("\\u") {
            true => Ok(()),
            false => self.shallow_value().map(drop),
        }
    }
}

/// The names and values of an object. Of a repeated name, the last counts.
pub(super) struct Fields<'a>(Vec<(Cow<'a, str>, Item<'a>)>);

impl<'a> Fields<'a> {
    /// `object` must not be an array. A scalar has no fields.
    pub fn of(object: Item<'a>) -> Result<Self, String> {
        let (mut fields, mut items) = (Vec::with_capacity(USUAL_FIELDS), object.items());
        let invalid = |error: serde_json::Error| format!("invalid JSON in a field: {error}");
        while let (Some(name), Some(value)) = (items.next(), items.next()) {
            if fields.len() == MAX_FIELDS {
                return Err(format!("an object has more than {MAX_FIELDS} fields"));
            }
            value.check().map_err(invalid)?;
            fields.push((name.unquote().map_err(invalid)?, value));
        }
        Ok(Self(fields))
    }

    /// The field whose name is `name` followed by `suffix`, even if it is null.
    pub fn given(&self, name: &str, suffix: &str) -> Option<Item<'a>> {
        let is_it = |found: &str| {
            found.len() == name.len() + suffix.len()
                && found.starts_with(name)
                && found.ends_with(suffix)
        };
        let found = self.0.iter().rfind(|(found, _)| is_it(found));
        found.map(|(_, value)| *value)
    }

    /// Fails if `name` is there only in other capitals, since that field would be ignored.
    pub fn check_case(&self, name: &str) -> Result<(), String> {
        let mut names = self.0.iter().map(|(found, _)| found);
        match names.find(|found| found.eq_ignore_ascii_case(name)) {
            Some(found) if self.given(name, "").is_none() => {
                Err(format!("write {found:?} as {name:?}"))
            }
            _ => Ok(()),
        }
    }

    /// As [`Fields::given`], but null counts as absent.
    pub fn get(&self, name: &str, suffix: &str) -> Option<Item<'a>> {
        self.given(name, suffix).filter(|value| !value.is_null())
    }
}
