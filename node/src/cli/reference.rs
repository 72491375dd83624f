//! Generates `docs/reference/cli.md` from the argument definitions, `docs/reference/topic-settings.md` and `docs/reference/findings.md` from their tables, and tests that they are current.

use super::{args::Cli, explain::facts_of};
use clap::{Arg, Command, CommandFactory};
use imprint_node_base::finding::{Code, Kind};
use imprint_node_state::controller::settings::{self, ROWS};

/// Each command that is on the page so far, with the rows of its table.
type Described = Vec<(String, Vec<String>)>;

fn page() -> String {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let mut page = String::from(
        "# Command line\n\n\
         Generated from the `--help` texts by `UPDATE_DOCS=1 cargo test -p imprint-node --lib reference_page`. Data goes to stdout and \
         diagnostics to stderr. [Configuration](configuration.md#sizes-and-durations) gives the syntax of sizes and durations.\n",
    );
    section(&mut page, &mut Described::new(), &mut root, "imprint");
    page
}

fn section(page: &mut String, described: &mut Described, command: &mut Command, path: &str) {
    let depth = path.split(' ').count();
    let heading = if depth > 2 { "###" } else { "##" };
    let usage = command.render_usage().to_string().replace("Usage: ", "");
    let about = command
        .get_about()
        .expect("every command has a description");
    page.push_str(&format!("\n{heading} {path}\n\n{about}.\n"));
    // A usage line without arguments would only repeat the heading.
    if !usage.trim_end_matches(" <COMMAND>").ends_with("[OPTIONS]") {
        page.push_str(&format!("\n```text\n{usage}\n```\n"));
    }
    let commands: Vec<_> = command
        .get_subcommands()
        .filter(|sub| !sub.is_hide_set())
        .map(|sub| link(sub.get_name(), &format!("{path} {}", sub.get_name())))
        .collect();
    if !commands.is_empty() {
        page.push_str(&format!("\nCommands: {}.\n", commands.join(", ")));
    }
    let arguments: Vec<_> = command
        .get_arguments()
        .filter(|arg| !matches!(arg.get_id().as_str(), "help" | "version"))
        .filter(|arg| !arg.is_hide_set() && (depth == 1 || !arg.is_global_set()))
        .filter(|arg| !explains_itself(arg))
        .collect();
    let rows = describe(page, described, &arguments);
    described.push((path.to_owned(), rows));
    let notes = command.get_after_help().unwrap_or_default().to_string();
    for paragraph in notes.split_terminator("\n\n") {
        page.push_str(&match paragraph.strip_prefix("  ") {
            Some(examples) => format!("\n```sh\n{}\n```\n", examples.replace("\n  ", "\n")),
            None => format!("\n{}\n", markdown(paragraph)),
        });
    }
    for sub in command
        .get_subcommands_mut()
        .filter(|sub| !sub.is_hide_set())
    {
        let path = format!("{path} {}", sub.get_name());
        section(page, described, sub, &path);
    }
}

fn link(text: &str, path: &str) -> String {
    format!("[`{text}`](#{})", path.replace(' ', "-"))
}

/// Whether the help of a positional argument adds nothing to the usage line, like "Topic" for `<TOPIC>`.
fn explains_itself(arg: &Arg) -> bool {
    let help = arg.get_help().unwrap_or_default().to_string();
    let restates = arg.to_string() == format!("<{}>", help.to_uppercase());
    arg.is_positional() && arg.get_possible_values().is_empty() && (restates || help == "Name")
}

/// Writes a table of the arguments, and returns its rows. Two or more that an earlier command has too become a link to that command.
fn describe(page: &mut String, described: &Described, arguments: &[&Arg]) -> Vec<String> {
    let mut rows: Vec<_> = arguments.iter().map(|arg| row(arg)).collect();
    let common = |earlier: &[String]| rows.iter().filter(|row| earlier.contains(row)).count();
    let closest = described
        .iter()
        .filter(|(_, earlier)| common(earlier) > 1)
        .max_by_key(|(_, earlier)| common(earlier));
    let mut reference = String::new();
    if let Some((path, earlier)) = closest {
        let names: Vec<_> = arguments
            .iter()
            .filter(|arg| earlier.contains(&row(arg)))
            .map(|arg| match arg.get_long() {
                Some(long) => format!("`--{long}`"),
                None => format!("`{arg}`"),
            })
            .collect();
        let command = link(path.trim_start_matches("imprint "), path);
        reference = format!("\nAs in {command}: {}.\n", names.join(", "));
        rows.retain(|row| !earlier.contains(row));
    }
    if !rows.is_empty() {
        page.push_str("\n| argument | description |\n|---|---|\n");
        page.push_str(&rows.concat());
    }
    page.push_str(&reference);
    rows
}

fn row(arg: &Arg) -> String {
    let help = arg.get_help().expect("every argument has a description");
    let mut help = markdown(&help.to_string());
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values: Vec<_> = values.iter().map(|value| value.get_name()).collect();
        if !values.is_empty() {
            help.push_str(&format!(" [values: {}]", values.join(", ")));
        }
        if let [default] = arg.get_default_values()
            && !arg.is_hide_default_value_set()
        {
            help.push_str(&format!(" [default: `{}`]", default.display()));
        }
    }
    if let Some(name) = arg.get_env() {
        help.push_str(&format!(" [env: {}]", name.display()));
    }
    let short = arg.get_short().map(|short| format!("`-{short}`, "));
    format!(
        "| {}`{arg}` | {} |\n",
        short.unwrap_or_default(),
        help.replace('|', r"\|")
    )
}

/// Markdown would show two backslashes as one.
fn markdown(text: &str) -> String {
    text.replace(r"\\", r"\\\\")
}

fn topic_settings_page() -> String {
    let mut page = String::from(
        "# Topic settings\n\n\
         Set these with `imprint topic create --set NAME=VALUE` or `imprint topic alter`. Sizes and durations take units, and a bare duration counts milliseconds. A [low limit that deletes](../retention.md#changing-the-settings) needs its unit.\n\
         Kafka's names work as aliases, and [its other configs](../kafka-configs.md) are accepted too.\n\
         Generated by `UPDATE_DOCS=1 cargo test -p imprint-node --lib reference_page`.\n\n\
         | setting | Kafka's name | allowed | default | meaning |\n\
         |---|---|---|---|---|\n",
    );
    let mut rows = Vec::from_iter(ROWS);
    rows.sort_by_key(|row| row.name);
    for row in rows {
        let cells = [
            format!("`{}`", row.name),
            row.kafka.map_or(String::new(), |name| format!("`{name}`")),
            row.kind.allowed(),
            settings::show(row.name, row.initial.unwrap_or(row.default)),
            row.meaning.to_owned(),
        ];
        page.push_str(&format!("| {} |\n", cells.join(" | ")));
    }
    page
}

fn findings_page() -> String {
    let mut page = String::from(
        "# Findings\n\n\
         A finding is something that Imprint tells an operator. Its code is stable, and `imprint explain CODE` shows its row.\n\
         Let scripts go by the code, since a sentence may change.\n\
         Generated by `UPDATE_DOCS=1 cargo test -p imprint-node --lib reference_page`.\n",
    );
    for codes in Code::ALL.chunk_by(|one, next| introduction(*one) == introduction(*next)) {
        let columns = Vec::from_iter(facts_of(codes[0]).into_iter().map(|(name, _)| name));
        let (text, rule) = (introduction(codes[0]), "---|".repeat(columns.len() + 2));
        page += &format!(
            "\n{text}\n\n| code | meaning | {} |\n|{rule}\n",
            columns.join(" | ")
        );
        for &code in codes {
            let facts = Vec::from_iter(facts_of(code).into_iter().map(|(_, text)| text));
            page += &format!(
                "| `{}` | {} | {} |\n",
                code.name(),
                code.meaning(),
                facts.join(" | ")
            );
        }
    }
    page
}

fn introduction(code: Code) -> &'static str {
    match code.kind() {
        Kind::Health(..) => {
            "## Health\n\n\
             [`imprint cluster health`](../operations.md#health-checks) lists these, and exits with 4 for a problem. The party says whose it is:\n\
             the cluster's, or one client's, group's or tenant's. Health also has the findings of a switch that hold up a link, as problems."
        }
        Kind::Risk { .. } => {
            "## Risks of a change\n\n\
             A change is [refused](../operations.md#risks-and-consent) unless each of its risks is accepted: by a command that is named for it,\n\
             by its flag, by your answer on a terminal, or by `--ignore CODE`. Kafka's calls cannot pass a flag."
        }
        Kind::Notice => "## Warnings of a change\n\nThe change goes on.",
        Kind::Standstill => {
            "## A reader that stands still\n\n\
             `imprint group describe` and the console show these. They also show `messages-removed`, `queue-blocked`, `jobs-kept` and\n\
             `dead-letters-stuck`, which health has too."
        }
        Kind::Switch(_) => {
            "## A switch\n\n\
             `imprint mirror status`, and `--dry-run` of `move-group`, `promote` and `failover`, list [what a switch would lose](../mirroring.md#verify-and-promote),\n\
             repeat, expose or leave behind. A step that a finding stops waits if the cause can pass by itself, and refuses otherwise.\n\
             For any other step the finding is a warning."
        }
    }
}

/// With UPDATE_DOCS set, the pages are written instead of compared.
#[test]
fn the_reference_pages_are_current() {
    for (name, page) in [
        ("cli", page()),
        ("topic-settings", topic_settings_page()),
        ("findings", findings_page()),
    ] {
        let path = format!("{}/../docs/reference/{name}.md", env!("CARGO_MANIFEST_DIR"));
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(&path, &page).expect("written");
        }
        let current = std::fs::read_to_string(&path).expect(name);
        assert!(current == page, "run the tests once with UPDATE_DOCS=1");
    }
}

#[test]
fn every_command_that_can_ask_has_a_dry_run() {
    fn check(command: &Command) {
        let has = |flag| {
            command
                .get_arguments()
                .any(|arg| arg.get_long() == Some(flag))
        };
        assert!(!has("yes") || has("dry-run"), "{}", command.get_name());
        command.get_subcommands().for_each(check);
    }
    check(&Cli::command());
}
