//! Decodes the text files that operators write: configuration, lists of topics, passwords, tokens and PEM.

use encoding_rs::{Encoding, UTF_8};
use serde::de::DeserializeOwned;
use std::io::{self, BufRead};

/// UTF-8, or UTF-16 with a byte order mark, which is what Windows PowerShell writes. The mark is not part of the text.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (encoding, mark) = encoding_of(bytes)?;
    let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes[mark..]);
    let text = text.map(String::from).filter(|text| !text.contains('\0'));
    let unknown = "unknown text encoding; save the file as UTF-8";
    text.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, unknown))
}

/// The encoding of a file that starts with these bytes, and the length of its byte order mark.
fn encoding_of(start: &[u8]) -> io::Result<(&'static Encoding, usize)> {
    if matches!(start, [1..=0x7f, 0, ..] | [0, 1..=0x7f, ..]) {
        let problem = "it looks like UTF-16 without a byte order mark; save the file as UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
    }
    Ok(Encoding::for_bom(start).unwrap_or((UTF_8, 0)))
}

/// As [`decode`], but what is not text at all, such as DER, is left for its parser to explain.
pub fn decode_if_text(bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    encoding_of(&bytes)?;
    Ok(decode(&bytes).map_or(bytes, String::into_bytes))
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
    let (encoding, mark) = encoding_of(source.fill_buf()?)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_without_a_byte_order_mark_is_named() {
        for bytes in [b"a\0:\0", b"\0a\0:"] {
            for error in [
                decode(bytes).err(),
                decode_if_text(bytes.to_vec()).err(),
                stream(io::Cursor::new(bytes.to_vec())).err(),
            ] {
                assert!(error.unwrap().to_string().contains("UTF-16 without"));
            }
        }
        assert!(decode(b"\xff\xfe\0\0a\0\0\0").is_err(), "UTF-32");
        let der = vec![0x30, 0x82, 1, 0];
        assert_eq!(decode_if_text(der.clone()).unwrap(), der);
    }
}
