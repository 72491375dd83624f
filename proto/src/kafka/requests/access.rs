//! Requests about authentication, ACLs and quotas.

use super::*;

#[rustfmt::skip]
pub(super) const APIS: &[Api] = &[
    api(ApiKey::SaslHandshake, 0, 1, &[Str]),
    api(ApiKey::SaslAuthenticate, 0, 2, &[Blob]),
    api(ApiKey::DescribeAcls, 1, 3, &[I8, Str, I8, Str, Str, I8, I8]),
    api(ApiKey::CreateAcls, 1, 3, &[Structs(&[I8, Str, I8, Str, Str, I8, I8])]),
    api(ApiKey::DeleteAcls, 1, 3, &[Structs(&[I8, Str, I8, Str, Str, I8, I8])]),
    api(ApiKey::DescribeUserScramCredentials, 0, 0, &[Structs(&[Str])]),
    api(ApiKey::AlterUserScramCredentials, 0, 0, &[Structs(&[Str, I8]), Structs(&[Str, I8, I32, Blob, Blob])]),
    api(ApiKey::DescribeClientQuotas, 0, 1, &[Structs(&[Str, I8, Str]), I8]),
    api(ApiKey::AlterClientQuotas, 0, 1, &[Structs(&[Structs(&[Str, Str]), Structs(&[Str, I64, I8])]), I8]),
];
