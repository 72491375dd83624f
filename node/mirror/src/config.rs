//! A source's address and credentials. No error quotes a secret.

use crate::{
    imprint::ImprintSource,
    kafka::{
        Bearer, ClientCredentials, CommonNameDial, KafkaSource, Login, Mechanism, OAUTHBEARER,
        OAuth, Sasl, TokenFetcher, TokenSource,
    },
    seams::Seams,
    source::{Source, SourceError},
};
use imprint_client::{Client, Credentials, Dial, Security, Tls, tls::TlsError};
use imprint_proto::address::HostPort;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::{collections::BTreeMap, io, sync::Arc};

const KEYS: [&str; 11] = [
    "kafka",
    "imprint",
    "tls",
    "ca",
    "cert",
    "key",
    "match_common_name",
    "mechanism",
    "user",
    "password",
    "token",
];
const BEARER_KEYS: [&str; 2] = ["token_file", "extensions"];
const PROVIDER_KEYS: [&str; 7] = [
    "token_url",
    "token_ca",
    "client_id",
    "client_secret",
    "urlencode",
    "scope",
    "audience",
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
    match_common_name: bool,
    login: Option<Login>,
    oauth: Option<OAuth>,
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
        host.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte))
    };
    let server = |given: &str| {
        let address = given.trim();
        let address = address.strip_prefix("PLAINTEXT://").unwrap_or(address);
        match HostPort::split(address) {
            Some(it) if is_host(&it.host) && it.port > 0 => Ok(address.to_owned()),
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

/// As RFC 6749, section 2.3.1, asks for a client's id and secret.
fn urlencoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'*')
        .remove(b'-')
        .remove(b'.')
        .remove(b'_');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// A source file that has only known keys.
struct SourceFile<'a> {
    table: toml::Table,
    read: &'a dyn Fn(&str) -> io::Result<String>,
}

impl<'a> SourceFile<'a> {
    fn new(text: &str, read: &'a dyn Fn(&str) -> io::Result<String>) -> Result<Self, SourceError> {
        let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
            let before = text
                .get(..error.span().map_or(0, |span| span.start))
                .unwrap_or_default();
            SourceError(format!(
                "line {} is not valid TOML; text needs quotes",
                before.matches('\n').count() + 1
            ))
        })?;
        let known = [&KEYS[..], &BEARER_KEYS, &PROVIDER_KEYS].concat();
        if let Some(key) = table.keys().find(|key| !known.contains(&key.as_str())) {
            return invalid(format!("unknown key {key:?}; known: {}", known.join(", ")));
        }
        Ok(Self { table, read })
    }

    fn text(&self, key: &str) -> Result<Option<String>, SourceError> {
        match self.table.get(key) {
            Some(toml::Value::String(value)) => Ok(Some(value.clone())),
            Some(_) => invalid(format!("{key} must be text in quotes")),
            None => Ok(None),
        }
    }

    fn flag(&self, key: &str) -> Result<Option<bool>, SourceError> {
        match self.table.get(key).map(toml::Value::as_bool) {
            Some(None) => invalid(format!("{key} must be true or false")),
            value => Ok(value.flatten()),
        }
    }

    /// The text of the file that `key` names.
    fn content(&self, key: &str) -> Result<Option<String>, SourceError> {
        let read = |path: String| match path.contains('\n') || path.contains("-----") {
            // An error must not quote a private key.
            true => invalid(format!("{key} must be the path of a file, not its content")),
            false => (self.read)(&path)
                .or_else(|error| invalid(format!("{key}: can't read {path:?}: {error}"))),
        };
        self.text(key)?.map(read).transpose()
    }

    fn refuse(&self, keys: &[&str], reason: &str) -> Result<(), SourceError> {
        let found = keys.iter().find(|key| self.table.contains_key(**key));
        found.map_or(Ok(()), |key| invalid(format!("{key} {reason}")))
    }

    fn token_source(&self) -> Result<TokenSource, SourceError> {
        if let Some(path) = self.text("token_file")? {
            self.refuse(&PROVIDER_KEYS, "does not go with token_file")?;
            return Ok(TokenSource::File(path));
        }
        let required = |key| match self.text(key)? {
            Some(value) if !value.is_empty() => Ok(value),
            _ => invalid(format!(
                "{key} is missing: {OAUTHBEARER} needs token_url, client_id and client_secret, or else token_file"
            )),
        };
        let as_sent = match self.flag("urlencode")? {
            Some(true) => urlencoded,
            _ => str::to_owned,
        };
        Ok(TokenSource::Provider(ClientCredentials {
            url: required("token_url")?,
            ca: self.content("token_ca")?,
            id: as_sent(&required("client_id")?),
            secret: as_sent(&required("client_secret")?),
            scope: self.text("scope")?,
            audience: self.text("audience")?,
        }))
    }

    fn extensions(&self) -> Result<BTreeMap<String, String>, SourceError> {
        let consists_of = |text: &str, allowed: fn(&u8) -> bool| {
            !text.is_empty() && text.as_bytes().iter().all(allowed)
        };
        let extension = |(name, value): (&String, &toml::Value)| match value.as_str() {
            _ if name == "auth" || !consists_of(name, u8::is_ascii_alphabetic) => invalid(format!(
                "the extension name {name:?} must be letters, and not auth"
            )),
            Some(value) if consists_of(value, |byte| (b' '..=b'~').contains(byte)) => {
                Ok((name.clone(), value.to_owned()))
            }
            _ => invalid(format!(
                "the extension {name} must be printable ASCII in quotes"
            )),
        };
        match self.table.get("extensions") {
            Some(toml::Value::Table(all)) => all.iter().map(extension).collect(),
            Some(_) => invalid("extensions must be a table, such as { name = \"value\" }"),
            None => Ok(BTreeMap::new()),
        }
    }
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
            match_common_name: false,
            login: None,
            oauth: None,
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
        let file = SourceFile::new(text, read)?;
        let mut config = match (file.text("kafka")?, file.text("imprint")?) {
            (Some(servers), None) => Self::open(SourceKind::Kafka, &servers)?,
            (None, Some(servers)) => Self::open(SourceKind::Imprint, &servers)?,
            _ => return invalid("it needs either kafka or imprint, with the source's addresses"),
        };
        config.parse_tls(&file)?;
        config.parse_credentials(&file)?;
        if file.flag("tls")?.is_none() {
            config.check_not_in_the_clear()?;
        }
        Ok(config)
    }

    /// SCRAM sends no password.
    fn check_not_in_the_clear(&self) -> Result<(), SourceError> {
        let sends_password = self
            .login
            .as_ref()
            .is_some_and(|it| it.mechanism == Mechanism::Plain);
        let sends_secret = sends_password || self.oauth.is_some() || self.token.is_some();
        match self
            .servers
            .iter()
            .find(|server| imprint_client::check_loopback(server).is_err())
        {
            Some(server) if sends_secret && !self.tls => invalid(format!(
                "its credentials would go to {server} without TLS: set tls = true, or tls = false to accept that"
            )),
            _ => Ok(()),
        }
    }

    fn parse_tls(&mut self, file: &SourceFile<'_>) -> Result<(), SourceError> {
        self.ca = file.content("ca")?;
        self.identity = match (file.content("cert")?, file.content("key")?) {
            (Some(chain), Some(key)) => Some((chain, key)),
            (None, None) => None,
            _ => return invalid("cert and key need each other"),
        };
        let needs_tls = self.ca.is_some() || self.identity.is_some();
        self.tls = file.flag("tls")?.unwrap_or(needs_tls);
        if needs_tls && !self.tls {
            return invalid("ca, cert and key need tls = true");
        }
        self.match_common_name = file.flag("match_common_name")?.unwrap_or_default();
        match self.match_common_name && (self.kind != SourceKind::Kafka || self.ca.is_none()) {
            true => invalid("match_common_name is for a Kafka source, and needs ca"),
            false => Ok(()),
        }
    }

    fn parse_credentials(&mut self, file: &SourceFile<'_>) -> Result<(), SourceError> {
        let (is_kafka, mechanism) = (self.kind == SourceKind::Kafka, file.text("mechanism")?);
        if mechanism
            .as_ref()
            .is_some_and(|name| name.eq_ignore_ascii_case(OAUTHBEARER))
        {
            file.refuse(
                &["imprint", "user", "password", "token"],
                "does not go with OAUTHBEARER",
            )?;
            self.oauth = Some(OAuth {
                source: file.token_source()?,
                extensions: file.extensions()?,
            });
            return Ok(());
        }
        file.refuse(
            &[&BEARER_KEYS[..], &PROVIDER_KEYS].concat(),
            "needs mechanism = \"OAUTHBEARER\"",
        )?;
        self.login = match (
            file.text("user")?,
            file.text("password")?,
            mechanism.as_deref(),
        ) {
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
        self.token = file.text("token")?;
        match self.token.is_some() && (is_kafka || self.login.is_some()) {
            true => invalid("token is for an Imprint source, in place of user and password"),
            false => Ok(()),
        }
    }

    pub fn kind(&self) -> SourceKind {
        self.kind
    }

    pub fn has_credentials(&self) -> bool {
        self.identity.is_some()
            || self.login.is_some()
            || self.oauth.is_some()
            || self.token.is_some()
    }

    fn tls(&self) -> Result<Option<Tls>, TlsError> {
        let tls = self.tls.then(|| {
            let tls = Tls::new(self.ca.as_deref().map(str::as_bytes))?;
            match &self.identity {
                Some((chain, key)) => tls.with_identity(chain.as_bytes(), key.as_bytes()),
                None => Ok(tls),
            }
        });
        tls.transpose()
    }

    fn kafka_dial(&self, seams: &Seams) -> Result<Arc<dyn Dial>, TlsError> {
        if let Some(ca) = self.ca.as_ref().filter(|_| self.match_common_name) {
            return Ok(Arc::new(CommonNameDial::new(
                seams,
                ca,
                self.identity.as_ref(),
            )?));
        }
        Ok(match self.tls()? {
            Some(tls) => tls.without_http(seams.dial(), &seams.options()),
            None => seams.dial(),
        })
    }

    /// A client, which connects on first use.
    ///
    /// # Errors
    /// A certificate or key is invalid.
    pub fn connect(
        &self,
        seams: &Seams,
        tokens: Arc<dyn TokenFetcher>,
    ) -> Result<Arc<dyn Source>, SourceError> {
        let bad_tls = |error| SourceError(format!("TLS: {error}"));
        if self.kind == SourceKind::Kafka {
            let sasl = match self.oauth.clone() {
                Some(oauth) => Some(Sasl::Bearer(Box::new(Bearer::new(oauth, tokens)))),
                None => self.login.clone().map(Sasl::Password),
            };
            return Ok(Arc::new(KafkaSource::new(
                self.servers.clone(),
                self.kafka_dial(seams).map_err(bad_tls)?,
                sasl,
                Arc::clone(&seams.entropy),
            )));
        }
        let (tls, dial, options) = (self.tls().map_err(bad_tls)?, seams.dial(), seams.options());
        // `parse` has checked that.
        let mut security = Security::default().allowing_plaintext();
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
    fn a_clients_id_and_secret_are_encoded_on_request() {
        let file = "kafka = 'a:1'\ntls = false\nmechanism = 'OAUTHBEARER'\ntoken_url = 'u'\nclient_id = 'a:b'\nclient_secret = 'c+d %é-'";
        for (option, expected) in [
            ("", ["a:b", "c+d %é-"]),
            ("urlencode = true", ["a%3Ab", "c%2Bd%20%25%C3%A9-"]),
        ] {
            let oauth = parse(&format!("{file}\n{option}")).unwrap().oauth;
            let TokenSource::Provider(sent) = oauth.unwrap().source else {
                panic!("the file names a provider");
            };
            assert_eq!([sent.id, sent.secret], expected);
        }
    }

    #[test]
    fn an_error_names_the_mistake_and_no_secret() {
        let bearer = |rest: &str| format!("kafka = 'a:1'\nmechanism = 'oauthbearer'\n{rest}");
        let from_file = |rest: &str| bearer(&format!("token_file = 'jwt'\n{rest}"));
        assert!(parse(&from_file("tls = false")).unwrap().has_credentials());
        for (text, says) in [
            (&*from_file(""), "without TLS"),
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
            ("imprint = 'a:1'\ntoken = 's3cret'", "tls = false"),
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
            ("kafka = 'a:1'\nmatch_common_name = true", "needs ca"),
            ("kafka = 'a:1'\nclient_secret = 's3cret'", "OAUTHBEARER"),
            (&bearer("client_secret = 's3cret'"), "token_url is missing"),
            (&bearer("password = 's3cret'"), "password does not go"),
            (&from_file("scope = 'a'"), "scope does not go"),
            (&from_file("extensions = 'a=s3cret'"), "must be a table"),
            (&from_file("extensions.auth = 's3cret'"), "not auth"),
            (&from_file("extensions.a = \"s3cret\\u0001\""), "printable"),
        ] {
            let SourceError(problem) = parse(text).err().expect(text);
            assert!(
                problem.contains(says) && !problem.contains("s3cret"),
                "{problem}"
            );
        }
    }
}
