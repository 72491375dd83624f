//! How a record names its schema: a zero byte and an id, or a one and a GUID. That stands before the data or in a header, and
//! for Protobuf the message's indexes follow it.

use prost::encoding::{decode_varint, encode_varint};

pub const KEY_HEADER: &str = "__key_schema_id";
pub const VALUE_HEADER: &str = "__value_schema_id";
/// Limit on Protobuf's message indexes, above the depth to which messages can nest.
const MAX_INDEXES: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tag {
    Id(u32),
    Guid([u8; 16]),
}

/// The Protobuf messages that a record's writer counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Numbering {
    /// Those that the schema's text declares.
    #[default]
    Text,
    /// Also one for each map and group, as in the descriptor that `protoc` makes.
    WithMaps,
    /// No map entry, even if the text spells it out.
    WithoutMaps,
}

/// A key or value that names a schema.
#[derive(Debug, Clone, Copy)]
pub struct Framed<'a> {
    pub tag: Tag,
    /// How the writer counted Protobuf's messages.
    pub numbering: Numbering,
    after_tag: &'a [u8],
    /// The body, if the tag is in a header.
    separate_body: Option<&'a [u8]>,
}

impl<'a> Framed<'a> {
    /// `header` is the record's [`KEY_HEADER`] or [`VALUE_HEADER`]. `None` for other data.
    pub fn of(data: &'a [u8], header: Option<&'a [u8]>) -> Option<Self> {
        let (tag, after_tag) = match header.unwrap_or(data).split_first()? {
            (0, rest) => {
                let (id, rest) = rest.split_first_chunk()?;
                let id = u32::try_from(i32::from_be_bytes(*id))
                    .ok()
                    .filter(|id| *id > 0)?;
                (Tag::Id(id), rest)
            }
            (1, rest) => {
                let (guid, rest) = rest.split_first_chunk()?;
                (Tag::Guid(*guid), rest)
            }
            _ => return None,
        };
        Some(Self {
            tag,
            numbering: Numbering::Text,
            after_tag,
            separate_body: header.map(|_| data),
        })
    }

    pub(crate) fn len(self) -> usize {
        self.body().len()
    }

    pub(crate) fn body(self) -> &'a [u8] {
        self.separate_body.unwrap_or(self.after_tag)
    }

    /// Protobuf's message indexes, and the data.
    pub(crate) fn indexed(self) -> Result<(Vec<usize>, &'a [u8]), String> {
        let mut rest = self.after_tag;
        let mut next = || {
            let zigzag = decode_varint(&mut rest)
                .ok()
                .filter(|number| number % 2 == 0);
            zigzag
                .map(|number| number / 2)
                .ok_or("its message indexes are malformed")
        };
        let indexes = match next()? {
            0 => vec![0],
            count @ ..=MAX_INDEXES => (0..count)
                .map(|_| next().map(|index| index as usize))
                .collect::<Result<_, _>>()?,
            count => {
                return Err(format!(
                    "it has {count} message indexes; the limit is {MAX_INDEXES}"
                ));
            }
        };
        Ok((indexes, self.separate_body.unwrap_or(rest)))
    }
}

pub(crate) fn prefix(id: u32) -> Vec<u8> {
    [&[0][..], &id.to_be_bytes()].concat()
}

pub(crate) fn put_indexes(indexes: &[usize], record: &mut Vec<u8>) {
    let indexes = if indexes == [0] { &[] } else { indexes };
    for number in [indexes.len()].iter().chain(indexes) {
        encode_varint(*number as u64 * 2, record);
    }
}
