//! A source's address and credentials. No error quotes a secret.

use crate::{
    imprint::ImprintSource,
    kafka::{KafkaSource, Login, Mechanism},
    seams::Seams,
    source::{Source, SourceError},
};
use imprint_client::{Client, Credentials, Security, Tls};
use std::{io, sync::Arc};

const KEYS: [&str; 10] = [
    "kafka",
    "imprint",
    "tls",
    "ca",
    "cert",
    "key",
    "mechanism",
    "user",
    "password",
    "token",
];
const MAX_SERVERS_BYTES: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceKind {
    Kafka,
    Imprint,
}

/// A source's address and credentials. `Debug` is left out, since it would show the secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct SourceConfig {
    kind: SourceKind,
    servers: Vec<String>,
    tls: bool,
    /// The CA certificates, as PEM.
    ca: Option<String>,
    /// The certificate chain and its key, as PEM.
    identity: Option<(String, String)>,
    login: Option<Login>,
    token: Option<String>,
}

fn invalid<T>(problem: impl Into<String>) -> Result<T, SourceError> {
    Err(SourceError(problem.into()))
}

/// Each address must have a port, since a guessed one could belong to another service.
fn parse_servers(list: &str) -> Result<Vec<String>, SourceError> {
    if list.len() > MAX_SERVERS_BYTES {
        return invalid(format!(
            "the addresses have {} bytes; allowed: {MAX_SERVERS_BYTES}",
            list.len()
        ));
    }
    let is_host = |host: &str| {
        !host.is_empty()
            && host
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte))
    };
    let server = |given: &str| {
        let address = given.trim();
        let address = address.strip_prefix("PLAINTEXT://").unwrap_or(address);
        match address.rsplit_once(':') {
            Some((host, port))
                if is_host(host) && port.parse::<u16>().is_ok_and(|port| port > 0) =>
            {
                Ok(address.to_owned())
            }
            _ if address.contains('@') => {
                invalid("an address has a user in it; credentials belong in a source file")
            }
            _ => invalid(format!("{address:?} is not HOST:PORT")),
        }
    };
    list.trim()
        .trim_end_matches(',')
        .split(',')
        .map(server)
        .collect()
}

impl SourceConfig {
    /// A source without TLS and credentials.
    ///
    /// # Errors
    /// `servers` is not a comma-separated list of HOST:PORT.
    pub fn open(kind: SourceKind, servers: &str) -> Result<Self, SourceError> {
        Ok(Self {
            kind,
            servers: parse_servers(servers)?,
            tls: false,
            ca: None,
            identity: None,
            login: None,
            token: None,
        })
    }

    /// Parses a source file. `read` gives the text of the files that it names.
    ///
    /// # Errors
    /// Names the key or the line that is wrong.
    pub fn parse(
        text: &str,
        read: &dyn Fn(&str) -> io::Result<String>,
    ) -> Result<Self, SourceError> {
        let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
            let before = text
                .get(..error.span().map_or(0, |span| span.start))
                .unwrap_or_default();
            SourceError(format!(
                "line {} is not valid TOML; text needs quotes",
                before.matches('\n').count() + 1
            ))
        })?;
        if let Some(key) = table.keys().find(|key| !KEYS.contains(&key.as_str())) {
            return invalid(format!("unknown key {key:?}; known: {}", KEYS.join(", ")));
        }
        let text = |key: &str| match table.get(key) {
            Some(toml::Value::String(value)) => Ok(Some(value.clone())),
            Some(_) => invalid(format!("{key} must be text in quotes")),
            None => Ok(None),
        };
        let file = |key: &str| {
            let read = |path: String| match path.contains('\n') || path.contains("-----") {
                // An error must not quote a private key.
                true => invalid(format!("{key} must be the path of a file, not its content")),
                false => read(&path)
                    .or_else(|error| invalid(format!("{key}: can't read {path:?}: {error}"))),
            };
            text(key)?.map(read).transpose()
        };
        let mut config = match (text("kafka")?, text("imprint")?) {
            (Some(servers), None) => Self::open(SourceKind::Kafka, &servers)?,
            (None, Some(servers)) => Self::open(SourceKind::Imprint, &servers)?,
            _ => return invalid("it needs either kafka or imprint, with the source's addresses"),
        };
        (config.ca, config.token) = (file("ca")?, text("token")?);
        config.identity = match (file("cert")?, file("key")?) {
            (Some(chain), Some(key)) => Some((chain, key)),
            (None, None) => None,
            _ => return invalid("cert and key need each other"),
        };
        let needs_tls = config.ca.is_some() || config.identity.is_some();
        config.tls = match table.get("tls").map(toml::Value::as_bool) {
            None => needs_tls,
            Some(Some(false)) if needs_tls => return invalid("ca, cert and key need tls = true"),
            Some(Some(tls)) => tls,
            Some(None) => return invalid("tls must be true or false"),
        };
        let (is_kafka, mechanism) = (config.kind == SourceKind::Kafka, text("mechanism")?);
        config.login = match (text("user")?, text("password")?, mechanism.as_deref()) {
            (None, None, None) => None,
            (Some(_), Some(_), None) if is_kafka => {
                return invalid(format!(
                    "a Kafka user needs a mechanism: {}",
                    Mechanism::NAMES
                ));
            }
            (Some(user), Some(password), mechanism) => {
                let mechanism = mechanism.map_or(Ok(Mechanism::Plain), str::parse)?;
                Some(Login {
                    mechanism,
                    user,
                    password,
                })
            }
            _ => return invalid("a login needs both user and password"),
        };
        match config.token.is_some() && (is_kafka || config.login.is_some()) {
            true => invalid("token is for an Imprint source, in place of user and password"),
            false => Ok(config),
        }
    }

    pub fn kind(&self) -> SourceKind {
        self.kind
    }

    pub fn has_credentials(&self) -> bool {
        self.identity.is_some() || self.login.is_some() || self.token.is_some()
    }

    fn tls(&self) -> Result<Option<Tls>, SourceError> {
        let tls = self.tls.then(|| {
            let tls = Tls::new(self.ca.as_deref().map(str::as_bytes))?;
            match &self.identity {
                Some((chain, key)) => tls.with_identity(chain.as_bytes(), key.as_bytes()),
                None => Ok(tls),
            }
        });
        tls.transpose()
            .or_else(|error| invalid(format!("TLS: {error}")))
    }

    /// A client, which connects on first use.
    ///
    /// # Errors
    /// A certificate or key is invalid.
    pub fn connect(&self, seams: &Seams) -> Result<Arc<dyn Source>, SourceError> {
        let (tls, dial, options) = (self.tls()?, seams.dial(), seams.options());
        if self.kind == SourceKind::Kafka {
            let dial = match tls {
                Some(tls) => tls.without_http(dial, &options),
                None => dial,
            };
            let entropy = Arc::clone(&seams.entropy);
            return Ok(Arc::new(KafkaSource::new(
                self.servers.clone(),
                dial,
                self.login.clone(),
                entropy,
            )));
        }
        let mut security = Security::default();
        if let Some(tls) = tls {
            security = security.with_tls(tls);
        }
        let password = self
            .login
            .as_ref()
            .map(|login| Credentials::password(&login.user, &login.password));
        if let Some(credentials) = password.or(self.token.as_deref().map(Credentials::token)) {
            security = security.with_credentials(credentials);
        }
        let client = Client::connect_secure_with(&self.servers, options, security, dial.clone());
        Ok(Arc::new(ImprintSource::new(
            client.or_else(|error| invalid(error.to_string()))?,
            dial,
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<SourceConfig, SourceError> {
        SourceConfig::parse(text, &|path| match path {
            "ca.pem" => Ok("PEM".to_owned()),
            _ => Err(io::ErrorKind::NotFound.into()),
        })
    }

    #[test]
    fn a_file_has_addresses_as_kafka_users_write_them() {
        let text = "kafka = ' PLAINTEXT://a:9092, [::1]:9093, '\r\nca = 'ca.pem'\r\nmechanism = 'scram-sha-512'\r\nuser = 'u'\r\npassword = 'p'";
        let config = parse(text).unwrap();
        assert_eq!(config.servers, ["a:9092", "[::1]:9093"]);
        assert!(config.tls && config.has_credentials());
        assert!(
            !parse("imprint = 'a:7460'\ntls = true")
                .unwrap()
                .has_credentials()
        );
    }

    #[test]
    fn an_error_names_the_mistake_and_no_secret() {
        for (text, says) in [
            ("kafka = 'a:1'\npassword = s3cret", "line 2"),
            (
                "kafka = 'a:1'\nuser = 'u'\npassword = 53",
                "password must be text",
            ),
            (
                "kafka = 'a:1'\nuser = 'u'\npassword = 's3cret'",
                "needs a mechanism",
            ),
            (
                "kafka = 'a:1'\nuser = 'u'\npassword = 's3cret'\nmechanism = 'GSSAPI'",
                "GSSAPI",
            ),
            ("kafka = 'u:s3cret@a:1'", "credentials belong"),
            ("kafka = 'a'", "HOST:PORT"),
            ("kafka = 'a:1'\nimprint = 'a:1'", "either"),
            ("kafka = 'a:1'\ntoken = 's3cret'", "Imprint source"),
            ("kafka = 'a:1'\nca = 'gone.pem'", "gone.pem"),
            (
                "kafka = 'a:1'\nkey = '-----BEGIN s3cret'",
                "not its content",
            ),
            ("kafka = 'a:1'\nca = 'ca.pem'\ntls = false", "tls = true"),
            ("kafka = 'a:1'\npasword = 's3cret'", "pasword"),
        ] {
            let SourceError(problem) = parse(text).err().expect(text);
            assert!(
                problem.contains(says) && !problem.contains("s3cret"),
                "{problem}"
            );
        }
    }
}
