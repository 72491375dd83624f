//! Every advertised Kafka API, in its oldest and newest version and at every node: anonymously, without each right that it needs,
//! and with exactly those, both as grants and as Kafka's operations.

use super::{Need, Secured, X};
use crate::kafka::share_fetch::Session;
use crate::kafka::{Wire, batch, fetch_request, produce_request, record};
use bytes::Bytes;
use futures_util::future::join_all;
use imprint_proto::v1::{
    AclResource::{self, Cluster, Group, Topic, TransactionalId},
    AclRight::{Admin, Create, Describe, Read, Write},
};
use kafka_protocol::{
    messages::{self as m, ApiKey, RequestHeader, ResponseHeader},
    protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes},
};
use std::fmt::Debug;

const NODES: [i32; 3] = [1, 2, 3];
const NOT_COORDINATOR: &str = "error_code: 16,";
/// The error code of a refusal.
const REFUSALS: [(AclResource, i16); 4] = [
    (Topic, 29),
    (Group, 30),
    (Cluster, 31),
    (TransactionalId, 53),
];

#[tokio::test(flavor = "multi_thread")]
async fn every_kafka_api_follows_its_rule_at_every_node() {
    let mut secured = Secured::start(3).await;
    let mut wire = secured.broker.connect().await;
    let mut apis = wire
        .call(0, &m::ApiVersionsRequest::default())
        .await
        .api_keys;
    assert!(apis.len() > 25, "{} APIs", apis.len());
    // FindCoordinator creates the topics of the coordinators.
    let (first, last) = (ApiKey::FindCoordinator as i16, ApiKey::DeleteTopics as i16);
    apis.sort_by_key(|api| (api.api_key != first, api.api_key == last));
    let describer = secured.user_with(&[(Describe, Topic)]).await;
    let id = crate::kafka::topic_ids::id_of(&mut secured.kafka(1, &describer).await, X).await;
    let mut wrong = Vec::new();
    for api in apis {
        let key = ApiKey::try_from(api.api_key).unwrap();
        let before_login = matches!(
            key,
            ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate
        );
        for version in [
            api.min_version.max(key.valid_versions().min),
            api.max_version,
        ] {
            for case in cases(key, version, id) {
                let short = secured.users_short_of(case.needs).await.into_iter();
                let mut tries: Vec<_> = short.map(|((_, kind), user)| (user, vec![kind])).collect();
                if version == api.max_version {
                    tries.extend(secured.bound_users(key, case.needs).await);
                }
                tries.push((secured.user_with(case.needs).await, Vec::new()));
                let (case, cluster) = (&case, &secured);
                let anonymously =
                    |node| async move { case.call(cluster.broker.connect_to(node).await).await };
                for anonymous in join_all(NODES.map(anonymously)).await {
                    assert_eq!(
                        anonymous.is_some(),
                        before_login,
                        "{key:?} {version}: {anonymous:?}"
                    );
                }
                for (user, refused) in &tries {
                    let ask = |node| async move {
                        let response = case.call(cluster.kafka(node, user).await).await;
                        response.unwrap_or_else(|| panic!("{key:?} {version}: closed"))
                    };
                    let mut responses = join_all(NODES.map(ask)).await;
                    if key == ApiKey::DeleteTopics && refused.is_empty() {
                        secured.create_topic(X).await;
                    }
                    // A node that is not the coordinator may say so first.
                    responses.retain(|text| {
                        !text.contains(NOT_COORDINATOR) || refusals_in(text) == *refused
                    });
                    if responses.is_empty()
                        || responses.iter().any(|text| refusals_in(text) != *refused)
                    {
                        wrong.push(format!(
                            "{key:?} {version}: expected refusals {refused:?}, got {responses:?}"
                        ));
                    }
                }
            }
        }
    }
    wrong.dedup();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[rustfmt::skip]
fn cases(key: ApiKey, version: i16, id: uuid::Uuid) -> Vec<Case> {
    macro_rules! case {
        ($request:ident, $needs:expr) => { case!($request, $needs, |_| ()) };
        ($request:ident, $needs:expr, $fill:expr) => { vec![Case::new::<m::$request>(version, &$needs, $fill)] };
    }
    /// Names partition 0 of the topic.
    macro_rules! partition {
        ($topics:expr, $name:ident, $partitions:ident) => {{
            let topic = one($topics);
            topic.$name = x();
            one(&mut topic.$partitions);
        }};
    }
    let find = |r: &mut m::FindCoordinatorRequest| if version < 4 { r.key = x() } else { r.coordinator_keys.push(x()) };
    match key {
        ApiKey::ApiVersions => case!(ApiVersionsRequest, []),
        ApiKey::SaslHandshake => case!(SaslHandshakeRequest, []),
        ApiKey::SaslAuthenticate => case!(SaslAuthenticateRequest, []),
        ApiKey::DescribeCluster => case!(DescribeClusterRequest, []),
        ApiKey::Metadata => case!(MetadataRequest, [(Describe, Topic)], |r| one(r.topics.insert(Vec::new())).name = Some(x())),
        ApiKey::Produce => case!(ProduceRequest, [(Write, Topic)], |r| { *r = produce_request(X, 0, batch(&[record(1, b"sample")])); r.topic_data[0].topic_id = id }),
        ApiKey::Fetch => case!(FetchRequest, [(Read, Topic)], |r| { *r = fetch_request(X, &[0], 0).with_max_wait_ms(0); r.topics[0].topic_id = id }),
        ApiKey::ShareFetch => vec![Case::new(version, &[(Read, Group), (Read, Topic)], |r| *r = Session::new(X, "m", id).fetch(1, &[]))],
        // Topics are checked only within a session.
        ApiKey::ShareAcknowledge => vec![Case::new(version, &[(Read, Group)], |r| *r = Session::new(X, "m", id).acknowledge(&[]))],
        ApiKey::ListOffsets => case!(ListOffsetsRequest, [(Describe, Topic)], |r| partition!(&mut r.topics, name, partitions)),
        ApiKey::OffsetForLeaderEpoch => case!(OffsetForLeaderEpochRequest, [(Describe, Topic)], |r| partition!(&mut r.topics, topic, partitions)),

        ApiKey::FindCoordinator if version == 0 => case!(FindCoordinatorRequest, [(Describe, Group)], find),
        ApiKey::FindCoordinator => [
            case!(FindCoordinatorRequest, [(Describe, Group)], find),
            case!(FindCoordinatorRequest, [(Describe, TransactionalId)], |r| { find(r); r.key_type = 1 }),
        ].concat(),
        ApiKey::JoinGroup => case!(JoinGroupRequest, [(Read, Group)], |r| r.group_id = x()),
        ApiKey::SyncGroup => case!(SyncGroupRequest, [(Read, Group)], |r| r.group_id = x()),
        ApiKey::Heartbeat => case!(HeartbeatRequest, [(Read, Group)], |r| r.group_id = x()),
        ApiKey::LeaveGroup => case!(LeaveGroupRequest, [(Read, Group)], |r| r.group_id = x()),
        ApiKey::ConsumerGroupHeartbeat => case!(ConsumerGroupHeartbeatRequest, [(Read, Group), (Describe, Topic)], |r| {
            (r.group_id, r.subscribed_topic_names) = (x(), Some(vec![x()]));
        }),
        ApiKey::ConsumerGroupDescribe => case!(ConsumerGroupDescribeRequest, [(Describe, Group)], |r| r.group_ids.push(x())),
        ApiKey::ShareGroupHeartbeat => case!(ShareGroupHeartbeatRequest, [(Read, Group), (Describe, Topic)], |r| {
            (r.group_id, r.subscribed_topic_names) = (x(), Some(vec![x()]));
        }),
        ApiKey::ShareGroupDescribe => case!(ShareGroupDescribeRequest, [(Describe, Group)], |r| r.group_ids.push(x())),
        ApiKey::DescribeShareGroupOffsets => case!(DescribeShareGroupOffsetsRequest, [(Describe, Group), (Describe, Topic)], |r| {
            one(&mut r.groups).group_id = x();
            partition!(r.groups[0].topics.insert(Vec::new()), topic_name, partitions);
        }),
        ApiKey::AlterShareGroupOffsets => case!(AlterShareGroupOffsetsRequest, [(Read, Group), (Read, Topic)], |r| {
            r.group_id = x();
            partition!(&mut r.topics, topic_name, partitions);
        }),
        ApiKey::DeleteShareGroupOffsets => case!(DeleteShareGroupOffsetsRequest, [(Admin, Group), (Read, Topic)], |r| {
            (r.group_id, one(&mut r.topics).topic_name) = (x(), x());
        }),
        ApiKey::OffsetCommit => case!(OffsetCommitRequest, [(Read, Group), (Read, Topic)], |r| {
            r.group_id = x();
            partition!(&mut r.topics, name, partitions);
        }),
        ApiKey::OffsetFetch => case!(OffsetFetchRequest, [(Describe, Group), (Describe, Topic)], |r| if version < 8 {
            r.group_id = x();
            partition!(r.topics.insert(Vec::new()), name, partition_indexes);
        } else {
            one(&mut r.groups).group_id = x();
            partition!(r.groups[0].topics.insert(Vec::new()), name, partition_indexes);
        }),
        ApiKey::OffsetDelete => case!(OffsetDeleteRequest, [(Admin, Group)], |r| r.group_id = x()),
        ApiKey::ListGroups => case!(ListGroupsRequest, []),
        ApiKey::DescribeGroups => case!(DescribeGroupsRequest, [(Describe, Group)], |r| r.groups.push(x())),
        ApiKey::DeleteGroups => case!(DeleteGroupsRequest, [(Admin, Group)], |r| r.groups_names.push(x())),

        ApiKey::CreateTopics => [false, true].map(|validate_only| case!(CreateTopicsRequest, [(Create, Topic)], |r| {
            let topic = one(&mut r.topics);
            (topic.name, topic.num_partitions, topic.replication_factor) = (x(), 1, 1);
            r.validate_only = validate_only;
        })).concat(),
        ApiKey::DeleteTopics => case!(DeleteTopicsRequest, [(Admin, Topic)], |r| if version < 6 { r.topic_names.push(x()) } else { one(&mut r.topics).name = Some(x()) }),
        ApiKey::DeleteRecords => case!(DeleteRecordsRequest, [(Admin, Topic)], |r| partition!(&mut r.topics, name, partitions)),
        ApiKey::CreatePartitions => case!(CreatePartitionsRequest, [(Admin, Topic)], |r| {
            let topic = one(&mut r.topics);
            (topic.name, topic.count, topic.assignments) = (x(), 1, None);
        }),
        ApiKey::DescribeTopicPartitions => case!(DescribeTopicPartitionsRequest, [(Describe, Topic)], |r| one(&mut r.topics).name = x()),
        ApiKey::AlterPartitionReassignments => case!(AlterPartitionReassignmentsRequest, [(Admin, Cluster)]),
        ApiKey::ListPartitionReassignments => case!(ListPartitionReassignmentsRequest, [(Describe, Cluster)]),
        ApiKey::UnregisterBroker => case!(UnregisterBrokerRequest, [(Admin, Cluster)]),
        ApiKey::ElectLeaders => case!(ElectLeadersRequest, [(Admin, Cluster)], |r| partition!(r.topic_partitions.insert(Vec::new()), topic, partitions)),
        // Before version 3 a refusal is an empty list, without an error code.
        ApiKey::DescribeLogDirs if version < 3 => case!(DescribeLogDirsRequest, []),
        ApiKey::DescribeLogDirs => case!(DescribeLogDirsRequest, [(Describe, Cluster)]),
        ApiKey::AlterReplicaLogDirs => case!(AlterReplicaLogDirsRequest, [(Admin, Cluster)], |r| partition!(&mut one(&mut r.dirs).topics, name, partitions)),
        ApiKey::DescribeQuorum => case!(DescribeQuorumRequest, [(Describe, Cluster)]),
        ApiKey::UpdateFeatures => case!(UpdateFeaturesRequest, [(Admin, Cluster)]),
        ApiKey::WriteTxnMarkers => case!(WriteTxnMarkersRequest, [(Admin, Cluster)], |r| partition!(&mut one(&mut r.markers).topics, name, partition_indexes)),
        ApiKey::DescribeConfigs => [
            case!(DescribeConfigsRequest, [(Describe, Topic)], |r| { one(&mut r.resources).resource_type = 2; r.resources[0].resource_name = x() }),
            case!(DescribeConfigsRequest, [(Describe, Cluster)], |r| one(&mut r.resources).resource_type = 4),
            case!(DescribeConfigsRequest, [(Describe, Group)], |r| { one(&mut r.resources).resource_type = 32; r.resources[0].resource_name = x() }),
        ].concat(),
        ApiKey::ListConfigResources => case!(ListConfigResourcesRequest, [(Describe, Cluster)]),
        ApiKey::AlterConfigs => case!(AlterConfigsRequest, [(Admin, Topic)], |r| {
            one(&mut r.resources).resource_type = 2;
            r.resources[0].resource_name = x();
        }),
        ApiKey::IncrementalAlterConfigs => [
            case!(IncrementalAlterConfigsRequest, [(Admin, Topic)], |r| { one(&mut r.resources).resource_type = 2; r.resources[0].resource_name = x() }),
            case!(IncrementalAlterConfigsRequest, [(Admin, Cluster)], |r| one(&mut r.resources).resource_type = 4),
            case!(IncrementalAlterConfigsRequest, [(Admin, Group)], |r| { one(&mut r.resources).resource_type = 32; r.resources[0].resource_name = x() }),
            case!(IncrementalAlterConfigsRequest, [(Admin, Group), (Write, Topic)], |r| {
                let group = one(&mut r.resources);
                (group.resource_type, group.resource_name) = (32, x());
                let config = one(&mut group.configs);
                (config.name, config.value) = ("errors.deadletterqueue.topic.name".into(), Some(x()));
            }),
        ].concat(),
        ApiKey::DescribeAcls => case!(DescribeAclsRequest, [(Admin, Cluster)]),
        ApiKey::CreateAcls => case!(CreateAclsRequest, [(Admin, Cluster)], |r| _ = one(&mut r.creations)),
        ApiKey::DeleteAcls => case!(DeleteAclsRequest, [(Admin, Cluster)], |r| _ = one(&mut r.filters)),
        ApiKey::DescribeUserScramCredentials => case!(DescribeUserScramCredentialsRequest, [(Admin, Cluster)]),
        ApiKey::AlterUserScramCredentials => case!(AlterUserScramCredentialsRequest, [(Admin, Cluster)], |r| _ = one(&mut r.deletions)),
        ApiKey::DescribeClientQuotas => case!(DescribeClientQuotasRequest, [(Admin, Cluster)]),
        ApiKey::AlterClientQuotas => case!(AlterClientQuotasRequest, [(Admin, Cluster)], |r| _ = one(&mut r.entries)),

        ApiKey::InitProducerId => [
            case!(InitProducerIdRequest, [(Write, TransactionalId)], |r| (r.transactional_id, r.transaction_timeout_ms) = (Some(x()), 60_000)),
        ].concat(),
        ApiKey::AddPartitionsToTxn => case!(AddPartitionsToTxnRequest, [(Write, TransactionalId), (Write, Topic)], |r| {
            r.v3_and_below_transactional_id = x();
            partition!(&mut r.v3_and_below_topics, name, partitions);
        }),
        ApiKey::AddOffsetsToTxn => case!(AddOffsetsToTxnRequest, [(Write, TransactionalId), (Read, Group)], |r| {
            (r.transactional_id, r.group_id) = (x(), x());
        }),
        ApiKey::TxnOffsetCommit => case!(TxnOffsetCommitRequest, [(Write, TransactionalId), (Read, Group), (Read, Topic)], |r| {
            (r.transactional_id, r.group_id) = (x(), x());
            partition!(&mut r.topics, name, partitions);
        }),
        ApiKey::EndTxn => case!(EndTxnRequest, [(Write, TransactionalId)], |r| r.transactional_id = x()),
        ApiKey::ListTransactions => case!(ListTransactionsRequest, []),
        ApiKey::DescribeTransactions => case!(DescribeTransactionsRequest, [(Describe, TransactionalId)], |r| r.transactional_ids.push(x())),
        ApiKey::DescribeProducers => case!(DescribeProducersRequest, [(Read, Topic)], |r| partition!(&mut r.topics, name, partition_indexes)),
        _ => panic!("{key:?} has no rule"),
    }
}

/// An encoded request, and what it needs.
#[derive(Clone)]
struct Case {
    needs: &'static [Need],
    version: i16,
    frame: Vec<u8>,
    show: fn(Bytes, i16) -> String,
}

impl Case {
    fn new<R: Request<Response: Debug> + Default>(
        version: i16,
        needs: &'static [Need],
        fill: impl FnOnce(&mut R),
    ) -> Self {
        let (mut request, mut frame) = (R::default(), Vec::new());
        fill(&mut request);
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version);
        header
            .encode(&mut frame, R::header_version(version))
            .unwrap();
        request.encode(&mut frame, version).unwrap();
        let show = |mut frame: Bytes, version| {
            ResponseHeader::decode(&mut frame, R::Response::header_version(version)).unwrap();
            format!("{:?}", R::Response::decode(&mut frame, version).unwrap())
        };
        Self {
            needs,
            version,
            frame,
            show,
        }
    }

    /// The response as text; `None` if the node closes the connection.
    async fn call(&self, mut wire: Wire) -> Option<String> {
        wire.send_frame(&self.frame).await;
        Some((self.show)(wire.receive_frame().await?, self.version))
    }
}

fn refusals_in(response: &str) -> Vec<AclResource> {
    let found = REFUSALS
        .iter()
        .filter(|(_, code)| response.contains(&format!("error_code: {code},")));
    found.map(|(kind, _)| *kind).collect()
}

fn x<T: From<StrBytes>>() -> T {
    StrBytes::from_static_str(X).into()
}

fn one<T: Default>(list: &mut Vec<T>) -> &mut T {
    list.push(T::default());
    &mut list[0]
}
