//! The passwords that are in force, the limits on hashing and guessing them, and the refusals of logins.

use super::Access;
use imprint_node_base::{
    access::{
        AuthMethod, Login, Principal,
        password::PasswordRecord,
        rate::FailedLogins,
        users::{UserRecord, Users},
    },
    clients::Event,
    failure::{Failure, Subreason},
    oidc::Verified,
};
use imprint_raft::{
    disk::{Io, offloaded},
    panics,
};
use parking_lot::Mutex;
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

/// Passwords that are hashed at a time, so that logins cannot take all cores.
const HASHERS: usize = 2;
/// Stands for a name that no user has, or for none.
const UNKNOWN_USER: &str = "(unknown)";
const LIMITED_RETRY_AFTER: Duration = Duration::from_millis(250);

/// The state that password checks share.
pub(crate) struct Passwords {
    /// The first superuser's, from `auth.admin_password_file`.
    pub from_file: OnceLock<PasswordRecord>,
    /// Where hashing runs; in place for a core without a node.
    pub io: OnceLock<Io>,
    hashers: Arc<Semaphore>,
    failed: Mutex<FailedLogins>,
}

impl Passwords {
    pub fn new() -> Self {
        Self {
            from_file: OnceLock::new(),
            io: OnceLock::new(),
            hashers: Arc::new(Semaphore::new(HASHERS)),
            failed: Mutex::default(),
        }
    }

    pub async fn turn(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let turn = Arc::clone(&self.hashers).acquire_owned().await;
        turn.map_err(Failure::internal)
    }

    /// Runs `work` to its end, also if the caller goes away, and keeps the turn until then.
    pub async fn hash<T: Send + 'static>(
        &self,
        turn: OwnedSemaphorePermit,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let work = move || {
            let _turn = turn;
            work()
        };
        match self.io.get() {
            Some(io) => offloaded(io, panics::contain_blocking(work))
                .await
                .map_err(Failure::internal),
            None => Ok(work()),
        }
    }
}

pub(crate) fn anonymous() -> Failure {
    Subreason::Unauthenticated
        .failure("authentication is required: send a password, a token or a client certificate")
}

impl Access {
    pub(crate) fn password_from_file(&self, user: &str) -> Option<&PasswordRecord> {
        self.passwords
            .from_file
            .get()
            .filter(|_| self.has_password_file(user))
    }

    /// Those that `--keep-old` has left valid.
    pub(crate) fn old_passwords(&self, user: &str) -> Vec<PasswordRecord> {
        let state = self.controller.borrow();
        let old = state.old_passwords(user, self.clock.now_micros());
        let old = old.filter(|_| self.password_from_file(user).is_none());
        old.map(|(record, _)| record.clone()).collect()
    }

    /// An old password must not yield a credential or a right that outlives it.
    pub(crate) fn check_not_superseded(&self, client: &Principal) -> Result<(), Failure> {
        let Some(Login {
            user,
            method: AuthMethod::Password { id },
            ..
        }) = &client.login
        else {
            return Ok(());
        };
        match self.passwords_of(user, &self.users()).any(|it| it.has_id(id)) {
            true => Ok(()),
            false => Err(Subreason::PermissionDenied.failure(format!(
                "this is an old password of user {user:?}, which can neither change a password nor administer the cluster: log in with the new one"
            ))),
        }
    }

    /// The latest first.
    pub(crate) fn passwords_of<'a>(
        &'a self,
        user: &str,
        users: &'a Users,
    ) -> impl Iterator<Item = &'a PasswordRecord> + use<'a> {
        let from_file = self.password_from_file(user);
        let stored = users.by_name.get(user).filter(|_| from_file.is_none());
        from_file
            .into_iter()
            .chain(stored.into_iter().flat_map(UserRecord::passwords))
    }

    /// Refuses a new password that would have no effect.
    pub fn check_settable(&self, user: &str) -> Result<(), Failure> {
        match self.password_from_file(user) {
            Some(_) => Err(Failure::invalid(
                "password",
                format!("that of {user:?} is set by auth.admin_password_file"),
            )),
            None => Ok(()),
        }
    }

    /// The time from now to the expiry of a token.
    pub fn time_left(&self, token: &Verified) -> Duration {
        Duration::from_micros(token.expires_us.saturating_sub(self.clock.now_micros()))
    }

    /// Logs a failed login and returns its failure.
    pub fn refuse_login(&self, client: &Principal, message: &str) -> Failure {
        self.refuse_login_as(client, None, Subreason::Unauthenticated.failure(message))
    }

    /// The same for a client that may have named a user.
    pub(crate) fn refuse_login_as(
        &self,
        client: &Principal,
        user: Option<&str>,
        failure: Failure,
    ) -> Failure {
        self.count_failed_login(client, user);
        self.audit.refused(client, failure)
    }

    /// Returns the name if a user has it. Any other may be a password that was typed into the wrong field.
    fn count_failed_login<'a>(&self, client: &Principal, user: Option<&'a str>) -> Option<&'a str> {
        let known =
            user.filter(|user| self.is_superuser(user) || self.users().by_name.contains_key(*user));
        client.note(Event::FailedLogin(known.unwrap_or(UNKNOWN_USER)));
        known
    }

    pub(crate) fn check_login_rate(&self, client: &Principal, user: &str) -> Result<(), Failure> {
        let address = client.address().map(|address| address.ip());
        let limited = self
            .passwords
            .failed
            .lock()
            .is_limited(address, user, Instant::now());
        if !limited {
            return Ok(());
        }
        // Retriable, since the password may be right: a neighbour with an outdated one uses up the same limit.
        let mut failure =
            Subreason::LoginsLimited.failure("too many failed logins, try again later");
        failure.retry_after = Some(LIMITED_RETRY_AFTER);
        Err(self.refuse_password(client, user, failure))
    }

    pub(crate) fn wrong_password(&self, client: &Principal, user: &str) -> Failure {
        let address = client.address().map(|address| address.ip());
        self.passwords
            .failed
            .lock()
            .record(address, user, Instant::now());
        let failure = Subreason::Unauthenticated.failure("wrong user name or password");
        self.refuse_password(client, user, failure)
    }

    fn refuse_password(&self, client: &Principal, user: &str, failure: Failure) -> Failure {
        // Otherwise guesses on a shared connection would be compared with its passwords without a limit.
        if let Some(origin) = &client.origin {
            origin.forget_passwords();
        }
        let message = &failure.message;
        let detail = match self.count_failed_login(client, Some(user)) {
            Some(user) => format!("login as {user:?}: {message}"),
            None => format!("login as an unknown user: {message}"),
        };
        self.audit.refused_with(client, &failure, &detail);
        failure
    }
}
