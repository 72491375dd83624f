//! Turns `log_level` into filter directives.
//!
//! The filter syntax reads any unknown word as a module name, so a misspelled level alone would turn all logging off.

use tracing::level_filters::LevelFilter;

/// A `log_level` value with its aliases resolved.
#[derive(Debug)]
pub(crate) struct LogLevel {
    pub directives: String,
    /// A word that was probably meant as a level; `info` applies instead.
    pub unknown: Option<String>,
}

impl LogLevel {
    pub fn parse(text: &str) -> Self {
        let items = text
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty());
        let mut items: Vec<String> = items
            .map(|item| match item.rsplit_once('=') {
                Some((target, level)) => format!("{target}={}", resolve(level)),
                None => resolve(item).to_owned(),
            })
            .collect();
        let has_level = items.iter().any(|item| item.parse::<LevelFilter>().is_ok());
        let unknown = items
            .iter()
            .find(|item| !has_level && !names_module(item))
            .cloned();
        if unknown.is_some() || items.is_empty() {
            items.insert(0, "info".to_owned());
        }
        Self {
            directives: items.join(","),
            unknown,
        }
    }
}

fn resolve(level: &str) -> &str {
    match level.to_ascii_lowercase().as_str() {
        "none" => "off",
        "err" | "fatal" | "critical" => "error",
        "warning" => "warn",
        "notice" | "information" => "info",
        "verbose" => "debug",
        _ => level,
    }
}

fn names_module(item: &str) -> bool {
    item.contains(['=', ':', '[']) || item.starts_with("imprint") || item == "openraft"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_resolve_and_unknown_levels_fall_back_to_info() {
        for (text, directives, unknown) in [
            ("WARNING", "warn", None),
            ("verbose", "debug", None),
            ("", "info", None),
            ("info, imprint_raft=warning", "info,imprint_raft=warn", None),
            ("imprint_raft", "imprint_raft", None),
            ("warn,h2", "warn,h2", None),
            ("loud", "info,loud", Some("loud")),
        ] {
            let level = LogLevel::parse(text);
            assert_eq!(
                (&*level.directives, level.unknown.as_deref()),
                (directives, unknown)
            );
        }
    }
}
