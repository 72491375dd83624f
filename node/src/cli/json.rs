//! The JSON form of a message, written by `consume -o json` and read by `produce --input json`.
//!
//! Bytes are a string under `NAME` if they are UTF-8, and under `NAME_base64` otherwise. A header's `value` holds its stored bytes
//! whatever its kind. Numbers and booleans also have `value_text`, a string because JSON tools round large integers.
//!
//! Input may also be in kcat's form. What a frame cannot express, a null payload or a null or empty header, is stored as it would
//! be for a Kafka producer.

mod render;
mod source;
mod timestamp;

pub use render::Renderer;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use imprint_client::{HeaderValue, KEY_HEADER, UserHeader};
use imprint_node_base::support::scalars::{scalar_bytes, scalar_text};
use imprint_proto::batch::HeaderKind;
use imprint_proto::kafka::{EXTRA_HEADER, ExtraBuilder, displaced_headers};
use serde::de::IgnoredAny;
use serde_json::{Map, Value};
use source::{Fields, Item};
use std::borrow::Cow;

/// Borrowed from the line, unless it had to be decoded.
type Content<'a> = Cow<'a, [u8]>;

/// Whether a line's time becomes the message's producer time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timestamps {
    Keep,
    Ignore,
}

#[derive(Debug)]
pub struct JsonMessage<'a> {
    pub key: Option<Content<'a>>,
    pub payload: Content<'a>,
    pub origin_timestamp_us: Option<u64>,
    /// A field with a time that was ignored, unless it only says when `consume` found the message stored.
    pub ignored_time: Option<&'static str>,
    /// Whether `consume --decode` has decoded the key, and the payload.
    pub was_decoded: [bool; 2],
    headers: Vec<Header<'a>>,
}

impl<'a> JsonMessage<'a> {
    /// Reads key, headers, payload and time. Other fields describe where the message was stored, and are ignored.
    pub fn parse(line: &'a [u8], timestamps: Timestamps) -> Result<Self, String> {
        if line.trim_ascii_start().starts_with(b"[") {
            return Err(
                "expected an object, not an array; `jq -c '.[]'` writes one per line".to_owned(),
            );
        }
        let invalid = |column| {
            format!(
                "invalid JSON at column {column}; expected one object per line, in UTF-8, as `jq -c` writes"
            )
        };
        let text = std::str::from_utf8(line).map_err(|error| invalid(error.valid_up_to() + 1))?;
        serde_json::from_str::<IgnoredAny>(text).map_err(|error| invalid(error.column()))?;
        let fields = Fields::of(Item(text))?;
        for name in ["key", "key_base64", "headers"] {
            fields.check_case(name)?;
        }
        // rpk and Kafka's tools call it the value.
        let is_given = |suffix| fields.given("payload", suffix).is_some();
        let name = if is_given("") || is_given("_base64") {
            "payload"
        } else {
            "value"
        };
        let mut extra = ExtraBuilder::default();
        let payload = match get_content(&fields, name)? {
            Some(payload) => payload,
            None if fields.given(name, "").is_some() => {
                extra.null_value();
                Content::default()
            }
            None => {
                return Err(
                    "expected an object with \"payload\" or \"payload_base64\", or with \"value\""
                        .to_owned(),
                );
            }
        };
        let (key_header, headers) = arrange(get_headers(&fields)?, extra);
        let key = get_content(&fields, "key")?.or(key_header);
        let time = timestamp::find(&fields);
        let (origin_timestamp_us, ignored_time) = match (time, timestamps) {
            (Some(time), Timestamps::Keep) => (time.micros()?, None),
            (time, _) => (
                None,
                time.map(|time| time.name)
                    .filter(|name| *name != timestamp::ORIGIN),
            ),
        };
        Ok(JsonMessage {
            key: key.filter(|key| !key.is_empty()),
            payload,
            was_decoded: ["key", name].map(|name| fields.get(name, "_schema_id").is_some()),
            origin_timestamp_us,
            ignored_time,
            headers,
        })
    }

    pub fn into_owned(self) -> JsonMessage<'static> {
        JsonMessage {
            key: self.key.map(owned),
            payload: owned(self.payload),
            origin_timestamp_us: self.origin_timestamp_us,
            ignored_time: self.ignored_time,
            was_decoded: self.was_decoded,
            headers: self.headers.into_iter().map(Header::into_owned).collect(),
        }
    }

    /// The headers other than the key.
    pub fn headers(&self) -> impl Iterator<Item = UserHeader<'_>> {
        self.headers.iter().map(|header| UserHeader {
            key: HeaderValue::decode(header.key_kind, &header.key),
            value: HeaderValue::decode(
                header.value_kind,
                header.value.as_deref().unwrap_or_default(),
            ),
        })
    }
}

fn get_headers<'a>(fields: &Fields<'a>) -> Result<Vec<Header<'a>>, String> {
    let Some(headers) = fields.get("headers", "") else {
        return Ok(Vec::new());
    };
    if !headers.0.starts_with(['[', '{']) {
        return Err(HEADER_FORMS.to_owned());
    }
    let items = Vec::from_iter(headers.items().take(2 * MAX_HEADERS + 1));
    if items.len() > 2 * MAX_HEADERS {
        return Err(format!("more than {MAX_HEADERS} headers"));
    }
    match items.iter().all(|item| item.0.starts_with('{')) {
        true => items.into_iter().map(Header::parse).collect(),
        false => items.chunks(2).map(Header::from_pair).collect(),
    }
}

/// Bounds the memory for one line.
const MAX_HEADERS: usize = 100_000;

const HEADER_FORMS: &str = "\"headers\" must be an object, an array of alternating names and values, or an array of objects with \"key\" and \"value\"";

/// Returns the key header's value, and the headers to send.
fn arrange(
    mut headers: Vec<Header<'_>>,
    mut extra: ExtraBuilder,
) -> (Option<Content<'_>>, Vec<Header<'_>>) {
    // `consume` lists the key among the headers too, and the producer adds that header itself.
    let key = headers
        .iter()
        .position(|header| *header.key == *KEY_HEADER.as_bytes());
    let key = key.and_then(|at| headers.remove(at).value);
    // It also lists the null and empty headers beside the extra that holds them.
    let held = headers
        .iter()
        .find(|header| header.is_extra())
        .map(|header| displaced_headers(header.value.as_deref().unwrap_or_default()));
    let unfit = headers
        .iter()
        .filter(|header| !header.fits_frame())
        .map(|header| (&*header.key, header.value.as_deref()));
    if extra.is_empty()
        && held.as_ref().is_some_and(|held| {
            held.iter()
                .map(|one| (&*one.name, one.value.as_deref()))
                .eq(unfit)
        })
    {
        headers.retain(Header::fits_frame);
    }
    let visible = headers.iter().filter(|header| !header.is_extra());
    for (position, header) in visible
        .enumerate()
        .filter(|(_, header)| !header.fits_frame())
    {
        extra.header(position, &header.key, header.value.as_deref());
    }
    headers.retain(Header::fits_frame);
    if let Some(extra) = extra.build() {
        headers.retain(|header| !header.is_extra());
        headers.push(Header {
            key_kind: HeaderKind::STRING,
            key: Cow::Borrowed(EXTRA_HEADER.as_bytes()),
            value_kind: HeaderKind::RAW,
            value: Some(Cow::Owned(extra)),
        });
    }
    (key, headers)
}

#[derive(Debug)]
struct Header<'a> {
    key_kind: HeaderKind,
    key: Content<'a>,
    value_kind: HeaderKind,
    value: Option<Content<'a>>,
}

impl<'a> Header<'a> {
    fn is_extra(&self) -> bool {
        *self.key == *EXTRA_HEADER.as_bytes()
    }

    fn fits_frame(&self) -> bool {
        !self.key.is_empty() && self.value.as_ref().is_some_and(|value| !value.is_empty())
    }

    fn into_owned(self) -> Header<'static> {
        Header {
            key_kind: self.key_kind,
            key: owned(self.key),
            value_kind: self.value_kind,
            value: self.value.map(owned),
        }
    }

    fn from_pair(pair: &[Item<'a>]) -> Result<Self, String> {
        let &[name, value] = pair else {
            return Err(HEADER_FORMS.to_owned());
        };
        let content = || bytes_of(value.text().unwrap_or(Cow::Borrowed(value.0)));
        Ok(Header {
            key_kind: HeaderKind::STRING,
            key: bytes_of(name.text().ok_or(HEADER_FORMS)?),
            value_kind: HeaderKind::STRING,
            value: (!value.is_null()).then(content),
        })
    }

    fn parse(object: Item<'a>) -> Result<Self, String> {
        let fields = &Fields::of(object)?;
        let key = get_bytes(fields, "key")?.ok_or("a header has no \"key\"")?;
        let kind = get_kind(fields, "value")?;
        let bytes = get_bytes(fields, "value")?;
        let text = get_text(fields, "value", "_text")?;
        let value = match (bytes, text.as_deref()) {
            (Some(bytes), text) if scalar_text(kind, &bytes).as_deref() == text => Some(bytes),
            // Hand-written or edited: "1234" must not be taken for the four bytes of a uint32.
            (Some(_), _) => {
                return Err(format!(
                    "a {kind} header's \"value\" does not match its \"value_text\"; give numbers and booleans as \"value_text\" only"
                ));
            }
            (None, Some(text)) => Some(
                scalar_bytes(kind, text)
                    .map(Cow::Owned)
                    .ok_or_else(|| format!("\"value_text\" {text:.64} does not fit kind {kind}"))?,
            ),
            (None, None) if fields.given("value", "").is_some() => None,
            (None, None) => return Err("a header has no \"value\"".to_owned()),
        };
        Ok(Header {
            key_kind: get_kind(fields, "key")?,
            key,
            value_kind: kind,
            value,
        })
    }
}

/// `NAME_kind`, by name or number. The default is string, or raw for a value in base64.
fn get_kind(fields: &Fields<'_>, name: &str) -> Result<HeaderKind, String> {
    let kinds = || (1..=u8::MAX).map(HeaderKind);
    let kind = match fields.get(name, "_kind") {
        None if name == "value" && fields.get(name, "").is_none() => Some(HeaderKind::RAW),
        None => Some(HeaderKind::STRING),
        Some(given) => match given.text() {
            Some(given) => kinds().find(|kind| kind.name() == Some(&*given)),
            None => kinds().find(|kind| given.0.parse::<u8>() == Ok(kind.0)),
        },
    };
    kind.ok_or_else(|| {
        let names: Vec<_> = kinds().filter_map(HeaderKind::name).collect();
        format!("\"{name}_kind\" must be one of {}", names.join(", "))
    })
}

fn get_text<'a>(
    fields: &Fields<'a>,
    name: &str,
    suffix: &str,
) -> Result<Option<Cow<'a, str>>, String> {
    let invalid = || format!("\"{name}{suffix}\" must be a string");
    let value = fields.get(name, suffix);
    value
        .map(|value| value.text().ok_or_else(invalid))
        .transpose()
}

fn get_bytes<'a>(fields: &Fields<'a>, name: &str) -> Result<Option<Content<'a>>, String> {
    let text = get_text(fields, name, "")?;
    match (text, get_text(fields, name, "_base64")?) {
        (text, None) => Ok(text.map(bytes_of)),
        (None, Some(encoded)) => match STANDARD.decode(encoded.as_bytes()) {
            Ok(bytes) => Ok(Some(Cow::Owned(bytes))),
            Err(error) => Err(format!("\"{name}_base64\": {error}")),
        },
        (Some(_), Some(_)) => Err(both_given(name)),
    }
}

/// As [`get_bytes`], but any other value than a string or null stands for its own text. So does every value that `consume` has decoded.
fn get_content<'a>(fields: &Fields<'a>, name: &str) -> Result<Option<Content<'a>>, String> {
    let value = fields.given(name, "");
    let is_text = value.is_none_or(|value| value.is_null() || value.is_string());
    if is_text && fields.get(name, "_schema_id").is_none() {
        return get_bytes(fields, name);
    }
    match fields.get(name, "_base64") {
        None => Ok(value.map(|value| Cow::Borrowed(value.0.as_bytes()))),
        Some(_) => Err(both_given(name)),
    }
}

fn both_given(name: &str) -> String {
    format!("both {name:?} and \"{name}_base64\" are given")
}

fn bytes_of(text: Cow<'_, str>) -> Content<'_> {
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
        Cow::Owned(text) => Cow::Owned(text.into_bytes()),
    }
}

fn owned(content: Content<'_>) -> Content<'static> {
    Cow::Owned(content.into_owned())
}

/// Inserts UTF-8 as text under `name`, and other bytes under `name_base64`.
pub fn put_bytes(fields: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => fields.insert(name.to_owned(), text.into()),
        Err(_) => fields.insert(format!("{name}_base64"), STANDARD.encode(bytes).into()),
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use imprint_proto::batch::UserHeaderView;
    use serde_json::json;

    #[test]
    fn bytes_that_are_no_text_are_encoded() {
        let mut fields = Map::new();
        put_bytes(&mut fields, "payload", b"ok");
        put_bytes(&mut fields, "key", &[0xff, 0xfe]);
        let expected = json!({ "payload": "ok", "key_base64": "//4=" });
        assert_eq!(Value::Object(fields), expected);
    }

    #[test]
    fn headers_of_every_kind_round_trip() {
        for kind in (1..=17).map(HeaderKind) {
            for byte in [0, 1, b'7', 0xff] {
                let bytes = vec![byte; kind.fixed_len().unwrap_or(3) as usize];
                let view = UserHeaderView {
                    key_kind: kind,
                    key: &bytes,
                    value_kind: kind,
                    value: &bytes,
                };
                let mut text = Vec::new();
                render::write_header(&mut text, view, false).unwrap();
                let text = String::from_utf8(text).unwrap();
                let value: Value = serde_json::from_str(&text).unwrap();
                assert_eq!(text, value.to_string(), "the order of the fields");
                let read = Header::parse(Item(&text)).unwrap();
                assert_eq!((read.key_kind, read.value_kind), (kind, kind));
                assert_eq!(&*read.key, &bytes[..]);
                assert_eq!(read.value.as_deref(), Some(&bytes[..]));
            }
        }
    }

    #[test]
    fn a_payload_is_copied_only_if_it_must_be_decoded() {
        for (line, expected, is_borrowed) in [
            (r#"{"payload":"a"}"#, "a", true),
            (r#" { "value" : {"b": 1.0} } "#, r#"{"b": 1.0}"#, true),
            (r#"{"payload":"a","p\u0061yload":""}"#, "", true),
            (r#"{"payload":"a","payload_schema_id":1}"#, r#""a""#, true),
            (r#"{"payload":"\"\u00e9"}"#, "\"é", false),
            (r#"{"payload":null,"payload_base64":"YQ=="}"#, "a", false),
        ] {
            let message = JsonMessage::parse(line.as_bytes(), Timestamps::Keep).unwrap();
            assert_eq!(&*message.payload, expected.as_bytes(), "{line}");
            let found = matches!(message.payload, Cow::Borrowed(_));
            assert_eq!(found, is_borrowed, "{line}");
        }
    }

    #[test]
    fn an_unused_field_must_be_valid_too() {
        for field in [r#""a":1e999"#, r#""a":"\ud800""#, r#""\ud800":1"#] {
            let line = format!(r#"{{"payload":"",{field}}}"#);
            let error = JsonMessage::parse(line.as_bytes(), Timestamps::Keep).unwrap_err();
            assert!(error.starts_with("invalid JSON in a field"), "{error}");
        }
    }

    #[test]
    fn bad_input_names_the_field() {
        let with = |header: Value| json!({ "payload": "", "headers": [header] });
        for (line, expected) in [
            (json!([1]), "expected an object"),
            (json!({ "text": "a" }), "\"payload\" or"),
            (json!({ "value": "", "Key": "a" }), "\"Key\" as \"key\""),
            (
                json!({ "value": "", "headers": vec!["a"; 200_002] }),
                "more than 100000 headers",
            ),
            (json!({ "payload": "", "headers": ["a"] }), "alternating"),
            (json!({ "payload": "", "headers": [1, "a"] }), "alternating"),
            (json!({ "payload": {}, "payload_base64": "" }), "both"),
            (json!({ "payload_base64": "!" }), "\"payload_base64\": "),
            (json!({ "payload": "", "payload_base64": "" }), "both"),
            (
                with(json!({ "key": "n", "value_kind": "uint32", "value": "1234" })),
                "does not match",
            ),
            (
                with(json!({ "key": "n", "value_kind": "uint8", "value_text": "256" })),
                "256 does not fit kind uint8",
            ),
            (
                with(json!({ "key": "n", "value_kind": "int" })),
                "one of raw, string",
            ),
        ] {
            let error =
                JsonMessage::parse(line.to_string().as_bytes(), Timestamps::Keep).unwrap_err();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
