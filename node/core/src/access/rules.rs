//! How a request is authorized and audited, and the helpers that the rows of `node/core/src/calls.rs` use for it.

use imprint_node_base::access::{
    AuthMethod, Part, Principal,
    Resource::{
        self, Backup, BackupOf, Cluster, Everything, Group, Subject, Topic, TransactionalId, Users,
        WholeTopic,
    },
    Right::{
        self, Admin, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write,
    },
    bindings,
    rights::describe,
    users::MAX_ACLS_PER_USER,
};
use imprint_node_base::finding::Code;
use imprint_node_base::support::{btree, list::abridged};
use imprint_proto::v1;

pub type Need<'a> = (Right, Resource<'a>);

/// How a type of request is authorized.
pub trait Rule: Sync {
    /// The rights that the caller must have. With none, any user may call.
    fn needs(&self, caller: &Principal) -> Vec<Need<'_>>;

    /// The lines for the audit log. They must hold no secret.
    fn actions(&self) -> Vec<String> {
        Vec::new()
    }

    /// For a request whose change is judged: the risks that it is named for, or has a flag for.
    fn accepts(&self) -> Option<Vec<Code>> {
        None
    }

    /// What the audit line is about, if that is not the first resource that it needs.
    fn subject(&self) -> Option<String> {
        None
    }

    /// For an action that applications make routinely: what two requests share if the second only repeats the first.
    fn repeat_key(&self) -> Option<Vec<u8>> {
        None
    }

    /// The bytes that count against the write quota.
    fn written_bytes(&self) -> u64 {
        0
    }
}

pub(crate) const NOTHING: [Code; 0] = [];
pub(crate) const MOVED_KEYS: [Code; 2] = [Code::MovesKeys, Code::SplitsKeys];
pub(crate) const OF_SETTINGS: [Code; 3] = [
    Code::ForgetsSooner,
    Code::LimitsNobody,
    Code::TurnsLoginsOff,
];

pub(crate) fn flagged<const N: usize>(flag: bool, codes: [Code; N]) -> impl Iterator<Item = Code> {
    codes.into_iter().filter(move |_| flag)
}

/// Such as `user alice, bob and 3 more`.
pub(crate) fn about(kind: &str, names: impl IntoIterator<Item: ToString>) -> String {
    let names = btree::set(names.into_iter().map(|name| name.to_string()));
    format!("{kind} {}", abridged(names.into_iter(), 5))
}

pub(crate) const ANY_USER: [Need<'static>; 0] = [];
pub(crate) const OBSERVER: [Need<'static>; 1] = [(Describe, Cluster)];
pub(crate) const OPERATOR: [Need<'static>; 1] = [(Alter, Cluster)];
pub(crate) const AUDITOR: [Need<'static>; 1] = [(Describe, Users)];
/// A backup has every message, offset and setting, and the password verifiers.
pub(crate) const BACKUP: [Need<'static>; 4] = [
    (Read, Backup),
    (Describe, Backup),
    (DescribeConfigs, Backup),
    (Alter, Backup),
];
/// The same without the topics and groups that the caller is denied.
const PERMITTED_BACKUP: [Need<'static>; 4] = [
    (Read, BackupOf(Part::Cluster)),
    (Describe, BackupOf(Part::Cluster)),
    (DescribeConfigs, BackupOf(Part::Cluster)),
    (Alter, Backup),
];
pub(crate) const OWNER: [Need<'static>; 1] = [(Admin, Everything)];

pub(crate) fn to_export(skip_denied: bool) -> [Need<'static>; 4] {
    match skip_denied {
        true => PERMITTED_BACKUP,
        false => BACKUP,
    }
}

pub(crate) fn to_poll(topic: &str, is_backup: bool) -> Vec<Need<'_>> {
    match is_backup {
        // An internal topic holds every group's offsets, or every subject.
        true if topic.starts_with('@') => BACKUP.into(),
        true => {
            let own = [Read, Describe].map(|right| (right, BackupOf(Part::Topic(topic))));
            PERMITTED_BACKUP.into_iter().chain(own).collect()
        }
        false => vec![(Read, Topic(topic))],
    }
}

/// A restore writes batches that no producer could, so it is for operators. Denials on other topics don't matter.
pub(crate) fn to_restore_topic(topic: &str) -> Vec<Need<'_>> {
    vec![
        (Alter, Cluster),
        (Create, WholeTopic(topic)),
        (Write, Topic(topic)),
    ]
}

pub(crate) fn to_restore_batches(request: &v1::RestoreBatchesRequest) -> Vec<Need<'_>> {
    match request.topic_id {
        0 => OWNER.into(),
        _ => to_restore_topic(&request.topic),
    }
}

pub(crate) fn to_restore_offsets(request: &v1::RestoreOffsetsRequest) -> Vec<Need<'_>> {
    match request.topic.as_ref().filter(|_| request.topic_id != 0) {
        None => OWNER.into(),
        Some(offsets) => [
            to_restore_topic(&offsets.topic),
            vec![(Read, Group(&request.group))],
        ]
        .concat(),
    }
}

pub(crate) fn name_of(topic: Option<&v1::BackupTopic>) -> &str {
    topic.map_or("", |topic| &topic.name)
}

/// Users may replace the password that they logged in with. A token must not yield a credential that outlives it.
pub(crate) fn to_update_user(
    request: &v1::UpdateUserRequest,
    caller: &Principal,
) -> Vec<Need<'static>> {
    let replaces_own = caller.login.as_ref().is_some_and(|login| {
        let only_password = v1::UpdateUserRequest {
            name: login.user.to_string(),
            password: request.password.clone(),
            ..Default::default()
        };
        matches!(login.method, AuthMethod::Password { .. }) && *request == only_password
    });
    match replaces_own {
        true => ANY_USER.into(),
        false => OPERATOR.into(),
    }
}

pub(crate) fn to_rotate_password(name: &str, caller: &Principal) -> Vec<Need<'static>> {
    let replacement = v1::UpdateUserRequest {
        name: name.to_owned(),
        ..Default::default()
    };
    to_update_user(&replacement, caller)
}

/// Whoever can change the settings of logins can get every right.
pub(crate) fn to_configure_cluster(request: &v1::UpdateClusterConfigRequest) -> Vec<Need<'static>> {
    let mut names = request.set.keys().chain(&request.unset);
    let logins = names
        .any(|name| name.starts_with("auth."))
        .then_some((Alter, Cluster));
    [(AlterConfigs, Cluster)]
        .into_iter()
        .chain(logins)
        .collect()
}

/// The handlers refuse a request without a producer.
pub(crate) fn to_write_as(producer: Option<&v1::TransactionalIdentity>) -> Option<Need<'_>> {
    producer.map(|producer| (Write, TransactionalId(&producer.transactional_id)))
}

pub(crate) fn to_add_partitions(request: &v1::AddToTransactionRequest) -> Vec<Need<'_>> {
    let mut needs = Vec::from_iter(to_write_as(request.producer.as_ref()));
    needs.extend(request.partitions.iter().map(|p| (Write, Topic(&p.topic))));
    needs
}

pub(crate) fn to_commit_offsets(request: &v1::CommitTransactionOffsetsRequest) -> Vec<Need<'_>> {
    let mut needs = Vec::from_iter(to_write_as(request.producer.as_ref()));
    if let Some(commit) = &request.offsets {
        needs.push((Read, Group(&commit.group)));
        needs.extend(commit.offsets.iter().map(|p| (Read, Topic(&p.topic))));
    }
    needs
}

/// A filter shows who uses its topic and its group.
pub(crate) fn with_filter<'a>(
    [on_cluster]: [Need<'static>; 1],
    filter: Option<&'a v1::ClientFilter>,
) -> Vec<Need<'a>> {
    let mut needs: Vec<Need<'a>> = vec![on_cluster];
    if let Some(filter) = filter {
        needs.extend(filter.topic.as_deref().map(|name| (Describe, Topic(name))));
        needs.extend(filter.group.as_deref().map(|name| (Describe, Group(name))));
    }
    needs
}

/// The handlers refuse a request without a worker.
pub(crate) fn to_work(worker: Option<&v1::QueueWorker>) -> Vec<Need<'_>> {
    worker.map_or(Vec::new(), |worker| {
        group_and_topics(Read, &worker.group, worker.topics.iter())
    })
}

/// The server writes dead letters on the caller's behalf.
pub(crate) fn to_configure_queue(request: &v1::ConfigureQueueRequest) -> Vec<Need<'_>> {
    let dead_letters = request
        .settings
        .as_ref()
        .and_then(|settings| named(settings.dead_letter_topic()));
    let mut needs = vec![(AlterConfigs, Group(&request.group))];
    needs.extend(dead_letters.map(|topic| (Write, Topic(topic))));
    needs
}

/// A permanent deletion makes records unreadable, whichever topic has them.
pub(crate) fn to_delete_schema(request: &v1::DeleteSchemaRequest) -> Vec<Need<'_>> {
    match request.permanent {
        true => OWNER.into(),
        false => vec![(Delete, Subject(&request.subject))],
    }
}

pub(crate) fn to_configure_schemas(config: Option<&v1::SchemaConfig>) -> Vec<Need<'_>> {
    match config.and_then(|config| named(&config.subject)) {
        Some(subject) => vec![(AlterConfigs, Subject(subject))],
        None => OWNER.into(),
    }
}

/// They leave out the schemas' texts.
pub(crate) fn import_audit_lines(request: &v1::ImportSchemasRequest) -> Vec<String> {
    let versions = request
        .entries
        .iter()
        .flat_map(|entry| &entry.version)
        .map(|one| format!("Import{one:?}"));
    let configs = request.configs.iter().map(|one| format!("Import{one:?}"));
    let ids =
        (request.next_id > 0).then(|| format!("ImportSchemas {{ next_id: {} }}", request.next_id));
    versions
        .chain(configs)
        .chain(ids)
        .take(MAX_ACLS_PER_USER)
        .collect()
}

pub(crate) fn named(name: &str) -> Option<&str> {
    (!name.is_empty()).then_some(name)
}

pub(crate) fn group_and_topics<'a>(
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
pub(crate) fn whole(request: &dyn std::fmt::Debug) -> [String; 1] {
    [format!("{request:?}").replacen("Request", "", 1)]
}

pub(crate) fn hidden(password: Option<&str>) -> Option<String> {
    password.map(|_| "(hidden)".to_owned())
}

pub(crate) fn acl_audit_lines(action: &str, acls: &[v1::Acl]) -> Vec<String> {
    let acls = acls.iter().take(MAX_ACLS_PER_USER);
    acls.map(|acl| format!("{action} {}", describe(acl)))
        .collect()
}

pub(crate) fn binding_audit_lines(action: &str, all: &[v1::Binding]) -> Vec<String> {
    let all = all.iter().take(MAX_ACLS_PER_USER);
    all.map(|one| format!("{action} {}", bindings::describe(one)))
        .collect()
}
