//! Packing, expansion and rewriting: see `proto/tests/targets/packed.rs`, which stable builds run too.

#![no_main]

use libfuzzer_sys::fuzz_target;
use std::sync::LazyLock;

#[expect(
    dead_code,
    reason = "only the stable tests have a model of Kafka's batches"
)]
#[path = "../../tests/targets/packed.rs"]
mod target;

static SPECIMENS: LazyLock<Vec<Vec<u8>>> =
    LazyLock::new(|| target::with_rewrites(target::native_specimens()));

fuzz_target!(|data: &[u8]| {
    target::pack(data);
    target::expand(data);
    // The fuzzer would not find a packed batch by itself, so the input also overwrites a part of one.
    if let [which, at, damage @ ..] = data {
        let mut batch = SPECIMENS[usize::from(*which) % SPECIMENS.len()].clone();
        let from_end = batch.iter_mut().rev().skip(usize::from(*at));
        from_end.zip(damage).for_each(|(byte, new)| *byte = *new);
        target::expand(&batch);
    }
});
