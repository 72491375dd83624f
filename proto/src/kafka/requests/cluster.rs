//! Requests about the cluster, its nodes and its replicas.

use super::*;

#[rustfmt::skip]
pub(super) const APIS: &[Api] = &[
    api(ApiKey::ApiVersions, 0, 4, &[Since(3, &Str), Since(3, &Str)]),
    api(ApiKey::Metadata, 0, 13, &[Structs(&[Since(10, &UUID), Str]), Since(4, &I8), In(8, 10, &I8), Since(8, &I8)]),
    api(ApiKey::DescribeCluster, 0, 2, &[I8, Since(1, &I8), Since(2, &I8)]),
    api(ApiKey::DescribeQuorum, 0, 2, &[Structs(&[Str, Structs(&[I32])])]),
    api(ApiKey::UpdateFeatures, 0, 2, &[I32, Structs(&[Str, I16, I8]), Since(1, &I8)]),
    api(ApiKey::DescribeLogDirs, 1, 4, &[Structs(&[Str, List(&I32)])]),
    api(ApiKey::AlterReplicaLogDirs, 1, 2, &[Structs(&[Str, Structs(&[Str, List(&I32)])])]),
    api(ApiKey::UnregisterBroker, 0, 0, &[I32]),
    api(ApiKey::ElectLeaders, 0, 2, &[Since(1, &I8), Structs(&[Str, List(&I32)]), I32]),
    api(ApiKey::AlterPartitionReassignments, 0, 1, &[I32, Since(1, &I8), Structs(&[Str, Structs(&[I32, List(&I32)])])]),
    api(ApiKey::ListPartitionReassignments, 0, 0, &[I32, Structs(&[Str, List(&I32)])]),
];
