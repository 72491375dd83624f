//! Decodes the text files that operators write: configuration, passwords, tokens and PEM.

use std::io;

/// UTF-8, or UTF-16 with a byte order mark, which is what Windows PowerShell writes. The mark is not part of the text.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = rest.chunks(2).map(|pair| pair.try_into().ok().map(unit));
        String::from_utf16(&units.collect::<Option<Vec<_>>>()?).ok()
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8(rest.to_vec()).ok(),
    };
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
