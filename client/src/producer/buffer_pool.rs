//! Reuses the buffers of acknowledged batches, because faulting in fresh pages costs more than filling them.
//!
//! The pool holds a fixed number of buffers, each the size of a past batch. It is emptied when any partition goes idle.

use imprint_proto::batch::ProducerBatch;
use parking_lot::Mutex;

/// Pool capacity: about as many batches as one disk sync in the cluster acknowledges at once.
const MAX_BUFFERS: usize = 8;
/// Smaller buffers are cheap to allocate and are not pooled.
const MIN_BUFFER_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct BufferPool(Mutex<Vec<Vec<u8>>>);

impl BufferPool {
    pub fn take(&self) -> Option<Vec<u8>> {
        self.0.lock().pop()
    }

    /// Adds a batch's buffer to the pool, unless the buffer is small or still shared, or the pool is full.
    pub fn recycle(&self, batch: ProducerBatch) {
        let bytes = batch.into_bytes();
        if bytes.len() < MIN_BUFFER_BYTES {
            return;
        }
        if let Ok(bytes) = bytes.try_into_mut() {
            let mut kept = self.0.lock();
            if kept.len() < MAX_BUFFERS {
                kept.push(bytes.into());
            }
        }
    }

    pub fn clear(&self) {
        let kept = std::mem::take(&mut *self.0.lock());
        drop(kept);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use imprint_proto::batch::{BatchBuilder, Message};
    use imprint_proto::limits::BatchLimits;

    fn batch(payload_bytes: usize) -> ProducerBatch {
        let mut builder = BatchBuilder::new(BatchLimits::default());
        let payload = &vec![7; payload_bytes];
        let message = Message {
            payload,
            ..Message::default()
        };
        builder.push(message).expect("fits");
        builder.build().expect("one message")
    }

    #[test]
    fn memory_is_kept_once_nobody_has_it_and_within_the_bound() {
        let spare = BufferPool::default();
        let shared = batch(MIN_BUFFER_BYTES);
        let held = shared.as_bytes().clone();
        spare.recycle(shared);
        assert!(spare.take().is_none(), "somebody reads it");
        drop(held);
        spare.recycle(batch(1));
        assert!(spare.take().is_none(), "not worth it");
        for _ in 0..2 * MAX_BUFFERS {
            spare.recycle(batch(MIN_BUFFER_BYTES));
        }
        let taken = std::iter::from_fn(|| spare.take());
        let capacities: Vec<usize> = taken.map(|buffer| buffer.capacity()).collect();
        assert_eq!(capacities.len(), MAX_BUFFERS);
        assert!(capacities.iter().all(|bytes| *bytes > MIN_BUFFER_BYTES));
    }

    #[test]
    fn a_batch_in_used_memory_is_the_same_batch() {
        let fresh = batch(MIN_BUFFER_BYTES);
        let mut builder = BatchBuilder::new(BatchLimits::default())
            .in_memory_of(vec![0xff; 3 * MIN_BUFFER_BYTES]);
        let payload = &vec![7; MIN_BUFFER_BYTES];
        let message = Message {
            payload,
            ..Message::default()
        };
        builder.push(message).expect("fits");
        assert_eq!(builder.build().expect("one message"), fresh);
    }
}
