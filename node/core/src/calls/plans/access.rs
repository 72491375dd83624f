//! Plans that grant and revoke rights, and that delete a user.

use super::Draft;
use crate::{Core, changes::Resolve, difference::Difference};
use imprint_node_base::access::{Resource, Right};
use imprint_node_base::change::Verdict;
use imprint_node_base::finding::Code;
use imprint_node_base::{
    access::{
        bindings::{self, Binding},
        rights,
        users::Users,
    },
    failure::{Failure, Subreason},
    request::CallContext,
};
use imprint_node_state::controller::ControllerState;
use imprint_proto::v1::{self, Figure};
use imprint_proto::v1::{AclResource, AclRight};

pub(super) async fn grant(
    core: &Core,
    request: &v1::CreateAclsRequest,
    state: &ControllerState,
    context: &CallContext,
) -> Result<Draft, Failure> {
    core.users.check_grant(&request.acls, context).await?;
    of_acls("Grant this?", &request.acls, &state.sections.users)
}

pub(super) fn revocation(
    core: &Core,
    request: &v1::DeleteAclsRequest,
    state: &ControllerState,
) -> Result<Draft, Failure> {
    let users = &state.sections.users;
    for acl in &request.acls {
        if !users.acls_of(Some(acl.user.as_str())).contains(acl) {
            return Err(not_found(&rights::describe(acl)));
        }
    }
    let mut after = state.clone();
    request.resolve(core, &mut after)?;
    // The call also removes the bindings that are shown as these rights.
    let bindings = Vec::from_iter(
        request
            .acls
            .iter()
            .map(|acl| Binding::like_grant(acl).to_wire()),
    );
    v1::DeleteBindingsRequest { bindings }.resolve(core, &mut after)?;
    let kept = still_granted(core, &request.acls, &after);
    let mut draft = of_acls(revocation_question(&kept), &request.acls, users)?;
    draft.add(kept);
    Ok(draft)
}

fn revocation_question(kept: &Verdict) -> &'static str {
    match kept.findings.is_empty() {
        true => "Revoke this? Clients that use it fail at once.",
        false => "Revoke this?",
    }
}

fn still_granted(core: &Core, revoked: &[v1::Acl], after: &ControllerState) -> Verdict {
    Verdict::of(revoked.iter().filter_map(|acl| {
        // No topic has this character, so only a right on the whole prefix covers the name.
        let name = format!("{}{}", acl.name, if acl.prefix { "\0" } else { "" });
        let resource = match acl.resource() {
            AclResource::Topic => Resource::Topic(&name),
            AclResource::Group => Resource::Group(&name),
            AclResource::TransactionalId => Resource::TransactionalId(&name),
            AclResource::ClusterOnly => Resource::Cluster,
            AclResource::Cluster | AclResource::Unspecified => Resource::Everything,
        };
        let right = match acl.right() {
            AclRight::Describe => Right::Describe,
            AclRight::Read => Right::Read,
            AclRight::Write => Right::Write,
            AclRight::Create => Right::Create,
            AclRight::Admin | AclRight::Backup | AclRight::Unspecified => Right::Admin,
        };
        let text = format!("another right still gives {}", rights::describe(acl));
        let is_kept =
            core.node
                .access
                .is_granted(&acl.user, &after.sections.users, (right, resource));
        is_kept.then(|| Code::StillGranted.about(format_args!("user {}", acl.user), text))
    }))
}

fn of_acls(question: &str, acls: &[v1::Acl], users: &Users) -> Result<Draft, Failure> {
    let mut draft = Draft::new(question);
    for acl in acls {
        draft.fact("Right").text = rights::describe(acl);
        draft.rests_on_user(&acl.user, users)?;
    }
    Ok(draft)
}

pub(super) fn unbinding(
    core: &Core,
    request: &v1::DeleteBindingsRequest,
    state: &ControllerState,
) -> Result<Draft, Failure> {
    let mut after = state.clone();
    request.resolve(core, &mut after)?;
    let parsed = request
        .bindings
        .iter()
        .filter_map(|one| Binding::try_from(one).ok());
    let kept = still_granted(
        core,
        &Vec::from_iter(parsed.filter_map(|one| one.as_grant())),
        &after,
    );
    let mut draft = Draft::new(match request.bindings.iter().any(|one| one.deny) {
        true => "Remove this? Without a denial, what is granted applies again.",
        false => revocation_question(&kept),
    });
    draft.add(kept);
    let stored = &state.sections.users.bindings;
    for one in &request.bindings {
        if !stored.contains(&Binding::try_from(one)?) {
            return Err(not_found(&bindings::describe(one)));
        }
        draft.fact("Kafka ACL").text = bindings::describe(one);
    }
    Ok(draft)
}

fn not_found(right: &str) -> Failure {
    Subreason::AclNotFound.failure(format!("there is no such right: {right}"))
}

pub(super) fn user_deletion(
    core: &Core,
    request: &v1::DeleteUserRequest,
    state: &ControllerState,
) -> Result<Draft, Failure> {
    let (name, users) = (&request.name, &state.sections.users);
    core.users.check_deletable(name, users)?;
    let mut after = state.clone();
    request.resolve(core, &mut after)?;
    let (difference, tokens) = (
        Difference::new(state, &after),
        after.sections.users.tokens.len(),
    );
    let mut draft = Draft::new(format!("Delete user {name}, including tokens and rights?"));
    draft.rests_on_user(name, users)?;
    draft.fact("Tokens").count = Some(Figure::exact((users.tokens.len() - tokens) as u64));
    for acl in &users.user(name)?.acls {
        draft.fact("Right").text = rights::describe(&acl.to_wire(name));
    }
    let stays = &after.sections.users.bindings;
    for one in users
        .bindings
        .sorted
        .iter()
        .filter(|one| !stays.contains(one))
    {
        draft.fact("Kafka ACL").text = bindings::describe(&one.to_wire());
    }
    let (write, read) = users.quota(name);
    for (fact, bytes) in [
        ("Write quota per second", write),
        ("Read quota per second", read),
    ] {
        if bytes > 0 {
            draft.fact(fact).bytes = Some(Figure::exact(bytes));
        }
    }
    draft.rests_on(
        difference.premise(),
        "the user's tokens or rights have changed",
    );
    Ok(draft)
}

impl Draft {
    fn rests_on_user(&mut self, name: &str, users: &Users) -> Result<(), Failure> {
        let otherwise = format!("user {name} was deleted and created again");
        self.rests_on(users.user(name)?.creation, otherwise);
        Ok(())
    }
}
