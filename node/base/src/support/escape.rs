//! Makes text from clients safe to print to a terminal or a log.

/// Replaces control characters, line breaks and bidirectional overrides with escapes such as `\n` and `\u{1b}`.
///
/// Backslashes stay as they are, so escaping twice changes nothing.
pub fn line(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Escapes each line of a text whose newlines are our own.
pub fn lines(text: &str) -> String {
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

/// As [`line()`], for a message's bytes. Newlines and tabs stay, and bytes that are not UTF-8 become `\xHH`.
pub fn bytes(bytes: &[u8]) -> String {
    let mut escaped = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for piece in chunk.valid().split_inclusive(['\n', '\t']) {
            let text = piece.trim_end_matches(['\n', '\t']);
            escaped.extend([&line(text), &piece[text.len()..]]);
        }
        escaped.push_str(&chunk.invalid().escape_ascii().to_string());
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_are_escaped_once_and_other_text_is_kept() {
        let escaped = line("é\"日\x1b[31m\r\n\u{9b}\u{202e}");
        assert_eq!(escaped, r#"é"日\u{1b}[31m\r\n\u{9b}\u{202e}"#);
        assert_eq!(line(&escaped), escaped);
        assert_eq!(lines("a\t\nb\n"), "a\\t\nb\n");
        assert_eq!(bytes(b"a\t\x1b[2J\n\x9b"), "a\t\\u{1b}[2J\n\\x9b");
    }
}
