//! `imprint tls`.
