//! Asks before something is destroyed: on a terminal the person, elsewhere nobody, so that a script
//! has to say `--yes`.

use super::exit::CliError;
use std::io::{self, BufRead, IsTerminal, Write};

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
