//! A tenant's users see its figures, and cannot change its limits.

use super::{Secured, acl};
use imprint_proto::v1::{self, AclResource, AclRight};

fn limits(prefix: &str) -> v1::SetTenantRequest {
    v1::SetTenantRequest {
        tenant: Some(v1::Tenant {
            prefix: prefix.into(),
            max_partitions: Some(5),
            ..Default::default()
        }),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_right_on_the_whole_prefix_shows_a_tenant_and_none_changes_it() {
    let mut secured = Secured::start(1).await;
    for prefix in ["a", "b"] {
        secured.admin.tenants().set(limits(prefix)).await.unwrap();
    }
    secured.create_topic("a1").await;
    let on_topic = |name: &str| acl("", (AclRight::Admin, AclResource::Topic), name);
    let on_prefix = v1::Acl {
        prefix: true,
        ..on_topic("a")
    };
    let user = secured.user(vec![on_prefix, on_topic("b")]).await;
    let tenants = secured.client(&user).tenants();

    let listed = tenants.list().await.unwrap();
    assert_eq!((listed.tenants.len(), listed.some_hidden), (1, true));
    assert_eq!(listed.tenants[0].tenant, limits("a").tenant);
    let described = tenants.describe("a").await.unwrap();
    assert_eq!(described.topic_usage[0].name, "a1");
    for error in [
        tenants.describe("b").await.unwrap_err(),
        tenants.describe("unknown").await.unwrap_err(),
        tenants.set(limits("a")).await.unwrap_err(),
        tenants.delete("a").await.unwrap_err(),
    ] {
        assert_eq!(error.reason(), Some("PERMISSION_DENIED"), "{error}");
    }
}
