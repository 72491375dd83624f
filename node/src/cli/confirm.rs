//! Asks before something is destroyed: on a terminal the person, elsewhere nobody, so that a script
//! has to say `--yes`.

use super::context::Context;
use super::exit::CliError;
use super::output;
use clap::Args;
use imprint_node_base::finding::{Code, Finding};
use imprint_node_base::support::btree;
use std::io::{self, BufRead, IsTerminal, Write};

/// The flags of every command that can ask.
#[derive(Debug, Clone, Copy, Args)]
pub struct Confirmation {
    /// Show the result without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation
    #[arg(long, short = 'y')]
    pub yes: bool,
}

/// For a command that can meet a risk that it is not named for.
#[derive(Debug, Clone, Default, Args)]
pub struct Ignored {
    /// Accept the risks with this code, which --yes does not; may be repeated
    #[arg(long, value_name = "CODE", value_delimiter = ',', value_parser = risk)]
    ignore: Vec<Code>,
}

fn risk(text: &str) -> Result<Code, String> {
    Code::named(text.trim())
        .filter(|code| code.is_risk())
        .ok_or_else(|| {
            let risks = Code::ALL.iter().filter(|code| code.is_risk());
            format!(
                "expected one of {}",
                output::joined(risks.map(|code| code.name()), ", ")
            )
        })
}

impl Ignored {
    /// The context whose calls accept these risks.
    pub fn apply_to(&self, context: &Context) -> Context {
        context.accepting(&Vec::from_iter(self.ignore.iter().map(|code| code.name())))
    }

    /// The flag that these risks still need, if any.
    pub fn lacking<'a>(&self, risks: impl IntoIterator<Item = &'a Finding>) -> Option<String> {
        let open = risks
            .into_iter()
            .filter(|risk| !self.ignore.iter().any(|code| code.is_of(risk)));
        let codes = btree::set(open.map(|risk| &risk.code));
        (!codes.is_empty()).then(|| format!("--ignore {}", output::joined(codes, ",")))
    }
}

pub(super) fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Passes if `yes` was given or the person agrees.
pub fn confirm(question: &str, yes: bool) -> Result<(), CliError> {
    if yes {
        return Ok(());
    }
    let question = imprint_node_base::support::escape::line(question);
    if !can_ask() {
        return Err(CliError::Usage(format!(
            "--yes is required without a terminal: {question}"
        )));
    }
    write!(io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    if agrees(&answer) {
        Ok(())
    } else {
        Err(CliError::Declined)
    }
}

/// Two questions on a terminal, two `--yes` elsewhere.
pub(super) fn confirm_twice(first: &str, second: &str, yes: u8) -> Result<(), CliError> {
    if yes < 2 && !can_ask() {
        return Err(CliError::Usage(format!(
            "{first} Without a terminal, confirm with --yes --yes"
        )));
    }
    confirm(first, yes >= 1)?;
    confirm(second, yes >= 2)
}

fn agrees(answer: &str) -> bool {
    matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clear_yes_counts() {
        for yes in ["y\n", "Yes", " YES "] {
            assert!(agrees(yes), "{yes}");
        }
        for no in ["", "\n", "n", "yep", "ok"] {
            assert!(!agrees(no), "{no}");
        }
    }
}
