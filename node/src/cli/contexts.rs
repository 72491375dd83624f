//! `imprint context`.
