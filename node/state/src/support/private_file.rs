//! Files that the command line writes for its user: keys, certificates, contexts and support bundles. Errors name the path.

use crate::support::text_file;
use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::Path,
};

pub const SECRET: u32 = 0o600;
pub const PUBLIC: u32 = 0o644;
const MAX_BYTES: u64 = 1 << 20;

/// Replaces a file atomically. It has `mode` from its first byte, and new directories are the owner's alone.
pub fn write(path: &Path, content: &(impl AsRef<[u8]> + ?Sized), mode: u32) -> io::Result<()> {
    let temporary = path.with_added_extension(format!("{}.tmp", std::process::id()));
    let write = || {
        if let Some(dir) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&temporary)?;
        file.write_all(content.as_ref())?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    };
    write().map_err(|error| {
        let _ = fs::remove_file(&temporary);
        named(path, &error)
    })
}

/// Reads a small text file or a pipe.
pub fn read(path: &Path) -> io::Result<String> {
    let text = File::open(path).and_then(|file| text_file::read(file, MAX_BYTES));
    text.map_err(|error| named(path, &error))
}

/// Accepts a name that is safe as a file name.
pub fn name(text: &str) -> Result<String, String> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._@-".contains(&byte);
    match (1..=128).contains(&text.len()) && text.bytes().all(plain) && !text.starts_with('.') {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "{text:?} is not a name: use 1 to 128 letters, digits, '.', '_', '@' or '-', not starting with '.'"
        )),
    }
}

pub(crate) fn named(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
