//! The types that this crate sends: their corpus, and what versions make of one another.

use imprint_corpus::{Corpus, compat};
use imprint_proto::envelopes::all;

const CRATE: &str = env!("CARGO_MANIFEST_DIR");

/// Beside this file: `corpus` in the crate's own directory is the crate with the checks.
fn corpus() -> Corpus {
    Corpus::new(&format!("{CRATE}/tests"), all(), Vec::new())
}

#[test]
fn every_type_of_the_source_is_listed() {
    Corpus::new(CRATE, all(), Vec::new()).assert_all_listed();
}

#[test]
fn every_version_of_every_type_is_kept_and_reads_as_ever() {
    corpus().assert_kept();
}

#[test]
fn old_and_new_readers_agree_and_the_rest_is_refused() {
    for kind in &all() {
        compat::assert_old_and_new_readers_agree(kind);
        compat::assert_skips_what_a_later_version_appends(kind);
        compat::assert_refuses_what_is_not_for_it(kind);
        compat::assert_refuses_cuts_and_leftovers(kind);
    }
}
