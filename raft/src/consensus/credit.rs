//! Keeps new writes from outrunning the limits on catch-up and on moves.
//!
//! Those limits bound the extra load of a backlog. What a partition gains meanwhile would reach an in-sync replica too, so each such
//! byte is a credit: one byte that the lagging replica gets outside the limits. It is then sent the write rate plus its part of the
//! limit, and its backlog shrinks as if nothing were written.
//!
//! The credit is spent on the oldest bytes, as it is earned. Exempting the new bytes themselves would leave them all to the end, to be
//! read with no limit. A new leader starts without credit for the log, and takes what is missing then for the backlog.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::catchup::QUORUM_CHECK_INTERVAL;
use crate::journal::Journal;

/// The most credit that one stream saves up, which bounds the burst after its replica was slower than the writes.
const MAX_CREDIT_BYTES: u64 = 256 << 20;
/// Less credit than this is not worth a disk read and a request.
const MIN_READ_BYTES: u64 = 64 << 10;

/// The credit of one replication stream. It is earned from the first use on.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogCredit {
    /// The value of [`Journal::appended_bytes`] up to which the credit is spent. Ahead of it after a batch larger than the credit.
    spent_upto: Option<u64>,
}

impl LogCredit {
    /// The unspent bytes, given the journal's [`Journal::appended_bytes`].
    pub(super) fn balance(&mut self, appended: u64) -> u64 {
        let spent_upto = self.spent_upto.get_or_insert(appended);
        *spent_upto = appended.saturating_sub(MAX_CREDIT_BYTES).max(*spent_upto);
        appended.saturating_sub(*spent_upto)
    }

    pub(super) fn spend(&mut self, bytes: u64) {
        self.spent_upto = self.spent_upto.map(|upto| upto + bytes);
    }

    /// Waits until the balance is worth a read, and returns it.
    pub(super) async fn wait_for_balance(&mut self, journal: &Journal) -> u64 {
        loop {
            let balance = self.balance(journal.appended_bytes());
            if balance >= MIN_READ_BYTES {
                return balance;
            }
            tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
        }
    }
}

/// A leader's credits for history files, by the id of the replica that lacks some. Compaction and compression earn them. Adoption
/// does not, since a replica has those bytes from the log.
#[derive(Debug, Default)]
pub(super) struct FileCredits(Mutex<BTreeMap<u64, u64>>);

impl FileCredits {
    /// Lets `replica` earn from now on.
    pub(super) fn open(&self, replica: u64) {
        self.0.lock().entry(replica).or_default();
    }

    pub(super) fn close(&self, replica: u64) {
        self.0.lock().remove(&replica);
    }

    /// Credits `bytes` to the `live` replicas, and closes the others' credit: what a replica misses while it is down is backlog.
    pub(super) fn earn(&self, bytes: u64, live: &[u64]) {
        self.0.lock().retain(|replica, balance| {
            // A file's credit is never cut, or a large one would wait for the limit after all.
            if *balance < MAX_CREDIT_BYTES {
                *balance += bytes;
            }
            live.contains(replica)
        });
    }

    /// Spends up to `bytes`, and returns how many. `None` without any credit.
    pub(super) fn take(&self, replica: u64, bytes: u64) -> Option<u64> {
        let mut credits = self.0.lock();
        let balance = credits.get_mut(&replica).filter(|it| **it > 0)?;
        let taken = bytes.min(*balance);
        *balance -= taken;
        Some(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_earns_from_its_first_use_repays_an_overdraft_and_saves_a_bounded_amount() {
        let mut credit = LogCredit::default();
        assert_eq!(credit.balance(1000), 0);
        assert_eq!(credit.balance(1100), 100);
        credit.spend(300);
        assert_eq!(credit.balance(1250), 0);
        assert_eq!(credit.balance(1350), 50);
        assert_eq!(credit.balance(1 << 40), MAX_CREDIT_BYTES);
        credit.spend(MAX_CREDIT_BYTES);
        assert_eq!(credit.balance(1 << 40), 0);
    }

    #[test]
    fn only_a_live_replica_that_is_catching_up_earns_from_new_files() {
        let credits = FileCredits::default();
        credits.open(1);
        credits.open(2);
        credits.earn(100, &[1, 3]);
        credits.earn(20, &[1, 2, 3]);
        assert_eq!([2, 3].map(|replica| credits.take(replica, 1)), [None; 2]);
        let taken = [100; 3].map(|bytes| credits.take(1, bytes));
        assert_eq!(taken, [Some(100), Some(20), None]);
        (0..2).for_each(|_| credits.earn(MAX_CREDIT_BYTES + 1, &[1]));
        assert_eq!(credits.take(1, u64::MAX), Some(MAX_CREDIT_BYTES + 1));
    }
}
