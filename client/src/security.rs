//! TLS and credentials of a client.

use crate::address::ConnectError;
use crate::ambient::Ambient;
use crate::dial::{BoxStream, Dial};
use crate::options::ClientOptions;
use crate::tls::{self, TlsError};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rustls::pki_types::UnixTime;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, RootCertStore};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, RefUnwindSafe};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::io::BufReader;
use tokio_rustls::TlsConnector;
use tonic::codegen::http::HeaderValue;

/// How a client protects its connections and says who it is. The default is plaintext and anonymous.
///
/// ```no_run
/// # fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use imprint_client::{Client, ClientOptions, Credentials, Security, Tls};
///
/// let security = Security::default()
///     .with_tls(Tls::new(Some(&std::fs::read("ca.crt")?))?)
///     .with_credentials(Credentials::token(&std::env::var("IMPRINT_TOKEN")?));
/// let client = Client::connect_secure(&["node1:7460"], ClientOptions::default(), security)?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Default)]
pub struct Security {
    pub(crate) tls: Option<Tls>,
    pub(crate) credentials: Option<Credentials>,
    allows_plaintext: bool,
}

impl Security {
    /// Uses TLS for every connection. There is no fallback to plaintext.
    #[must_use]
    pub fn with_tls(mut self, tls: Tls) -> Security {
        self.tls = Some(tls);
        self
    }

    /// Sends these with every call. They take precedence over a client certificate. Without TLS they are sent only to
    /// loopback addresses, unless [`Security::allowing_plaintext`] is called too.
    #[must_use]
    pub fn with_credentials(mut self, credentials: Credentials) -> Security {
        self.credentials = Some(credentials);
        self
    }

    /// Lets credentials cross the network without TLS, where anyone on the way can read them.
    #[must_use]
    pub fn allowing_plaintext(mut self) -> Security {
        self.allows_plaintext = true;
        self
    }

    /// Refuses the servers to which the credentials must not go, and returns a `dial` that does so for the nodes that they name.
    pub(crate) fn guard(
        &self,
        servers: &[Arc<str>],
        dial: Arc<dyn Dial>,
    ) -> Result<Arc<dyn Dial>, ConnectError> {
        if self.credentials.is_none() || self.allows_plaintext {
            return Ok(dial);
        }
        servers
            .iter()
            .try_for_each(|server| check_loopback(server))?;
        Ok(Arc::new(LoopbackDial(dial)))
    }
}

/// Refuses an address beyond loopback for credentials without TLS. Not part of the stable API.
#[doc(hidden)]
pub fn check_loopback(address: &str) -> Result<(), ConnectError> {
    let is_local = |socket: SocketAddr| socket.ip().to_canonical().is_loopback();
    match address.starts_with("localhost:") || address.parse().is_ok_and(is_local) {
        true => Ok(()),
        false => Err(ConnectError::PlaintextLogin {
            address: address.to_owned(),
        }),
    }
}

#[derive(Debug)]
struct LoopbackDial(Arc<dyn Dial>);

impl Dial for LoopbackDial {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<BoxStream>> {
        match check_loopback(address) {
            Ok(()) => self.0.dial(address),
            Err(error) => Box::pin(std::future::ready(Err(io::Error::other(error)))),
        }
    }
}

/// A password, an API token or a JWT. `Debug` does not show it.
#[derive(Clone)]
pub struct Credentials(Arc<Header>);

type Header = dyn Fn() -> HeaderValue + Send + Sync + RefUnwindSafe;

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    /// A user's name and password.
    pub fn password(user: &str, password: &str) -> Credentials {
        Credentials::new(
            "Basic",
            &BASE64_STANDARD.encode(format!("{user}:{password}")),
        )
    }

    /// An API token or a JWT. Surrounding whitespace is ignored.
    pub fn token(token: &str) -> Credentials {
        Credentials::new("Bearer", token.trim())
    }

    /// Asks `current` for the token before each call, so that a long-running client follows JWTs as they are renewed. It must
    /// not block: return a token that another task keeps fresh.
    pub fn token_from(current: impl Fn() -> String + Send + Sync + 'static) -> Credentials {
        // `Credentials` has always been unwind safe.
        let current = AssertUnwindSafe(current);
        Credentials(Arc::new(move || Credentials::token(&(*current)()).header()))
    }

    /// The value of the `authorization` header for a call that starts now.
    pub(crate) fn header(&self) -> HeaderValue {
        (self.0)()
    }

    fn new(scheme: &str, secret: &str) -> Credentials {
        // No valid token needs escaping, so the server refuses one that does like any other wrong token.
        let text = format!("{scheme} {}", secret.escape_default());
        let mut header = HeaderValue::try_from(text).expect("printable ASCII");
        header.set_sensitive(true);
        Credentials(Arc::new(move || header.clone()))
    }
}

/// The certificate authorities that a client trusts, and its own certificate if it has one.
#[derive(Clone)]
pub struct Tls {
    roots: Arc<RootCertStore>,
    identity: Option<Arc<CertifiedKey>>,
    reload: Option<Arc<Reload>>,
    offers_http: bool,
}

type Reload = dyn Fn() -> Option<Tls> + Send + Sync;

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

impl Tls {
    /// Trusts the CA certificates in `ca_pem`, or with `None` those of the operating system.
    ///
    /// # Errors
    /// [`TlsError::NoCertificate`] or [`TlsError::Invalid`] for bad PEM data, and [`TlsError::NoSystemRoots`] if the system
    /// trusts no CA.
    pub fn new(ca_pem: Option<&[u8]>) -> Result<Tls, TlsError> {
        Ok(Tls {
            roots: ca_pem.map_or_else(system_roots, tls::roots)?,
            identity: None,
            reload: None,
            offers_http: true,
        })
    }

    /// Presents a client certificate, whose common name is the user's name.
    ///
    /// # Errors
    /// [`TlsError::NoCertificate`], [`TlsError::NoKey`] or [`TlsError::Invalid`] for bad PEM data,
    /// [`TlsError::UnsupportedKey`], or [`TlsError::KeyMismatch`] if the key does not belong to the certificate.
    pub fn with_identity(mut self, chain_pem: &[u8], key_pem: &[u8]) -> Result<Tls, TlsError> {
        self.identity = Some(tls::identity(chain_pem, key_pem)?);
        Ok(self)
    }

    /// Calls `load` before each new connection and uses what it returns, so that a long-running client follows renewed certificates.
    /// After `None` the previous ones stay in use. It runs on a blocking thread, so it may read files.
    #[must_use]
    pub fn with_reload(mut self, load: impl Fn() -> Option<Tls> + Send + Sync + 'static) -> Tls {
        self.reload = Some(Arc::new(load));
        self
    }

    /// Adds a handshake for a protocol other than gRPC to each connection of `inner`. Not part of the stable API.
    #[doc(hidden)]
    pub fn without_http(mut self, inner: Arc<dyn Dial>, options: &ClientOptions) -> Arc<dyn Dial> {
        self.offers_http = false;
        self.over(inner, options)
    }

    /// Adds a handshake to each connection of `inner`.
    pub(crate) fn over(self, inner: Arc<dyn Dial>, options: &ClientOptions) -> Arc<dyn Dial> {
        let time = Arc::new(AmbientTime(Arc::clone(&options.ambient)));
        Arc::new(TlsDial {
            inner,
            configs: Arc::new(Configs {
                reload: self.reload.clone(),
                latest: Mutex::new(self.config(Arc::clone(&time))),
                time,
            }),
            timeout: options.connect_timeout,
        })
    }

    fn config(self, time: Arc<AmbientTime>) -> Arc<ClientConfig> {
        let builder = ClientConfig::builder_with_details(tls::provider(), time)
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions")
            .with_root_certificates(self.roots);
        let mut config = match self.identity {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = Vec::from_iter(self.offers_http.then(|| b"h2".to_vec()));
        Arc::new(config)
    }
}

fn system_roots() -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    match roots.is_empty() {
        true => Err(TlsError::NoSystemRoots),
        false => Ok(Arc::new(roots)),
    }
}

#[derive(Debug)]
struct AmbientTime(Arc<dyn Ambient>);

impl TimeProvider for AmbientTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_micros(
            self.0.wall_micros(),
        )))
    }
}

/// The source of each connection's configuration.
struct Configs {
    latest: Mutex<Arc<ClientConfig>>,
    reload: Option<Arc<Reload>>,
    time: Arc<AmbientTime>,
}

impl Configs {
    async fn connector(&self) -> TlsConnector {
        if let Some(load) = self.reload.clone()
            && let Ok(Some(tls)) = tokio::task::spawn_blocking(move || load()).await
        {
            *self.latest.lock() = tls.config(Arc::clone(&self.time));
        }
        TlsConnector::from(Arc::clone(&self.latest.lock()))
    }
}

impl fmt::Debug for Configs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Configs").finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct TlsDial {
    inner: Arc<dyn Dial>,
    configs: Arc<Configs>,
    timeout: Duration,
}

impl Dial for TlsDial {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<BoxStream>> {
        let (name, dialing) = (tls::server_name(address), self.inner.dial(address));
        let (configs, timeout) = (Arc::clone(&self.configs), self.timeout);
        Box::pin(async move {
            let stream = BufReader::with_capacity(tls::READ_BUFFER_BYTES, dialing.await?);
            let connector = configs.connector().await;
            let handshake = tokio::time::timeout(timeout, connector.connect(name?, stream));
            let mut stream = handshake.await.map_err(|_| {
                let message = format!("no TLS handshake within {timeout:?}");
                io::Error::new(io::ErrorKind::TimedOut, message)
            })??;
            stream
                .get_mut()
                .1
                .set_buffer_limit(Some(tls::WRITE_BUFFER_BYTES));
            Ok(Box::new(stream) as BoxStream)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn credentials_without_tls_go_neither_to_a_server_nor_to_a_leader_beyond_loopback() {
        #[derive(Debug)]
        struct Refusing;
        impl Dial for Refusing {
            fn dial(&self, _: &str) -> BoxFuture<'static, io::Result<BoxStream>> {
                Box::pin(async { Err(io::Error::other("dialled")) })
            }
        }
        let login = Security::default().with_credentials(Credentials::token("secret"));
        assert!(
            login
                .guard(&["node1:7460".into()], Arc::new(Refusing))
                .is_err()
        );
        let allowed = login.clone().allowing_plaintext();
        for (security, address, is_dialled) in [
            (&login, "localhost:1", true),
            (&login, "[::1]:1", true),
            (&login, "localhost.example.com:1", false),
            (&login, "192.0.2.1:1", false),
            (&allowed, "192.0.2.1:1", true),
            (&Security::default(), "192.0.2.1:1", true),
        ] {
            let dial = security
                .guard(&["127.0.0.1:1".into()], Arc::new(Refusing))
                .unwrap();
            let error = dial.dial(address).await.err().unwrap();
            assert_eq!(error.to_string() == "dialled", is_dialled, "{address}");
        }
    }

    #[test]
    fn credentials_become_a_header_that_debug_hides() {
        // The example of RFC 7617.
        let basic = Credentials::password("Aladdin", "open sesame");
        assert_eq!(basic.header(), "Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==");
        assert_eq!(Credentials::token("secret\r\n").header(), "Bearer secret");
        assert!(!format!("{:?}", Credentials::token("secret\n\0é")).contains("secret"));
    }
}
