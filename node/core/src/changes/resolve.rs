//! Applies requests to a copy of the controller's state, for reviews and files. The real call is judged by its own command.

use crate::{
    Core,
    access::Rule,
    control::refusal,
    users::{acl_records, checked_settings, parse_bindings},
};
use imprint_node_base::{access::password::PasswordRecord, failure::Failure, support::btree};
use imprint_node_state::controller::{
    Command, ControllerState, CreateTopic, Verdict,
    kafka_access::ChangeBindings,
    maintenance::AddPartitions,
    mutation::Mutation,
    settings,
    tenants::{DeleteTenant, SetTenant, TenantSpec},
    users::{ChangeAcls, DeleteUser, PutUser},
};
use imprint_proto::v1;

/// A request that can be tried out.
pub(crate) trait Resolve: Rule {
    /// `state` may be changed in part if this fails. The default is for a request that changes another state machine.
    fn resolve(&self, _core: &Core, _state: &mut ControllerState) -> Result<(), Failure> {
        Ok(())
    }
}

impl Resolve for v1::TrimTopicRequest {}
impl Resolve for v1::EraseKeyRequest {}
impl Resolve for v1::SeekGroupRequest {}
impl Resolve for v1::ResetQueueRequest {}
impl Resolve for v1::DeleteGroupRequest {}
impl Resolve for v1::DeleteSchemaRequest {}

fn apply(command: Command, state: &mut ControllerState) -> Result<(), Failure> {
    match state.apply(command) {
        answer if answer.verdict == Verdict::Done => Ok(()),
        answer => Err(refusal(answer)),
    }
}

impl Resolve for v1::CreateTopicRequest {
    fn resolve(&self, core: &Core, state: &mut ControllerState) -> Result<(), Failure> {
        let given = settings::canonical_or_unset("settings", &btree::map(self.settings.clone()));
        let mut all = given.map_err(|refusal| Failure::invalid(&refusal.field, refusal.problem))?;
        let cluster = core.node.settings_under(&state.sections.cluster_settings);
        crate::admin::Admin::write_out_all_defaults((state, &cluster), &self.name, &mut all);
        settings::write_out_initial(&mut all, |feature| state.versions.is_on(feature));
        let create = CreateTopic {
            name: self.name.clone(),
            partitions: self.partitions,
            replication: match self.replication {
                0 => state.tenant_min_replication(&self.name),
                given => given,
            },
            settings: all,
            token: [0; 16],
        };
        apply(Command::CreateTopic(create), state)
    }
}

impl Resolve for v1::UpdateTopicRequest {
    fn resolve(&self, core: &Core, state: &mut ControllerState) -> Result<(), Failure> {
        apply(
            Command::UpdateTopic(core.admin.checked_update(self)?),
            state,
        )
    }
}

impl Resolve for v1::DeleteTopicRequest {
    fn resolve(&self, _: &Core, state: &mut ControllerState) -> Result<(), Failure> {
        apply(
            Command::DeleteTopic {
                name: self.name.clone(),
            },
            state,
        )
    }
}

impl Resolve for v1::CreateUserRequest {
    fn resolve(&self, core: &Core, state: &mut ControllerState) -> Result<(), Failure> {
        put_user(core, (&self.name, self.password.is_some()), Some(1))?
            .apply(state)
            .map(drop)
    }
}

/// A file only sets a password.
impl Resolve for v1::UpdateUserRequest {
    fn resolve(&self, core: &Core, state: &mut ControllerState) -> Result<(), Failure> {
        put_user(core, (&self.name, self.password.is_some()), None)?
            .apply(state)
            .map(drop)
    }
}

fn put_user(
    core: &Core,
    (name, has_password): (&str, bool),
    creation: Option<u64>,
) -> Result<PutUser, Failure> {
    if has_password {
        core.node.access.check_settable(name)?;
    }
    Ok(PutUser {
        name: name.to_owned(),
        creation,
        password: has_password.then(|| PasswordRecord::decoy(&[], name)),
        remove_password: false,
        write_quota: None,
        read_quota: None,
    })
}

/// For requests that are one mutation.
macro_rules! mutations {
    ($r:ident, $state:ident: $($request:ident => $mutation:expr;)*) => {$(
        impl Resolve for v1::$request {
            fn resolve(&self, _: &Core, $state: &mut ControllerState) -> Result<(), Failure> {
                let $r = self;
                let mutation = $mutation;
                mutation.apply($state).map(drop)
            }
        }
    )*};
}

mutations! {
    r, state:
    AddPartitionsRequest => AddPartitions {
        topic: r.topic.clone(),
        topic_id: state.topics.get(&r.topic).map_or(0, |topic| topic.topic_id),
        total: r.total,
    };
    UpdateClusterConfigRequest => checked_settings(r)?;
    SetTenantRequest => SetTenant {
        spec: TenantSpec::try_from(r.tenant.clone().unwrap_or_default())?,
        sizes: Default::default(),
        expected_revision: None,
    };
    DeleteTenantRequest => DeleteTenant { prefix: r.prefix.clone() };
    DeleteUserRequest => DeleteUser { name: r.name.clone() };
    CreateAclsRequest => ChangeAcls { grant: acl_records(&r.acls)?, revoke: Vec::new() };
    DeleteAclsRequest => ChangeAcls { grant: Vec::new(), revoke: acl_records(&r.acls)? };
    CreateBindingsRequest => ChangeBindings { add: parse_bindings(&r.bindings)?, remove: Default::default() };
    DeleteBindingsRequest => ChangeBindings { add: Vec::new(), remove: btree::set(parse_bindings(&r.bindings)?) };
}
