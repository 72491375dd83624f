//! The specification's rules of schema resolution, with the verdicts of Java's `SchemaCompatibility`.

use super::{Avro, Type, Types, aliases_in, default_of};
use crate::{
    Budget, Mismatch,
    mismatch::{Assumptions, decided, require},
};
use apache_avro::{
    Schema,
    schema::{EnumSchema, Name, RecordSchema},
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) fn reads(reader: &Avro, writer: &Avro, budget: &mut Budget) -> Result<(), Mismatch> {
    let mut check = Check {
        reader: reader.types(),
        writer: writer.types(),
        budget,
        assumed: Assumptions::new(),
    };
    check.types(check.reader.root, check.writer.root)
}

struct Check<'a> {
    reader: Types<'a>,
    writer: Types<'a>,
    budget: &'a mut Budget,
    assumed: Assumptions<(&'a Name, &'a Name)>,
}

impl<'a> Check<'a> {
    fn types(&mut self, reader: &'a Schema, writer: &'a Schema) -> Result<(), Mismatch> {
        use Type::*;
        self.budget.enter()?;
        let result = match (self.reader.type_of(reader), self.writer.type_of(writer)) {
            (_, Union(branches)) => branches
                .iter()
                .try_for_each(|branch| self.types(reader, branch)),
            (Union(branches), _) => self.any_branch(branches, writer),
            (Null, Null) | (Boolean, Boolean) | (Bytes | String, Bytes | String) => Ok(()),
            (Int, Int)
            | (Long, Int | Long)
            | (Float, Int | Long | Float)
            | (Double, Int | Long | Float | Double) => Ok(()),
            (Array(reader), Array(writer)) | (Map(reader), Map(writer)) => {
                self.types(reader, writer).map_err(|m| m.at("[]"))
            }
            (Record(reader), Record(writer)) => self.records(reader, writer),
            (Enum(reader), Enum(writer)) => self.enums(reader, writer),
            (Fixed(reader), Fixed(writer)) => self
                .names(&reader.name, &reader.attributes, &writer.name)
                .and_then(|()| {
                    require(reader.size == writer.size, "FIXED_SIZE_MISMATCH", || {
                        format!(
                            "the reader expects {} bytes, and the writer has {}",
                            reader.size, writer.size
                        )
                    })
                }),
            (reader, writer) => Err(type_mismatch(reader, writer)),
        };
        self.budget.leave();
        result
    }

    fn any_branch(&mut self, branches: &'a [Schema], writer: &'a Schema) -> Result<(), Mismatch> {
        let mut closest = None;
        for branch in branches {
            match decided(self.types(branch, writer))? {
                Ok(()) => return Ok(()),
                Err(mismatch)
                    if mismatch.is_nested()
                        || !matches!(mismatch.rule, "TYPE_MISMATCH" | "NAME_MISMATCH") =>
                {
                    closest = Some(mismatch);
                }
                Err(_) => {}
            }
        }
        let written = self.writer.type_of(writer).name();
        Err(closest.unwrap_or_else(|| {
            Mismatch::new(
                "MISSING_UNION_BRANCH",
                format!("the reader's union lacks the writer's {written}"),
            )
        }))
    }

    fn names(
        &mut self,
        reader: &Name,
        attributes: &BTreeMap<String, Value>,
        writer: &Name,
    ) -> Result<(), Mismatch> {
        if reader.name() == writer.name() {
            return Ok(());
        }
        self.budget.spend(aliases_in(attributes).count())?;
        require(
            aliases_in(attributes).any(|alias| alias == writer.as_ref()),
            "NAME_MISMATCH",
            || format!("the reader's {reader} has no alias for the writer's {writer}"),
        )
    }

    fn enums(&mut self, reader: &EnumSchema, writer: &EnumSchema) -> Result<(), Mismatch> {
        self.names(&reader.name, &reader.attributes, &writer.name)?;
        self.budget
            .spend(reader.symbols.len() + writer.symbols.len())?;
        let known = BTreeSet::from_iter(&reader.symbols);
        match writer.symbols.iter().find(|symbol| !known.contains(symbol)) {
            Some(symbol) if reader.default.is_none() => Err(Mismatch::new(
                "MISSING_ENUM_SYMBOLS",
                format!("the reader lacks the symbol {symbol}, and has no default symbol"),
            )),
            _ => Ok(()),
        }
    }

    fn records(
        &mut self,
        reader: &'a RecordSchema,
        writer: &'a RecordSchema,
    ) -> Result<(), Mismatch> {
        self.names(&reader.name, &reader.attributes, &writer.name)?;
        let Some(savepoint) = self.assumed.add((&reader.name, &writer.name)) else {
            return Ok(());
        };
        let result = reader.fields.iter().try_for_each(|field| {
            let names = BTreeSet::from_iter(
                aliases_in(&field.custom_attributes).chain([field.name.as_str()]),
            );
            self.budget.spend(names.len())?;
            let mut written = names.into_iter().filter_map(|name| writer.lookup.get(name));
            let result = match (written.next(), written.next()) {
                (Some(at), None) => self.types(&field.schema, &writer.fields[*at].schema),
                (Some(_), Some(_)) => Err(Mismatch::new(
                    "AMBIGUOUS_ALIAS",
                    "its aliases match several of the writer's fields",
                )),
                (None, _) => require(
                    default_of(field).is_some(),
                    "READER_FIELD_MISSING_DEFAULT_VALUE",
                    || "the writer lacks it, and the reader has no default".to_owned(),
                ),
            };
            result.map_err(|mismatch| mismatch.at(&field.name))
        });
        result.inspect_err(|_| self.assumed.withdraw(savepoint))
    }
}

fn type_mismatch(reader: Type<'_>, writer: Type<'_>) -> Mismatch {
    Mismatch::new(
        "TYPE_MISMATCH",
        format!(
            "the reader's {} cannot read the writer's {}",
            reader.name(),
            writer.name()
        ),
    )
}
