//! How a message is written: its payload, a template, or JSON.

use super::super::args::{ConsumeArgs, Format};
use super::super::exit::CliError;
use super::super::template::Template;
use crate::cli::json::record_value;
use crate::cli::output::write_data;
use imprint_client::Record;
use std::io::{self, Write};

/// How a message is written.
#[derive(Debug)]
pub(super) enum Style {
    /// Payload and delimiter.
    Plain(Vec<u8>),
    Template(Template),
    Json,
}

impl Style {
    /// What the arguments ask for.
    pub fn of(format: Format, args: &ConsumeArgs) -> Result<Style, CliError> {
        match (&args.format, format) {
            (Some(_), Format::Json) => Err(CliError::Usage(
                "-f and -o json cannot be used together".to_owned(),
            )),
            (Some(text), _) => Template::parse(text)
                .map(Style::Template)
                .map_err(CliError::Usage),
            (None, Format::Json) => Ok(Style::Json),
            (None, _) => Ok(Style::Plain(args.delimiter.0.clone())),
        }
    }

    /// Writes a message. `more` are fields that only JSON shows.
    pub fn write(
        &self,
        out: &mut impl Write,
        (topic, partition): (&str, u32),
        record: &Record<'_>,
        more: &[(&str, u64)],
    ) -> io::Result<()> {
        match self {
            Style::Plain(delimiter) => {
                write_data(out, record.payload())?;
                out.write_all(delimiter)
            }
            Style::Template(template) => template.write(out, topic, partition, record),
            Style::Json => {
                let mut value = record_value(topic, partition, record);
                for (name, number) in more {
                    value[*name] = (*number).into();
                }
                write_data(out, &serde_json::to_vec(&value)?)?;
                out.write_all(b"\n")
            }
        }
    }
}
