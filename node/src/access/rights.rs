//! What a user may be allowed to do, and to what.

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Right {
    /// See that a resource exists, and its settings and offsets. Every other right implies it.
    Describe,
    Read,
    Write,
    Create,
    /// Change or delete. Implies every other right.
    Admin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resource<'a> {
    Cluster,
    Topic(&'a str),
    Group(&'a str),
    TransactionalId(&'a str),
}
