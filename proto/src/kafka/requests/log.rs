//! Requests that write and read partitions.

use super::*;

#[rustfmt::skip]
pub(super) const APIS: &[Api] = &[
    api(ApiKey::Produce, 3, 13, &[Str, I16, I32, Structs(&[In(3, 12, &Str), Since(13, &UUID), Structs(&[I32, Blob])])]),
    api(ApiKey::Fetch, 4, 18, &[In(4, 14, &I32), I32, I32, I32, I8, Since(7, &I32), Since(7, &I32),
        Structs(&[In(4, 12, &Str), Since(13, &UUID), Structs(&[I32, Since(9, &I32), I64, Since(12, &I32), Since(5, &I64), I32,
            Since(17, &Tag(0, &UUID)), Since(18, &Tag(1, &I64))])]),
        Since(7, &Structs(&[In(7, 12, &Str), Since(13, &UUID), List(&I32)])), Since(11, &Str),
        Since(12, &Tag(0, &Str)), Since(15, &Tag(1, &Struct(&[I32, I64])))]),
    api(ApiKey::ListOffsets, 1, 10, &[I32, Since(2, &I8), Structs(&[Str, Structs(&[I32, Since(4, &I32), I64])]), Since(10, &I32)]),
    api(ApiKey::OffsetForLeaderEpoch, 2, 4, &[Since(3, &I32), Structs(&[Str, Structs(&[I32, I32, I32])])]),
    api(ApiKey::DeleteRecords, 0, 2, &[Structs(&[Str, Structs(&[I32, I64])]), I32]),
    api(ApiKey::ShareFetch, 1, 2, &[Str, Str, I32, I32, I32, I32, I32, I32, Since(2, &I8), Since(2, &I8), ACKNOWLEDGEMENTS,
        Structs(&[UUID, List(&I32)])]),
    api(ApiKey::ShareAcknowledge, 1, 2, &[Str, Str, I32, Since(2, &I8), ACKNOWLEDGEMENTS]),
];

/// Acknowledgement batches by topic and partition. Their types count as a blob, since they take no more memory when decoded.
const ACKNOWLEDGEMENTS: Field = Structs(&[UUID, Structs(&[I32, Structs(&[I64, I64, Blob])])]);
