//! Reads a listing that comes in pages.

/// Collects the items of all pages. `fetch` takes a page's token, and returns its items and the next token. The default token asks
/// for the first page, and follows the last.
pub async fn all_pages<T, K, E, F>(mut fetch: impl FnMut(K) -> F) -> Result<Vec<T>, E>
where
    K: Default + PartialEq,
    F: Future<Output = Result<(Vec<T>, K), E>>,
{
    let (mut all, mut token) = (Vec::new(), K::default());
    loop {
        let (mut items, next) = fetch(token).await?;
        all.append(&mut items);
        if next == K::default() {
            return Ok(all);
        }
        token = next;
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
