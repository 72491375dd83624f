//! Names that a part of the package shadows, such as `confluent.type.Decimal` in the package `io.confluent.shop`.
//!
//! `protoc` looks for such a name only within that part. Java's parser goes on outwards, and Connect relies on it.

use super::{options, tree};
use prost_reflect::DescriptorPool;
use prost_types::{EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto};
use std::collections::BTreeSet;

/// Makes those names absolute that only an import defines, at the outermost scope.
pub(super) fn qualify(file: &mut FileDescriptorProto, imports: &DescriptorPool) {
    let (package, own) = (file.package().to_owned(), declared_names(file));
    let is_imported = |name: &str| {
        imports.get_message_by_name(name).is_some()
            || imports.get_enum_by_name(name).is_some()
            || imports.get_extension_by_name(name).is_some()
    };
    let qualify = |name: &mut String| {
        let Some((first, _)) = name.split_once('.').filter(|_| is_imported(name)) else {
            return;
        };
        let Some(end) = format!("{package}.").rfind(&format!(".{first}.")) else {
            return;
        };
        let inner = tree::full_name(&package[..end], name);
        if !is_imported(&inner) && !own.contains(&inner) {
            name.insert(0, '.');
        }
    };
    options::edit(file, &mut |_, options| {
        let parts = options.iter_mut().flat_map(|one| &mut one.name);
        parts.for_each(|part| qualify(&mut part.name_part));
    });
    tree::edit_fields(file, |field| field.type_name.iter_mut().for_each(qualify));
}

fn declared_names(file: &FileDescriptorProto) -> BTreeSet<String> {
    let members =
        |scope: &str, enums: &[EnumDescriptorProto], extensions: &[FieldDescriptorProto]| {
            let names = enums
                .iter()
                .map(|one| one.name())
                .chain(extensions.iter().map(|one| one.name()));
            Vec::from_iter(names.map(|name| tree::full_name(scope, name)))
        };
    let mut names = BTreeSet::from_iter(members(file.package(), &file.enum_type, &file.extension));
    for (name, message) in tree::messages(file) {
        names.extend(members(&name, &message.enum_type, &message.extension));
        names.insert(name);
    }
    names
}
