//! What a line of `produce` input stands for: a payload, a key and a payload, a tombstone, or a JSON message.
//!
//! Plain payloads are never altered. In the other two formats, a byte order mark and blank lines are skipped.

use super::args::{InputFormat, ProduceArgs};
use super::exit::CliError;
use super::json::{JsonMessage, Timestamps};
use super::output::say;

/// JSON takes up to six characters per payload byte, and more for the field names of short headers.
const JSON_EXPANSION: usize = 16;

pub enum Line<'a> {
    Blank,
    Plain {
        key: Option<&'a [u8]>,
        payload: &'a [u8],
    },
    Tombstone {
        key: Option<&'a [u8]>,
    },
    Json(JsonMessage<'a>),
}

#[derive(Clone, Copy, PartialEq)]
enum Syntax<'a> {
    Payload,
    Keyed(&'a [u8]),
    Json,
}

/// Decodes lines, counting them for error messages.
pub struct Decoder<'a> {
    syntax: Syntax<'a>,
    splits_at_newline: bool,
    /// Empty payloads are tombstones.
    tombstones: bool,
    has_default_key: bool,
    /// Set until the one warning about carriage returns is given.
    warn_of_cr: bool,
    timestamps: Timestamps,
    /// Set until the one warning about ignored timestamps is given.
    warn_of_time: bool,
    number: u64,
}

impl<'a> Decoder<'a> {
    pub fn new(args: &'a ProduceArgs) -> Result<Self, CliError> {
        let usage = |text: &str| Err(CliError::Usage(text.to_owned()));
        let syntax = match (args.input, &args.key_delimiter) {
            (InputFormat::Lines, None) => Syntax::Payload,
            (InputFormat::Json, None) => Syntax::Json,
            (InputFormat::Json, Some(_)) => {
                return usage("--key-delimiter cannot be used with --input json");
            }
            (_, Some(delimiter)) if delimiter.0.is_empty() => {
                return usage("--key-delimiter is empty");
            }
            (_, Some(delimiter)) => Syntax::Keyed(&delimiter.0),
        };
        if args.tombstones && syntax == Syntax::Json {
            return usage(
                "--tombstones cannot be used with --input json, where a null payload is a tombstone",
            );
        }
        if args.tombstones && syntax == Syntax::Payload && args.key.is_none() {
            return usage(
                "--tombstones needs keys: pass -K, and write each line as KEY followed by that delimiter",
            );
        }
        let timestamps = match (args.keep_timestamps, syntax) {
            (false, _) => Timestamps::Ignore,
            (true, Syntax::Json) => Timestamps::Keep,
            (true, _) => return usage("--keep-timestamps needs --input json"),
        };
        Ok(Self {
            timestamps,
            tombstones: args.tombstones,
            has_default_key: args.key.is_some(),
            warn_of_time: true,
            syntax,
            splits_at_newline: args.delimiter.0.ends_with(b"\n"),
            warn_of_cr: args.delimiter.0 == b"\n" && syntax != Syntax::Json,
            number: 0,
        })
    }

    /// The longest line that can still hold a valid message.
    pub fn max_line_bytes(&self, max_batch_bytes: usize) -> usize {
        match self.syntax {
            Syntax::Json => max_batch_bytes.saturating_mul(JSON_EXPANSION),
            _ => max_batch_bytes,
        }
    }

    fn message<'l>(&self, key: Option<&'l [u8]>, payload: &'l [u8]) -> Line<'l> {
        match self.tombstones && payload.is_empty() {
            true => Line::Tombstone { key },
            false => Line::Plain { key, payload },
        }
    }

    pub fn decode<'l>(&mut self, line: &'l [u8]) -> Result<Line<'l>, CliError> {
        self.number += 1;
        let number = self.number;
        let invalid = |problem: &str| CliError::Usage(format!("line {number}: {problem}"));
        let mut text = line;
        if self.number == 1 {
            text = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
            if self.splits_at_newline && matches!(line, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
                let problem =
                    "the input looks like UTF-16; convert it with `iconv -f UTF-16 -t UTF-8`";
                match self.syntax {
                    Syntax::Payload => say(&format!("warning: {problem}")),
                    _ => return Err(invalid(problem)),
                }
            }
        }
        if self.warn_of_cr && line.ends_with(b"\r") {
            self.warn_of_cr = false;
            say(&format!(
                r"warning: line {} ends with a carriage return, which stays in the payload; use --delimiter '\r\n' for Windows line endings",
                self.number
            ));
        }
        let is_blank = || text.trim_ascii().is_empty();
        match self.syntax {
            Syntax::Payload => Ok(self.message(None, line)),
            Syntax::Json if is_blank() => Ok(Line::Blank),
            Syntax::Json => {
                let message = JsonMessage::parse(text, self.timestamps);
                let message = message.map_err(|problem| invalid(&problem))?;
                if let Some(field) = message.ignored_time
                    && std::mem::take(&mut self.warn_of_time)
                {
                    say(&format!(
                        "warning: line {number}: {field:?} is ignored without --keep-timestamps"
                    ));
                }
                Ok(Line::Json(message))
            }
            Syntax::Keyed(delimiter) => match memchr::memmem::find(text, delimiter) {
                Some(at) => {
                    match self.message((at > 0).then(|| &text[..at]), &text[at + delimiter.len()..])
                    {
                        Line::Tombstone { key: None } if !self.has_default_key => {
                            Err(invalid("a tombstone needs a key"))
                        }
                        line => Ok(line),
                    }
                }
                None if is_blank() => Ok(Line::Blank),
                None => Err(invalid(&format!(
                    "no key delimiter \"{}\"; start the line with it for a message without a key",
                    delimiter.escape_ascii()
                ))),
            },
        }
    }
}
