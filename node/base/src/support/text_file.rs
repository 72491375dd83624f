//! Decodes the text files that operators write: configuration, lists of topics, passwords, tokens and PEM.

use encoding_rs::{Encoding, UTF_8};
use serde::de::DeserializeOwned;
use std::io::{self, BufRead};

/// UTF-8, or UTF-16 with a byte order mark, which is what Windows PowerShell writes. The mark is not part of the text.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (encoding, mark) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes[mark..]);
    let text = text.map(String::from);
    let unknown = "unknown text encoding; save the file as UTF-8";
    text.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, unknown))
}

/// Reads and decodes a file or pipe of at most `max_bytes`.
pub fn read(source: impl io::Read, max_bytes: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    io::Read::read_to_end(&mut source.take(max_bytes + 1), &mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        let problem = format!("larger than the limit of {max_bytes} bytes");
        return Err(io::Error::other(problem));
    }
    decode(&bytes)
}

/// Parses a decoded file. The error says so if it is not JSON at all, as when it is YAML.
pub fn json<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| {
        match serde_json::from_str::<serde::de::IgnoredAny>(text) {
            Ok(_) => error.to_string(),
            Err(syntax) => format!("JSON is expected, without comments and not YAML: {syntax}"),
        }
    })
}

/// A stream in the encodings of [`decode`], as UTF-8 without a byte order mark. Only UTF-16 is read whole.
pub fn stream(mut source: impl BufRead + Send + 'static) -> io::Result<Box<dyn BufRead + Send>> {
    let (encoding, mark) = Encoding::for_bom(source.fill_buf()?).unwrap_or((UTF_8, 0));
    if encoding != UTF_8 {
        let mut bytes = Vec::new();
        source.read_to_end(&mut bytes)?;
        return Ok(Box::new(io::Cursor::new(decode(&bytes)?)));
    }
    source.consume(mark);
    Ok(Box::new(source))
}

/// The lines of a [`stream`] that are not blank, each with its number.
pub fn lines(
    source: impl BufRead + Send + 'static,
) -> io::Result<impl Iterator<Item = (u64, io::Result<String>)> + Send> {
    let lines = stream(source)?.split(b'\n').map(|line| decode(&line?));
    Ok((1..)
        .zip(lines)
        .filter(|(_, line)| !line.as_ref().is_ok_and(|line| line.trim().is_empty())))
}
