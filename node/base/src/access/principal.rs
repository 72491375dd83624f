//! Who is behind a request.

use super::{
    bindings::{MAX_PRINCIPAL_BYTES, Requester},
    connections::Place,
};
use crate::clients::{Connection, Event};
use bytes::Bytes;
use imprint_raft::seams::Session;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::{Arc, OnceLock, Weak},
};

/// Kafka's name for a client that has not logged in.
pub const ANONYMOUS: &str = "ANONYMOUS";

/// What is known about a client.
#[derive(Debug, Clone, Default)]
pub struct Principal {
    /// `None` for a forwarded request.
    pub origin: Option<Arc<Origin>>,
    /// `None`: anonymous.
    pub login: Option<Login>,
    /// The client's address, also in a forwarded request.
    pub host: Option<IpAddr>,
}

#[derive(Serialize, Deserialize)]
struct StoredPrincipal {
    /// `None` without authentication.
    user: Option<String>,
    subject: Option<String>,
    host: Option<IpAddr>,
}

impl Principal {
    /// Its connection's place, while that is open.
    pub fn place(&self) -> Option<Arc<Place>> {
        self.origin.as_ref()?.place.get()?.upgrade()
    }

    /// The client as JSON, for work that a node does later with its rights.
    pub fn to_stored(&self) -> Option<String> {
        let stored = StoredPrincipal {
            user: self.user().map(str::to_owned),
            subject: self.requester().subject.map(str::to_owned),
            host: self.host,
        };
        serde_json::to_string(&stored).ok()
    }

    pub fn from_stored(json: &str) -> Option<Self> {
        let StoredPrincipal {
            user,
            subject,
            host,
        } = serde_json::from_str(json).ok()?;
        Some(match user {
            Some(user) => Self::forwarded(&user, subject.as_deref(), host),
            None => Self {
                host,
                ..Self::default()
            },
        })
    }

    /// A number for the client's connection, or for its host if the request was forwarded.
    pub fn connection_number(&self) -> u64 {
        let host = match self.host {
            Some(IpAddr::V4(ip)) => u64::from(ip.to_bits()),
            Some(IpAddr::V6(ip)) => ip.to_bits() as u64,
            None => 0,
        };
        let port = self
            .origin
            .as_ref()
            .map_or(0, |origin| origin.address.port());
        host.rotate_left(16) ^ u64::from(port)
    }

    /// A client that has connected and not authenticated.
    pub fn connected(address: SocketAddr, session: Session, connection: Arc<Connection>) -> Self {
        let origin = Origin {
            address,
            session,
            connection,
            verified: Mutex::default(),
            place: OnceLock::new(),
        };
        Self {
            origin: Some(Arc::new(origin)),
            login: None,
            host: Some(address.ip().to_canonical()),
        }
    }

    /// The user for whom another node forwarded a request.
    pub fn forwarded(user: &str, subject: Option<&str>, host: Option<IpAddr>) -> Self {
        let login = Login::new(user, AuthMethod::Forwarded).with_subject(subject);
        Self {
            origin: None,
            login: Some(login),
            host,
        }
    }

    pub fn with_login(&self, login: Login) -> Self {
        Self {
            origin: self.origin.clone(),
            host: self.host,
            login: Some(login),
        }
    }

    pub fn user(&self) -> Option<&str> {
        self.login.as_ref().map(|login| &*login.user)
    }

    pub fn requester(&self) -> Requester<'_> {
        Requester {
            user: self.user().unwrap_or(ANONYMOUS),
            subject: self
                .login
                .as_ref()
                .and_then(|login| login.subject.as_deref()),
            host: self.host,
            is_outsider: false,
        }
    }

    pub fn address(&self) -> Option<SocketAddr> {
        self.origin.as_ref().map(|origin| origin.address)
    }

    /// `None` for a forwarded request.
    pub fn connection(&self) -> Option<&Arc<Connection>> {
        self.origin.as_ref().map(|origin| &origin.connection)
    }

    /// Counts an event for the client, if it is connected to this node.
    pub fn note(&self, event: Event<'_>) {
        if let Some(connection) = self.connection() {
            connection.note(self.user(), event);
        }
    }

    /// The name in the connection's verified client certificate; empty if that names no user.
    pub fn certificate(&self) -> Option<&str> {
        self.origin.as_ref()?.session.client_name()
    }

    /// The distinguished name in that certificate, unless it is too long for any binding.
    pub fn certificate_subject(&self) -> Option<&str> {
        let subject = self.origin.as_ref()?.session.client_subject();
        subject.filter(|subject| subject.len() <= MAX_PRINCIPAL_BYTES)
    }
}

/// Passwords that a connection remembers; a proxy's connection carries several users.
const REMEMBERED: usize = 16;

/// A client's connection.
pub struct Origin {
    address: SocketAddr,
    session: Session,
    connection: Arc<Connection>,
    /// Fingerprints of the passwords verified on it, since gRPC sends the password with every call.
    verified: Mutex<Vec<[u8; 32]>>,
    /// Unset on the HTTP port, which has a limit of its own.
    pub place: OnceLock<Weak<Place>>,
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
pub struct Login {
    pub user: Arc<str>,
    pub method: AuthMethod,
    /// The distinguished name of the certificate that the user logged in with. Without a user record it is also `user`.
    pub subject: Option<Arc<str>>,
}

impl Login {
    pub fn new(user: &str, method: AuthMethod) -> Self {
        Self {
            user: user.into(),
            method,
            subject: None,
        }
    }

    pub fn with_subject(self, subject: Option<&str>) -> Self {
        let subject = subject.map(Arc::from);
        Self { subject, ..self }
    }
}

/// How a user authenticated. Holds no secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthMethod {
    /// See [`super::password::PasswordRecord::id`].
    Password {
        id: Bytes,
    },
    Token {
        id: String,
    },
    Certificate,
    /// A JWT of the OpenID Connect provider.
    Oidc {
        /// `None` on a Kafka connection, which checks that itself as each request starts.
        expires_us: Option<u64>,
    },
    /// The node that forwarded the request authenticated the user.
    Forwarded,
}

impl fmt::Display for AuthMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password { .. } => f.write_str("password"),
            Self::Token { id } => write!(f, "token:{id}"),
            Self::Certificate => f.write_str("certificate"),
            Self::Oidc { .. } => f.write_str("oidc"),
            Self::Forwarded => f.write_str("forwarded"),
        }
    }
}
