//! XXH3-64 of payloads and whole files.
//!
//! `xxhash-rust` is the reference, and uses only the instructions that every processor of the target has. `twox-hash` chooses AVX2 at
//! run time. It is compiled into this crate, so an unoptimised build leaves it out.

use std::hash::Hasher;
use twox_hash::XxHash3_64;

/// Below this, choosing the instructions costs more than they save.
const MIN_LARGE_BYTES: usize = 1024;

#[inline]
pub(crate) fn xxh3_64(bytes: &[u8]) -> u64 {
    match cfg!(optimised) && bytes.len() >= MIN_LARGE_BYTES {
        true => of_large(bytes),
        false => xxhash_rust::xxh3::xxh3_64(bytes),
    }
}

#[inline(never)]
fn of_large(bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot(bytes)
}

/// A hasher for a long input that comes in parts.
pub fn hasher() -> Box<dyn Hasher + Send> {
    match cfg!(optimised) {
        true => Box::new(XxHash3_64::new()),
        false => Box::new(xxhash_rust::xxh3::Xxh3::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_libraries_agree_at_every_length_and_alignment() {
        let bytes =
            Vec::from_iter((0..70_000_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8));
        for length in (0..3100).chain([65_536, 69_001]) {
            let input = &bytes[length % 61..][..length];
            let mut in_parts = XxHash3_64::new();
            input
                .chunks(1 + length % 1500)
                .for_each(|part| in_parts.write(part));
            let reference = xxhash_rust::xxh3::xxh3_64(input);
            assert_eq!(
                [of_large(input), in_parts.finish()],
                [reference; 2],
                "{length}"
            );
        }
    }
}
