//! Authenticates clients, and manages users, their rights, and the cluster's settings, which say who must log in. Both need the controller, unlike the checks in [`super::access`].

mod bindings;
mod cluster_config;
mod login;
mod manage;

pub(super) use bindings::parse_bindings;
pub(super) use cluster_config::checked_settings;
pub(super) use login::Logins;
pub(super) use manage::{UserAdmin, acl_record, acl_records, check_count};
