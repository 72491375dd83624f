//! A transaction refusal keeps its type, and can be recovered from the text in [`ProposeError::Refused`].

use super::super::group::{refusal_as_text, to_appended};
use super::super::{ProposeError, types::Applied};
use crate::journal::{TransactionRefusal, VoidOutcome};

fn text_of(outcome: VoidOutcome) -> String {
    match refusal_as_text(to_appended(1, 1, Applied::Voided(outcome.encode()))) {
        Err(ProposeError::Refused(text)) => text,
        other => panic!("{outcome:?} gave {other:?}"),
    }
}

#[test]
fn every_transaction_refusal_is_recognised_from_its_text() {
    use TransactionRefusal::{NotTransactional, TooManyOpen, Unconfirmed};
    // A new variant does not compile until it is listed here.
    let all = std::iter::successors(Some(Unconfirmed), |refusal| match refusal {
        Unconfirmed => Some(NotTransactional),
        NotTransactional => Some(TooManyOpen),
        TooManyOpen => None,
    });
    for refusal in all {
        let voided = Applied::Voided(VoidOutcome::from(refusal).encode());
        assert_eq!(to_appended(1, 1, voided).unwrap(), Err(refusal));
        let text = text_of(refusal.into());
        assert_eq!(TransactionRefusal::of_text(&text), Some(refusal));
    }
    let unknown = text_of(VoidOutcome::Other { kind: 1000 });
    assert_eq!(TransactionRefusal::of_text(&unknown), None);
}
