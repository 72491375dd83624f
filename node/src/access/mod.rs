//! Users and their rights: the stored records, and the decisions and cryptography that need no node.
//!
//! The controller replicates a [`users::Users`]. Listeners turn credentials into a [`Principal`], which travels with each request,
//! and `core::access` checks it against the newest applied state.

pub(crate) mod bindings;
pub(crate) mod password;
pub(crate) mod policy;
mod principal;
pub(crate) mod rate;
pub(crate) mod rights;
pub(crate) mod scram;
pub(crate) mod token;
pub(crate) mod users;

pub(crate) use principal::{AuthMethod, Login, Principal};
pub(crate) use rights::{Resource, Right};
