//! A fast path for futures that are usually ready.

use std::task::Poll;

/// Polls `work` once, and hands it to `wait` only if it is pending. So the usual case reads no clock and arms no timer.
pub async fn ready_or<T, F, W>(mut work: F, wait: impl FnOnce(F) -> W) -> T
where
    F: Future<Output = T> + Unpin,
    W: Future<Output = T>,
{
    if let Poll::Ready(output) = futures_util::poll!(&mut work) {
        return output;
    }
    wait(work).await
}
