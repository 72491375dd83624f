//! The types that this crate sends and stores.

use imprint_node::envelopes::{all, decoders};

imprint_corpus::envelope_tests!(all, decoders);
