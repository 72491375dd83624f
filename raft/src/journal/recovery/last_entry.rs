//! Finds the log's last entry (rows j, l and m of the recovery table in [`super`]).

use super::{OpenError, Recovery};
use crate::journal::LogPos;
use crate::journal::log_metadata::LogMetadata;

impl Recovery<'_> {
    /// Finds the last entry, given the last batch's index and the log end offset. Control entries after that batch must be at
    /// offset `end`, and have no gaps in their indexes except purged ones.
    pub(super) fn find_last_entry(
        &self,
        shape: &mut LogMetadata,
        last_data: Option<u64>,
        end: u64,
    ) -> Result<Option<LogPos>, OpenError> {
        let purged = self.group_state.purged.map(|pos| pos.index);
        let first_control = || shape.controls.keys().next().copied();
        let begin = last_data
            .or(purged)
            .map(|index| index + 1)
            .or_else(first_control);
        let mut next = begin.unwrap_or(0);
        let mut jump = None;
        for (index, control) in shape.controls.range(next..) {
            if *index != next {
                if purged.is_none_or(|purged| index - 1 > purged) {
                    return Err(self.inconsistency_error(
                        self.dir,
                        format!("entries {next}..{index} are missing"),
                    ));
                }
                jump = Some(index - 1);
            }
            if control.offset != end {
                let found = format!("control entry {index} is at offset {}", control.offset);
                return Err(
                    self.inconsistency_error(self.dir, format!("{found}, the log ends at {end}"))
                );
            }
            next = index + 1;
        }
        if let Some(purged) = purged.filter(|purged| *purged >= next) {
            jump = Some(purged);
            next = purged + 1;
        }
        shape.purged_past_end = jump.filter(|_| last_data.is_some());
        let last = begin.and_then(|_| next.checked_sub(1));
        Ok(last.map(|index| {
            match self
                .group_state
                .purged
                .filter(|purged| purged.index == index)
            {
                Some(purged) => purged,
                None => LogPos {
                    term: shape.term_of(index),
                    index,
                },
            }
        }))
    }
}
