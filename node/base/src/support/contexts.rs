//! Contexts: named connection settings of the command line, under the XDG configuration directory.
//!
//! Each context is one file, so commands that change different contexts do not conflict.

use crate::support::private_file::{self, SECRET};
use serde::{Deserialize, Serialize};
use std::{
    env,
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::MetadataExt,
    path::PathBuf,
};

/// Connection settings from one source: flags, the environment or a context. Not `Debug`, since it holds secrets.
#[derive(Default, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Profile {
    pub servers: Vec<String>,
    pub tls: bool,
    pub tls_ca: Option<PathBuf>,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub user: Option<String>,
    pub password: Option<String>,
    pub token: Option<String>,
    /// Credentials may cross the network without TLS.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_plaintext_login: bool,
    /// The context exists only while a process holds a lock on its file; see [`Store::put_temporary`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub temporary: bool,
}

impl Profile {
    /// Fills the gaps from a source of lower precedence. Whichever source names the user first decides who that is.
    pub fn or(mut self, lower: Profile) -> Profile {
        if self.servers.is_empty() {
            self.servers = lower.servers;
        }
        if self.user.is_none() && self.token.is_none() && self.tls_cert.is_none() {
            (self.user, self.token) = (lower.user.clone(), lower.token);
        }
        if lower.user.is_none() || lower.user == self.user {
            self.password = self.password.or(lower.password);
        }
        if self.tls_cert.is_none() || lower.tls_cert.is_none() {
            self.tls_key = self.tls_key.or(lower.tls_key);
        }
        self.tls_cert = self.tls_cert.or(lower.tls_cert);
        self.tls_ca = self.tls_ca.or(lower.tls_ca);
        self.tls |= lower.tls;
        self.allow_plaintext_login |= lower.allow_plaintext_login;
        self
    }

    pub fn uses_tls(&self) -> bool {
        let servers = self.servers.join(",").to_ascii_lowercase();
        let by_scheme = servers.contains("https://") || servers.contains("grpcs://");
        self.tls || by_scheme || self.tls_ca.is_some() || self.tls_cert.is_some()
    }
}

pub struct Store {
    dir: PathBuf,
}

impl Store {
    /// Creates nothing yet.
    pub fn locate() -> io::Result<Store> {
        let xdg = env::var_os("XDG_CONFIG_HOME")
            .map(PathBuf::from)
            .filter(|dir| dir.is_absolute());
        let base = xdg.or_else(|| Some(env::home_dir()?.join(".config")));
        let base = base.ok_or_else(|| io::Error::other("contexts need HOME or XDG_CONFIG_HOME"))?;
        Ok(Store {
            dir: base.join("imprint"),
        })
    }

    fn path(&self, name: &str) -> io::Result<PathBuf> {
        let name = private_file::name(name).map_err(io::Error::other)?;
        Ok(self.dir.join(format!("contexts/{name}.toml")))
    }

    /// Sorted. [`Store::get`] does not find a temporary context whose process was killed.
    pub fn names(&self) -> io::Result<Vec<String>> {
        let dir = self.dir.join("contexts");
        let entries = fs::read_dir(&dir).map_err(|error| private_file::named(&dir, &error));
        let mut names = Vec::new();
        for entry in if_found(entries)?.into_iter().flatten() {
            let file = entry?.file_name();
            let name = file.to_str().and_then(|file| file.strip_suffix(".toml"));
            names.extend(name.and_then(|name| private_file::name(name).ok()));
        }
        names.sort();
        Ok(names)
    }

    pub fn get(&self, name: &str) -> io::Result<Option<Profile>> {
        let path = self.path(name)?;
        let Some(text) = if_found(private_file::read(&path))? else {
            return Ok(None);
        };
        let profile: Profile = toml::from_str(&text).map_err(|error| {
            // The parser's message may quote a secret.
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = 1 + before.filter(|byte| *byte == b'\n').count();
            io::Error::other(format!(
                "{}:{line}: invalid TOML, unknown key or wrong type",
                path.display()
            ))
        })?;
        let is_locked =
            |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        Ok(Some(profile).filter(|it| !it.temporary || File::open(&path).is_ok_and(is_locked)))
    }

    /// Saves a context that ends with this process, even a killed one. So it never leads to whatever takes over its ports.
    pub fn put_temporary(self, name: &str, profile: Profile) -> io::Result<TemporaryContext> {
        self.check_free(name)?;
        let temporary = true;
        self.put(
            name,
            Profile {
                temporary,
                ..profile
            },
        )?;
        let lock = File::open(self.path(name)?)?;
        lock.lock()?;
        Ok(TemporaryContext {
            store: self,
            name: name.to_owned(),
            lock,
        })
    }

    pub fn check_free(&self, name: &str) -> io::Result<()> {
        match self.get(name)? {
            None => Ok(()),
            Some(_) => Err(io::Error::other(format!(
                "you already have a context named {name}; choose another name"
            ))),
        }
    }

    pub fn put(&self, name: &str, mut profile: Profile) -> io::Result<()> {
        for path in [
            &mut profile.tls_ca,
            &mut profile.tls_cert,
            &mut profile.tls_key,
        ]
        .into_iter()
        .flatten()
        {
            *path = std::path::absolute(&*path)?;
        }
        let text = toml::to_string(&profile).map_err(io::Error::other)?;
        private_file::write(&self.path(name)?, &text, SECRET)
    }

    /// Returns whether the context existed.
    pub fn remove(&self, name: &str) -> io::Result<bool> {
        if self.current().as_deref() == Some(name) {
            self.set_current(None)?;
        }
        Ok(if_found(fs::remove_file(self.path(name)?))?.is_some())
    }

    /// An account whose home directory is missing or unreadable has none.
    pub fn current(&self) -> Option<String> {
        let text = private_file::read(&self.dir.join("current-context")).ok()?;
        Some(text.trim().to_owned()).filter(|name| !name.is_empty())
    }

    pub fn set_current(&self, name: Option<&str>) -> io::Result<()> {
        private_file::write(
            &self.dir.join("current-context"),
            name.unwrap_or_default(),
            SECRET,
        )
    }
}

/// Removes the context when it is dropped, unless someone has saved another under its name.
pub struct TemporaryContext {
    store: Store,
    name: String,
    lock: File,
}

impl Drop for TemporaryContext {
    fn drop(&mut self) {
        // Replacing a context unlinks its file. One that cannot be removed ends with the lock.
        if self.lock.metadata().is_ok_and(|file| file.nlink() > 0) {
            let _ = self.store.remove(&self.name);
        }
    }
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
