//! Kafka's requests, responses and records: see `proto/tests/targets/kafka.rs`, which stable builds run too.

#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../tests/targets/kafka.rs"]
mod target;

fuzz_target!(|data: &[u8]| {
    target::request(data);
    target::records(data);
    target::response(data);
    target::fetched(data);
});
