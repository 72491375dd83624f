//! The rights that each request needs, and what the audit log says about it.

use crate::access::{
    Principal, Proof,
    Resource::{self, Cluster, Everything, Group, Topic, TransactionalId},
    Right::{self, Admin, Create, Describe, Read, Write},
    rights::describe,
    token,
    users::MAX_ACLS_PER_USER,
};
use imprint_proto::v1;
use prost::Message;

pub(crate) type Need<'a> = (Right, Resource<'a>);

/// How a type of request is authorized.
#[diagnostic::on_unimplemented(note = "add a line to `rules!` in core/access/rules.rs")]
pub(crate) trait Rule: Sync {
    /// The rights that the caller must have. With none, any user may call.
    fn needs(&self, caller: &Principal) -> Vec<Need<'_>>;

    /// The lines for the audit log. They must hold no secret.
    fn actions(&self) -> Vec<String> {
        Vec::new()
    }

    /// What counts against the write quota.
    fn written_bytes(&self) -> u64 {
        0
    }
}

macro_rules! rules {
    ($r:ident: $($request:ident => $needs:expr $(, audit $actions:expr)? $(, writes $bytes:expr)?;)*) => {$(
        #[allow(unused_variables, reason = "not every rule depends on the request")]
        impl Rule for v1::$request {
            fn needs(&self, _caller: &Principal) -> Vec<Need<'_>> {
                let $r = self;
                Vec::from($needs)
            }

            $(fn actions(&self) -> Vec<String> {
                let $r = self;
                Vec::from($actions)
            })?

            $(fn written_bytes(&self) -> u64 {
                let $r = self;
                $bytes as u64
            })?
        }
    )*};
}

const ANY_USER: [Need<'static>; 0] = [];
const OBSERVER: [Need<'static>; 1] = [(Describe, Cluster)];
const OPERATOR: [Need<'static>; 1] = [(Admin, Cluster)];
const OWNER: [Need<'static>; 1] = [(Admin, Everything)];

rules! { r:
    SendRequest => [(Write, Topic(&r.topic))], writes r.batch.len();
    SendTextRequest => [(Write, Topic(&r.topic))], writes r.encoded_len();
    // Taking a name fences the producer that has it.
    InitProducerRequest => named(&r.name).map(|name| (Write, TransactionalId(name))).as_slice();
    PollRequest => [(Read, Topic(&r.topic))];
    PollTextRequest => [(Read, Topic(&r.topic))];
    GetOffsetsRequest => [(Describe, Topic(&r.topic))];
    OffsetForEpochRequest => [(Describe, Topic(&r.topic))];
    OffsetForTimeRequest => [(Describe, Topic(&r.topic))];

    ListTopicsRequest => ANY_USER;
    GetTopicRequest => [(Describe, Topic(&r.name))];
    DescribePartitionsRequest => [(Describe, Topic(&r.topic))];
    CreateTopicRequest => [(Create, Topic(&r.name))], audit whole(r);
    UpdateTopicRequest => [(Admin, Topic(&r.name))], audit whole(r);
    DeleteTopicRequest => [(Admin, Topic(&r.name))], audit whole(r);
    TrimPartitionRequest => [(Admin, Topic(&r.topic))], audit whole(r);
    TrimTopicRequest => [(Admin, Topic(&r.topic))], audit whole(r);
    AddPartitionsRequest => [(Admin, Topic(&r.topic))], audit whole(r);
    VerifyRequest => [(Admin, named(&r.topic).map_or(Everything, Topic))], audit whole(r);

    JoinGroupRequest => group_and_topics(Read, &r.group, r.topics.iter());
    GroupHeartbeatRequest => group_and_topics(Read, &r.group, r.owned.iter().map(|p| &p.topic));
    LeaveGroupRequest => [(Read, Group(&r.group))];
    CommitOffsetsRequest => group_and_topics(Read, &r.group, r.offsets.iter().map(|p| &p.topic));
    FetchOffsetsRequest => group_and_topics(Describe, &r.group, r.partitions.iter().map(|p| &p.topic));
    DescribeGroupRequest => [(Describe, Group(&r.group))];
    SeekGroupRequest => group_and_topics(Read, &r.group, r.partitions.iter().map(|p| &p.topic).chain([&r.topic])), audit whole(r);
    DeleteGroupRequest => [(Admin, Group(&r.group))], audit whole(r);

    // The other transaction calls are authorized as they are validated, in `transactions::native`.
    AbortTransactionRequest => [(Write, TransactionalId(&r.transactional_id))], audit whole(r);

    ListMembersRequest => OBSERVER;
    ListMovesRequest => OBSERVER;
    PlanRebalanceRequest => OBSERVER;
    CanStopRequest => OBSERVER;
    GetReplicationStatusRequest => OBSERVER;
    GetFeaturesRequest => OBSERVER;
    AddMemberRequest => OPERATOR, audit whole(r);
    RemoveMemberRequest => OPERATOR, audit whole(r);
    MoveReplicasRequest => OPERATOR, audit whole(r);
    SetReplicationRequest => OPERATOR, audit whole(r);
    CancelMovesRequest => OPERATOR, audit whole(r);
    SetMoveThrottleRequest => OPERATOR, audit whole(r);
    TransferLeaderRequest => OPERATOR, audit whole(r);
    SetLeaderBalanceRequest => OPERATOR, audit whole(r);
    DrainRequest => OPERATOR, audit whole(r);
    UndrainRequest => OPERATOR, audit whole(r);
    SetFeatureRequest => OPERATOR, audit whole(r);
    ReplaceVolumeRequest => OPERATOR, audit whole(r);

    GetCheckpointRequest => OWNER, audit whole(r);
    ExportOffsetsRequest => OWNER;
    BeginRestoreRequest => OWNER, audit [format!("BeginRestore {{ backup_id: {:?}, dry_run: {} }}", r.backup_id, r.dry_run)];
    RestoreBatchesRequest => OWNER;
    RestoreOffsetsRequest => OWNER;
    FinishRestoreRequest => OWNER, audit whole(r);

    WhoAmIRequest => ANY_USER;
    ListUsersRequest => OPERATOR;
    ListAclsRequest => OPERATOR;
    CreateUserRequest => OPERATOR, audit whole(&Self { password: hidden(r.password.as_deref()), ..r.clone() });
    DeleteUserRequest => OPERATOR, audit whole(r);
    CreateTokenRequest => OPERATOR, audit whole(r);
    RevokeTokenRequest => OPERATOR, audit if token::is_id(&r.id) { whole(r) } else { whole(&Self::default()) };
    CreateAclsRequest => OPERATOR, audit each_acl("CreateAcl", &r.acls);
    DeleteAclsRequest => OPERATOR, audit each_acl("DeleteAcl", &r.acls);
}

impl Rule for v1::UpdateUserRequest {
    /// Users may replace the password that they logged in with. A token must not yield a credential that outlives it.
    fn needs(&self, caller: &Principal) -> Vec<Need<'_>> {
        let replaces_own = caller.login.as_ref().is_some_and(|login| {
            let only_password = Self {
                name: login.user.to_string(),
                password: self.password.clone(),
                ..Self::default()
            };
            matches!(login.proof, Proof::Password { .. }) && *self == only_password
        });
        match replaces_own {
            true => ANY_USER.into(),
            false => OPERATOR.into(),
        }
    }

    fn actions(&self) -> Vec<String> {
        let password = hidden(self.password.as_deref());
        whole(&Self {
            password,
            ..self.clone()
        })
        .into()
    }
}

fn named(name: &str) -> Option<&str> {
    (!name.is_empty()).then_some(name)
}

fn group_and_topics<'a>(
    right: Right,
    group: &'a str,
    topics: impl Iterator<Item = &'a String>,
) -> Vec<Need<'a>> {
    let mut needs = vec![(right, Group(group))];
    needs.extend(topics.filter_map(|topic| Some((right, Topic(named(topic)?)))));
    needs.dedup();
    needs
}

/// The method's name and every field of its request.
fn whole(request: &dyn std::fmt::Debug) -> [String; 1] {
    [format!("{request:?}").replacen("Request", "", 1)]
}

fn hidden(password: Option<&str>) -> Option<String> {
    password.map(|_| "(hidden)".to_owned())
}

fn each_acl(action: &str, acls: &[v1::Acl]) -> Vec<String> {
    let acls = acls.iter().take(MAX_ACLS_PER_USER);
    acls.map(|acl| format!("{action} {}", describe(acl)))
        .collect()
}
