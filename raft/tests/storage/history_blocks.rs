//! The decoder of compressed history files on damaged and on forged blocks.

#[path = "../targets/blocks.rs"]
mod target;

use imprint_proto::limits::CEILING_MAX_BATCH_BYTES;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use target::{block, expand};

fn text(n: u32) -> Vec<u8> {
    let lines = (0..200).map(|line| format!("line {line} of block {n}\n"));
    lines.collect::<String>().into_bytes()
}

fn frame(plain: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(plain, 3).unwrap()
}

#[test]
fn any_flipped_bit_spoils_its_block_and_no_other() {
    let texts = [0, 1, 2].map(text);
    let blocks = texts
        .each_ref()
        .map(|plain| block(&frame(plain), plain.len() as u32));
    let file = blocks.concat();
    assert_eq!(expand(&file).unwrap(), texts.concat());
    assert_eq!(zstd::decode_all(&file[..]).unwrap(), texts.concat());
    let spoiled = [&texts[0][..], &vec![0xff; blocks[1].len()], &texts[2]].concat();
    for at in blocks[0].len()..blocks[0].len() + blocks[1].len() {
        let mut damaged = file.clone();
        damaged[at] ^= 1 << (at % 8);
        assert!(expand(&damaged).unwrap() == spoiled, "byte {at}");
    }
}

#[test]
fn a_block_expands_to_its_stated_length_or_not_at_all() {
    let bomb = frame(&vec![7; 8 << 20]);
    for stated in [
        0,
        1,
        1000,
        (8 << 20) - 1,
        (8 << 20) + 1,
        CEILING_MAX_BATCH_BYTES as u32 + 1,
        u32::MAX,
    ] {
        assert!(
            !expand(&block(&bomb, stated)).unwrap().contains(&7),
            "{stated}"
        );
    }
    assert!(
        expand(&block(&bomb, 8 << 20))
            .unwrap()
            .iter()
            .all(|byte| *byte == 7)
    );
}

#[test]
fn forged_frames_cause_no_panic() {
    let (mut rng, plain) = (StdRng::seed_from_u64(1), text(0));
    let good = [&(plain.len() as u32).to_le_bytes()[..3], &frame(&plain)].concat();
    for _ in 0..2_000 {
        let mut data = good.clone();
        for _ in 0..rng.random_range(1..4) {
            let at = rng.random_range(3..data.len());
            data[at] = rng.random();
        }
        data.truncate(rng.random_range(0..2 * data.len()));
        target::run(&data);
    }
}
