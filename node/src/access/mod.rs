//! Users and their rights.

mod rights;

pub(crate) use rights::{Resource, Right};
