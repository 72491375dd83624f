//! Writes a stored message as a line of JSON. The fields are in alphabetical order, except that decoded parts come last.

use crate::cli::time::format_micros;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use imprint_client::Record;
use imprint_node_base::support::scalars::scalar_text;
use imprint_node_state::schema_codecs::{Decoded, Parts};
use imprint_proto::batch::{HeaderKind, UserHeaderView};
use imprint_proto::kafka::visit_headers;
use serde::Serialize;
use std::io::{self, Write};

/// Keeps its buffer from one message to the next.
#[derive(Default)]
pub struct Renderer {
    line: Vec<u8>,
    /// The last server time and its text. All messages of a batch have the same.
    time: Option<(u64, String)>,
}

impl Renderer {
    /// The line, without a line break. `more` are further fields, which come first.
    pub fn render(
        &mut self,
        (topic, partition): (&str, u32),
        record: &Record<'_>,
        more: &[(&str, u64)],
        parts: &Parts,
    ) -> io::Result<&[u8]> {
        let micros = record.timestamp_us;
        self.time.take_if(|(known, _)| *known != micros);
        let (_, time) = self
            .time
            .get_or_insert_with(|| (micros, format_micros(micros)));
        let mut id = [b'"'; 34];
        hex::encode_to_slice(record.id().to_be_bytes(), &mut id[1..33])
            .map_err(io::Error::other)?;

        self.line.clear();
        let mut object = Object::open(&mut self.line);
        for (name, number) in more {
            object.put(name, "", number)?;
        }
        object.put_headers(record)?;
        object.name("id", "").extend_from_slice(&id);
        object.put_undecoded("key", record.key(), parts[0].as_ref())?;
        object.put("offset", "", &record.offset)?;
        object.put("origin_timestamp_us", "", &record.origin_timestamp_us)?;
        object.put("partition", "", &partition)?;
        object.put_undecoded("payload", Some(record.payload()), parts[1].as_ref())?;
        object.put("time", "", time.as_str())?;
        object.put("timestamp_us", "", &micros)?;
        if record.is_tombstone() {
            object.put("tombstone", "", &true)?;
        }
        object.put("topic", "", topic)?;
        for (name, part) in ["key", "payload"].into_iter().zip(parts) {
            if let Some(Ok(part)) = part {
                object.put(name, "_schema_id", &part.codec.id)?;
                // As text, which keeps the order of its fields and its large numbers.
                object
                    .name(name, "")
                    .extend_from_slice(part.json.as_bytes());
            }
        }
        object.close();
        Ok(&self.line)
    }
}

pub(super) fn write_header(
    out: &mut Vec<u8>,
    header: UserHeaderView<'_>,
    is_null: bool,
) -> io::Result<()> {
    let mut object = Object::open(out);
    object.put_bytes("key", header.key)?;
    if header.key_kind != HeaderKind::STRING {
        object.put_kind("key", header.key_kind)?;
    }
    match is_null {
        true => object.put("value", "", &())?,
        false => object.put_bytes("value", header.value)?,
    }
    object.put_kind("value", header.value_kind)?;
    if let Some(text) = scalar_text(header.value_kind, header.value) {
        object.put("value", "_text", text.as_str())?;
    }
    object.close();
    Ok(())
}

/// An object that is being written. Its fields' names need no escapes.
struct Object<'a> {
    out: &'a mut Vec<u8>,
    is_empty: bool,
}

impl<'a> Object<'a> {
    fn open(out: &'a mut Vec<u8>) -> Self {
        out.push(b'{');
        Self {
            out,
            is_empty: true,
        }
    }

    fn close(self) {
        self.out.push(b'}');
    }

    /// Starts a field, and returns where to write its value.
    fn name(&mut self, name: &str, suffix: &str) -> &mut Vec<u8> {
        if !std::mem::take(&mut self.is_empty) {
            self.out.push(b',');
        }
        self.out.push(b'"');
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(suffix.as_bytes());
        self.out.extend_from_slice(b"\":");
        self.out
    }

    fn put<T: Serialize + ?Sized>(
        &mut self,
        name: &str,
        suffix: &str,
        value: &T,
    ) -> io::Result<()> {
        serde_json::to_writer(self.name(name, suffix), value).map_err(io::Error::from)
    }

    fn put_bytes(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        match std::str::from_utf8(bytes) {
            Ok(text) => self.put(name, "", text),
            Err(_) => {
                let encoded = Base64Display::new(bytes, &STANDARD);
                write!(self.name(name, "_base64"), "\"{encoded}\"")
            }
        }
    }

    fn put_kind(&mut self, name: &str, kind: HeaderKind) -> io::Result<()> {
        match kind.name() {
            Some(known) => self.put(name, "_kind", known),
            None => self.put(name, "_kind", &kind.0),
        }
    }

    /// Writes a key or payload unless it was decoded, and why decoding it failed.
    fn put_undecoded(
        &mut self,
        name: &str,
        bytes: Option<&[u8]>,
        part: Option<&Result<Decoded, String>>,
    ) -> io::Result<()> {
        if let Some(bytes) = bytes.filter(|_| !matches!(part, Some(Ok(_)))) {
            self.put_bytes(name, bytes)?;
        }
        match part {
            Some(Err(why)) => self.put(name, "_error", why.as_str()),
            _ => Ok(()),
        }
    }

    fn put_headers(&mut self, record: &Record<'_>) -> io::Result<()> {
        if record.typed_headers().next().is_none() {
            return Ok(());
        }
        let (out, mut before) = (self.name("headers", ""), b'[');
        visit_headers(
            || record.typed_headers(),
            |header, is_null| {
                out.push(std::mem::replace(&mut before, b','));
                write_header(out, header, is_null)
            },
        )?;
        out.push(b']');
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use imprint_client::{KEY_HEADER, UserHeader, records_of};
    use imprint_proto::batch::{AdmittedBatch, BatchBuilder, Message};
    use imprint_proto::limits::BatchLimits;
    use serde_json::json;

    fn line(
        renderer: &mut Renderer,
        micros: u64,
        (payload, headers): (&[u8], &[UserHeader<'_>]),
        more: &[(&str, u64)],
        parts: &Parts,
    ) -> String {
        let mut builder = BatchBuilder::new(BatchLimits::default());
        let message = Message {
            id: 0xab,
            origin_timestamp_us: 5,
            payload,
            headers,
        };
        builder.push(message).unwrap();
        let bytes = builder.build().unwrap().into_bytes();
        let admitted = AdmittedBatch::admit(bytes, 1, &BatchLimits::default()).unwrap();
        let batch = admitted.stamp(7, micros).map_err(|(why, _)| why).unwrap();
        let record = records_of(&batch).next().unwrap();
        let line = renderer.render(("t", 2), &record, more, parts).unwrap();
        String::from_utf8(line.to_vec()).unwrap()
    }

    #[test]
    fn lines_are_what_a_value_would_print() {
        let mut renderer = Renderer::default();
        let headers = [
            UserHeader::text(KEY_HEADER, "k"),
            UserHeader::text("a", "\n"),
        ];
        let message = ("\"é\u{1}".as_bytes(), &headers[..]);
        let more = [("deliveries", 3), ("generation", 4)];
        let failed = [Some(Err("no".to_owned())), Some(Err("\"no\"".to_owned()))];
        let expected = json!({
            "topic": "t", "partition": 2, "offset": 7, "id": format!("{:032x}", 0xab),
            "timestamp_us": 10, "time": "1970-01-01T00:00:00.000010Z", "origin_timestamp_us": 5,
            "key": "k", "key_error": "no", "payload": "\"é\u{1}", "payload_error": "\"no\"",
            "headers": [
                { "key": KEY_HEADER, "value": "k", "value_kind": "string" },
                { "key": "a", "value": "\n", "value_kind": "string" },
            ],
            "deliveries": 3, "generation": 4,
        });
        let first = line(&mut renderer, 10, message, &more, &failed);
        assert_eq!(first, expected.to_string());

        let expected = json!({
            "topic": "t", "partition": 2, "offset": 7, "id": format!("{:032x}", 0xab),
            "timestamp_us": 11, "time": "1970-01-01T00:00:00.000011Z", "origin_timestamp_us": 5,
            "payload_base64": "//4=",
        });
        let message = (&b"\xff\xfe"[..], &headers[..0]);
        let second = line(&mut renderer, 11, message, &[], &Parts::default());
        assert_eq!(second, expected.to_string());
    }
}
