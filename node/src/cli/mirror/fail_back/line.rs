//! Reads the saved records of a partition.

use super::directory::{Lag, LagFiles};
use crate::cli::{
    exit::CliError,
    json::{JsonMessage, Timestamps},
};
use imprint_node_base::support::text_file;
use serde::Deserialize;
use std::{
    fs::File,
    io::{BufReader, ErrorKind},
};

pub struct Line {
    /// In the old cluster, as is the server time.
    pub offset: u64,
    pub timestamp_us: u64,
    pub bytes: usize,
    pub message: JsonMessage<'static>,
}

impl Line {
    fn parse(text: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Place {
            offset: u64,
            timestamp_us: u64,
        }
        let place: Place = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        Ok(Self {
            offset: place.offset,
            timestamp_us: place.timestamp_us,
            bytes: text.len(),
            message: JsonMessage::parse(text, Timestamps::Keep)?.into_owned(),
        })
    }
}

pub fn lines<'a>(
    files: &'a LagFiles,
    lag: &'a Lag,
) -> impl Iterator<Item = Result<Line, CliError>> + 'a {
    lag.files.iter().flat_map(|offsets| {
        let path = files.records(offsets);
        let opened = File::open(&path).and_then(|file| text_file::lines(BufReader::new(file)));
        let (texts, failure) = match opened {
            Ok(texts) => (Some(texts), None),
            Err(error) => (None, Some(Err(CliError::file(&path, error)))),
        };
        let parsed = texts.into_iter().flatten().map(move |(number, text)| {
            let line = match text {
                Ok(text) => Line::parse(text.as_bytes()),
                Err(error) if error.kind() == ErrorKind::InvalidData => Err(error.to_string()),
                Err(error) => return Err(CliError::file(&path, error)),
            };
            line.map_err(|problem| {
                CliError::Fault(format!("{}, line {number}: {problem}", path.display()))
            })
        });
        failure.into_iter().chain(parsed)
    })
}
