//! Names of segments that say what is not so.

use std::path::{Path, PathBuf};

use imprint_raft::journal::SegmentName;
use proptest::prelude::*;

/// How a name differs from the right one.
#[derive(Debug, Clone, Copy)]
pub enum Name {
    Offset(u64),
    Index(u64),
    Term(u64),
    Beyond,
}

/// Any but a wrong index, which nothing may contradict.
pub fn any_name() -> impl Strategy<Value = Name> {
    prop_oneof![
        (1_u64..9).prop_map(Name::Offset),
        (1_u64..3).prop_map(Name::Term),
        Just(Name::Beyond),
    ]
}

pub fn renamed(path: &Path, to: Name) -> PathBuf {
    let mut name = SegmentName::parse(path.file_name().unwrap().to_str().unwrap()).unwrap();
    match to {
        Name::Offset(more) => name.base_offset += more,
        Name::Index(more) => name.first_index += more,
        Name::Term(more) => name.term += more,
        Name::Beyond => (name.base_offset, name.first_index, name.term) = (90_000, 90_000, 99),
    }
    path.with_file_name(name.file_name())
}
