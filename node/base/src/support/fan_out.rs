//! Runs futures concurrently. They are boxed, so that the code which schedules them is compiled once and not for each future type.

use futures_util::future::{self, BoxFuture, FutureExt};

/// As [`future::join_all`], for paths on which an allocation for each future does not matter.
pub fn join_all<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item: Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    // Collected first: a future that holds the caller's closure cannot be proven `Send`.
    let futures = Vec::from_iter(futures.into_iter().map(FutureExt::boxed));
    Box::pin(async move {
        let mut results = Vec::from_iter(futures.iter().map(|_| None));
        let mut running = Vec::new();
        for (future, result) in futures.into_iter().zip(&mut results) {
            running.push(async move { *result = Some(future.await) }.boxed());
        }
        future::join_all(running).await;
        results.into_iter().flatten().collect()
    })
}
