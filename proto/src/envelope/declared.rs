//! Metadata of envelope types, and the compile-time checks of their declarations.

use super::{Envelope, EnvelopeError, Shape, Specimens, decode, encode, encode_as};
use bytes::Bytes;
use std::collections::BTreeMap;

/// One field as it was declared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FieldInfo {
    pub name: &'static str,
    /// The field's type as written in the source.
    pub ty: &'static str,
    /// The version that added the field.
    pub since: u8,
    /// Whether the field may be absent at the end of a scope.
    pub has_default: bool,
    /// Whether the field has a doc comment.
    pub is_documented: bool,
}

/// Why a declaration is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeclarationFault {
    CompatAboveVersion,
    SinceAboveVersion,
    OutOfOrder,
    NoDefault,
    NoComment,
}

impl DeclarationFault {
    /// The message of the compile error.
    pub const fn text(self) -> &'static str {
        match self {
            Self::CompatAboveVersion => "compat is newer than version",
            Self::SinceAboveVersion => "a field is from a version that the type has not reached",
            Self::OutOfOrder => "a field comes after one of a later version: append fields",
            Self::NoDefault => "a field that came later needs a default",
            Self::NoComment => "a field that came later needs a comment on its default's meaning",
        }
    }
}

impl FieldInfo {
    /// The first fault in a declaration with these versions and fields.
    pub const fn fault(version: u8, compat: u8, fields: &[Self]) -> Option<DeclarationFault> {
        if compat > version {
            return Some(DeclarationFault::CompatAboveVersion);
        }
        let mut reached = 0;
        let mut at = 0;
        while at < fields.len() {
            let field = &fields[at];
            if field.since > version {
                return Some(DeclarationFault::SinceAboveVersion);
            }
            if field.since < reached {
                return Some(DeclarationFault::OutOfOrder);
            }
            if field.since > 0 && !field.has_default {
                return Some(DeclarationFault::NoDefault);
            }
            if field.since > 0 && !field.is_documented {
                return Some(DeclarationFault::NoComment);
            }
            reached = field.since;
            at += 1;
        }
        None
    }
}

/// Fails compilation if the declaration of `T` is invalid. Called by the declaring macros.
pub const fn assert_declared<T: Envelope>() {
    if let Some(fault) = FieldInfo::fault(T::VERSION, T::COMPAT, T::FIELDS) {
        panic!("{}", fault.text());
    }
}

/// A runtime descriptor of an envelope type, so that a crate can list its types.
///
/// Mark such a list `#[inline]`: its machine code is then generated only in the tests that call it.
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    pub name: &'static str,
    pub version: u8,
    pub compat: u8,
    pub fields: &'static [FieldInfo],
    /// Decodes a plain envelope of this type and encodes the value again.
    pub rewrite: fn(Bytes) -> Result<Bytes, EnvelopeError>,
    /// Encodes a sample value in a plain envelope, as a writer of the given version would.
    pub specimen: fn(Shape, u8) -> Bytes,
    /// The nested envelope types, with their versions.
    pub nested: fn() -> BTreeMap<&'static str, u8>,
}

impl Kind {
    pub const fn of<T: Envelope>() -> Self {
        Self {
            name: T::NAME,
            version: T::VERSION,
            compat: T::COMPAT,
            fields: T::FIELDS,
            rewrite: |bytes| decode::<T>(bytes).map(|value| encode(&value)),
            specimen: |shape, version| encode_as(&T::specimen(&mut Specimens::new(shape)), version),
            nested: || nested(|made| drop(T::specimen(made))),
        }
    }
}

fn nested(specimen: fn(&mut Specimens)) -> BTreeMap<&'static str, u8> {
    // Each shape takes other variants of a union.
    let of_shape = |shape: &Shape| {
        let mut made = Specimens::new(*shape);
        specimen(&mut made);
        made.nested_types().clone()
    };
    Shape::ALL.iter().flat_map(of_shape).collect()
}

/// A descriptor of a decoder whose untrusted input is more than one envelope, so that a crate can list those for fuzzing.
#[derive(Clone, Copy, Debug)]
pub struct Decoder {
    pub name: &'static str,
    /// Decodes the bytes, and returns whether they were valid.
    pub read: fn(Bytes) -> bool,
    /// Valid inputs, one for each form that the decoder accepts.
    pub seeds: fn() -> Vec<Bytes>,
}
