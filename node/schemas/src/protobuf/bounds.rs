//! Refuses the files on which the libraries would overflow the stack, or take more than linear time or memory.

use super::tree;
use crate::limits::MAX_NAME_BYTES;
use prost_types::{DescriptorProto, FileDescriptorProto};
use std::collections::BTreeMap;

/// Limit on nested brackets in a text, and on nested messages in a descriptor.
const MAX_NESTING: usize = 32;
/// Limit on a message's name, with its package and the enclosing messages.
const MAX_FULL_NAME_BYTES: usize = 2 * MAX_NAME_BYTES;
/// Limit on the paths along `import public`, from all files. The library may walk each of them.
const MAX_PUBLIC_PATHS: usize = 1000;
/// Limit on the pairs that the library compares: a number and a range, a default and an enum's value, an option and an extension.
const MAX_PAIRS: usize = 20_000_000;
/// Where ranges overlap, the library may also keep an error for each pair.
const OVERLAP_WEIGHT: usize = 200;

pub(super) fn check_file(proto: &FileDescriptorProto) -> Result<(), String> {
    if !["", "proto2", "proto3"].contains(&proto.syntax()) {
        return Err(format!(
            "the syntax {:?} is not supported; use proto2 or proto3",
            proto.syntax()
        ));
    }
    let outer = proto
        .enum_type
        .iter()
        .map(|one| one.name())
        .chain(proto.service.iter().map(|one| one.name()));
    check_scope(
        proto.package().len() + outer.map(str::len).max().unwrap_or(0),
        &[],
        0,
    )?;
    check_scope(proto.package().len(), &proto.message_type, 0)?;
    Ok(())
}

pub(super) fn check_pairs(files: &BTreeMap<&str, &FileDescriptorProto>) -> Result<(), String> {
    let messages = Vec::from_iter(
        files
            .values()
            .flat_map(|file| tree::messages(file))
            .map(|(_, message)| message),
    );
    let enums = files
        .values()
        .flat_map(|file| &file.enum_type)
        .chain(messages.iter().flat_map(|one| &one.enum_type));
    let extensions = files
        .values()
        .flat_map(|file| &file.extension)
        .chain(messages.iter().flat_map(|one| &one.extension));
    let fields = messages
        .iter()
        .flat_map(|one| &one.field)
        .chain(extensions.clone());
    let elements = messages.len() + fields.clone().count();
    let defaults = fields.filter(|field| field.default_value.is_some()).count();
    let mut pairs = defaults * enums.clone().map(|one| one.value.len()).max().unwrap_or(0);
    let mut most_ranges = 0;
    for message in &messages {
        let reserved = message
            .reserved_range
            .iter()
            .map(|range| (range.start(), range.end().saturating_sub(1)));
        let ranges = weight(reserved.collect()) + message.extension_range.len();
        most_ranges = most_ranges.max(ranges);
        pairs += message.field.len() * ranges;
    }
    pairs += extensions.count() * (most_ranges + elements);
    for symbols in enums {
        let reserved = symbols
            .reserved_range
            .iter()
            .map(|range| (range.start(), range.end()));
        pairs += symbols.value.len() * weight(reserved.collect());
    }
    match pairs > MAX_PAIRS {
        true => Err(format!(
            "checking its ranges, extensions and defaults takes {pairs} steps; the limit is {MAX_PAIRS}"
        )),
        false => Ok(()),
    }
}

/// Each range is its first and last number.
fn weight(mut ranges: Vec<(i32, i32)>) -> usize {
    ranges.sort_unstable();
    let overlap = ranges.windows(2).any(|pair| pair[0].1 >= pair[1].0);
    ranges.len() * if overlap { OVERLAP_WEIGHT } else { 1 }
}

pub(super) fn check_public_imports(
    files: &BTreeMap<&str, &FileDescriptorProto>,
) -> Result<(), String> {
    let (mut open, mut paths) = (Vec::from_iter(files.values()), 0);
    while let Some(file) = open.pop() {
        paths += file.public_dependency.len();
        if paths > MAX_PUBLIC_PATHS {
            return Err(format!(
                "its public imports form a cycle, or more than {MAX_PUBLIC_PATHS} paths"
            ));
        }
        let imported =
            |at: &i32| files.get(file.dependency.get(usize::try_from(*at).ok()?)?.as_str());
        open.extend(file.public_dependency.iter().filter_map(imported));
    }
    Ok(())
}

fn check_scope(
    name_bytes: usize,
    messages: &[DescriptorProto],
    depth: usize,
) -> Result<(), String> {
    if name_bytes > MAX_FULL_NAME_BYTES {
        return Err(format!(
            "a full name has {name_bytes} bytes; the limit is {MAX_FULL_NAME_BYTES}"
        ));
    }
    if depth > MAX_NESTING {
        return Err(too_deep());
    }
    messages.iter().try_for_each(|message| {
        check_scope(
            name_bytes + 1 + message.name().len(),
            &message.nested_type,
            depth + 1,
        )
    })
}

fn too_deep() -> String {
    format!("it nests deeper than {MAX_NESTING} levels")
}

/// The parsers of options recurse without a limit, on brackets and on the parts of a name.
pub(super) fn check_nesting(text: &str) -> Result<(), String> {
    let (mut rest, mut depth, mut dots) = (text, 0_usize, 0);
    while let Some(next) = rest.chars().next() {
        rest = &rest[next.len_utf8()..];
        match next {
            '/' if rest.starts_with('/') => {
                rest = rest.split_once('\n').map_or("", |(_, after)| after)
            }
            '#' => rest = rest.split_once('\n').map_or("", |(_, after)| after),
            '/' if rest.starts_with('*') => {
                rest = rest[1..].split_once("*/").map_or("", |(_, after)| after)
            }
            '"' | '\'' => {
                let mut is_escaped = false;
                let ends = |one: char| {
                    let ends = one == '\n' || (one == next && !is_escaped);
                    is_escaped = one == '\\' && !is_escaped;
                    ends
                };
                rest = rest.find(ends).map_or("", |end| &rest[end + 1..]);
            }
            '{' | '[' | '<' => depth += 1,
            '}' | ']' | '>' => depth = depth.saturating_sub(1),
            '.' => dots += 1,
            '=' | ';' | ',' | ':' => dots = 0,
            _ => {}
        }
        if depth.max(dots) > MAX_NESTING {
            return Err(too_deep());
        }
    }
    Ok(())
}
