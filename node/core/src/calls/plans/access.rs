//! Plans that grant and revoke rights, and that delete a user.

use super::Draft;
use crate::Core;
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
    request: &v1::DeleteAclsRequest,
    state: &ControllerState,
) -> Result<Draft, Failure> {
    let users = &state.sections.users;
    for acl in &request.acls {
        if !users.acls_of(Some(acl.user.as_str())).contains(acl) {
            return Err(not_found(&rights::describe(acl)));
        }
    }
    let question = "Revoke this? Clients that use it fail at once.";
    of_acls(question, &request.acls, users)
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
    request: &v1::DeleteBindingsRequest,
    state: &ControllerState,
) -> Result<Draft, Failure> {
    let mut draft = Draft::new(match request.bindings.iter().any(|one| one.deny) {
        true => "Remove this? Without a denial, what is granted applies again.",
        false => "Revoke this? Clients that use it fail at once.",
    });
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
    let tokens = users.tokens.iter().filter(|(_, token)| token.user == *name);
    let tokens = Vec::from_iter(tokens.map(|(id, _)| id));
    let acls = users.acls_of(Some(name.as_str()));
    let mut draft = Draft::new(format!("Delete user {name}, including tokens and rights?"));
    draft.rests_on_user(name, users)?;
    draft.fact("Tokens").count = Some(Figure::exact(tokens.len() as u64));
    for acl in &acls {
        draft.fact("Right").text = rights::describe(acl);
    }
    draft.rests_on((tokens, acls), "the user's tokens or rights have changed");
    Ok(draft)
}

impl Draft {
    fn rests_on_user(&mut self, name: &str, users: &Users) -> Result<(), Failure> {
        let otherwise = format!("user {name} was deleted and created again");
        self.rests_on(users.user(name)?.creation, otherwise);
        Ok(())
    }
}
