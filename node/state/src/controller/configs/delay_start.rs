//! Where a queue with a delay starts if nothing else says so.
//!
//! Its first worker may join long after its first message. Starting at the log's end would then skip messages that were never due,
//! so the group's configs record a server time: that of the oldest message that the delay has applied to.

use super::SHARE_DELAY;
use std::collections::BTreeMap;

/// Among a group's configs, but hidden from clients.
pub const DELAY_START_KEY: &str = "imprint.set.since.imprint.share.delay.ms";

/// The recorded time in a group's configs. A delay that an earlier release has set may have applied to any message.
pub fn delay_start_us(configs: &BTreeMap<String, String>) -> Option<u64> {
    let has_delay = configs.get(SHARE_DELAY.name)? != "0";
    let recorded = configs.get(DELAY_START_KEY).and_then(|us| us.parse().ok());
    recorded.or(has_delay.then_some(0))
}

/// Adds the time to `edits` of a group that change its delay. Until the delay is unset, the time can only move back.
pub fn record_delay_start(
    edits: &mut BTreeMap<String, Option<String>>,
    stored: Option<&BTreeMap<String, String>>,
    now_us: u64,
) {
    let number = |key: &str| edits.get(key)?.as_ref()?.parse::<u64>().ok();
    let start_us = number(SHARE_DELAY.name).and_then(|delay_ms| {
        let own = (delay_ms > 0).then(|| now_us.saturating_sub(delay_ms.saturating_mul(1000)));
        let times = [
            own,
            number(DELAY_START_KEY),
            stored.and_then(delay_start_us),
        ];
        times.into_iter().flatten().min()
    });
    if edits.contains_key(SHARE_DELAY.name) {
        edits.insert(
            DELAY_START_KEY.to_owned(),
            start_us.map(|us| us.to_string()),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_delay_gives_up_no_message() {
        const NOW_US: u64 = 100_000;
        // The stored delay and time, the new delay, and the time after that.
        let cases = [
            (None, None, Some("20"), Some("80000")),
            (None, None, Some("0"), None),
            (Some("0"), None, Some("20"), Some("80000")),
            (Some("20"), Some("50000"), Some("10"), Some("50000")),
            (Some("20"), Some("50000"), Some("0"), Some("50000")),
            (Some("20"), Some("50000"), Some("70"), Some("30000")),
            (Some("20"), Some("50000"), None, None),
            // An earlier release has set the delay, or unset it.
            (Some("20"), None, Some("0"), Some("0")),
            (None, Some("50000"), Some("20"), Some("80000")),
        ];
        for case @ (delay, start, new, expected) in cases {
            let stored = [(SHARE_DELAY.name, delay), (DELAY_START_KEY, start)].into_iter();
            let stored = stored.filter_map(|(key, value)| Some((key.into(), value?.into())));
            let mut edits = [(SHARE_DELAY.name.to_owned(), new.map(str::to_owned))].into();
            record_delay_start(&mut edits, Some(&stored.collect()), NOW_US);
            assert_eq!(edits[DELAY_START_KEY].as_deref(), expected, "{case:?}");
        }
    }
}
