//! Selects the features of outside crates for all tests, so that `cargo test -p` shares one build of them with `--workspace`.
//!
//! It has no code. Packages name it only as a dev-dependency, which keeps features such as tokio's `test-util` out of a release.
