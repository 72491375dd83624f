//! Counts how often the next message of a partition was delivered, over members that died with it.
//!
//! A handler that fails says so, and its member counts. A message that takes the whole process down
//! leaves nobody to count, so it is written down *before* such a message is delivered, in the metadata
//! that goes with each committed offset ([`Note`]). Doing that for every message would cost a commit
//! each. Instead:
//!
//! 1. A member that takes a partition over notes `open`: somebody reads from here on. Every commit while
//!    it reads says so again; the last one, when it lets go in good order, does not.
//! 2. Who finds `open` knows that a member died within the next [`WINDOW`] messages, since a member
//!    commits at least that often. It goes *carefully* through them: before each message it notes how
//!    often that one was begun.
//! 3. Who finds such a count continues counting, and gives the message up once it was begun too often.
//!
//! So no message is given up for its neighbour's fault, and the first death is not counted, because
//! nobody can tell yet whose fault it was.
//!
//! Plain values and decisions; what sends them is `commits`.

/// Messages that may be delivered beyond the committed offset, where deliveries are counted.
pub(super) const WINDOW: u64 = 2000;

/// What goes with a committed offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Note {
    /// A member read on from here, and did not say that it stopped.
    pub open: bool,
    /// How often the message at the committed offset was begun.
    pub tries: u32,
}

impl Note {
    /// `open tries=2`, or a part of it, or nothing.
    pub fn write(self) -> String {
        let open = if self.open { "open" } else { "" };
        match (open, self.tries) {
            (open, 0) => open.to_owned(),
            ("", tries) => format!("tries={tries}"),
            (open, tries) => format!("{open} tries={tries}"),
        }
    }

    /// Words that are somebody else's mean nothing here.
    pub fn read(metadata: &str) -> Note {
        let mut note = Note::default();
        for word in metadata.split(' ') {
            if word == "open" {
                note.open = true;
            } else if let Some(tries) = word.strip_prefix("tries=") {
                note.tries = tries.parse().unwrap_or(0);
            }
        }
        note
    }
}

/// What is known about deliveries in one partition that this member owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Tries {
    /// The message that `count` is about.
    at: u64,
    count: u32,
    /// Up to here each message is noted before it is delivered.
    careful_below: u64,
    /// Whether `open` has been noted.
    opened: bool,
    /// Whether the message at `at` was delivered and has not failed.
    in_hand: bool,
}

impl Tries {
    /// Of a partition taken over at `next`, with the note that was found there.
    pub fn taken_over(next: u64, found: Note) -> Tries {
        Tries {
            at: next,
            count: found.tries,
            careful_below: if found.open { next + WINDOW } else { 0 },
            opened: false,
            in_hand: false,
        }
    }

    /// How often the message was begun.
    pub fn of(&self, offset: u64) -> u32 {
        if self.at == offset { self.count } else { 0 }
    }

    /// Whether messages are to be delivered one at a time.
    pub fn is_careful(&self, offset: u64) -> bool {
        offset < self.careful_below
    }

    /// What has to be committed before the message is delivered, if something has.
    pub fn before(&self, offset: u64) -> Option<Note> {
        let tries = match self.is_careful(offset) {
            true => self.of(offset) + 1,
            false if self.opened => return None,
            false => self.of(offset),
        };
        Some(Note { open: true, tries })
    }

    /// The message is delivered; says for which time.
    pub fn begin(&mut self, offset: u64) -> u32 {
        self.count = self.of(offset) + 1;
        self.at = offset;
        (self.opened, self.in_hand) = (true, true);
        self.count
    }

    /// The message failed, and may have been delivered among others.
    pub fn failed(&mut self, offset: u64) {
        self.count = self.of(offset).max(1);
        (self.at, self.in_hand) = (offset, false);
    }

    /// What goes with commits while the member reads on.
    pub fn while_reading(&self, next: u64) -> Note {
        Note {
            open: true,
            tries: self.of(next),
        }
    }

    /// What goes with the last commit, when the member lets go with everything before `next` done. A message in hand is not to
    /// blame for that.
    pub fn on_leaving(&self, next: u64) -> Note {
        Note {
            // Whatever took a member down may still be ahead.
            open: self.is_careful(next),
            tries: self.of(next).saturating_sub(u32::from(self.in_hand)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_written_and_read_back() {
        for (open, tries, text) in [
            (false, 0, ""),
            (true, 0, "open"),
            (false, 3, "tries=3"),
            (true, 3, "open tries=3"),
        ] {
            let note = Note { open, tries };
            assert_eq!(note.write(), text);
            assert_eq!(Note::read(text), note);
        }
        assert_eq!(Note::read("somebody else's"), Note::default());
        assert_eq!(Note::read("tries=many"), Note::default());
    }

    /// Members that die at `poison`, one after the other, committing every `every` messages. Gives how
    /// often each message was delivered until the poison is given up at `most` counted deliveries.
    fn die_until_given_up(poison: u64, every: u64, most: u32) -> Vec<u32> {
        let (mut committed, mut found) = (0, Note::default());
        let mut handed = vec![0; poison as usize + 1];
        loop {
            let mut tries = Tries::taken_over(committed, found);
            let from = committed;
            for offset in from..=poison {
                if tries.of(offset) >= most {
                    assert_eq!(offset, poison, "an innocent message was given up");
                    return handed;
                }
                if let Some(note) = tries.before(offset) {
                    (committed, found) = (offset, note);
                }
                tries.begin(offset);
                handed[offset as usize] += 1;
                if offset == poison {
                    break;
                }
                if (offset + 1) % every == 0 {
                    (committed, found) = (offset + 1, tries.while_reading(offset + 1));
                }
            }
        }
    }

    #[test]
    fn only_the_message_that_kills_is_given_up() {
        for (poison, every) in [
            (0, 1000),
            (1, 1000),
            (999, 1000),
            (1000, 1000),
            (2700, 1000),
        ] {
            for most in 1..4 {
                let handed = die_until_given_up(poison, every, most);
                let last = handed[poison as usize];
                assert!(
                    (most..=most + 1).contains(&last),
                    "{poison} was handed out {last} times, {most} wanted"
                );
            }
        }
    }

    #[test]
    fn who_leaves_in_good_order_leaves_no_suspicion() {
        let mut tries = Tries::taken_over(5, Note::default());
        assert_eq!(
            tries.before(5),
            Some(Note {
                open: true,
                tries: 0
            })
        );
        assert_eq!(tries.begin(5), 1);
        assert_eq!(tries.on_leaving(5), Note::default());
        assert_eq!(tries.before(6), None);
        assert_eq!(tries.on_leaving(6), Note::default());
        tries.failed(7);
        assert_eq!(
            tries.on_leaving(7),
            Note {
                open: false,
                tries: 1
            }
        );
        // Once more, and this time the member stops while it is at work on it.
        assert_eq!(tries.begin(7), 2);
        assert_eq!(tries.on_leaving(7).tries, 1);
    }
}
