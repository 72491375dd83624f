//! Progress on stderr. It is drawn only on a terminal, and is erased on drop.

use super::output;
use indicatif::{ProgressBar, ProgressStyle};

/// With the bar, this fits 80 columns.
const MESSAGE_CHARS: usize = 50;

/// A line for work of unknown size. `template` is in the syntax of [`indicatif`].
pub fn counter(template: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("a valid template");
    ProgressBar::no_length().with_style(style.progress_chars("#-"))
}

/// A bar for work of known size, with notes above it.
#[derive(Debug, Default)]
pub struct Progress {
    bar: Option<ProgressBar>,
    last_note: String,
}

impl Progress {
    pub fn show(&mut self, done: u64, total: u64, message: &str) {
        // Rounded down, so that 100% means done.
        let percent = u128::from(done.min(total)) * 100 / u128::from(total.max(1));
        let bar = self.bar.get_or_insert_with(percent_bar);
        bar.update(|state| {
            state.set_len(100);
            state.set_pos(percent as u64);
        });
        bar.set_message(format!(
            "{:.MESSAGE_CHARS$}",
            imprint_node_base::support::escape::line(message)
        ));
    }

    /// Prints a line that stays, also without a terminal, unless it repeats the last one.
    pub fn note(&mut self, line: &str) {
        if self.last_note != line {
            self.bar = None;
            output::say(line);
            line.clone_into(&mut self.last_note);
        }
    }
}

fn percent_bar() -> ProgressBar {
    counter("[{bar:20}] {pos:>3}% {msg}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use indicatif::{ProgressDrawTarget, TermLike};
    use parking_lot::Mutex;
    use std::{io, sync::Arc};

    /// Keeps the last text that was drawn.
    #[derive(Debug, Clone, Default)]
    struct Screen(Arc<Mutex<String>>);

    #[rustfmt::skip]
    impl TermLike for Screen {
        fn write_str(&self, text: &str) -> io::Result<()> {
            if !text.trim().is_empty() {
                text.clone_into(&mut self.0.lock());
            }
            Ok(())
        }
        fn width(&self) -> u16 { 200 }
        fn move_cursor_up(&self, _: usize) -> io::Result<()> { Ok(()) }
        fn move_cursor_down(&self, _: usize) -> io::Result<()> { Ok(()) }
        fn move_cursor_right(&self, _: usize) -> io::Result<()> { Ok(()) }
        fn move_cursor_left(&self, _: usize) -> io::Result<()> { Ok(()) }
        fn write_line(&self, _: &str) -> io::Result<()> { Ok(()) }
        fn clear_line(&self) -> io::Result<()> { Ok(()) }
        fn flush(&self) -> io::Result<()> { Ok(()) }
    }

    fn bar(done: u64, total: u64, message: &str) -> String {
        let (screen, bar) = (Screen::default(), percent_bar());
        bar.set_draw_target(ProgressDrawTarget::term_like(Box::new(screen.clone())));
        let mut progress = Progress {
            bar: Some(bar),
            ..Progress::default()
        };
        progress.show(done, total, message);
        screen.0.lock().clone()
    }

    #[test]
    fn the_bar_stays_within_its_bounds() {
        assert_eq!(bar(1, 4, "x"), "[#####---------------]  25% x");
        assert_eq!(bar(0, 0, ""), "[--------------------]   0% ");
        assert_eq!(bar(u64::MAX, 9, &"x".repeat(99)).len(), 78);
    }
}
