//! Builds the commands that messages suggest, so that they can be pasted into a shell whatever names they hold.

use super::escape;
use std::fmt::{self, Display};

/// An `imprint` command. Its [`Display`] is the line for a shell.
#[derive(Debug, Clone)]
#[must_use]
pub struct Suggestion {
    subcommand: &'static str,
    arguments: Vec<String>,
    /// Quoted, each with its value.
    flags: Vec<String>,
}

/// Begins a command, such as `topic alter`.
pub fn suggest(subcommand: &'static str) -> Suggestion {
    Suggestion {
        subcommand,
        arguments: Vec::new(),
        flags: Vec::new(),
    }
}

impl Suggestion {
    pub fn arg(mut self, argument: impl Display) -> Self {
        self.arguments.push(argument.to_string());
        self
    }

    pub fn flag(mut self, name: &'static str, value: impl Display) -> Self {
        let value = value.to_string();
        let separator = if value.starts_with('-') { '=' } else { ' ' };
        self.flags
            .push(format!("{name}{separator}{}", quote(&value)));
        self
    }

    /// Adds a flag that takes no value.
    pub fn switch(mut self, name: &'static str) -> Self {
        self.flags.push(name.to_owned());
        self
    }
}

impl Display for Suggestion {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arguments = Vec::from_iter(self.arguments.iter().map(|one| quote(one)));
        let flags = self.flags.clone();
        // A name may look like a flag.
        let words = match self.arguments.iter().any(|one| one.starts_with('-')) {
            true => [flags, vec!["--".to_owned()], arguments].concat(),
            false => [arguments, flags].concat(),
        };
        write!(out, "imprint {}", self.subcommand)?;
        words.iter().try_for_each(|word| write!(out, " {word}"))
    }
}

/// One word of a POSIX shell. It has nothing that [`escape::line`] would change, and no backtick, which ends a command in a message.
pub fn quote(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-./:=,@%+".contains(&byte);
    // zsh expands a leading `=`.
    if !text.is_empty() && !text.starts_with('=') && text.bytes().all(is_plain) {
        return text.to_owned();
    }
    if escape::line(text) == text && !text.contains(['`', '\\']) {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    let escaped = text.bytes().map(|byte| match is_plain(byte) {
        true => char::from(byte).to_string(),
        false => format!("\\{byte:03o}"),
    });
    format!("$'{}'", String::from_iter(escaped))
}
