//! Retries an assertion until it holds: [`eventually!`](crate::eventually!).

use std::fmt::{Debug, Display};
use std::time::Duration;

/// Retries an assertion until it holds. At the deadline, panics at the caller's location with the last value.
///
/// ```ignore
/// // A value and a condition on a reference to it. Returns the value.
/// eventually!("both catch up", (a.end(), b.end().await), |ends| *ends == (5, 5)).await;
/// // A `bool`, an `Option` or a `Result`. Returns its content. `?` and `return` end one attempt.
/// let leader = eventually!("there is a leader", describe().await.ok()?.leader).await;
/// // With another timeout, and optionally a fixed pause between attempts.
/// eventually!(within = LONG, every = SECOND, "the job ends", job.has_ended()).await;
/// // Outside a runtime.
/// eventually!(blocking, "the file is written", path.exists());
/// ```
///
/// Assert every effect that the test goes on to rely on. A panic in an attempt is not retried.
/// Time is that of the caller's tokio, so it may be paused.
#[macro_export]
macro_rules! eventually {
    (blocking, $($rest:tt)+) => { $crate::eventually!(@options blocking $($rest)+) };
    (@options $mode:ident within = $within:expr, every = $every:expr, $($rest:tt)+) => {
        $crate::eventually!(@$mode $crate::eventually::Retry::new($within, Some($every)), $($rest)+)
    };
    (@options $mode:ident within = $within:expr, $($rest:tt)+) => {
        $crate::eventually!(@$mode $crate::eventually::Retry::new($within, None), $($rest)+)
    };
    (@options $mode:ident $($rest:tt)+) => {
        $crate::eventually!(@options $mode within = $crate::eventually::TIMEOUT, $($rest)+)
    };
    (@$mode:ident $retry:expr, $what:expr, $value:expr, $holds:expr $(,)?) => {
        $crate::eventually!(@$mode $retry, $what, $crate::eventually::check($value, $holds))
    };
    (@future $retry:expr, $what:expr, $attempt:expr $(,)?) => {
        async {
            let (retry, began) = ($retry, ::tokio::time::Instant::now());
            loop {
                let attempt = ::tokio::time::timeout(retry.attempt_timeout(), async { $attempt });
                let pause = match attempt.await.map($crate::eventually::Outcome::into_result) {
                    Ok(Ok(value)) => break value,
                    Ok(Err(last)) => retry.pause(began.elapsed(), &$what, &last),
                    Err(_) => panic!("an attempt hangs: {}", $what),
                };
                ::tokio::time::sleep(pause).await;
            }
        }
    };
    (@blocking $retry:expr, $what:expr, $attempt:expr $(,)?) => {{
        let (retry, began) = ($retry, ::tokio::time::Instant::now());
        loop {
            match $crate::eventually::attempt(|| $attempt) {
                Ok(value) => break value,
                Err(last) => ::std::thread::sleep(retry.pause(began.elapsed(), &$what, &last)),
            }
        }
    }};
    (@$($rest:tt)*) => { compile_error!("expected a description and an assertion") };
    ($($rest:tt)+) => { $crate::eventually!(@options future $($rest)+) };
}

/// The default for `within`.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The result of one attempt.
pub trait Outcome {
    type Value;
    type Last: Debug;

    fn into_result(self) -> Result<Self::Value, Self::Last>;
}

impl Outcome for bool {
    type Value = ();
    type Last = bool;

    fn into_result(self) -> Result<(), bool> {
        self.then_some(()).ok_or(false)
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;
    type Last = Option<()>;

    fn into_result(self) -> Result<T, Option<()>> {
        self.ok_or(None)
    }
}

impl<T, E: Debug> Outcome for Result<T, E> {
    type Value = T;
    type Last = E;

    fn into_result(self) -> Self {
        self
    }
}

/// Returns `value`, as an error unless it satisfies `holds`.
pub fn check<T>(value: T, holds: impl FnOnce(&T) -> bool) -> Result<T, T> {
    if holds(&value) { Ok(value) } else { Err(value) }
}

#[doc(hidden)]
pub fn attempt<O: Outcome>(attempt: impl FnOnce() -> O) -> Result<O::Value, O::Last> {
    attempt().into_result()
}

#[doc(hidden)]
pub struct Retry {
    within: Duration,
    every: Option<Duration>,
}

impl Retry {
    pub fn new(within: Duration, every: Option<Duration>) -> Self {
        Self { within, every }
    }

    pub fn attempt_timeout(&self) -> Duration {
        self.within.max(TIMEOUT)
    }

    /// Returns the pause after a failed attempt, which grows with the wait. Panics after the deadline.
    #[track_caller]
    pub fn pause(&self, waited: Duration, what: &dyn Display, last: &dyn Debug) -> Duration {
        let Self { within, every } = *self;
        assert!(
            waited < within,
            "not within {within:?}: {what}; last value: {last:?}"
        );
        every.unwrap_or((waited / 20).clamp(Duration::from_millis(5), Duration::from_millis(100)))
    }
}
