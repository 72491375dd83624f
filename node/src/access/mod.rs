//! Users and their rights.

mod principal;
mod rights;

pub(crate) use principal::Principal;
pub(crate) use rights::{Resource, Right};
