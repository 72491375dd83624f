//! The calls that manage users, tokens and ACLs.

use crate::{
    Base, CONTROLLER,
    control::Control,
    forwarded,
    local::LocalNode,
    routing::{Router, query::replica_query},
};
use imprint_node_base::{
    access::{
        bindings::Binding,
        password::{self, PasswordRecord},
        rights::AclRecord,
        token::{self, Token},
        users::{MAX_ACLS_PER_USER, MAX_LABEL_BYTES, TokenRecord, Users, check_name, check_user},
    },
    failure::{Failure, Subreason},
    request::CallContext,
    support::fan_out::join_all,
};
use imprint_node_state::controller::{
    mutation::Mutation,
    rotation::RotatePassword,
    users::{ChangeAcls, DeleteUser, PutToken, PutUser},
};
use imprint_proto::{ids::NodeId, v1};
use imprint_raft::seams::Entropy;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How long a change waits for the other nodes to apply it.
const APPLIED_WITHIN: Duration = Duration::from_secs(2);
const MAX_KEEP_OLD_MS: u64 = 30 * 24 * 3600 * 1000;
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(5);

/// Serves `imprint.v1.AccessService`.
pub struct UserAdmin {
    pub(super) node: Arc<LocalNode>,
    pub(super) router: Arc<Router>,
    pub(super) control: Arc<Control>,
    entropy: Arc<dyn Entropy>,
}

impl UserAdmin {
    pub(crate) fn new(base: &Base<'_>) -> Self {
        Self {
            node: Arc::clone(base.node),
            router: Arc::clone(base.router),
            control: Arc::clone(base.control),
            entropy: Arc::clone(&base.parts.entropy),
        }
    }

    pub(crate) async fn create_user(
        &self,
        request: v1::CreateUserRequest,
        context: &CallContext,
    ) -> Result<v1::CreateUserResponse, Failure> {
        check_user("name", &request.name)?;

        let put = PutUser {
            password: self.hash(&request.name, request.password).await?,
            name: request.name,
            creation: Some(self.entropy.next_u64()),
            remove_password: false,
            write_quota: Some(request.write_bytes_per_second),
            read_quota: Some(request.read_bytes_per_second),
        };
        self.change(put, context).await?;
        Ok(v1::CreateUserResponse {})
    }

    pub(crate) async fn update_user(
        &self,
        request: v1::UpdateUserRequest,
        context: &CallContext,
    ) -> Result<v1::UpdateUserResponse, Failure> {
        check_user("name", &request.name)?;
        if request.remove_password && request.password.is_some() {
            return Err(Failure::invalid(
                "remove_password",
                "conflicts with password",
            ));
        }
        let put = PutUser {
            password: self.hash(&request.name, request.password).await?,
            name: request.name,
            creation: None,
            remove_password: request.remove_password,
            write_quota: request.write_bytes_per_second,
            read_quota: request.read_bytes_per_second,
        };
        self.change(put, context).await?;
        Ok(v1::UpdateUserResponse {})
    }

    pub(crate) async fn rotate_password(
        &self,
        request: v1::RotatePasswordRequest,
        context: &CallContext,
    ) -> Result<v1::RotatePasswordResponse, Failure> {
        let (name, password, keep_ms) = (request.name, request.password, request.keep_old_ms);
        check_name("name", &name)?;
        let invalid = |problem: String| Err(Failure::invalid("keep_old_ms", problem));
        if keep_ms > MAX_KEEP_OLD_MS {
            return invalid(format!(
                "{keep_ms} is above {MAX_KEEP_OLD_MS}, which is 30 days"
            ));
        }
        let users = self.current(context).await?;
        let before = Vec::from_iter(users.user(&name)?.passwords().cloned());
        if before.is_empty() {
            return invalid(format!("{name:?} has no password to keep"));
        }
        let old = before.clone();
        let derive = move |password: &str| PasswordRecord::succeeding(password, &old);
        let after = self.derive(&name, password, derive).await?;
        let now_us = self.node.access.clock.now_micros();
        let until_us = now_us.saturating_add(keep_ms * 1000);
        self.change(
            RotatePassword {
                name,
                before,
                after,
                now_us,
                until_us,
            },
            context,
        )
        .await?;
        Ok(v1::RotatePasswordResponse {})
    }

    pub(crate) async fn delete_user(
        &self,
        request: v1::DeleteUserRequest,
        context: &CallContext,
    ) -> Result<v1::DeleteUserResponse, Failure> {
        let name = request.name;
        let users = self.current(context).await?;
        self.check_deletable(&name, &users)?;
        self.change(DeleteUser { name }, context).await?;
        Ok(v1::DeleteUserResponse {})
    }

    pub(crate) fn check_deletable(&self, name: &str, users: &Users) -> Result<(), Failure> {
        check_user("name", name)?;
        users.user(name)?;
        self.node.check_directs_nothing(name)
    }

    pub(crate) async fn list_users(
        &self,
        _request: v1::ListUsersRequest,
        context: &CallContext,
    ) -> Result<v1::ListUsersResponse, Failure> {
        let users = self.current(context).await?;
        let mut tokens: BTreeMap<&str, Vec<v1::TokenInfo>> = BTreeMap::new();
        for (id, token) in &users.tokens {
            tokens
                .entry(&token.user)
                .or_default()
                .push(token.to_wire(id));
        }
        let listed = users.by_name.iter().map(|(name, user)| v1::User {
            name: name.clone(),
            has_password: user.password.is_some(),
            write_bytes_per_second: user.write_quota,
            read_bytes_per_second: user.read_quota,
            write_quota_in_force: users.quota_in_force(name, None).0,
            read_quota_in_force: users.quota_in_force(name, None).1,
            tokens: tokens.remove(name.as_str()).unwrap_or_default(),
        });
        Ok(v1::ListUsersResponse {
            users: listed.collect(),
        })
    }

    pub(crate) async fn who_am_i(
        &self,
        _request: v1::WhoAmIRequest,
        context: &CallContext,
    ) -> Result<v1::WhoAmIResponse, Failure> {
        let access = &self.node.access;
        let (user, users) = (
            context.principal().and_then(|client| client.user()),
            access.users(),
        );
        let policy = context
            .principal()
            .and_then(|client| access.policy(client, &users));
        let bindings = policy
            .into_iter()
            .flat_map(|policy| users.bindings.of(policy.who));
        Ok(v1::WhoAmIResponse {
            user: user.unwrap_or_default().to_owned(),
            superuser: user.is_none_or(|user| access.is_superuser(user)),
            acls: users.acls_of(Some(user.unwrap_or_default())),
            bindings: bindings
                .filter(|one| one.deny || user.is_some())
                .map(Binding::to_wire)
                .collect(),
        })
    }

    pub(crate) async fn create_token(
        &self,
        request: v1::CreateTokenRequest,
        context: &CallContext,
    ) -> Result<v1::CreateTokenResponse, Failure> {
        check_name("user", &request.user)?;
        if request.label.len() > MAX_LABEL_BYTES {
            let problem = format!(
                "{} bytes, the limit is {MAX_LABEL_BYTES}",
                request.label.len()
            );
            return Err(Failure::invalid("label", problem));
        }
        let token = Token::generate(self.entropy.as_ref());
        let now_us = self.node.access.clock.now_micros();
        let lifetime_us = request.lifetime_ms.saturating_mul(1000);
        let record = TokenRecord {
            user: request.user,
            hash: token.hash(),
            label: request.label,
            created_us: now_us,
            expires_us: (lifetime_us > 0).then_some(now_us.saturating_add(lifetime_us)),
        };
        let response = v1::CreateTokenResponse {
            token: token.reveal(),
            info: Some(record.to_wire(&token.id)),
        };
        let put = PutToken {
            id: token.id,
            token: Some(record),
        };
        self.change(put, context).await?;
        Ok(response)
    }

    pub(crate) async fn revoke_token(
        &self,
        request: v1::RevokeTokenRequest,
        context: &CallContext,
    ) -> Result<v1::RevokeTokenResponse, Failure> {
        let id = request.id;
        // Not repeated in the error: it may be the whole token.
        if !token::is_id(&id) {
            return Err(Failure::invalid(
                "id",
                "must be the 16 hex digits after `imp_`",
            ));
        }
        if !self.current(context).await?.tokens.contains_key(&id) {
            return Err(Subreason::TokenNotFound.failure(format!("there is no token {id}")));
        }
        self.change(PutToken { id, token: None }, context).await?;
        Ok(v1::RevokeTokenResponse {})
    }

    pub(crate) async fn create_acls(
        &self,
        request: v1::CreateAclsRequest,
        context: &CallContext,
    ) -> Result<v1::CreateAclsResponse, Failure> {
        let (grant, revoke) = (acl_records(&request.acls)?, Vec::new());
        self.change(ChangeAcls { grant, revoke }, context).await?;
        Ok(v1::CreateAclsResponse {})
    }

    /// Whether [`UserAdmin::create_acls`] would succeed.
    pub(crate) async fn check_grant(
        &self,
        acls: &[v1::Acl],
        context: &CallContext,
    ) -> Result<(), Failure> {
        let (grant, revoke) = (acl_records(acls)?, Vec::new());
        self.validate_change(ChangeAcls { grant, revoke }, context)
            .await
    }

    pub(crate) async fn delete_acls(
        &self,
        request: v1::DeleteAclsRequest,
        context: &CallContext,
    ) -> Result<v1::DeleteAclsResponse, Failure> {
        let (grant, mut revoke) = (Vec::new(), acl_records(&request.acls)?);
        let users = self.current(context).await?;
        let is_granted = |(name, acl): &(String, AclRecord)| {
            users.user(name).is_ok_and(|user| user.acls.contains(acl))
        };
        // `list_acls` shows such a binding as this ACL.
        let binding = |acl: &v1::Acl| {
            Some(Binding::like_grant(acl))
                .filter(|one| one.as_grant().as_ref() == Some(acl) && users.bindings.contains(one))
        };
        let existing = request
            .acls
            .iter()
            .zip(&revoke)
            .filter(|(acl, record)| is_granted(record) || binding(acl).is_some());
        let deleted = Vec::from_iter(existing.map(|(acl, _)| acl.clone()));
        let bindings = Vec::from_iter(deleted.iter().filter_map(binding));
        revoke.retain(is_granted);
        if !revoke.is_empty() {
            self.change(ChangeAcls { grant, revoke }, context).await?;
        }
        if !bindings.is_empty() {
            self.remove_bindings(bindings, context).await?;
        }
        if deleted.is_empty() {
            self.confirm_revoked(context).await;
        }
        Ok(v1::DeleteAclsResponse { deleted })
    }

    pub(crate) async fn list_acls(
        &self,
        request: v1::ListAclsRequest,
        context: &CallContext,
    ) -> Result<v1::ListAclsResponse, Failure> {
        let users = self.current(context).await?;
        let acls = match request.user.as_str() {
            "" => users.acls_of(None),
            name => {
                check_user("user", name)?;
                users.user(name)?;
                users.acls_of(Some(name))
            }
        };
        Ok(v1::ListAclsResponse { acls })
    }

    async fn hash(
        &self,
        user: &str,
        password: Option<String>,
    ) -> Result<Option<PasswordRecord>, Failure> {
        let Some(password) = password else {
            return Ok(None);
        };
        let mut salt = [0; 32];
        self.entropy.fill(&mut salt);
        let derive = move |password: &str| Some(PasswordRecord::new(password, salt));
        self.derive(user, password, derive).await
    }

    /// Checks a new password, and hashes it in its turn.
    async fn derive<T: Send + 'static>(
        &self,
        user: &str,
        password: String,
        derive: impl FnOnce(&str) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        check_name("name", user)?;
        password::check(&password)?;
        let access = &self.node.access;
        access.check_settable(user)?;
        let turn = access.passwords.turn().await?;
        access.passwords.hash(turn, move || derive(&password)).await
    }

    pub(super) async fn current(&self, context: &CallContext) -> Result<Arc<Users>, Failure> {
        self.node.check_formed()?;
        Box::pin(self.router.catch_up_with_controller(context)).await?;
        Ok(self.node.access.users())
    }

    pub(super) async fn change(
        &self,
        mutation: impl Mutation,
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.node.check_not_stopping()?;
        if let Some(client) = context.principal() {
            self.node.access.check_not_superseded(client)?;
        }
        self.control.mutate(mutation, context).await?;
        self.note_unconfirmed(context).await;
        Ok(())
    }

    async fn note_unconfirmed(&self, context: &CallContext) {
        let unconfirmed = Box::pin(self.wait_applied_everywhere(context)).await;
        context.outcome(|outcome| outcome.unconfirmed = unconfirmed);
    }

    /// For a revocation that finds nothing. It may be the repeat of one that a node has not confirmed.
    pub(super) async fn confirm_revoked(&self, context: &CallContext) {
        if self.node.access.is_required() {
            context.outcome(|outcome| {
                (outcome.verdict.closes, outcome.has_found_nothing) = (true, true)
            });
            self.note_unconfirmed(context).await;
        }
    }

    /// Whether [`UserAdmin::change_users`] would succeed for a caller who has its right.
    pub async fn validate_change(
        &self,
        change: impl Mutation,
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.control
            .mutate_or_preview(change, true, context)
            .await
            .map(drop)
    }

    /// Clients do not retry refusals, so a grant should hold on every live node when its call returns. Returns the nodes that may lack it.
    async fn wait_applied_everywhere(&self, context: &CallContext) -> Vec<u64> {
        let Some(local) = self.node.replica(CONTROLLER) else {
            return Vec::new();
        };
        let commit = *local.watch_commit().borrow();
        let nodes: Vec<NodeId> = self.node.controller().nodes.keys().copied().collect();
        let until = context
            .within(APPLIED_WITHIN.min(context.left() / 2))
            .deadline;
        let waits = nodes
            .iter()
            .map(|node| tokio::time::timeout_at(until, self.has_applied(*node, commit, context)));
        let answers = nodes.iter().zip(join_all(waits).await);
        answers
            .filter(|(_, answer)| *answer != Ok(true))
            .map(|(node, _)| node.0)
            .collect()
    }

    /// False if the node does not answer.
    async fn has_applied(&self, node: NodeId, commit: u64, context: &CallContext) -> bool {
        while node != self.node.node_id() {
            if !self.node.reaches(node) {
                return false;
            }
            let query = replica_query(CONTROLLER, 0, false);
            match self
                .router
                .query(node, forwarded::describe(&query), context)
                .await
            {
                Ok(state) if state.commit < commit => tokio::time::sleep(ASK_AGAIN_AFTER).await,
                answer => return answer.is_ok(),
            }
        }
        true
    }
}

pub(crate) fn check_count(field: &str, count: usize) -> Result<(), Failure> {
    match count <= MAX_ACLS_PER_USER {
        true => Ok(()),
        false => Err(Failure::invalid(
            field,
            format!("{count} in one call, the limit is {MAX_ACLS_PER_USER}"),
        )),
    }
}

pub(crate) fn acl_records(acls: &[v1::Acl]) -> Result<Vec<(String, AclRecord)>, Failure> {
    check_count("acls", acls.len())?;
    acls.iter().map(acl_record).collect()
}

pub(crate) fn acl_record(acl: &v1::Acl) -> Result<(String, AclRecord), Failure> {
    check_user("user", &acl.user)?;
    Ok((acl.user.clone(), AclRecord::try_from(acl)?))
}
