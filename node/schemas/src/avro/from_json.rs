//! JSON as an Avro record: what [`to_json`](super::to_json) writes, unions with or without their branch's name, and defaults.

use super::{Type, Types, default_of, logical};
use crate::{
    Budget, Mismatch,
    limits::{MAX_DEPTH, MAX_RECORD_BYTES, excerpt},
    mismatch::decided,
};
use apache_avro::{Schema, schema::RecordSchema};
use prost::encoding::encode_varint;
use serde_json::{Map, Value as Json};

/// Limit on the size of a `fixed` to encode, since a decimal is padded to that size.
const MAX_FIXED_BYTES: usize = 1 << 20;

pub(super) struct Encoder<'a> {
    types: &'a Types<'a>,
    budget: Budget,
    /// A default has the form of the underlying type, and names no branch.
    in_default: bool,
    /// The count of enclosing records, arrays and maps.
    depth: usize,
    out: Vec<u8>,
}

impl<'a> Encoder<'a> {
    pub fn new(types: &'a Types<'a>, budget: Budget) -> Self {
        Self {
            types,
            budget,
            in_default: false,
            depth: 0,
            out: Vec::new(),
        }
    }

    pub fn encode(mut self, json: &Json) -> Result<Vec<u8>, Mismatch> {
        self.value(self.types.root, json)?;
        Ok(self.out)
    }

    pub fn check_default(&mut self, schema: &Schema, json: &Json) -> Result<(), Mismatch> {
        self.out.clear();
        self.default(schema, json)
    }

    fn default(&mut self, schema: &Schema, json: &Json) -> Result<(), Mismatch> {
        let before = std::mem::replace(&mut self.in_default, true);
        let result = self.value(schema, json);
        self.in_default = before;
        result
    }

    fn value(&mut self, schema: &Schema, json: &Json) -> Result<(), Mismatch> {
        self.budget
            .spend(10 + json.as_str().map_or(0, str::len) / 8)?;
        match (self.types.type_of(schema), json) {
            (Type::Union(branches), _) => self.union(branches, json),
            (Type::Record(record), Json::Object(fields)) => {
                self.nested(|this| this.record(record, fields))
            }
            (Type::Array(schema), Json::Array(items)) => self.block(items.iter(), |this, item| {
                this.value(schema, item)
                    .map_err(|mismatch| mismatch.at("[]"))
            }),
            (Type::Map(schema), Json::Object(entries)) => {
                self.block(entries.iter(), |this, (key, json)| {
                    this.budget.spend(key.len() / 8)?;
                    put_bytes(key.as_bytes(), &mut this.out);
                    this.value(schema, json)
                        .map_err(|mismatch| mismatch.at(key))
                })
            }
            _ => self.leaf(self.types.resolve(schema), json),
        }?;
        match self.out.len() > MAX_RECORD_BYTES {
            true => Err(Mismatch::undecided(
                "TOO_LARGE",
                format!("the record has more than {MAX_RECORD_BYTES} bytes"),
            )),
            false => Ok(()),
        }
    }

    fn nested(
        &mut self,
        inner: impl FnOnce(&mut Self) -> Result<(), Mismatch>,
    ) -> Result<(), Mismatch> {
        if self.depth == MAX_DEPTH {
            return Err(Mismatch::undecided(
                "TOO_COMPLEX",
                format!("it nests deeper than {MAX_DEPTH} levels"),
            ));
        }
        self.depth += 1;
        let result = inner(self);
        self.depth -= 1;
        result
    }

    fn block<T>(
        &mut self,
        mut items: impl ExactSizeIterator<Item = T>,
        put: impl Fn(&mut Self, T) -> Result<(), Mismatch>,
    ) -> Result<(), Mismatch> {
        if items.len() > 0 {
            put_long(items.len() as i64, &mut self.out);
        }
        self.nested(|this| items.try_for_each(|item| put(this, item)))?;
        self.out.push(0);
        Ok(())
    }

    fn leaf(&mut self, schema: &Schema, json: &Json) -> Result<(), Mismatch> {
        let kind = self.types.type_of(schema);
        self.budget.spend(match kind {
            Type::Enum(symbols) => symbols.symbols.len() / 8,
            Type::Fixed(fixed) => fixed.size.min(MAX_FIXED_BYTES) / 8,
            _ => 0,
        })?;
        self.scalar(schema, kind, json).ok_or_else(|| {
            let expected = match schema {
                Schema::Decimal(of)
                    if json
                        .as_number()
                        .is_some_and(|number| !is_exact(number, of.scale)) =>
                {
                    "exact decimal; give it as a string".to_owned()
                }
                Schema::Decimal(of) => format!("decimal({}, {})", of.precision, of.scale),
                Schema::Date => "date".to_owned(),
                Schema::TimestampMillis | Schema::TimestampMicros | Schema::TimestampNanos => {
                    "timestamp with an offset, within its type's range and precision".to_owned()
                }
                _ => kind.name().to_owned(),
            };
            Mismatch::new(
                "TYPE_MISMATCH",
                format!("{} is no {expected}", excerpt(json)),
            )
        })
    }

    fn scalar(&mut self, schema: &Schema, kind: Type<'_>, json: &Json) -> Option<()> {
        let integer = || {
            json.as_i64().or_else(|| {
                logical::parse_time(schema, json.as_str().filter(|_| !self.in_default)?)
            })
        };
        let float = || {
            json.as_f64().or_else(|| {
                json.as_str()
                    .filter(|text| ["NaN", "Infinity", "-Infinity"].contains(text))?
                    .parse()
                    .ok()
            })
        };
        let bytes = || match (schema, json) {
            (Schema::Decimal(_), _) if self.in_default => latin1(json).map(or_zero),
            (Schema::Decimal(of), Json::String(text)) => logical::parse_decimal(of, text),
            (Schema::Decimal(of), Json::Number(number)) if is_exact(number, of.scale) => {
                logical::parse_decimal(of, &number.to_string())
            }
            _ => latin1(json),
        };
        let out = &mut self.out;
        match kind {
            Type::Null => json.as_null()?,
            Type::Boolean => out.push(json.as_bool()?.into()),
            Type::Int => put_long(i32::try_from(integer()?).ok()?.into(), out),
            Type::Long => put_long(integer()?, out),
            Type::Float => {
                let number =
                    float().filter(|number| (*number as f32).is_finite() == number.is_finite())?;
                out.extend((number as f32).to_le_bytes());
            }
            Type::Double => out.extend(float()?.to_le_bytes()),
            Type::String => put_bytes(json.as_str()?.as_bytes(), out),
            Type::Bytes => put_bytes(&bytes()?, out),
            Type::Fixed(fixed) if fixed.size <= MAX_FIXED_BYTES => {
                let bytes = bytes()?;
                let padding = fixed
                    .size
                    .checked_sub(bytes.len())
                    .filter(|count| *count == 0 || matches!(schema, Schema::Decimal(_)))?;
                let sign = if bytes.first() >= Some(&0x80) {
                    0xff
                } else {
                    0
                };
                out.extend(std::iter::repeat_n(sign, padding).chain(bytes));
            }
            Type::Enum(of) => put_long(
                of.symbols.iter().position(|symbol| json == symbol)? as i64,
                out,
            ),
            _ => return None,
        }
        Some(())
    }

    fn union(&mut self, branches: &[Schema], json: &Json) -> Result<(), Mismatch> {
        self.budget.spend(branches.len())?;
        let types = self.types;
        let wrapped = json
            .as_object()
            .filter(|object| object.len() == 1 && !self.in_default)
            .and_then(|object| object.iter().next());
        let named = wrapped.and_then(|(name, inner)| {
            Some((
                branches
                    .iter()
                    .position(|one| types.type_of(one).name() == name)?,
                inner,
            ))
        });
        // A number goes to the branch that rounds it least.
        let mut order = Vec::from_iter(0..branches.len());
        order.retain(|index| matches!(branches[*index], Schema::Null) == json.is_null());
        order.sort_by_key(|index| match types.type_of(&branches[*index]) {
            Type::Float if !self.in_default => 2,
            Type::Double if !self.in_default => 1,
            _ => 0,
        });
        let has_one_choice = order.len() == 1;
        let (mut closest, start) = (None, self.out.len());
        for (index, json) in named
            .into_iter()
            .chain(order.into_iter().map(|index| (index, json)))
        {
            self.out.truncate(start);
            put_long(index as i64, &mut self.out);
            match decided(self.value(&branches[index], json))? {
                Ok(()) => return Ok(()),
                Err(mismatch) => {
                    closest =
                        closest.or((mismatch.is_nested() || has_one_choice).then_some(mismatch))
                }
            }
        }
        Err(closest.unwrap_or_else(|| {
            let names = Vec::from_iter(
                branches
                    .iter()
                    .take(10)
                    .map(|one| types.type_of(one).name()),
            );
            Mismatch::new(
                "TYPE_MISMATCH",
                format!("{} is none of {}", excerpt(json), names.join(", ")),
            )
        }))
    }

    fn record(&mut self, record: &RecordSchema, given: &Map<String, Json>) -> Result<(), Mismatch> {
        self.budget.spend(given.len())?;
        if let Some(unknown) = given
            .keys()
            .find(|name| !self.in_default && !record.lookup.contains_key(*name))
        {
            return Err(Mismatch::new(
                "UNKNOWN_FIELD",
                format!("{} has no such field", record.name),
            )
            .at(unknown));
        }
        record.fields.iter().try_for_each(|field| {
            self.budget.spend(field.name.len() / 8)?;
            let value = match (given.get(&field.name), default_of(field)) {
                (Some(json), _) => self.value(&field.schema, json),
                (None, Some(default)) => self.default(&field.schema, default),
                (None, None) => Err(Mismatch::new(
                    "MISSING_FIELD",
                    "it is missing, and has no default",
                )),
            };
            value.map_err(|mismatch| mismatch.at(&field.name))
        })
    }
}

fn put_long(number: i64, out: &mut Vec<u8>) {
    encode_varint(((number << 1) ^ (number >> 63)).cast_unsigned(), out);
}

fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    put_long(bytes.len() as i64, out);
    out.extend(bytes);
}

/// JSON has each byte as one character.
fn latin1(json: &Json) -> Option<Vec<u8>> {
    json.as_str()?
        .chars()
        .map(|one| u8::try_from(one).ok())
        .collect()
}

/// A fraction was parsed as a double, which has 15 reliable digits.
fn is_exact(number: &serde_json::Number, scale: usize) -> bool {
    !number.is_f64()
        || number
            .as_f64()
            .is_some_and(|number| number.abs().log10() + (scale as f64) < 15.0)
}

/// Schemas often give a decimal the default `""`.
fn or_zero(bytes: Vec<u8>) -> Vec<u8> {
    if bytes.is_empty() { vec![0] } else { bytes }
}
