//! What users learn of a node's capacity.

use super::{AclResource, AclRight, Client, Secured, X};

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_warns_of_memory_with_figures_only_for_those_who_may_describe_the_cluster() {
    let mut secured = Secured::start_with(1, &[("limits.memory_bytes", "128MiB")]).await;
    let owner = secured
        .user_with(&[(AclRight::Admin, AclResource::Topic)])
        .await;
    let warning = async |client: &Client, total| {
        let preview = client.admin().add_partitions(X, total, true).await;
        preview.unwrap().warnings.concat()
    };
    assert_eq!(warning(&secured.admin, 2).await, "");
    let full = warning(&secured.admin, 300).await;
    assert!(full.contains("on node 1 (61440000 of "), "{full}");
    let short = warning(&secured.client(&owner), 300).await;
    assert!(
        short.contains("memory") && !short.contains(char::is_numeric),
        "{short}"
    );
}
