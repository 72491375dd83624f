//! Whether a reader's messages parse a writer's, and keep their meaning. Fields are matched by number.

use super::{Protobuf, clashes::declared_name, messages_of};
use crate::{Budget, Mismatch, mismatch::require};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor};
use std::collections::BTreeSet;

pub(crate) fn reads(
    reader: &Protobuf,
    writer: &Protobuf,
    budget: &mut Budget,
) -> Result<(), Mismatch> {
    let (package, written) = (reader.file.package_name(), writer.file.package_name());
    require(package == written, "PACKAGE_CHANGED", || {
        format!("the reader has the package {package:?}, and the writer {written:?}")
    })?;
    let mut pairs = Vec::new();
    for message in messages_of(&writer.file) {
        let name = message.full_name();
        let found = reader.file.parent_pool().get_message_by_name(name);
        pairs.push((
            found.ok_or_else(|| {
                Mismatch::new(
                    "MESSAGE_REMOVED",
                    format!("the reader lacks the message {name}"),
                )
            })?,
            message,
        ));
    }
    let mut seen = BTreeSet::new();
    while let Some((reader, writer)) = pairs.pop() {
        if !seen.insert((reader.full_name().to_owned(), writer.full_name().to_owned())) {
            continue;
        }
        budget.spend(10 * (reader.fields().len() + writer.fields().len()))?;
        let at = |field: &FieldDescriptor, mismatch: Mismatch| {
            mismatch.at(declared_name(field.name())).at(reader.name())
        };
        for field in reader.fields() {
            let written = writer.get_field(field.number());
            let is_covered =
                !field.is_required() || written.as_ref().is_some_and(FieldDescriptor::is_required);
            require(is_covered, "REQUIRED_FIELD_ADDED", || {
                "the reader requires it, and the writer does not".to_owned()
            })
            .and_then(|()| written.map_or(Ok(()), |written| fields(&field, &written, &mut pairs)))
            .map_err(|mismatch| at(&field, mismatch))?;
        }
        for field in writer
            .fields()
            .filter(|field| reader.get_field(field.number()).is_none())
        {
            require(!field.is_required(), "REQUIRED_FIELD_REMOVED", || {
                "the writer requires it, and the reader lacks it".to_owned()
            })
            .and_then(|()| {
                require(oneof_of(&field).is_none(), "ONEOF_FIELD_REMOVED", || {
                    "the reader lacks this member of a oneof".to_owned()
                })
            })
            .map_err(|mismatch| at(&field, mismatch))?;
        }
        for oneof in reader.oneofs() {
            let mut members = oneof
                .fields()
                .filter_map(|field| writer.get_field(field.number()));
            let Some(first) = members.next() else {
                continue;
            };
            if let Some(other) = members
                .find(|other| oneof_of(other).is_none() || oneof_of(other) != oneof_of(&first))
            {
                let text = format!(
                    "the writer can set it together with {}, and the reader's oneof keeps only one",
                    declared_name(first.name())
                );
                return Err(at(
                    &other,
                    Mismatch::new("MULTIPLE_FIELDS_MOVED_TO_ONEOF", text),
                ));
            }
        }
    }
    Ok(())
}

fn oneof_of(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field
        .containing_oneof()
        .filter(|oneof| !oneof.is_synthetic())
}

/// Adds the message types that must be compared in turn to `pairs`.
fn fields(
    reader: &FieldDescriptor,
    writer: &FieldDescriptor,
    pairs: &mut Vec<(MessageDescriptor, MessageDescriptor)>,
) -> Result<(), Mismatch> {
    use Kind::*;
    let changed = || {
        format!(
            "the reader's {} cannot read the writer's {}",
            super::print::type_name(&reader.kind()),
            super::print::type_name(&writer.kind())
        )
    };
    match (reader.kind(), writer.kind()) {
        (Message(read), Message(written)) => {
            let is_same = read.full_name() == written.full_name()
                || (read.is_map_entry() && written.is_map_entry());
            require(
                is_same && reader.is_group() == writer.is_group(),
                "FIELD_NAMED_TYPE_CHANGED",
                changed,
            )?;
            pairs.push((read, written));
            Ok(())
        }
        // A string must be UTF-8, which bytes need not be.
        (Bytes, Bytes | String) | (String, String) => Ok(()),
        (
            Int32 | Int64 | Uint32 | Uint64 | Bool | Enum(_),
            Int32 | Int64 | Uint32 | Uint64 | Bool | Enum(_),
        )
        | (Sint32 | Sint64, Sint32 | Sint64)
        | (Fixed32 | Sfixed32, Fixed32 | Sfixed32)
        | (Fixed64 | Sfixed64, Fixed64 | Sfixed64)
        | (Float, Float)
        | (Double, Double) => require(
            reader.is_list() == writer.is_list(),
            "FIELD_NUMERIC_LABEL_CHANGED",
            || "it is repeated in only one of the schemas".to_owned(),
        ),
        _ => Err(Mismatch::new("FIELD_KIND_CHANGED", changed())),
    }
}
