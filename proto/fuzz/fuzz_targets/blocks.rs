//! Compressed history files: see `raft/tests/targets/blocks.rs`, which stable builds run too.

#![no_main]

#[path = "../../../raft/tests/targets/blocks.rs"]
mod target;

libfuzzer_sys::fuzz_target!(|data: &[u8]| target::run(data));
