//! Authenticates clients, and manages users and their rights. Both need the controller, unlike the checks in [`super::access`].

mod bindings;
mod login;
mod manage;

pub(super) use login::Logins;
pub(super) use manage::UserAdmin;
