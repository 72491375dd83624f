//! Requests about topics and configs.

use super::*;

#[rustfmt::skip]
pub(super) const APIS: &[Api] = &[
    api(ApiKey::CreateTopics, 2, 7, &[Structs(&[Str, I32, I16, Structs(&[I32, List(&I32)]), Structs(&[Str, Str])]), I32, I8]),
    api(ApiKey::DeleteTopics, 1, 6, &[Since(6, &Structs(&[Str, UUID])), In(1, 5, &List(&Str)), I32]),
    api(ApiKey::CreatePartitions, 0, 3, &[Structs(&[Str, I32, Structs(&[List(&I32)])]), I32, I8]),
    api(ApiKey::DescribeTopicPartitions, 0, 0, &[Structs(&[Str]), I32, Nullable(&Struct(&[Str, I32]))]),
    api(ApiKey::DescribeConfigs, 1, 4, &[Structs(&[I8, Str, List(&Str)]), I8, Since(3, &I8)]),
    api(ApiKey::AlterConfigs, 0, 2, &[Structs(&[I8, Str, Structs(&[Str, Str])]), I8]),
    api(ApiKey::IncrementalAlterConfigs, 0, 1, &[Structs(&[I8, Str, Structs(&[Str, I8, Str])]), I8]),
    api(ApiKey::ListConfigResources, 0, 1, &[Since(1, &List(&I8))]),
];
