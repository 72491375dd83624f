//! The text of the values inside valid JSON. A `Value` sorts keys, drops repeated ones and rounds large numbers.

use serde::de::IgnoredAny;
use serde_json::Deserializer;

/// The elements of an array, or the alternating names and values of an object.
pub(super) fn items(container: &[u8]) -> Vec<&[u8]> {
    let (mut rest, mut items) = (container, Vec::new());
    // Each item follows a bracket, a colon or a comma.
    while let [b'[' | b'{' | b':' | b',', after @ ..] = rest.trim_ascii_start() {
        let after = after.trim_ascii_start();
        let mut values = Deserializer::from_slice(after).into_iter::<IgnoredAny>();
        let Some(Ok(_)) = values.next() else {
            break;
        };
        let (item, following) = after.split_at(values.byte_offset());
        items.push(item);
        rest = following;
    }
    items
}

/// The value of an object's field: the last, if the name is repeated.
pub(super) fn field<'a>(object: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let is_name =
        |text: &[u8]| serde_json::from_slice::<String>(text).is_ok_and(|found| found == name);
    let items = items(object);
    let pair = items.chunks_exact(2).rfind(|pair| is_name(pair[0]))?;
    Some(pair[1])
}
