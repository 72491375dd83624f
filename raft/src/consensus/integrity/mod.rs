//! Detects replicas that cannot be trusted and keeps them from leading. [`super::repair`] restores them.

pub(super) mod compare;
pub(super) mod eligibility;
pub(super) mod longest_log;
mod missing_files;
pub(super) mod reopen;
pub(super) mod scrub;
pub(crate) mod suspect;

use crate::disk::unless_hanging;
use crate::journal::Journal;

/// One replica's turn in a loop of checks. `None` if the replica closes, or one of its disk calls hangs.
pub(super) async fn check_unless_stuck<T>(
    journal: &Journal,
    check: impl Future<Output = T>,
) -> Option<T> {
    let checked = unless_hanging(|| journal.hangs(), journal.owner().run(check));
    checked.await?.ok()
}
