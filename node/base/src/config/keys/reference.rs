//! `docs/reference/configuration.md`.

use super::{KEYS, Scope};

/// The reference page: every key with its range, default and meaning.
pub fn reference() -> String {
    let mut page = String::from(
        "# Configuration\n\n\
         Generated from the table in `node/base/src/config/keys/table.rs`. Flags override environment variables, which override the \
         TOML file (`--config`). `--set KEY=VALUE` sets any key. `imprint serve --print-config` shows each effective value and its \
         source, as a file that a node can run on: defaults are comments. An unknown key or `IMPRINT_*` variable is an error, except for the service variables that Kubernetes injects.\n\n\
         ## Sizes and durations\n\n\
         Flags, node settings and topic settings share one syntax. Units ignore case, and fractions take a decimal point.\n\n\
         | type | units | examples | a bare number |\n|---|---|---|---|\n\
         | size | `k` `M` `G` `T` (powers of 1000), `Ki` `Mi` `Gi` `Ti` (powers of 1024), with an optional `B` | `64M`, `1.5GiB` | bytes |\n\
         | duration | `us` `ms` `s` `m` `h` `d` `w`, largest first | `1.5s`, `1h30m`, `7d` | rejected in node settings; milliseconds in \
         topic settings and `--linger-ms`; seconds in other flags |\n\n\
         The duration `6M` is rejected, because it could mean months. In a node's size settings, `none` means 0.\n\n\
         ## Topic settings\n\n\
         `imprint topic options` lists them; `topic create --set` and `topic alter` change them. Kafka's names (`retention.ms`, \
         `max.message.bytes`) are aliases, and `none` or `-1` removes a limit.\n\n\
         ## Additional listeners\n\n\
         Add named client listeners with `[[listener]]` tables (`name`, `listen`, `advertise`), with \
         `IMPRINT_LISTENERS=NAME=LISTEN@ADVERTISE,...` or with `--listener`. \
         Leader hints use the advertised addresses of the listener that the client connected to.\n\n\
         ## Settings\n\n\
         A key's environment variable is `IMPRINT_` and the key in capitals, with `_` for the dot: \
         `IMPRINT_LISTEN_CLIENT` sets `listen.client`.\n\n\
         A setting belongs to its node, or to the [cluster](../cluster-settings.md), with its name in Kafka if it has one. \
         Health names a *compared* one that differs between nodes.\n\n\
         | key | belongs to | allowed | default | meaning |\n|---|---|---|---|---|\n",
    );
    for key in KEYS {
        let default = match key.default {
            "" => String::new(),
            default => format!("`{default}`"),
        };
        // The units of the bounds show the type.
        let range = key.range();
        let bounds = range.rsplit(" from ").next().unwrap_or_default();
        let row = [
            format!("`{}`", key.path),
            match key.scope {
                Scope::Node => "node".to_owned(),
                Scope::Compared => "node, compared".to_owned(),
                Scope::Cluster(shared) => {
                    (shared.kafka).map_or("cluster".to_owned(), |name| format!("cluster, `{name}`"))
                }
            },
            bounds.trim_start_matches("one of ").to_owned(),
            default,
            key.doc.to_string(),
        ];
        page.push_str(&format!("| {} |\n", row.join(" | ")));
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With UPDATE_DOCS set, the page is written instead of compared.
    #[test]
    fn the_reference_page_is_current() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../docs/reference/configuration.md"
        );
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, reference()).expect("written");
        }
        let page = std::fs::read_to_string(path).expect("docs/reference/configuration.md");
        assert!(page == reference(), "run the tests once with UPDATE_DOCS=1");
    }
}
