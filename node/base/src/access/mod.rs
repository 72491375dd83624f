//! Users and their rights: the stored records, and the decisions and cryptography that need no node.
//!
//! The controller replicates a [`users::Users`]. Listeners turn credentials into a [`Principal`], which travels with each request,
//! and `core::access` checks it against the newest applied state.

pub mod bindings;
pub mod connections;
pub mod password;
pub mod policy;
mod principal;
pub mod rate;
pub mod rights;
pub mod scram;
pub mod token;
pub mod users;

pub use principal::{ANONYMOUS, AuthMethod, Login, Principal};
pub use rights::{Part, Resource, Right};
