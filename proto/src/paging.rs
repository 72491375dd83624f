//! Reads a listing that comes in pages.

/// Collects the items of all pages. `fetch` takes a page's token, and returns its items and the next token. The default token asks
/// for the first page, and follows the last.
pub async fn all_pages<T, K, E, F>(mut fetch: impl FnMut(K) -> F) -> Result<Vec<T>, E>
where
    K: Default + PartialEq,
    F: Future<Output = Result<(Vec<T>, K), E>>,
{
    fold_pages(Vec::new(), |mut all, token| {
        let page = fetch(token);
        async move {
            let (mut items, next) = page.await?;
            all.append(&mut items);
            Ok((all, next))
        }
    })
    .await
}

/// As [`all_pages`], but `step` folds each page into `state` as it arrives. It can stop early by returning the default token.
pub async fn fold_pages<S, K, E, F>(mut state: S, mut step: impl FnMut(S, K) -> F) -> Result<S, E>
where
    K: Default + PartialEq,
    F: Future<Output = Result<(S, K), E>>,
{
    let mut token = K::default();
    loop {
        (state, token) = step(state, token).await?;
        if token == K::default() {
            return Ok(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Poll, Waker};
    use std::{future::ready, pin::pin};

    /// A token is an index into `pages`. The error is the token of a missing page.
    fn list(pages: &[(Vec<char>, usize)]) -> Poll<Result<Vec<char>, usize>> {
        let all = all_pages(|token: usize| ready(pages.get(token).cloned().ok_or(token)));
        pin!(all).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn tokens_are_followed_through_an_empty_page() {
        let pages = [(vec!['a', 'b'], 2), (vec!['c'], 0), (vec![], 1)];
        assert_eq!(list(&pages), Poll::Ready(Ok(vec!['a', 'b', 'c'])));
    }

    #[test]
    fn a_failed_page_fails_the_listing() {
        assert_eq!(list(&[(vec!['a'], 7)]), Poll::Ready(Err(7)));
    }
}
