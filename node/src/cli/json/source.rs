//! The text of the values inside valid JSON. A `Value` sorts keys, drops repeated ones, rounds large numbers, and can take many times
//! the memory of its text.

use serde::de::IgnoredAny;
use serde_json::{Deserializer, Map, Value};

/// Of a message, or of one of its headers.
const MAX_FIELDS: usize = 1000;

/// The elements of an array, or the alternating names and values of an object.
pub(super) fn items(container: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = container;
    std::iter::from_fn(move || {
        // Each item follows a bracket, a colon or a comma.
        let [b'[' | b'{' | b':' | b',', after @ ..] = rest.trim_ascii_start() else {
            return None;
        };
        let after = after.trim_ascii_start();
        let mut values = Deserializer::from_slice(after).into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        let item;
        (item, rest) = after.split_at(values.byte_offset());
        Some(item)
    })
}

/// An object's names and values.
pub(super) fn pairs(object: &[u8]) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    let mut items = items(object);
    std::iter::from_fn(move || Some((items.next()?, items.next())))
}

/// The value of an object's field: the last, if the name is repeated.
pub(super) fn field<'a>(object: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let is_name =
        |text: &[u8]| serde_json::from_slice::<String>(text).is_ok_and(|found| found == name);
    pairs(object).filter(|(key, _)| is_name(key)).last()?.1
}

/// An object whose arrays and objects are left empty; [`field`] has their text. Anything but an object has no fields.
pub(super) fn shallow(object: &[u8]) -> Result<Value, String> {
    let mut fields = Map::new();
    let invalid = |error| format!("invalid JSON in a field: {error}");
    for (count, (name, value)) in pairs(object).enumerate() {
        if count == MAX_FIELDS {
            return Err(format!("an object has more than {MAX_FIELDS} fields"));
        }
        let value = match value.unwrap_or_default() {
            [b'[', ..] => Value::Array(Vec::new()),
            [b'{', ..] => Value::Object(Map::new()),
            scalar => serde_json::from_slice(scalar).map_err(invalid)?,
        };
        fields.insert(serde_json::from_slice(name).map_err(invalid)?, value);
    }
    Ok(Value::Object(fields))
}
