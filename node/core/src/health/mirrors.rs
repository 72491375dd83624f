//! The problems of links and their mirrors that this node knows of.

use super::Health;
use crate::mirrors::problems;

/// Names the first problem and counts the rest, since one cause often affects every topic.
pub(super) fn summarize(mut problems: impl Iterator<Item = String>) -> Option<String> {
    let first = problems.next()?;
    Some(match problems.count() {
        0 => first,
        count => format!("{first} (and {count} more)"),
    })
}

impl Health {
    pub(super) fn mirror_problems(&self) -> Vec<String> {
        let (state, report, now_us) = (
            self.node.controller(),
            self.node.mirror_report(),
            self.wall_clock.now_micros(),
        );
        let lists = problems(&state, &report, now_us).into_iter();
        lists
            .filter_map(|list| summarize(list.into_iter()))
            .collect()
    }
}
