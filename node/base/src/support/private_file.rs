//! Files that other users must not read: keys, contexts, support bundles, and a node's directories. Errors name the path.

use crate::support::text_file;
use rustix::{fs::Mode, process::umask};
use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::Path,
};

pub const SECRET: u32 = 0o600;
pub const PUBLIC: u32 = 0o644;
/// The permissions of those who are neither the owner nor in the group.
pub const OTHERS: u16 = 0o007;
const MAX_BYTES: u64 = 1 << 20;

/// Replaces a file atomically. It has `mode` from its first byte, and new directories are the owner's alone.
pub fn write(path: &Path, content: &(impl AsRef<[u8]> + ?Sized), mode: u32) -> io::Result<()> {
    let write = || {
        let dir = path.parent().unwrap_or(path);
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let mut file = tempfile::Builder::new()
            .permissions(fs::Permissions::from_mode(mode))
            .tempfile_in(dir)?;
        file.write_all(content.as_ref())?;
        file.as_file().sync_all()?;
        file.persist(path).map(drop).map_err(io::Error::from)
    };
    write().map_err(|error| named(path, &error))
}

/// From now on, what this process creates has none of these permissions either.
pub fn withhold(permissions: u16) {
    let withheld = Mode::from_raw_mode(permissions.into());
    umask(umask(withheld) | withheld);
}

/// Takes all permissions from others on a directory, if it exists. One that belongs to another user, as a mounted volume may, cannot
/// be changed, and its entries are closed instead. Blocks.
pub fn close_to_others(dir: &Path) -> io::Result<()> {
    let close = |path: &Path| match fs::metadata(path)?.permissions().mode() {
        mode if mode & u32::from(OTHERS) == 0 => Ok(()),
        mode => fs::set_permissions(path, fs::Permissions::from_mode(mode & !u32::from(OTHERS))),
    };
    let close_entries = || fs::read_dir(dir)?.try_for_each(|entry| close(&entry?.path()));
    match close(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(_) => close_entries().map_err(|error| named(dir, &error)),
        closed => closed,
    }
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

pub fn named(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
