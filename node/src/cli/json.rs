//! The JSON form of a message, written by `consume -o json` and read by `produce --input json`.
//!
//! Bytes are a string under `NAME` if they are UTF-8, and under `NAME_base64` otherwise. A header's `value` holds its stored bytes
//! whatever its kind. Numbers and booleans also have `value_text`, a string because JSON tools round large integers.
//!
//! Input may also be in kcat's form. What a frame cannot express, a null payload or a null or empty header, is stored as it would
//! be for a Kafka producer.

mod source;
mod timestamp;

use super::time::format_micros;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use imprint_client::{HeaderValue, KEY_HEADER, Record, UserHeader};
use imprint_node_base::support::scalars::{scalar_bytes, scalar_text};
use imprint_proto::batch::{HeaderKind, UserHeaderView};
use imprint_proto::kafka::{EXTRA_HEADER, ExtraBuilder};
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};

/// A stored message as a JSON object.
pub fn record_value(topic: &str, partition: u32, record: &Record<'_>) -> Value {
    let mut value = json!({
        "topic": topic,
        "partition": partition,
        "offset": record.offset,
        "timestamp_us": record.timestamp_us,
        "time": format_micros(record.timestamp_us),
        "origin_timestamp_us": record.origin_timestamp_us,
        "id": format!("{:032x}", record.id()),
    });
    let Value::Object(fields) = &mut value else {
        return value;
    };
    if let Some(key) = record.key() {
        put_bytes(fields, "key", key);
    }
    let headers: Vec<Value> = record.typed_headers().map(header_value).collect();
    if !headers.is_empty() {
        fields.insert("headers".to_owned(), Value::Array(headers));
    }
    put_bytes(fields, "payload", record.payload());
    if record.is_tombstone() {
        fields.insert("tombstone".to_owned(), true.into());
    }
    value
}

fn header_value(header: UserHeaderView<'_>) -> Value {
    let kind = |kind: HeaderKind| kind.name().map_or(Value::from(kind.0), Value::from);
    let mut fields = Map::new();
    put_bytes(&mut fields, "key", header.key);
    put_bytes(&mut fields, "value", header.value);
    if header.key_kind != HeaderKind::STRING {
        fields.insert("key_kind".to_owned(), kind(header.key_kind));
    }
    fields.insert("value_kind".to_owned(), kind(header.value_kind));
    if let Some(text) = scalar_text(header.value_kind, header.value) {
        fields.insert("value_text".to_owned(), text.into());
    }
    Value::Object(fields)
}

/// Whether a line's time becomes the message's producer time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timestamps {
    Keep,
    Ignore,
}

#[derive(Debug)]
pub struct JsonMessage {
    pub key: Option<Vec<u8>>,
    pub payload: Vec<u8>,
    pub origin_timestamp_us: Option<u64>,
    /// A field with a time that was ignored, unless it only says when `consume` found the message stored.
    pub ignored_time: Option<&'static str>,
    headers: Vec<Header>,
}

impl JsonMessage {
    /// Reads key, headers, payload and time. Other fields describe where the message was stored, and are ignored.
    pub fn parse(line: &[u8], timestamps: Timestamps) -> Result<JsonMessage, String> {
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
        let fields = source::shallow(line)?;
        // rpk and Kafka's tools call it the value.
        let is_given = |name| {
            fields
                .get(name)
                .or(fields.get(format!("{name}_base64")))
                .is_some()
        };
        let name = if is_given("payload") {
            "payload"
        } else {
            "value"
        };
        let mut extra = ExtraBuilder::default();
        let payload = match get_content(&fields, line, name)? {
            Some(payload) => payload,
            None if fields.get(name).is_some() => {
                extra.null_value();
                Vec::new()
            }
            None => {
                return Err(
                    "expected an object with \"payload\" or \"payload_base64\", or with \"value\""
                        .to_owned(),
                );
            }
        };
        let (key_header, headers) = arrange(get_headers(&fields, line)?, extra);
        let key = get_content(&fields, line, "key")?.or(key_header);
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
            origin_timestamp_us,
            ignored_time,
            headers,
        })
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

fn get_headers(fields: &Value, line: &[u8]) -> Result<Vec<Header>, String> {
    match &fields["headers"] {
        Value::Null => return Ok(Vec::new()),
        Value::Array(_) | Value::Object(_) => {}
        _ => return Err(HEADER_FORMS.to_owned()),
    }
    let headers = source::field(line, "headers").unwrap_or_default();
    if source::items(headers).nth(2 * MAX_HEADERS).is_some() {
        return Err(format!("more than {MAX_HEADERS} headers"));
    }
    match source::items(headers).all(|item| item.starts_with(b"{")) {
        true => source::items(headers)
            .map(|item| Header::parse(&source::shallow(item)?))
            .collect(),
        false => source::pairs(headers).map(Header::from_pair).collect(),
    }
}

/// Bounds the memory for one line.
const MAX_HEADERS: usize = 100_000;

const HEADER_FORMS: &str = "\"headers\" must be an object, an array of alternating names and values, or an array of objects with \"key\" and \"value\"";

/// Returns the key header's value, and the headers to send.
fn arrange(mut headers: Vec<Header>, mut extra: ExtraBuilder) -> (Option<Vec<u8>>, Vec<Header>) {
    // `consume` lists the key among the headers too, and the producer adds that header itself.
    let key = headers
        .iter()
        .position(|header| header.key == KEY_HEADER.as_bytes());
    let key = key.and_then(|at| headers.remove(at).value);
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
            key: EXTRA_HEADER.into(),
            value_kind: HeaderKind::RAW,
            value: Some(extra),
        });
    }
    (key, headers)
}

#[derive(Debug)]
struct Header {
    key_kind: HeaderKind,
    key: Vec<u8>,
    value_kind: HeaderKind,
    value: Option<Vec<u8>>,
}

impl Header {
    fn is_extra(&self) -> bool {
        self.key == EXTRA_HEADER.as_bytes()
    }

    fn fits_frame(&self) -> bool {
        !self.key.is_empty() && self.value.as_ref().is_some_and(|value| !value.is_empty())
    }

    /// From the JSON text of a name and a value.
    fn from_pair((name, value): (&[u8], Option<&[u8]>)) -> Result<Header, String> {
        let value = value.ok_or(HEADER_FORMS)?;
        let name: String = serde_json::from_slice(name).map_err(|_| HEADER_FORMS)?;
        let text = serde_json::from_slice::<Option<String>>(value);
        Ok(Header {
            key_kind: HeaderKind::STRING,
            key: name.into(),
            value_kind: HeaderKind::STRING,
            value: text.map_or_else(|_| Some(value.to_vec()), |text| text.map(Vec::from)),
        })
    }

    fn parse(fields: &Value) -> Result<Header, String> {
        let key = get_bytes(fields, "key")?.ok_or("a header has no \"key\"")?;
        let kind = get_kind(fields, "value")?;
        let value = match (get_bytes(fields, "value")?, get_text(fields, "value_text")?) {
            (Some(bytes), text) if scalar_text(kind, &bytes).as_deref() == text => Some(bytes),
            // Hand-written or edited: "1234" must not be taken for the four bytes of a uint32.
            (Some(_), _) => {
                return Err(format!(
                    "a {kind} header's \"value\" does not match its \"value_text\"; give numbers and booleans as \"value_text\" only"
                ));
            }
            (None, Some(text)) => Some(
                scalar_bytes(kind, text)
                    .ok_or_else(|| format!("\"value_text\" {text:.64} does not fit kind {kind}"))?,
            ),
            (None, None) if fields.get("value").is_some() => None,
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
fn get_kind(fields: &Value, name: &str) -> Result<HeaderKind, String> {
    let kinds = || (1..=u8::MAX).map(HeaderKind);
    let kind = match &fields[format!("{name}_kind")] {
        Value::Null if name == "value" && fields[name].is_null() => Some(HeaderKind::RAW),
        Value::Null => Some(HeaderKind::STRING),
        Value::String(given) => kinds().find(|kind| kind.name() == Some(given.as_str())),
        given => kinds().find(|kind| *given == kind.0),
    };
    kind.ok_or_else(|| {
        let names: Vec<_> = kinds().filter_map(HeaderKind::name).collect();
        format!("\"{name}_kind\" must be one of {}", names.join(", "))
    })
}

fn get_text<'a>(fields: &'a Value, name: &str) -> Result<Option<&'a str>, String> {
    match &fields[name] {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text)),
        _ => Err(format!("{name:?} must be a string")),
    }
}

fn get_bytes(fields: &Value, name: &str) -> Result<Option<Vec<u8>>, String> {
    let encoded = format!("{name}_base64");
    match (get_text(fields, name)?, get_text(fields, &encoded)?) {
        (text, None) => Ok(text.map(Vec::from)),
        (None, Some(text)) => STANDARD
            .decode(text)
            .map(Some)
            .map_err(|error| format!("{encoded:?}: {error}")),
        (Some(_), Some(_)) => Err(format!("both {name:?} and {encoded:?} are given")),
    }
}

/// As [`get_bytes`], but any other value than a string or null stands for its own text. So does every value that `consume` has decoded.
fn get_content(fields: &Value, line: &[u8], name: &str) -> Result<Option<Vec<u8>>, String> {
    match &fields[name] {
        Value::Null | Value::String(_) if fields[format!("{name}_schema_id")].is_null() => {
            get_bytes(fields, name)
        }
        _ if fields[format!("{name}_base64")].is_null() => {
            Ok(source::field(line, name).map(Vec::from))
        }
        _ => Err(format!("both {name:?} and \"{name}_base64\" are given")),
    }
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
                let read = Header::parse(&header_value(view)).unwrap();
                assert_eq!((read.key_kind, read.value_kind), (kind, kind));
                assert_eq!((&read.key, read.value.as_ref()), (&bytes, Some(&bytes)));
            }
        }
    }

    #[test]
    fn bad_input_names_the_field() {
        let with = |header: Value| json!({ "payload": "", "headers": [header] });
        for (line, expected) in [
            (json!([1]), "expected an object"),
            (json!({ "text": "a" }), "\"payload\" or"),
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
