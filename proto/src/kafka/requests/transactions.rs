//! Requests about producers and transactions.
//!
//! Version 5 of EndTxn and TxnOffsetCommit means transaction version 2. Only brokers send AddPartitionsToTxn above version 3.

use super::*;

#[rustfmt::skip]
pub(super) const APIS: &[Api] = &[
    api(ApiKey::InitProducerId, 0, 5, &[Str, I32, Since(3, &I64), Since(3, &I16)]),
    api(ApiKey::AddPartitionsToTxn, 0, 3, &[Str, I64, I16, Structs(&[Str, List(&I32)])]),
    api(ApiKey::AddOffsetsToTxn, 0, 4, &[Str, I64, I16, Str]),
    api(ApiKey::TxnOffsetCommit, 0, 5, &[Str, Str, I64, I16, Since(3, &I32), Since(3, &Str), Since(3, &Str),
        Structs(&[Str, Structs(&[I32, I64, Since(2, &I32), Str])])]),
    api(ApiKey::EndTxn, 0, 5, &[Str, I64, I16, I8]),
    api(ApiKey::WriteTxnMarkers, 1, 1, &[Structs(&[I64, I16, I8, Structs(&[Str, List(&I32)]), I32])]),
    api(ApiKey::ListTransactions, 0, 2, &[List(&Str), List(&I64), Since(1, &I64), Since(2, &Str)]),
    api(ApiKey::DescribeTransactions, 0, 0, &[List(&Str)]),
    api(ApiKey::DescribeProducers, 0, 0, &[Structs(&[Str, List(&I32)])]),
];
