//! The last offset of each key, in a fixed amount of memory.

use sha2::{Digest, Sha256};
use std::ops::Range;

/// The two halves of a key's digest, and its offset plus one. All zeros is a free slot.
type Slot = [u64; 3];

/// Linear probing gets slow above this load.
const MAX_LOAD_PERCENT: u64 = 85;
/// At most this part of the memory is for [`KeyMap::superseded`].
const BITS_SHARE: u64 = 32;

/// A hash table of 128-bit digests. They are of SHA-256 with a salt, so that a client can neither make two keys collide, which
/// would delete a record, nor crowd one part of the table.
pub struct KeyMap {
    salt: [u8; 16],
    slots: Vec<Slot>,
    /// How many more keys fit.
    room: u64,
    /// A bit for each offset from `first_offset`, as far as they reach. It spares the rewrite a digest and a cache miss per record.
    superseded: Vec<u8>,
    first_offset: u64,
}

impl KeyMap {
    /// A map with room for `keys` within `offsets`, or for as many as fit in `max_bytes`; at least one.
    pub fn new(salt: [u8; 16], keys: u64, offsets: Range<u64>, max_bytes: u64) -> Self {
        let bit_bytes = (offsets.end - offsets.start)
            .div_ceil(8)
            .min(max_bytes / BITS_SHARE);
        let wanted = keys.saturating_mul(100) / MAX_LOAD_PERCENT + 1;
        let slots = wanted
            .min((max_bytes - bit_bytes) / size_of::<Slot>() as u64)
            .max(2);
        Self {
            salt,
            slots: vec![[0; 3]; slots as usize],
            room: slots * MAX_LOAD_PERCENT / 100,
            superseded: vec![0; bit_bytes as usize],
            first_offset: offsets.start,
        }
    }

    /// Sets the key's offset, which must be above all earlier ones. False if the key is new and the map is full.
    pub fn insert(&mut self, key: &[u8], offset: u64) -> bool {
        let (at, [high, low]) = self.find(key);
        if self.slots[at][2] == 0 {
            if self.room == 0 {
                return false;
            }
            self.room -= 1;
        } else if let Some((byte, bit)) = self.bit_of(self.slots[at][2] - 1) {
            self.superseded[byte] |= bit;
        }
        self.slots[at] = [high, low, offset + 1];
        true
    }

    /// Whether the key has a later offset. The record must have been inserted, or precede the map's offsets.
    pub fn is_superseded(&self, key: &[u8], offset: u64) -> bool {
        match self.bit_of(offset) {
            Some((byte, bit)) => self.superseded[byte] & bit != 0,
            None => self.get(key) > Some(offset),
        }
    }

    fn get(&self, key: &[u8]) -> Option<u64> {
        self.slots[self.find(key).0][2].checked_sub(1)
    }

    /// The index and the mask of the offset's bit, if it has one.
    fn bit_of(&self, offset: u64) -> Option<(usize, u8)> {
        let n = offset.checked_sub(self.first_offset)?;
        (n / 8 < self.superseded.len() as u64).then_some(((n / 8) as usize, 1 << (n % 8)))
    }

    /// The key's slot, or the free one that it would take, and its digest. There is always a free slot.
    fn find(&self, key: &[u8]) -> (usize, [u64; 2]) {
        let hash = Sha256::new_with_prefix(self.salt)
            .chain_update(key)
            .finalize();
        let half = |n: usize| u64::from_le_bytes(std::array::from_fn(|at| hash[8 * n + at]));
        let digest = [half(0), half(1)];
        let mut at = (digest[0] % self.slots.len() as u64) as usize;
        while self.slots[at][2] != 0 && self.slots[at][..2] != digest {
            at = (at + 1) % self.slots.len();
        }
        (at, digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_map_refuses_only_new_keys_and_stays_within_its_bytes() {
        let mut map = KeyMap::new([7; 16], u64::MAX, 0..u64::MAX, 2477);
        assert_eq!(size_of_val(&map.slots[..]) + map.superseded.len(), 2477);
        let fitted = (0_u64..).take_while(|n| map.insert(&n.to_be_bytes(), *n));
        assert_eq!(fitted.count(), 85);
        assert!(map.insert(&0_u64.to_be_bytes(), 500));
        let found = |n: u64| map.get(&n.to_be_bytes());
        assert_eq!((found(0), found(85)), (Some(500), None));
        assert!((1..85).all(|n| found(n) == Some(n)));
    }

    #[test]
    fn only_the_last_record_of_a_key_is_not_superseded_however_far_the_bits_reach() {
        let key = |offset: u64| (offset * offset % 23).to_be_bytes();
        for max_bytes in [512, 1024, u64::MAX] {
            let mut map = KeyMap::new([1; 16], 23, 50..300, max_bytes);
            assert!((50..300).all(|offset| map.insert(&key(offset), offset)));
            for offset in 0..300 {
                let expected = (offset + 1..300).any(|later| key(later) == key(offset));
                let found = map.is_superseded(&key(offset), offset);
                assert_eq!(found, expected, "{offset} with {max_bytes} bytes");
            }
            assert!(!map.is_superseded(b"only before the map", 7));
        }
    }

    #[test]
    fn a_map_has_room_for_the_keys_that_it_was_made_for() {
        for keys in 0..200_u64 {
            let mut map = KeyMap::new([0; 16], keys, 0..keys, u64::MAX);
            assert!(
                (0..keys.max(1)).all(|n| map.insert(&n.to_be_bytes(), n)),
                "{keys}"
            );
        }
    }
}
