//! Regular expressions from clients, in RE2's syntax. Matching takes linear time, and a compiled pattern has a bounded size.

use regex::bytes::{Regex, RegexBuilder};

const MAX_PATTERN_BYTES: usize = 8 << 10;
const MAX_COMPILED_BYTES: usize = 512 << 10;

/// Matches whole names.
pub struct Pattern(Regex);

impl Pattern {
    pub fn new(pattern: &str) -> Result<Self, String> {
        if pattern.len() > MAX_PATTERN_BYTES {
            let bytes = pattern.len();
            return Err(format!(
                "the regular expression has {bytes} bytes; allowed: {MAX_PATTERN_BYTES}"
            ));
        }
        let pattern = unquote(pattern);
        // Alone first: the anchors could balance a stray parenthesis.
        compile(&pattern)
            .and_then(|_| compile(&format!("^(?:{pattern})$")))
            .map(Self)
            .map_err(|error| {
                let error = error.to_string();
                let problem = error.lines().last().unwrap_or_default();
                let problem = problem.trim_start_matches("error: ");
                format!("the regular expression is invalid: {problem}")
            })
    }

    pub fn matches(&self, name: &str) -> bool {
        self.0.is_match(name.as_bytes())
    }
}

/// `\w` and `\d` are ASCII in RE2, which also keeps them small. Only a pattern with a class such as `\pL` needs Unicode.
fn compile(pattern: &str) -> Result<Regex, regex::Error> {
    let mut builder = RegexBuilder::new(pattern);
    builder.size_limit(MAX_COMPILED_BYTES);
    let ascii = builder.unicode(false).build();
    ascii.or_else(|_| builder.unicode(true).build())
}

/// Replaces `\Q...\E`, which Java's `Pattern.quote` writes and the `regex` crate lacks.
fn unquote(mut pattern: &str) -> String {
    let mut out = String::new();
    while let Some((before, escaped)) = pattern.split_once('\\') {
        out += before;
        let (first, rest) = escaped.split_at(escaped.chars().next().map_or(0, char::len_utf8));
        if first == "Q" {
            let (quoted, after) = rest.split_once("\\E").unwrap_or((rest, ""));
            out += &regex::escape(quoted);
            pattern = after;
        } else {
            out.extend(["\\", first]);
            pattern = rest;
        }
    }
    out + pattern
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names() {
        for (pattern, name, other) in [
            ("a|ab", "ab", "abc"),
            ("(^orders.*)|(^x)", "orders-eu", "xy"),
            (r"\Qa.b\E-\d+", "a.b-12", "axb-12"),
            (r"\\Q.", r"\Qx", "."),
            (r"\w{1,249}", "a_1", "a-1"),
            (r"(?i)\pL+", "Ab", "A1"),
        ] {
            let compiled = Pattern::new(pattern).unwrap();
            assert!(compiled.matches(name), "{pattern}");
            assert!(!compiled.matches(other), "{pattern}");
        }
    }

    #[test]
    fn a_malformed_or_huge_pattern_is_refused() {
        let long = "a".repeat(MAX_PATTERN_BYTES + 1);
        for pattern in ["[", "a)(b", "a\\", "(?=a)", "((a{999}){999}){999}", &long] {
            assert!(Pattern::new(pattern).is_err(), "{pattern}");
        }
    }
}
