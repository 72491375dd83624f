//! Who is behind a request.

use bytes::Bytes;
use std::{fmt, net::SocketAddr, sync::Arc};

/// What is known about a client.
#[derive(Debug, Clone, Default)]
pub(crate) struct Principal {
    /// `None` for a forwarded request.
    pub from: Option<SocketAddr>,
    /// The common name of the connection's verified certificate.
    pub certificate: Option<Arc<str>>,
    /// `None`: anonymous.
    pub login: Option<Login>,
}

/// A successful authentication. It stays valid for as long as its proof does.
#[derive(Debug, Clone)]
pub(crate) struct Login {
    pub user: Arc<str>,
    pub proof: Proof,
}

/// How a user authenticated. Holds no secret.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Proof {
    /// The salt identifies the password: a new password has a new one.
    Password {
        salt: Bytes,
    },
    Token {
        id: String,
    },
    Certificate,
    /// The node that forwarded the request authenticated the user.
    Forwarded,
}

impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password { .. } => f.write_str("password"),
            Self::Token { id } => write!(f, "token {id}"),
            Self::Certificate => f.write_str("certificate"),
            Self::Forwarded => f.write_str("forwarded"),
        }
    }
}
