//! The file `expiry-time`: how far the time by which data expires had come, in decimal microseconds. With it, a start can see that
//! the clock has jumped.

use std::io;
use std::path::Path;

use crate::disk::{Disk, read_file, replace_file};

pub(crate) const FILE_NAME: &str = "expiry-time";

/// `None` if the file is missing or unreadable. The logs' timestamps then take its place.
pub fn load(disk: &dyn Disk, data: &Path) -> Option<u64> {
    let text = read_file(disk, &data.join(FILE_NAME)).ok()?;
    str::from_utf8(&text).ok()?.parse().ok()
}

pub fn save(disk: &dyn Disk, data: &Path, time_us: u64) -> io::Result<()> {
    let text = time_us.to_string();
    replace_file(disk, &data.join(FILE_NAME), &[text.as_bytes()])
}
