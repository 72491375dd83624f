//! The order in which a journal's locks are taken. Debug builds assert it.
//!
//! A thread that holds a lock may take only those further down:
//!
//! | lock | protects | held during I/O |
//! |---|---|---|
//! | [`PRODUCER_FILE`] | the file `producers` | yes |
//! | [`INDEX_SCAN`] | one segment's scan into its index | yes |
//! | [`SIDECARS`] | one segment's sidecar files. A repair takes those of several segments, in offset order. | yes |
//! | [`DAMAGE_FILE`] | the `.damaged` files | yes |
//! | [`STATE`] | the log in memory | no, nor during a callback |
//! | [`LEAF`] | one segment's state, the damage marks, the unverified segments, the running hash, the ends of reads | no |
//!
//! The locks of [`super::history`] guard its own files and caches, and are not part of this order.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};

use parking_lot::{Mutex, MutexGuard};

pub(crate) const PRODUCER_FILE: usize = 0;
pub(crate) const INDEX_SCAN: usize = 1;
pub(crate) const SIDECARS: usize = 2;
pub(crate) const DAMAGE_FILE: usize = 3;
pub(crate) const STATE: usize = 4;
pub(crate) const LEAF: usize = 5;

thread_local! {
    /// How many locks of each rank this thread holds. Only debug builds count.
    static HELD: RefCell<[usize; LEAF + 1]> = const { RefCell::new([0; LEAF + 1]) };
}

/// A mutex with its place in the order. It is no larger than a plain one.
#[derive(Debug, Default)]
pub(crate) struct Ordered<const RANK: usize, T>(Mutex<T>);

pub(crate) struct Guard<'a, const RANK: usize, T>(MutexGuard<'a, T>);

impl<const RANK: usize, T> Ordered<RANK, T> {
    pub fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    #[track_caller]
    pub fn lock(&self) -> Guard<'_, RANK, T> {
        if cfg!(debug_assertions) {
            let last = HELD.with_borrow(|held| held.iter().rposition(|count| *count > 0));
            assert!(
                last < Some(RANK) || (last, RANK) == (Some(SIDECARS), SIDECARS),
                "a journal's lock of rank {RANK} is taken while one of rank {last:?} is held"
            );
            HELD.with_borrow_mut(|held| held[RANK] += 1);
        }
        Guard(self.0.lock())
    }
}

impl<const RANK: usize, T> Drop for Guard<'_, RANK, T> {
    fn drop(&mut self) {
        if cfg!(debug_assertions) {
            HELD.with_borrow_mut(|held| held[RANK] -= 1);
        }
    }
}

impl<const RANK: usize, T> Deref for Guard<'_, RANK, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<const RANK: usize, T> DerefMut for Guard<'_, RANK, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    #[test]
    fn locks_are_taken_downwards_and_released_in_any_order() {
        let sidecars = [1, 2].map(Ordered::<SIDECARS, u8>::new);
        let state = Ordered::<STATE, u8>::new(3);
        for _ in 0..2 {
            let (first, second, last) = (sidecars[0].lock(), sidecars[1].lock(), state.lock());
            assert_eq!([*first, *second, *last], [1, 2, 3]);
            drop(first);
        }
    }

    #[test]
    #[should_panic(expected = "rank 2 is taken while one of rank Some(4) is held")]
    fn a_segments_sidecars_cannot_be_locked_inside_the_state() {
        let state = Ordered::<STATE, ()>::default();
        let _state = state.lock();
        drop(Ordered::<SIDECARS, ()>::default().lock());
    }
}
