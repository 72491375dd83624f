//! Makes text from clients safe to print to a terminal or a log.

/// Replaces control characters, line breaks and bidirectional overrides with escapes such as `\n` and `\u{1b}`.
///
/// Backslashes stay as they are, so escaping twice changes nothing.
pub(crate) fn line(text: &str) -> String {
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
pub(crate) fn lines(text: &str) -> String {
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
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
    }
}
