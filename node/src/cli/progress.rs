//! A progress bar on stderr.

use super::output;
use std::io::{self, IsTerminal, Write};

const BAR_CELLS: usize = 20;
/// With the bar, this fits 80 columns.
const MESSAGE_CHARS: usize = 50;

/// The bar is drawn only on a terminal, and is erased on drop.
#[derive(Debug, Default)]
pub struct Progress {
    drawn: bool,
    last_note: String,
}

impl Progress {
    pub fn show(&mut self, done: u64, total: u64, message: &str) {
        if io::stderr().is_terminal() {
            let _ = write!(io::stderr(), "\r\x1b[K{}", bar(done, total, message));
            self.drawn = true;
        }
    }

    /// Prints a line that stays, also without a terminal, unless it repeats the last one.
    pub fn note(&mut self, line: &str) {
        if self.last_note != line {
            self.erase();
            output::say(line);
            line.clone_into(&mut self.last_note);
        }
    }

    fn erase(&mut self) {
        if std::mem::take(&mut self.drawn) {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.erase();
    }
}

fn bar(done: u64, total: u64, message: &str) -> String {
    let percent = (u128::from(done.min(total)) * 100 / u128::from(total.max(1))) as usize;
    let filled = "#".repeat(percent * BAR_CELLS / 100);
    let message = crate::escape::line(message);
    format!("[{filled:-<BAR_CELLS$}] {percent:3}% {message:.MESSAGE_CHARS$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_stays_within_its_bounds() {
        assert_eq!(bar(1, 4, "x"), "[#####---------------]  25% x");
        assert_eq!(bar(0, 0, ""), "[--------------------]   0% ");
        assert_eq!(bar(u64::MAX, 9, &"x".repeat(99)).len(), 78);
    }
}
