//! The ledger file: one JSON event a line, in real-time order.
//!
//! A request is written before it is sent and its reply after it has arrived, so the file is a valid history wherever the
//! process is killed. A request without a reply has an unknown outcome.

use crate::audit::Ledger;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Read};

pub const FORMAT: u32 = 1;
/// A run ends when its file has this size: verification holds the history in memory.
pub const MAX_RUN_BYTES: u64 = 128 << 20;
/// Leaves space for the replies that were in flight at [`MAX_RUN_BYTES`].
const MAX_FILE_BYTES: u64 = 2 * MAX_RUN_BYTES;

/// One line. A client has one request in flight at most.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    Begin {
        format: u32,
        topic: String,
    },
    Append {
        client: u64,
        payload: String,
    },
    Appended {
        client: u64,
        offset: u64,
    },
    Refused {
        client: u64,
    },
    Read {
        client: u64,
    },
    /// A linearizable read found `end` messages, of which `last` is the newest.
    Saw {
        client: u64,
        end: u64,
        last: Option<String>,
    },
}

/// What a ledger file says.
#[derive(Debug, Default)]
pub struct History {
    pub topic: String,
    /// A message that a reader saw counts as acknowledged here: it must stay at its offset.
    pub ledger: Ledger,
    pub sent: u64,
    pub acknowledged: u64,
    pub reads: u64,
    /// The offset after the last one that was acknowledged or read.
    pub end: u64,
    /// The first read that missed a message known before it began.
    pub stale_read: Option<String>,
    appending: BTreeMap<u64, String>,
    /// `end` when each client's read began.
    reading: BTreeMap<u64, u64>,
    seen: BTreeSet<(u64, String)>,
}

impl History {
    /// Reads a file. A last line without a newline was cut off by a kill and is ignored.
    pub fn read(input: impl BufRead) -> io::Result<Self> {
        let mut history = Self::default();
        let mut input = Read::take(input, MAX_FILE_BYTES);
        let mut line = Vec::new();
        for number in 1.. {
            line.clear();
            input.read_until(b'\n', &mut line)?;
            if !line.ends_with(b"\n") {
                break;
            }
            let event = serde_json::from_slice(&line).map_err(|_| invalid("not a ledger event"));
            event
                .and_then(|event| history.apply(event, number))
                .map_err(|error| invalid(format!("line {number}: {error}")))?;
        }
        if input.limit() == 0 {
            return Err(invalid(format!("the limit is {MAX_FILE_BYTES} bytes")));
        }
        if history.topic.is_empty() {
            return Err(invalid("the ledger is empty"));
        }
        for (offset, payload) in std::mem::take(&mut history.seen) {
            if history.ledger.by_offset().get(&offset) != Some(&payload) {
                history.ledger.acknowledged(offset, &payload);
            }
        }
        Ok(history)
    }

    fn apply(&mut self, event: Event, line: u64) -> io::Result<()> {
        if matches!(event, Event::Begin { .. }) != (line == 1) {
            return Err(invalid("a ledger has one begin event, on its first line"));
        }
        let unasked = || invalid("a reply without a request");
        match event {
            Event::Begin {
                format: FORMAT,
                topic,
            } => self.topic = topic,
            Event::Begin { format, .. } => {
                return Err(invalid(format!("format {format}, expected {FORMAT}")));
            }
            Event::Append { client, payload } => {
                self.sent += 1;
                self.ledger.sent(client, &payload);
                self.appending.insert(client, payload);
            }
            Event::Appended { client, offset } => {
                let payload = self.appending.remove(&client).ok_or_else(unasked)?;
                self.ledger.acknowledged(offset, &payload);
                self.acknowledged += 1;
                self.end = self.end.max(offset.saturating_add(1));
            }
            Event::Refused { client } => {
                let payload = self.appending.remove(&client).ok_or_else(unasked)?;
                self.ledger.refused(&payload);
            }
            Event::Read { client } => {
                self.reading.insert(client, self.end);
            }
            Event::Saw { client, end, last } => {
                let known = self.reading.remove(&client).ok_or_else(unasked)?;
                if end < known {
                    self.stale_read.get_or_insert(format!(
                        "the linearizable read on line {line} saw {end} messages after {known} were committed"
                    ));
                }
                self.seen.extend(end.checked_sub(1).zip(last));
                self.reads += 1;
                self.end = self.end.max(end);
            }
        }
        Ok(())
    }
}

fn invalid(problem: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGIN: &str = r#"{"event":"begin","format":1,"topic":"t"}"#;
    const APPEND: &str = r#"{"event":"append","client":1,"payload":"a"}"#;
    const APPENDED: &str = r#"{"event":"appended","client":1,"offset":0}"#;
    const READ: &str = r#"{"event":"read","client":2}"#;
    const SAW_NOTHING: &str = r#"{"event":"saw","client":2,"end":0}"#;

    fn read(lines: &[&str]) -> io::Result<History> {
        History::read((lines.join("\n") + "\n").as_bytes())
    }

    #[test]
    fn a_read_is_stale_only_if_it_began_after_the_acknowledgement() {
        let concurrent = read(&[BEGIN, APPEND, READ, APPENDED, SAW_NOTHING]).unwrap();
        assert_eq!(concurrent.stale_read, None);
        let later = read(&[BEGIN, APPEND, APPENDED, READ, SAW_NOTHING]).unwrap();
        assert!(later.stale_read.unwrap().contains("line 5"));
    }

    #[test]
    fn a_read_of_another_payload_clashes_with_the_acknowledgement() {
        let saw = r#"{"event":"saw","client":2,"end":1,"last":"b"}"#;
        let history = read(&[BEGIN, APPEND, READ, saw, APPENDED]).unwrap();
        assert!(history.ledger.clash().is_some());
    }

    #[test]
    fn a_torn_last_line_leaves_the_outcome_unknown() {
        let text = [BEGIN, APPEND, &APPENDED[..20]].join("\n");
        let history = History::read(text.as_bytes()).unwrap();
        assert_eq!((history.sent, history.acknowledged), (1, 0));
    }

    #[test]
    fn a_malformed_ledger_is_refused_with_its_line() {
        for second in ["hello", BEGIN, APPENDED, SAW_NOTHING] {
            let error = read(&[BEGIN, second]).unwrap_err().to_string();
            assert!(error.starts_with("line 2: "), "{error}");
        }
        assert!(History::read(io::empty()).is_err());
    }
}
