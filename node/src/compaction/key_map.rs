//! The last offset of each key, in a fixed amount of memory.

use sha2::{Digest, Sha256};

/// The two halves of a key's digest, and its offset plus one. All zeros is a free slot.
type Slot = [u64; 3];

/// Linear probing gets slow above this load.
const MAX_LOAD_PERCENT: u64 = 85;

/// A hash table of 128-bit digests. They are of SHA-256 with a salt, so that a client can neither make two keys collide, which
/// would delete a record, nor crowd one part of the table.
pub(crate) struct KeyMap {
    salt: [u8; 16],
    slots: Vec<Slot>,
    /// How many more keys fit.
    room: u64,
}

impl KeyMap {
    /// A map with room for `keys`, or for as many as fit in `max_bytes`; at least one.
    pub fn new(salt: [u8; 16], keys: u64, max_bytes: u64) -> Self {
        let wanted = keys.saturating_mul(100) / MAX_LOAD_PERCENT + 1;
        let slots = wanted.min(max_bytes / size_of::<Slot>() as u64).max(2);
        Self {
            salt,
            slots: vec![[0; 3]; slots as usize],
            room: slots * MAX_LOAD_PERCENT / 100,
        }
    }

    /// Sets the key's offset. False if the key is new and the map is full.
    pub fn insert(&mut self, key: &[u8], offset: u64) -> bool {
        let (at, [high, low]) = self.find(key);
        if self.slots[at][2] == 0 {
            if self.room == 0 {
                return false;
            }
            self.room -= 1;
        }
        self.slots[at] = [high, low, offset + 1];
        true
    }

    pub fn get(&self, key: &[u8]) -> Option<u64> {
        self.slots[self.find(key).0][2].checked_sub(1)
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
        let mut map = KeyMap::new([7; 16], u64::MAX, 2400);
        assert_eq!(size_of_val(&map.slots[..]), 2400);
        let fitted = (0_u64..).take_while(|n| map.insert(&n.to_be_bytes(), *n));
        assert_eq!(fitted.count(), 85);
        assert!(map.insert(&0_u64.to_be_bytes(), 500));
        let found = |n: u64| map.get(&n.to_be_bytes());
        assert_eq!((found(0), found(85)), (Some(500), None));
        assert!((1..85).all(|n| found(n) == Some(n)));
    }

    #[test]
    fn a_map_has_room_for_the_keys_that_it_was_made_for() {
        for keys in 0..200_u64 {
            let mut map = KeyMap::new([0; 16], keys, u64::MAX);
            assert!(
                (0..keys.max(1)).all(|n| map.insert(&n.to_be_bytes(), n)),
                "{keys}"
            );
        }
    }
}
