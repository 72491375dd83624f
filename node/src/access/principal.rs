//! Who is behind a request.

use bytes::Bytes;
use imprint_raft::seams::Session;
use parking_lot::Mutex;
use std::{fmt, net::SocketAddr, sync::Arc};

/// What is known about a client.
#[derive(Debug, Clone, Default)]
pub(crate) struct Principal {
    /// `None` for a forwarded request.
    pub origin: Option<Arc<Origin>>,
    /// `None`: anonymous.
    pub login: Option<Login>,
}

impl Principal {
    /// A client that has connected and not authenticated.
    pub fn connected(address: SocketAddr, session: Session) -> Self {
        let origin = Origin {
            address,
            session,
            verified: Mutex::default(),
        };
        Self {
            origin: Some(Arc::new(origin)),
            login: None,
        }
    }

    /// The user for whom another node forwarded a request.
    pub fn forwarded(user: &str) -> Self {
        Self::default().with_login(Login::new(user, AuthMethod::Forwarded))
    }

    pub fn with_login(&self, login: Login) -> Self {
        Self {
            origin: self.origin.clone(),
            login: Some(login),
        }
    }

    pub fn user(&self) -> Option<&str> {
        self.login.as_ref().map(|login| &*login.user)
    }

    pub fn address(&self) -> Option<SocketAddr> {
        self.origin.as_ref().map(|origin| origin.address)
    }

    /// The name in the connection's verified client certificate; empty if that names no user.
    pub fn certificate(&self) -> Option<&str> {
        self.origin.as_ref()?.session.client_name()
    }
}

/// Passwords that a connection remembers; a proxy's connection carries several users.
const REMEMBERED: usize = 16;

/// A client's connection.
pub(crate) struct Origin {
    address: SocketAddr,
    session: Session,
    /// Fingerprints of the passwords verified on it, since gRPC sends the password with every call.
    verified: Mutex<Vec<[u8; 32]>>,
}

impl Origin {
    pub fn has_verified(&self, fingerprint: &[u8; 32]) -> bool {
        self.verified.lock().contains(fingerprint)
    }

    pub fn remember(&self, fingerprint: [u8; 32]) {
        let mut verified = self.verified.lock();
        verified.truncate(REMEMBERED - 1);
        verified.insert(0, fingerprint);
    }

    pub fn forget_passwords(&self) {
        self.verified.lock().clear();
    }
}

impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.address)
    }
}

/// A successful authentication. It stays valid for as long as its credentials do.
#[derive(Debug, Clone)]
pub(crate) struct Login {
    pub user: Arc<str>,
    pub method: AuthMethod,
}

impl Login {
    pub fn new(user: &str, method: AuthMethod) -> Self {
        Self {
            user: user.into(),
            method,
        }
    }
}

/// How a user authenticated. Holds no secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AuthMethod {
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

impl fmt::Display for AuthMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password { .. } => f.write_str("password"),
            Self::Token { id } => write!(f, "token:{id}"),
            Self::Certificate => f.write_str("certificate"),
            Self::Forwarded => f.write_str("forwarded"),
        }
    }
}
