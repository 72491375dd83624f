//! Guards of changes that the model test takes out, to show that it notices. Only a test can, and only on its own thread.

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Guard {
    SparedKeepsDenials,
    DenialsComeFirst,
    CopyIsJudged,
    NewRiskIsStale,
    ReadersAreJudged,
}

#[cfg(test)]
thread_local!(pub(crate) static TAKEN_OUT: std::cell::Cell<Option<Guard>> = const { std::cell::Cell::new(None) });

impl Guard {
    pub fn is_in(self) -> bool {
        cfg_select! {
            test => TAKEN_OUT.get() != Some(self),
            _ => true,
        }
    }
}
