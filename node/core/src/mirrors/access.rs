//! Exports a source's ACLs and users for the operator to review, and imports the reviewed users.

use super::{Mirrors, sources::SourceClient, sync::with_deadline};
use imprint_mirror::Access;
use imprint_node_base::{
    access::{bindings::Binding, rights::AclRecord, users::Users},
    failure::Failure,
    request::CallContext,
};
use imprint_node_state::controller::{mirrors::links::ImportUsers, users::ChangeAcls};
use imprint_proto::{envelope, v1};

/// A copy of `users` with only this user and its tokens.
fn single_user(users: &Users, name: &str) -> Users {
    let mut only = Users::default();
    only.by_name.extend(
        users
            .by_name
            .get(name)
            .map(|user| (name.to_owned(), user.clone())),
    );
    only.tokens.extend(
        users
            .tokens
            .iter()
            .filter(|(_, token)| token.user == name)
            .map(|(id, token)| (id.clone(), token.clone())),
    );
    only
}

/// What the source allows besides its bindings. It leaves time to answer the caller.
pub(super) async fn notes(client: &SourceClient, context: &CallContext) -> Vec<String> {
    let notes = tokio::time::timeout(context.left() * 3 / 4, client.source.access_notes()).await;
    let late = "the source has not told in time what its settings allow besides the ACLs";
    notes.unwrap_or_else(|_| vec![late.to_owned()])
}

impl Mirrors {
    pub async fn export_access(
        &self,
        request: v1::ExportLinkAccessRequest,
        context: &CallContext,
    ) -> Result<v1::ExportLinkAccessResponse, Failure> {
        let state = self.fresh_state(context).await?;
        let client = self
            .client_of(
                &request.link,
                &state.sections.mirrors.link(&request.link)?.spec.source,
            )
            .await?;
        let users: Users = match with_deadline(context, client.source.access()).await? {
            Access::Bindings(bindings) => {
                return Ok(v1::ExportLinkAccessResponse {
                    bindings,
                    users: Vec::new(),
                    notes: notes(&client, context).await,
                });
            }
            Access::Users(bytes) => {
                envelope::decode_checked(bytes).map_err(super::sources::unavailable)?
            }
        };
        let exported = |name: &String| {
            let mut only = single_user(&users, name);
            let acls = only.acls_of(None);
            only.by_name.values_mut().for_each(|user| user.acls.clear());
            v1::ExportedUser {
                name: name.clone(),
                acls,
                record: only.export(),
            }
        };
        Ok(v1::ExportLinkAccessResponse {
            bindings: users.bindings.sorted.iter().map(Binding::to_wire).collect(),
            users: users.by_name.keys().map(exported).collect(),
            notes: Vec::new(),
        })
    }

    pub async fn import_user(
        &self,
        request: v1::ImportUserRequest,
        context: &CallContext,
    ) -> Result<v1::ImportUserResponse, Failure> {
        let users = envelope::decode_checked(request.record)
            .map_err(|error| Failure::invalid("record", error.to_string()))?;
        let (name, mut users) = (&request.name, single_user(&users, &request.name));
        let other = || Failure::invalid("record", format!("it is not that of user {name:?}"));
        let acls = request.acls.iter().map(AclRecord::try_from);
        users.by_name.get_mut(name).ok_or_else(other)?.acls = acls.collect::<Result<_, _>>()?;
        let state = self.fresh_state(context).await?;
        let (user, mut response) = (users.user(name)?, v1::ImportUserResponse::default());
        match state.sections.users.by_name.get(name) {
            _ if self.node.access.is_superuser(name) => {}
            None => {
                self.control.mutate(ImportUsers { users }, context).await?;
                response.imported = true;
            }
            Some(known) if known.is_same_user(user) => {
                let gained = user.acls.difference(&known.acls);
                let grant = Vec::from_iter(gained.map(|acl| (name.clone(), acl.clone())));
                if !grant.is_empty() {
                    let revoke = Vec::new();
                    self.control
                        .mutate(ChangeAcls { grant, revoke }, context)
                        .await?;
                }
                response.updated = true;
            }
            Some(_) => {}
        }
        Ok(response)
    }
}
