//! Which servers a command talks to, and as whom.
//!
//! In order of precedence: flags, the context of `--context`, environment variables, the context of `IMPRINT_CONTEXT`, the current
//! context. The current context is skipped when other servers are named, so that its secrets go only to its own cluster.

use super::args::GlobalArgs;
use super::exit::CliError;
use super::output::say;
use clap::{Args, parser::ValueSource};
use imprint_client::{Client, ClientOptions, Credentials, Security, Tls, TlsError};
use imprint_node_base::support::contexts::{Profile, Store};
use imprint_node_base::support::private_file;
use parking_lot::Mutex;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

const REREAD_TOKEN_AFTER: Duration = Duration::from_secs(1);

// The variables are read by hand, because a context ranks between them and the flags. A global argument shares its value with
// every argument of the same id, hence the long field names.
#[derive(Debug, Clone, Args)]
pub struct ConnectionArgs {
    /// Use the servers and credentials saved by `imprint context set` [env: IMPRINT_CONTEXT]
    #[arg(long = "context", global = true, value_name = "NAME", value_parser = private_file::name)]
    pub context_name: Option<String>,
    /// Use TLS; implied by --tls-ca, --tls-cert and a server written as https://HOST
    #[arg(long = "tls", global = true)]
    use_tls: bool,
    /// CA certificates to trust, in PEM [default: the system's] [env: IMPRINT_CLIENT_CA]
    #[arg(long, global = true, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Log in with this client certificate, in PEM [env: IMPRINT_CLIENT_CERT]
    #[arg(long, global = true, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// Key of the client certificate [default: in the certificate's file] [env: IMPRINT_CLIENT_KEY]
    #[arg(long, global = true, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// Log in as this user, with a password [env: IMPRINT_USER]
    #[arg(long = "user", global = true, value_name = "NAME")]
    login_user: Option<String>,
    /// File with the password of --user [default: the value of IMPRINT_PASSWORD, or a prompt]
    #[arg(long = "password-file", global = true, value_name = "FILE")]
    login_password_file: Option<PathBuf>,
    /// Log in with the API token or JWT in this file [default: the value of IMPRINT_TOKEN]
    #[arg(long = "token-file", global = true, value_name = "FILE")]
    login_token_file: Option<PathBuf>,
    /// Send a password or token beyond loopback without TLS, where others can read it [env: IMPRINT_ALLOW_PLAINTEXT_LOGIN=true]
    #[arg(long, global = true)]
    allow_plaintext_login: bool,
    /// Where the value of `--server` came from.
    #[arg(skip)]
    pub server_source: Option<ValueSource>,
}

impl ConnectionArgs {
    /// `serve` and `dev` accept global flags too, and must not seem to be secured by these.
    pub fn refuse_for_server(&self) -> Result<(), CliError> {
        let files = [
            &self.tls_ca,
            &self.tls_cert,
            &self.tls_key,
            &self.login_password_file,
            &self.login_token_file,
        ];
        if self.use_tls || self.login_user.is_some() || files.iter().any(|file| file.is_some()) {
            return Err(usage(
                "the TLS and login flags are for client commands; use `serve --set tls.cert=FILE --set tls.key=FILE \
                 --set tls.ca=FILE`, or `dev --secure`",
            ));
        }
        Ok(())
    }
}

/// The cluster that a client command talks to.
pub struct Resolved {
    pub servers: Vec<String>,
    pub security: Security,
    /// The context that named the servers.
    pub context: Option<String>,
}

/// May prompt for a password.
pub fn resolve(global: &GlobalArgs) -> Result<Resolved, CliError> {
    let (mut profile, context) = merged(global)?;
    if profile.servers.is_empty() {
        profile.servers.clone_from(&global.server);
    }
    if let (Some(user), None, None) = (&profile.user, &profile.password, &profile.token) {
        let missing = || {
            usage(&format!(
                "user {user:?} needs a password: give --password-file or set IMPRINT_PASSWORD"
            ))
        };
        profile.password = Some(prompt(&format!("Password of {user:?}: "))?.ok_or_else(missing)?);
    }
    let mut security = check(&profile)?;
    // A pipe can be read only once.
    let file = global.connection.login_token_file.clone();
    if let (Some(file), Some(first)) = (file.filter(|file| file.is_file()), profile.token) {
        security = security.with_credentials(reloading_token(file, first));
    }
    Ok(Resolved {
        servers: profile.servers,
        security,
        context,
    })
}

/// The settings, and the name of their context if the servers are among that context's.
fn merged(global: &GlobalArgs) -> Result<(Profile, Option<String>), CliError> {
    let (flags, environment) = (from_flags(global)?, from_environment(global));
    let covers = |context: &Profile, given: &Profile| {
        let mut servers = given.servers.iter();
        servers.all(|server| context.servers.contains(server))
    };
    if let Some(name) = &global.connection.context_name {
        let context = saved(name)?;
        let name = covers(&context, &flags).then(|| name.clone());
        return Ok((flags.or(context).or(environment), name));
    }
    let (given, named) = (flags.or(environment), variable("IMPRINT_CONTEXT"));
    let is_named = named.is_some();
    let Some(name) = named.or_else(|| Store::locate().ok()?.current()) else {
        return Ok((given, None));
    };
    let context = match saved(&name) {
        Err(CliError::NoSuchContext(_)) if !is_named && !given.servers.is_empty() => {
            return Ok((given, None));
        }
        context => context?,
    };
    Ok(match (covers(&context, &given), is_named) {
        (true, _) => (given.or(context), Some(name)),
        (false, true) => (given.or(context), None),
        (false, false) => (given, None),
    })
}

/// Waits for the context of `--context`, which `imprint dev` saves only once its nodes are ready. Returns the time that is left.
pub fn await_context(global: &GlobalArgs, wait: Duration) -> Duration {
    const PAUSE: Duration = Duration::from_millis(50);
    let flag = global.connection.context_name.clone();
    let Some(name) = &flag.or_else(|| variable("IMPRINT_CONTEXT")) else {
        return wait;
    };
    let mut left = wait;
    while left > PAUSE && matches!(saved(name), Err(CliError::NoSuchContext(_))) {
        if left == wait {
            say(&format!("waiting for the context {name}"));
        }
        std::thread::sleep(PAUSE);
        left -= PAUSE;
    }
    left
}

pub fn from_flags(global: &GlobalArgs) -> Result<Profile, CliError> {
    let args = global.connection.clone();
    Ok(Profile {
        servers: servers_from(global, ValueSource::CommandLine),
        tls: args.use_tls,
        tls_ca: args.tls_ca,
        tls_cert: args.tls_cert,
        tls_key: args.tls_key,
        user: args.login_user,
        password: args
            .login_password_file
            .as_deref()
            .map(secret)
            .transpose()?,
        token: args.login_token_file.as_deref().map(secret).transpose()?,
        allow_plaintext_login: args.allow_plaintext_login,
        temporary: false,
    })
}

fn from_environment(global: &GlobalArgs) -> Profile {
    Profile {
        servers: servers_from(global, ValueSource::EnvVariable),
        tls: false,
        tls_ca: variable("IMPRINT_CLIENT_CA").map(PathBuf::from),
        tls_cert: variable("IMPRINT_CLIENT_CERT").map(PathBuf::from),
        tls_key: variable("IMPRINT_CLIENT_KEY").map(PathBuf::from),
        user: variable("IMPRINT_USER"),
        password: variable("IMPRINT_PASSWORD"),
        token: variable("IMPRINT_TOKEN"),
        allow_plaintext_login: variable("IMPRINT_ALLOW_PLAINTEXT_LOGIN")
            .is_some_and(|it| it == "true" || it == "1"),
        temporary: false,
    }
}

fn servers_from(global: &GlobalArgs, source: ValueSource) -> Vec<String> {
    match global.connection.server_source == Some(source) {
        true => global.server.clone(),
        false => Vec::new(),
    }
}

pub fn saved(name: &str) -> Result<Profile, CliError> {
    Store::locate()?
        .get(name)?
        .ok_or_else(|| CliError::NoSuchContext(name.to_owned()))
}

/// Loads the profile's files and checks that its parts fit together. Connects to nothing.
pub fn check(profile: &Profile) -> Result<Security, CliError> {
    if profile.tls_key.is_some() && profile.tls_cert.is_none() {
        return Err(usage("--tls-key needs --tls-cert"));
    }
    let mut security = Security::default();
    if profile.uses_tls() {
        security = security.with_tls(reloading_tls(profile)?);
    }
    if profile.allow_plaintext_login {
        security = security.allowing_plaintext();
    }
    let credentials = match (&profile.user, &profile.password, &profile.token) {
        (Some(_), _, Some(_)) => return Err(usage("give either a user or a token, not both")),
        (Some(user), Some(password), None) => Some(Credentials::password(user, password)),
        (None, _, Some(token)) => Some(Credentials::token(token)),
        (None, Some(_), None) if profile.tls_cert.is_none() => {
            return Err(usage("a password needs --user or IMPRINT_USER"));
        }
        _ => None,
    };
    if let Some(credentials) = credentials {
        security = security.with_credentials(credentials);
    }
    Client::connect_secure(&profile.servers, ClientOptions::default(), security.clone())?;
    Ok(security)
}

/// Reads the files again for each connection. A pipe can be read only once, and the system's CAs alone are not worth it.
fn reloading_tls(profile: &Profile) -> Result<Tls, CliError> {
    let first = tls(profile)?;
    let files = [&profile.tls_ca, &profile.tls_cert, &profile.tls_key];
    let files: Vec<_> = files.into_iter().flatten().collect();
    if files.is_empty() || !files.iter().all(|file| file.is_file()) {
        return Ok(first);
    }
    let profile = profile.clone();
    Ok(first.with_reload(move || tls(&profile).ok()))
}

/// Follows a file in which something else renews a JWT. While it is unreadable or empty, the previous token stays in use.
fn reloading_token(file: PathBuf, first: String) -> Credentials {
    let latest = Mutex::new((Instant::now(), first));
    Credentials::token_from(move || {
        let (read_at, token) = &mut *latest.lock();
        if read_at.elapsed() >= REREAD_TOKEN_AFTER {
            *read_at = Instant::now();
            *token = secret(&file).unwrap_or_else(|_| token.clone());
        }
        token.clone()
    })
}

fn tls(profile: &Profile) -> Result<Tls, CliError> {
    let invalid = |path: &Path, error: TlsError| usage(&format!("{}: {error}", path.display()));
    let tls = match &profile.tls_ca {
        Some(ca) => Tls::new(Some(read(ca)?.as_bytes())).map_err(|error| invalid(ca, error))?,
        None => Tls::new(None).map_err(|error| usage(&format!("{error} with --tls-ca")))?,
    };
    let Some(cert) = &profile.tls_cert else {
        return Ok(tls);
    };
    let key = profile.tls_key.as_ref().unwrap_or(cert);
    tls.with_identity(read(cert)?.as_bytes(), read(key)?.as_bytes())
        .map_err(|error| invalid(if error.is_about_key() { key } else { cert }, error))
}

/// `None` without a terminal, or for an empty answer. Reads the terminal itself, so stdin may carry messages.
pub fn prompt(question: &str) -> io::Result<Option<String>> {
    if !io::stderr().is_terminal() {
        return Ok(None);
    }
    Ok(Some(rpassword::prompt_password(question)?).filter(|answer| !answer.is_empty()))
}

fn secret(path: &Path) -> Result<String, CliError> {
    match read(path)?.trim_end_matches(['\r', '\n']) {
        "" => Err(usage(&format!("{}: the file is empty", path.display()))),
        secret => Ok(secret.to_owned()),
    }
}

fn read(path: &Path) -> Result<String, CliError> {
    private_file::read(path).map_err(|error| usage(&error.to_string()))
}

pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn usage(message: &str) -> CliError {
    CliError::Usage(message.to_owned())
}
