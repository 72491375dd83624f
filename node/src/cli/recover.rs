//! `imprint cluster recover`.
