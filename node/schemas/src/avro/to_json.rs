//! An Avro record as JSON. It is Avro's JSON encoding, except that logical types are text, and that a union is wrapped in
//! its branch's name only if it has a choice besides null.

use super::{Type, Types, logical};
use crate::limits::{BoundedOutput, MAX_DEPTH};
use apache_avro::{Schema, schema::RecordSchema};
use prost::encoding::decode_varint;
use serde::Serialize;
use std::io::Write;

const ENDS_EARLY: &str = "the record ends early";

pub(super) fn decode(types: &Types<'_>, body: &[u8]) -> Result<String, String> {
    let mut decoder = Decoder {
        types,
        rest: body,
        out: BoundedOutput::default(),
    };
    decoder.value(types.root, 0)?;
    match decoder.rest.len() {
        0 => decoder.out.into_text(),
        count => Err(format!("{count} bytes follow the record's end")),
    }
}

/// Every value adds to the output, so its bound also limits the time.
struct Decoder<'a> {
    types: &'a Types<'a>,
    rest: &'a [u8],
    out: BoundedOutput,
}

impl<'a> Decoder<'a> {
    /// `depth` counts the enclosing records, arrays and maps.
    fn value(&mut self, schema: &Schema, depth: usize) -> Result<(), String> {
        match self.types.type_of(schema) {
            Type::Record(_) | Type::Array(_) | Type::Map(_) if depth == MAX_DEPTH => {
                Err(format!("it nests deeper than {MAX_DEPTH} levels"))
            }
            Type::Record(record) => self.record(record, depth + 1),
            Type::Array(items) => self.blocks(["[", "]"], &|this| this.value(items, depth + 1)),
            Type::Map(values) => self.blocks(["{", "}"], &|this| {
                let key = this.string()?;
                this.member(key, values, depth + 1)
            }),
            Type::Union(branches) => self.union(branches, depth),
            kind => self.scalar(self.types.resolve(schema), kind),
        }
    }

    fn member(&mut self, key: &str, schema: &Schema, depth: usize) -> Result<(), String> {
        self.put(key)?;
        self.put_raw(":")?;
        self.value(schema, depth)
    }

    fn record(&mut self, record: &RecordSchema, depth: usize) -> Result<(), String> {
        self.put_raw("{")?;
        for (at, field) in record.fields.iter().enumerate() {
            self.put_raw(if at > 0 { "," } else { "" })?;
            self.member(&field.name, &field.schema, depth)?;
        }
        self.put_raw("}")
    }

    fn blocks(
        &mut self,
        [open, close]: [&str; 2],
        item: &dyn Fn(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        self.put_raw(open)?;
        let mut separator = "";
        loop {
            let count = self.long()?;
            if count == 0 {
                return self.put_raw(close);
            }
            // A negative count is followed by the block's size.
            if count < 0 {
                self.long()?;
            }
            for _ in 0..count.unsigned_abs() {
                self.put_raw(std::mem::replace(&mut separator, ","))?;
                item(self)?;
            }
        }
    }

    fn union(&mut self, branches: &[Schema], depth: usize) -> Result<(), String> {
        let branch = self.one_of(branches, "union")?;
        let mut choices = branches.iter().filter(|one| !matches!(one, Schema::Null));
        if matches!(branch, Schema::Null) || choices.nth(1).is_none() {
            return self.value(branch, depth);
        }
        self.put_raw("{")?;
        self.member(self.types.type_of(branch).name(), branch, depth)?;
        self.put_raw("}")
    }

    fn scalar(&mut self, schema: &Schema, kind: Type<'_>) -> Result<(), String> {
        match kind {
            Type::Boolean => match self.array()? {
                [byte @ (0 | 1)] => self.put(byte == 1),
                [byte] => Err(format!("{byte} is no boolean")),
            },
            Type::Int | Type::Long => match self.long()? {
                number if matches!(kind, Type::Int) && i32::try_from(number).is_err() => {
                    Err(format!("{number} is no int"))
                }
                number => match logical::time_text(schema, number) {
                    Some(text) => self.put(text),
                    None => self.put(number),
                },
            },
            Type::Float => self
                .array()
                .and_then(|bytes| self.put_float(f32::from_le_bytes(bytes))),
            Type::Double => self
                .array()
                .and_then(|bytes| self.put_float(f64::from_le_bytes(bytes))),
            Type::String => self.string().and_then(|text| self.put(text)),
            Type::Enum(of) => self
                .one_of(&of.symbols, "enum")
                .and_then(|symbol| self.put(symbol)),
            Type::Bytes => self.bytes().and_then(|bytes| self.put_bytes(schema, bytes)),
            Type::Fixed(fixed) => self
                .take(fixed.size)
                .and_then(|bytes| self.put_bytes(schema, bytes)),
            _ => self.put_raw("null"),
        }
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8], String> {
        Ok(self.rest.split_off(..count).ok_or(ENDS_EARLY)?)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], String> {
        Ok(*self.take(N)?.first_chunk().ok_or(ENDS_EARLY)?)
    }

    fn long(&mut self) -> Result<i64, String> {
        let zigzag =
            decode_varint(&mut self.rest).map_err(|_| "a number is cut off or too long")?;
        Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
    }

    fn bytes(&mut self) -> Result<&'a [u8], String> {
        let count = self.long()?;
        self.take(usize::try_from(count).map_err(|_| format!("{count} is no length"))?)
    }

    fn string(&mut self) -> Result<&'a str, String> {
        str::from_utf8(self.bytes()?).map_err(|error| format!("a string has an {error}"))
    }

    fn one_of<'b, T>(&mut self, all: &'b [T], owner: &str) -> Result<&'b T, String> {
        let index = self.long()?;
        let found = usize::try_from(index).ok().and_then(|index| all.get(index));
        found.ok_or_else(|| {
            format!(
                "the {owner} has {} choices, and none with the index {index}",
                all.len()
            )
        })
    }

    fn put_raw(&mut self, text: &str) -> Result<(), String> {
        self.out
            .write_all(text.as_bytes())
            .map_err(|error| error.to_string())
    }

    fn put(&mut self, value: impl Serialize) -> Result<(), String> {
        serde_json::to_writer(&mut self.out, &value).map_err(|error| error.to_string())
    }

    fn put_float(&mut self, number: impl Serialize + Into<f64> + Copy) -> Result<(), String> {
        match number.into().is_finite() {
            true => self.put(number),
            false => self.put(not_finite(number.into())),
        }
    }

    fn put_bytes(&mut self, schema: &Schema, bytes: &[u8]) -> Result<(), String> {
        match schema {
            Schema::Decimal(decimal) => self.put(logical::decimal_text(decimal.scale, bytes)?),
            _ => self.put(String::from_iter(bytes.iter().copied().map(char::from))),
        }
    }
}

fn not_finite(number: f64) -> &'static str {
    match number {
        f64::INFINITY => "Infinity",
        f64::NEG_INFINITY => "-Infinity",
        _ => "NaN",
    }
}
