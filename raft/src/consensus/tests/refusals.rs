//! A transaction refusal keeps its type on the way through the log.

use super::super::group::to_proposed;
use super::super::{ProposeError, types::Applied};
use crate::journal::{TransactionRefusal, VoidOutcome};

#[test]
fn every_transaction_refusal_keeps_its_type() {
    use TransactionRefusal::{NotTransactional, TooManyOpen, Unconfirmed};
    let error =
        |outcome: VoidOutcome| to_proposed(1, 1, Applied::Voided(outcome.encode())).unwrap_err();
    // A new variant does not compile until it is listed here.
    let all = std::iter::successors(Some(Unconfirmed), |refusal| match refusal {
        Unconfirmed => Some(NotTransactional),
        NotTransactional => Some(TooManyOpen),
        TooManyOpen => None,
    });
    for refusal in all {
        assert!(matches!(error(refusal.into()), ProposeError::Transaction(it) if it == refusal));
    }
    assert!(matches!(
        error(VoidOutcome::Other { kind: 1000 }),
        ProposeError::Refused(_)
    ));
}
