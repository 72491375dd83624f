//! Requests about consumer groups.

use super::*;

#[rustfmt::skip]
pub(super) const APIS: &[Api] = &[
    api(ApiKey::FindCoordinator, 0, 6, &[In(0, 3, &Str), Since(1, &I8), Since(4, &List(&Str))]),
    api(ApiKey::JoinGroup, 0, 9, &[Str, I32, Since(1, &I32), Str, Since(5, &Str), Str, Structs(&[Str, Blob]), Since(8, &Str)]),
    api(ApiKey::SyncGroup, 0, 5, &[Str, I32, Str, Since(3, &Str), Since(5, &Str), Since(5, &Str), Structs(&[Str, Blob])]),
    api(ApiKey::Heartbeat, 0, 4, &[Str, I32, Str, Since(3, &Str)]),
    api(ApiKey::LeaveGroup, 0, 5, &[Str, In(0, 2, &Str), Since(3, &Structs(&[Str, Str, Since(5, &Str)]))]),
    api(ApiKey::ConsumerGroupHeartbeat, 0, 1, &[Str, Str, I32, Str, Str, I32, List(&Str), Since(1, &Str), Str, Structs(&[UUID, List(&I32)])]),
    api(ApiKey::ConsumerGroupDescribe, 0, 1, &[List(&Str), I8]),
    api(ApiKey::ShareGroupHeartbeat, 1, 1, &[Str, Str, I32, Str, List(&Str)]),
    api(ApiKey::ShareGroupDescribe, 1, 1, &[List(&Str), I8]),
    api(ApiKey::DescribeShareGroupOffsets, 0, 1, &[Structs(&[Str, Structs(&[Str, List(&I32)])])]),
    api(ApiKey::AlterShareGroupOffsets, 0, 0, &[Str, Structs(&[Str, Structs(&[I32, I64])])]),
    api(ApiKey::DeleteShareGroupOffsets, 0, 0, &[Str, Structs(&[Str])]),
    api(ApiKey::OffsetCommit, 2, 9, &[Str, I32, Str, Since(7, &Str), In(2, 4, &I64), Structs(&[Str, Structs(&[I32, I64, Since(6, &I32), Str])])]),
    api(ApiKey::OffsetFetch, 1, 9, &[In(1, 7, &Str), In(1, 7, &Structs(&[Str, List(&I32)])),
        Since(8, &Structs(&[Str, Since(9, &Str), Since(9, &I32), Structs(&[Str, List(&I32)])])), Since(7, &I8)]),
    api(ApiKey::ListGroups, 0, 5, &[Since(4, &List(&Str)), Since(5, &List(&Str))]),
    api(ApiKey::DescribeGroups, 0, 6, &[List(&Str), Since(3, &I8)]),
    api(ApiKey::DeleteGroups, 0, 2, &[List(&Str)]),
    api(ApiKey::OffsetDelete, 0, 0, &[Str, Structs(&[Str, Structs(&[I32])])]),
];
