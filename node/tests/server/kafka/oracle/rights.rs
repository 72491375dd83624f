//! A user with random ACLs tries every kind of request. No request changes what a later one sees.
//!
//! A case is named after the operations that the user was allowed, or denied (`-READ`), on the resources concerned.

use super::{
    requests::{self, SET, some_records, text},
    side::Side,
    system::{ROOT, user_name},
};
use crate::kafka::{batch, fetch_request, produce_request};
use kafka_protocol::messages::{
    create_acls_request::AclCreation, delete_acls_request::DeleteAclsFilter, *,
};
use std::collections::BTreeSet;

const ROUNDS: usize = 3;

// Resource types.
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
const TRANSACTIONAL_ID: i8 = 5;

const ELSEWHERE: &str = "192.0.2.1";

const ANY: i8 = 1;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;

type Operation = (&'static str, i8);
const ALL: Operation = ("ALL", 2);
const READ: Operation = ("READ", 3);
const WRITE: Operation = ("WRITE", 4);
const CREATE: Operation = ("CREATE", 5);
const DELETE: Operation = ("DELETE", 6);
const ALTER: Operation = ("ALTER", 7);
const DESCRIBE: Operation = ("DESCRIBE", 8);
const DESCRIBE_CONFIGS: Operation = ("DESCRIBE_CONFIGS", 10);
const ALTER_CONFIGS: Operation = ("ALTER_CONFIGS", 11);

struct Rights {
    principal: String,
    /// By resource type. Each covers all the seed's resources of its type.
    held: BTreeSet<(i8, String)>,
}

pub async fn run(side: &mut Side<'_>) {
    let mut rights = Rights {
        principal: format!("User:{}", user_name(side.worker)),
        held: BTreeSet::new(),
    };
    let topic = side.create_topic("t", 1, 1, &[]).await;
    side.ask(3, &requests::find_coordinator(0, &side.name("g")))
        .await;
    side.ask(3, &requests::find_coordinator(1, &side.name("x")))
        .await;
    side.ask(8, &requests::commit(&side.name("g"), &topic, 0, 0))
        .await;
    for _ in 0..ROUNDS {
        for _ in 0..side.within(1..4) {
            rights.grant(side).await;
        }
        // Kafka's broker applies ACLs after the configs of the same change, so the first barrier may pass too early.
        side.barrier().await;
        side.barrier().await;
        side.user = user_name(side.worker);
        rights.try_topics(side, &topic).await;
        rights.try_groups(side, &topic).await;
        rights.try_others(side).await;
        side.user = ROOT.into();
    }
    super::users::run(side).await;
    rights.grant_unusual(side).await;
    rights.revoke(side).await;
}

impl Rights {
    fn binding(&self, resource: i8, pattern: i8, name: &str, operation: i8) -> AclCreation {
        AclCreation::default()
            .with_resource_type(resource)
            .with_resource_pattern_type(pattern)
            .with_resource_name(text(name))
            .with_principal(text(&self.principal))
            .with_host("*".into())
            .with_operation(operation)
            .with_permission_type(ALLOW)
    }

    async fn grant(&mut self, side: &mut Side<'_>) {
        let resource = side.pick(&[TOPIC, TOPIC, TOPIC, GROUP, GROUP, TRANSACTIONAL_ID, CLUSTER]);
        let (name, operation) = side.pick(match resource {
            TOPIC => &[
                ALL,
                READ,
                READ,
                WRITE,
                WRITE,
                CREATE,
                DELETE,
                ALTER,
                DESCRIBE,
                DESCRIBE_CONFIGS,
                ALTER_CONFIGS,
            ][..],
            GROUP => &[ALL, READ, READ, DELETE, DESCRIBE],
            TRANSACTIONAL_ID => &[ALL, WRITE, DESCRIBE],
            _ => &[
                ALL,
                READ,
                CREATE,
                ALTER,
                DESCRIBE,
                DESCRIBE_CONFIGS,
                ALTER_CONFIGS,
            ],
        });
        let (case, pattern, resource_name) = match side.within(0..6) {
            _ if resource == CLUSTER => ("cluster", LITERAL, "kafka-cluster".to_owned()),
            0 => ("wildcard", LITERAL, "*".to_owned()),
            1 => ("elsewhere", LITERAL, side.name("")),
            2 => ("elsewhere", PREFIXED, side.name("other")),
            _ => ("prefix", PREFIXED, side.name("")),
        };
        let denies = side.one_in(4);
        let host = side.pick(&["*", "*", "*", "127.0.0.1", "127.0.0.0/8", ELSEWHERE]);
        let mut binding = self
            .binding(resource, pattern, &resource_name, operation)
            .with_permission_type(if denies { DENY } else { ALLOW })
            .with_host(host.into());
        // The right to write any topic would give the users of other seeds their producer ids.
        let writes = resource == TOPIC && [ALL.1, WRITE.1].contains(&operation);
        // Only on this seed's names, since other seeds run meanwhile. A denial for everybody would bind Imprint's root too.
        if case == "prefix" && !denies && side.one_in(4) && !writes {
            binding.principal = "User:*".into();
        }
        side.step(
            case,
            1..=3,
            &CreateAclsRequest::default().with_creations(vec![binding]),
        )
        .await;
        if case != "elsewhere" && host != ELSEWHERE {
            let sign = if denies { "-" } else { "" };
            self.held.insert((resource, format!("{sign}{name}")));
        }
    }

    /// On a topic that nobody uses.
    async fn grant_unusual(&self, side: &mut Side<'_>) {
        let binding = self.binding(TOPIC, LITERAL, &side.name("unusual"), READ.1);
        let (case, binding) = match side.within(0..9) {
            0 => ("host-name", binding.with_host("host.invalid".into())),
            1 => ("no-host", binding.with_host("".into())),
            2 => ("bad-range", binding.with_host("10.0.0.0/33".into())),
            3 => ("any-operation", binding.with_operation(ANY)),
            4 => ("no-type", binding.with_principal("nobody".into())),
            5 => ("subject", binding.with_principal("User:CN=a,O=b".into())),
            6 => ("group", binding.with_principal("Group:a".into())),
            7 => ("misnamed-cluster", binding.with_resource_type(CLUSTER)),
            _ => ("no-name", binding.with_resource_name("".into())),
        };
        side.step(
            case,
            1..=3,
            &CreateAclsRequest::default().with_creations(vec![binding]),
        )
        .await;
    }

    async fn revoke(&self, side: &mut Side<'_>) {
        let filter = DeleteAclsFilter::default()
            .with_resource_type_filter(ANY)
            .with_pattern_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_principal_filter(Some(text(&self.principal)))
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let everybody = filter
            .clone()
            .with_principal_filter(Some("User:*".into()))
            .with_resource_name_filter(Some(text(&side.name(""))));
        // Matches no wildcard, which another seed might have made.
        let unusual = filter
            .clone()
            .with_principal_filter(None)
            .with_resource_name_filter(Some(text(&side.name("unusual"))));
        let request = DeleteAclsRequest::default().with_filters(vec![filter, everybody, unusual]);
        let results = side.ask(3, &request).await.filter_results;
        let deleted = results.iter().map(|result| {
            let acls = result.matching_acls.iter().map(|acl| {
                let (resource, name) = (acl.resource_type, acl.resource_name.as_str());
                let (principal, host) = (acl.principal.as_str(), acl.host.as_str());
                format!(
                    "{resource} {} {name} {principal} {host} {} {}",
                    acl.pattern_type, acl.operation, acl.permission_type
                )
            });
            Vec::from_iter(acls.collect::<BTreeSet<_>>())
        });
        side.record("", 3, &request, &Vec::from_iter(deleted));
        side.barrier().await;
        side.barrier().await;
        side.user = user_name(side.worker);
        side.step(
            "revoked",
            0..=12,
            &requests::metadata(Some(&[&side.name("t")])),
        )
        .await;
    }

    /// For example `topic=READ+WRITE cluster=`.
    fn case(&self, resources: &[i8]) -> String {
        let on = |resource: &i8| {
            let held = self.held.iter().filter(|(kind, _)| kind == resource);
            let names: Vec<&str> = held.map(|(_, name)| name.as_str()).collect();
            let kind = ["topic", "group", "cluster", "id"][(resource - TOPIC) as usize];
            format!("{kind}={}", names.join("+"))
        };
        let all: Vec<String> = resources.iter().chain([&CLUSTER]).map(on).collect();
        all.join(" ")
    }

    async fn try_topics(&self, side: &mut Side<'_>, topic: &str) {
        let (case, absent) = (self.case(&[TOPIC]), side.name("absent"));
        side.step(&case, 0..=12, &requests::metadata(Some(&[topic, &absent])))
            .await;
        let operations =
            requests::metadata(Some(&[topic])).with_include_topic_authorized_operations(true);
        side.step(&case, 8..=12, &operations).await;
        let all = requests::metadata(None);
        let mut listed = side.ask(12, &all).await;
        listed.topics.retain(|one| one.name == Some(text(topic)));
        side.record(&case, 12, &all, &listed);
        side.step(
            &case,
            3..=9,
            &produce_request(topic, 0, batch(&some_records(side, 1))),
        )
        .await;
        requests::fetch(side, &case, 12, fetch_request(topic, &[0], 0)).await;
        side.step(&case, 1..=7, &requests::list_offsets(topic, 0, -1, -1))
            .await;
        side.step(&case, 0..=2, &requests::delete_records(topic, 0, 0))
            .await;
        side.step(
            &case,
            1..=4,
            &requests::describe_configs(topic, Some(&["cleanup.policy"])),
        )
        .await;
        let alter = requests::alter_configs(topic, &[("retention.ms", SET, Some("3600000"))]);
        side.step(&case, 0..=1, &alter.with_validate_only(true))
            .await;
        side.step(
            &case,
            0..=3,
            &requests::create_partitions(topic, 2).with_validate_only(true),
        )
        .await;
        let create = CreateTopicsRequest::default().with_topics(vec![requests::new_topic(
            &absent,
            1,
            1,
            &[],
        )]);
        side.step(&case, 2..=4, &create.with_validate_only(true))
            .await;
        side.step(&case, 1..=5, &requests::delete_topic(&absent))
            .await;
    }

    async fn try_groups(&self, side: &mut Side<'_>, topic: &str) {
        let (case, group) = (self.case(&[GROUP]), side.name("g"));
        side.step(&case, 0..=3, &requests::find_coordinator(0, &group))
            .await;
        let describe = DescribeGroupsRequest::default().with_groups(vec![text(&group)]);
        side.step(
            &case,
            3..=5,
            &describe.with_include_authorized_operations(true),
        )
        .await;
        let heartbeat = HeartbeatRequest::default()
            .with_group_id(text(&group))
            .with_member_id("nobody".into());
        side.step(&case, 0..=4, &heartbeat).await;
        side.step(
            &case,
            0..=5,
            &DescribeGroupsRequest::default().with_groups(vec![text(&group)]),
        )
        .await;
        let all = ListGroupsRequest::default();
        let mut listed = side.ask(4, &all).await;
        listed.groups.retain(|one| one.group_id.as_str() == group);
        side.record(&case, 4, &all, &listed);
        let delete =
            DeleteGroupsRequest::default().with_groups_names(vec![text(&side.name("absent"))]);
        side.step(&case, 0..=2, &delete).await;

        let case = self.case(&[GROUP, TOPIC]);
        side.step(&case, 2..=8, &requests::commit(&group, topic, 0, 0))
            .await;
        let version = side.within(2..=8);
        let fetch = requests::fetch_offsets(version, &group, side.pick(&[None, Some(topic)]));
        side.step(&case, version..=version, &fetch).await;
        side.step(&case, 0..=0, &requests::delete_offset(&group, topic, 7))
            .await;
    }

    async fn try_others(&self, side: &mut Side<'_>) {
        let (case, id) = (self.case(&[TRANSACTIONAL_ID]), side.name("x"));
        side.step(&case, 1..=3, &requests::find_coordinator(1, &id))
            .await;
        side.step(&case, 0..=4, &requests::init_producer(Some(&id)))
            .await;
        let describe = DescribeTransactionsRequest::default()
            .with_transactional_ids(vec![text(&side.name("absent"))]);
        side.step(&case, 0..=0, &describe).await;

        let request = requests::init_producer(None);
        let code = side.ask(4, &request).await.error_code;
        side.record("idempotent-as-user", 4, &request, &code);

        let case = self.case(&[]);
        let cluster =
            DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
        side.step(&case, 0..=0, &cluster).await;
        super::users::try_as_user(side, &case).await;
        let acls = DescribeAclsRequest::default()
            .with_resource_type_filter(TOPIC)
            .with_resource_name_filter(Some("absent".into()))
            .with_pattern_type_filter(LITERAL)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        side.step(&case, 1..=3, &acls).await;
        let binding = self.binding(TOPIC, LITERAL, &side.name("unusual"), READ.1);
        side.step(
            &case,
            1..=3,
            &CreateAclsRequest::default().with_creations(vec![binding]),
        )
        .await;
    }
}
