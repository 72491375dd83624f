//! Which of Kafka's operations each API needs, for [`super::every_api`].

use super::{Need, Secured, User, X, acl, binding};
use imprint_proto::v1::{
    self, AclResource, AclRight,
    BindingOperation::{self, *},
    BindingResource,
};
use kafka_protocol::messages::ApiKey as Api;

const OPERATIONS: [BindingOperation; 10] = [
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    ClusterAction,
    DescribeConfigs,
    AlterConfigs,
    IdempotentWrite,
];

/// What Kafka asks for where a user with grants needs `right`. Any one of them is enough.
#[rustfmt::skip]
fn operations(key: Api, right: AclRight) -> &'static [BindingOperation] {
    match (key, right) {
        (_, AclRight::Read) => &[Read],
        (_, AclRight::Write) => &[Write],
        (_, AclRight::Create) => &[Create],
        (Api::DescribeConfigs | Api::ListConfigResources | Api::DescribeClientQuotas, _) => &[DescribeConfigs],
        (_, AclRight::Describe) | (Api::DescribeAcls | Api::DescribeUserScramCredentials, _) => &[Describe],
        (Api::AlterConfigs | Api::IncrementalAlterConfigs | Api::AlterClientQuotas, _) => &[AlterConfigs],
        (Api::DeleteTopics | Api::DeleteRecords | Api::DeleteGroups | Api::OffsetDelete | Api::DeleteShareGroupOffsets, _) => &[Delete],
        (Api::CreatePartitions | Api::CreateAcls | Api::DeleteAcls | Api::AlterUserScramCredentials | Api::AlterPartitionReassignments
        | Api::ElectLeaders | Api::UpdateFeatures | Api::UnregisterBroker | Api::AlterReplicaLogDirs, _) => &[Alter],
        (Api::WriteTxnMarkers, _) => &[Alter, ClusterAction],
        _ => panic!("{key:?} has no operation for {right:?}"),
    }
}

fn implies(held: BindingOperation, wanted: BindingOperation) -> bool {
    held == wanted
        || matches!(
            (held, wanted),
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
        )
}

fn on(kind: AclResource, operation: BindingOperation) -> v1::Binding {
    match kind {
        AclResource::Topic => binding("", operation, BindingResource::Topic, X),
        AclResource::Group => binding("", operation, BindingResource::Group, X),
        AclResource::TransactionalId => binding("", operation, BindingResource::TransactionalId, X),
        _ => binding("", operation, BindingResource::Cluster, "kafka-cluster"),
    }
}

impl Secured {
    /// Users, and the kinds of resource that each is refused. For each need, one has every operation but that one, and one has all
    /// grants and is denied it. The last has only the operations that are needed.
    pub(super) async fn bound_users(
        &mut self,
        key: Api,
        needs: &[Need],
    ) -> Vec<(User, Vec<AclResource>)> {
        let least = |(right, kind): &Need| on(*kind, operations(key, *right)[0]);
        let mut users = Vec::new();
        for missing @ &(right, kind) in needs {
            let enough = operations(key, right);
            let others = OPERATIONS
                .into_iter()
                .filter(|held| !enough.iter().any(|wanted| implies(*held, *wanted)));
            let rest = needs.iter().filter(|need| *need != missing).map(least);
            let bindings = others
                .map(|operation| on(kind, operation))
                .chain(rest)
                .collect();
            users.push((self.bound_user(Vec::new(), bindings).await, vec![kind]));
            let denials = enough.iter().map(|operation| v1::Binding {
                deny: true,
                ..on(kind, *operation)
            });
            let owner = acl("", (AclRight::Admin, AclResource::Cluster), "");
            users.push((
                self.bound_user(vec![owner], denials.collect()).await,
                vec![kind],
            ));
        }
        users.push((
            self.bound_user(Vec::new(), needs.iter().map(least).collect())
                .await,
            Vec::new(),
        ));
        users
    }
}
