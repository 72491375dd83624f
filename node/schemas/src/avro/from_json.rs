//! JSON as an Avro value: what [`to_json`](super::to_json) writes, unions with or without their branch's name, and defaults.

use super::{Type, Types, default_of, logical};
use crate::{Budget, Mismatch, limits::excerpt, mismatch::decided};
use apache_avro::{Schema, schema::RecordSchema, types::Value};
use serde_json::{Map, Value as Json};

/// Limit on the size of a `fixed` to encode, since a decimal is padded to that size.
const MAX_FIXED_BYTES: usize = 1 << 20;

pub(super) struct Reader<'a> {
    types: &'a Types<'a>,
    budget: Budget,
    /// A default has the form of the underlying type, and names no branch.
    in_default: bool,
}

impl<'a> Reader<'a> {
    pub fn new(types: &'a Types<'a>) -> Self {
        Self {
            types,
            budget: Budget::default(),
            in_default: false,
        }
    }

    pub fn default(&mut self, schema: &Schema, json: &Json) -> Result<Value, Mismatch> {
        let before = std::mem::replace(&mut self.in_default, true);
        let result = self.value(schema, json);
        self.in_default = before;
        result
    }

    pub fn value(&mut self, schema: &Schema, json: &Json) -> Result<Value, Mismatch> {
        self.budget.spend(json.as_str().map_or(0, str::len) / 8)?;
        self.budget.enter()?;
        let result = match (self.types.type_of(schema), json) {
            (Type::Union(branches), _) => self.union(branches, json),
            (Type::Record(record), Json::Object(fields)) => self.record(record, fields),
            (Type::Array(schema), Json::Array(items)) => {
                let items = items.iter().map(|item| {
                    self.value(schema, item)
                        .map_err(|mismatch| mismatch.at("[]"))
                });
                items.collect::<Result<_, _>>().map(Value::Array)
            }
            (Type::Map(schema), Json::Object(entries)) => {
                let entries = entries.iter().map(|(key, json)| {
                    self.budget.spend(key.len() / 8)?;
                    Ok((
                        key.clone(),
                        self.value(schema, json)
                            .map_err(|mismatch| mismatch.at(key))?,
                    ))
                });
                entries.collect::<Result<_, _>>().map(Value::Map)
            }
            _ => self.leaf(self.types.resolve(schema), json),
        };
        self.budget.leave();
        result
    }

    fn leaf(&mut self, schema: &Schema, json: &Json) -> Result<Value, Mismatch> {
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
                _ => kind.name().to_owned(),
            };
            Mismatch::new(
                "TYPE_MISMATCH",
                format!("{} is no {expected}", excerpt(json)),
            )
        })
    }

    fn scalar(&self, schema: &Schema, kind: Type<'_>, json: &Json) -> Option<Value> {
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
        let bytes = || {
            json.as_str()?
                .chars()
                .map(|one| u8::try_from(one).ok())
                .collect::<Option<Vec<u8>>>()
        };
        match (kind, schema) {
            (Type::Fixed(fixed), _) if fixed.size > MAX_FIXED_BYTES => None,
            (_, Schema::Decimal(_)) if self.in_default => {
                apache_avro::Decimal::new(bytes().map(or_zero)?)
                    .ok()
                    .map(Value::Decimal)
            }
            (_, Schema::Decimal(decimal)) => match json {
                Json::String(text) => logical::parse_decimal(decimal, text),
                Json::Number(number) if is_exact(number, decimal.scale) => {
                    logical::parse_decimal(decimal, &number.to_string())
                }
                _ => None,
            },
            (Type::Null, _) => json.as_null().map(|()| Value::Null),
            (Type::Boolean, _) => json.as_bool().map(Value::Boolean),
            (Type::Int, _) => integer()?.try_into().ok().map(Value::Int),
            (Type::Long, _) => integer().map(Value::Long),
            (Type::Float, _) => float()
                .filter(|number| (*number as f32).is_finite() == number.is_finite())
                .map(|number| Value::Float(number as f32)),
            (Type::Double, _) => float().map(Value::Double),
            (Type::String, _) => json.as_str().map(Value::from),
            (Type::Bytes, _) => bytes().map(Value::Bytes),
            (Type::Fixed(fixed), _) => bytes()
                .filter(|bytes| bytes.len() == fixed.size)
                .map(|bytes| Value::Fixed(fixed.size, bytes)),
            (Type::Enum(symbols), _) => {
                let index = symbols.symbols.iter().position(|symbol| json == symbol)?;
                Some(Value::Enum(index as u32, String::new()))
            }
            (Type::Array(_) | Type::Map(_) | Type::Union(_) | Type::Record(_), _) => None,
        }
    }

    fn union(&mut self, branches: &[Schema], json: &Json) -> Result<Value, Mismatch> {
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
        order.sort_by_key(|index| match types.type_of(&branches[*index]) {
            Type::Float if !self.in_default => 2,
            Type::Double if !self.in_default => 1,
            _ => 0,
        });
        let mut closest = None;
        for (index, json) in named
            .into_iter()
            .chain(order.into_iter().map(|index| (index, json)))
        {
            match decided(self.value(&branches[index], json))? {
                Ok(value) => return Ok(Value::Union(index as u32, Box::new(value))),
                Err(mismatch) => closest = closest.or(mismatch.is_nested().then_some(mismatch)),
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

    fn record(
        &mut self,
        record: &RecordSchema,
        given: &Map<String, Json>,
    ) -> Result<Value, Mismatch> {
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
        let fields = record.fields.iter().map(|field| {
            self.budget.spend(field.name.len() / 8)?;
            let value = match (given.get(&field.name), default_of(field)) {
                (Some(json), _) => self.value(&field.schema, json),
                (None, Some(default)) => self.default(&field.schema, default),
                (None, None) => Err(Mismatch::new(
                    "MISSING_FIELD",
                    "it is missing, and has no default",
                )),
            };
            Ok((
                field.name.clone(),
                value.map_err(|mismatch| mismatch.at(&field.name))?,
            ))
        });
        fields.collect::<Result<_, _>>().map(Value::Record)
    }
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
