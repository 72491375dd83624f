//! Writing: data to stdout as a table, JSON or YAML, diagnostics to stderr.
//!
//! Nothing here panics on a closed pipe, which is why `println!` is not used.

use super::args::Format;
use super::exit::CliError;
use imprint_node_base::support::escape;
use imprint_node_server::serve::Render;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::LazyLock;
use std::time::Duration;
use tabwriter::TabWriter;

/// Bytes gathered before a write to stdout.
const STDOUT_BUFFER_BYTES: usize = 1 << 20;
/// How often a command that may have nothing to write for long looks whether somebody still reads.
const LOOK_AT_STDOUT_EVERY: Duration = Duration::from_millis(200);

/// stdout for volume: without the standard library's line buffering.
pub fn bulk_stdout() -> io::Result<BufWriter<File>> {
    let fd = io::stdout().as_fd().try_clone_to_owned()?;
    Ok(BufWriter::with_capacity(
        STDOUT_BUFFER_BYTES,
        File::from(fd),
    ))
}

/// Writes bytes from a message: unchanged, unless stdout is a terminal, which they must not control.
pub fn write_data(out: &mut impl Write, data: &[u8]) -> io::Result<()> {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
    match *IS_TERMINAL {
        true => out.write_all(imprint_node_base::support::escape::bytes(data).as_bytes()),
        false => out.write_all(data),
    }
}

/// Ends when whoever reads stdout is gone, which a command that has nothing to write would not notice.
pub async fn stdout_closed() -> CliError {
    loop {
        tokio::time::sleep(LOOK_AT_STDOUT_EVERY).await;
        if is_reader_gone(&io::stdout()) {
            return CliError::Io(io::ErrorKind::BrokenPipe.into());
        }
    }
}

/// Whether the other end of a pipe, socket or terminal is closed.
pub fn is_reader_gone(out: &impl AsFd) -> bool {
    let mut watched = [PollFd::new(out, PollFlags::empty())];
    let looked = poll(&mut watched, Some(&Timespec::default()));
    looked.is_ok() && (watched[0].revents()).intersects(PollFlags::ERR | PollFlags::HUP)
}

/// Writes one escaped line to stderr, ignoring errors.
pub fn say(line: &str) {
    let _ = writeln!(io::stderr(), "{}", escape::line(line));
}

/// Whether error lines are coloured.
pub fn stderr_color(no_color: bool) -> bool {
    let refused = no_color || std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    !refused && io::stderr().is_terminal()
}

/// Writes one document in the form asked for; `table` is made only if needed.
pub fn document(
    format: Format,
    value: &Value,
    table: impl FnOnce() -> String,
) -> Result<(), CliError> {
    let text = match format {
        Format::Table => escape::lines(&table()),
        Format::Json => format!("{value:#}\n"),
        Format::Yaml => serde_saphyr::to_string(value).map_err(io::Error::other)?,
    };
    let mut stdout = io::stdout().lock();
    quiet_if_closed(
        stdout
            .write_all(text.as_bytes())
            .and_then(|()| stdout.flush()),
    )?;
    Ok(())
}

/// For `serve` and `dev`. JSON is one line, since `dev` does not end after it.
pub fn renderer(format: Format) -> Option<Render> {
    let json: Render = |value| format!("{value}\n");
    let yaml: Render = |value| serde_saphyr::to_string(value).expect("YAML has all of JSON");
    match format {
        Format::Table => None,
        Format::Json => Some(json),
        Format::Yaml => Some(yaml),
    }
}

/// A reader that went away is the end of the output, not an error.
pub fn quiet_if_closed(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        other => other,
    }
}

/// `imprint version`.
pub fn version(format: Format) -> Result<(), CliError> {
    let version = env!("CARGO_PKG_VERSION");
    document(format, &json!({ "version": version }), || {
        format!("imprint {version}\n")
    })
}

pub fn joined(items: impl IntoIterator<Item: ToString>, separator: &str) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(separator)
}

/// Columns aligned by their widest cell.
#[derive(Debug)]
pub struct Table {
    /// Tabs separate the cells.
    text: String,
}

impl Table {
    pub fn new(headings: &[&str]) -> Table {
        Table {
            text: headings.join("\t") + "\n",
        }
    }

    /// Adds a row, escaping its cells.
    pub fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.text += &joined(cells.into_iter().map(|cell| escape::line(&cell)), "\t");
        self.text.push('\n');
    }

    /// The text, each line ended by a newline and without spaces before it.
    pub fn render(&self) -> String {
        let mut aligned = Vec::new();
        let mut writer = TabWriter::new(&mut aligned).minwidth(0);
        let written = writer
            .write_all(self.text.as_bytes())
            .and_then(|()| writer.flush());
        written.expect("memory takes every write");
        let aligned = String::from_utf8_lossy(&aligned);
        aligned
            .lines()
            .flat_map(|line| [line.trim_end(), "\n"])
            .collect()
    }
}

/// The text of a [`Table`] with a row for each item: `table! { for item in items, "HEADING" => cell, ... }`.
macro_rules! table {
    (for $item:pat in $items:expr, $($heading:expr => $cell:expr,)+) => {{
        let mut table = $crate::cli::output::Table::new(&[$($heading),+]);
        for $item in $items {
            table.row([$(ToString::to_string(&$cell)),+]);
        }
        table.render()
    }};
}
pub(super) use table;

/// The cell for a flag.
pub fn yes_no(is: bool) -> &'static str {
    if is { "yes" } else { "no" }
}

/// The cell for a value that may be absent.
pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_align() {
        let mut table = Table::new(&["NAME", "N"]);
        table.row(["a".to_owned(), "10".to_owned()]);
        table.row(["longer".to_owned(), String::new()]);
        assert_eq!(table.render(), "NAME    N\na       10\nlonger\n");
    }

    #[test]
    fn yaml_quotes_the_texts_that_a_reader_would_take_for_another_type() {
        for text in ["no", "on", "1e3", "0755", "null", "", "\u{1b}[2J"] {
            let yaml = serde_saphyr::to_string(&json!({ "a": text })).unwrap();
            assert!(
                yaml.starts_with("a: \"") && !yaml.contains('\u{1b}'),
                "{yaml}"
            );
        }
    }
}
