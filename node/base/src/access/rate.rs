//! Leaky buckets: for quotas, failed logins and log lines.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};
use tokio::time::Instant;

#[derive(Debug, Clone, Copy)]
pub struct Rate {
    /// Not 0.
    pub per_second: u64,
    pub burst: u64,
}

/// A charge may overfill the bucket, so that a batch larger than the burst is slow rather than impossible.
#[derive(Debug, Clone, Copy, Default)]
pub struct Bucket {
    level: f64,
    at: Option<Instant>,
}

impl Bucket {
    fn level(&self, rate: Rate, now: Instant) -> f64 {
        let elapsed = self.at.map_or(Duration::ZERO, |at| now.duration_since(at));
        (self.level - elapsed.as_secs_f64() * rate.per_second as f64).max(0.0)
    }

    /// How long until there is room for one more unit; `None` if there is now.
    pub fn delay(&self, rate: Rate, now: Instant) -> Option<Duration> {
        let excess = self.level(rate, now) + 1.0 - rate.burst as f64;
        let millis = (excess * 1000.0 / rate.per_second as f64).ceil();
        (excess > 0.0).then(|| Duration::from_millis(millis as u64))
    }

    pub fn charge(&mut self, units: u64, rate: Rate, now: Instant) {
        self.level = self.level(rate, now) + units as f64;
        self.at = Some(now);
    }
}

/// Failures of one user at one address.
const PER_USER: Rate = Rate {
    per_second: 1,
    burst: 10,
};
/// Failures of all users at one address. It is higher, so that one misconfigured client does not lock out its neighbours.
const PER_ADDRESS: Rate = Rate {
    per_second: 10,
    burst: 100,
};
/// Buckets in one generation of [`FailedLogins`].
const GENERATION: usize = 4096;

type Source = (Option<IpAddr>, Option<String>);

/// Recent failed logins. When a generation is full, the one before it is forgotten.
#[derive(Debug, Default)]
pub struct FailedLogins {
    current: BTreeMap<Source, Bucket>,
    previous: BTreeMap<Source, Bucket>,
}

impl FailedLogins {
    pub fn is_limited(&self, address: Option<IpAddr>, user: &str, now: Instant) -> bool {
        let mut sources = sources(address, user).into_iter();
        sources.any(|(source, rate)| self.bucket(&source).delay(rate, now).is_some())
    }

    pub fn record(&mut self, address: Option<IpAddr>, user: &str, now: Instant) {
        if self.current.len() >= GENERATION {
            self.previous = std::mem::take(&mut self.current);
        }
        for (source, rate) in sources(address, user) {
            let mut bucket = self.bucket(&source);
            bucket.charge(1, rate, now);
            self.current.insert(source, bucket);
        }
    }

    fn bucket(&self, source: &Source) -> Bucket {
        let known = self.current.get(source).or(self.previous.get(source));
        known.copied().unwrap_or_default()
    }
}

fn sources(address: Option<IpAddr>, user: &str) -> [(Source, Rate); 2] {
    // One IPv6 host can use a whole /64.
    let network = address.map(|address| match address.to_canonical() {
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
        v4 => v4,
    });
    let user = user.chars().take(super::users::MAX_NAME_BYTES).collect();
    [
        ((network, Some(user)), PER_USER),
        ((network, None), PER_ADDRESS),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overfilled_bucket_drains_at_its_rate() {
        let (mut bucket, now) = (Bucket::default(), Instant::now());
        bucket.charge(129, PER_ADDRESS, now);
        let wait = Duration::from_secs(3);
        assert_eq!(bucket.delay(PER_ADDRESS, now), Some(wait));
        assert_eq!(bucket.delay(PER_ADDRESS, now + wait), None);
    }

    #[test]
    fn failures_limit_the_user_then_the_network_and_use_bounded_memory() {
        let (mut failed, now) = (FailedLogins::default(), Instant::now());
        let [here, near, far] =
            ["2001:db8::1", "2001:db8::2", "2001:db8:1::1"].map(|text| text.parse().ok());
        (0..10).for_each(|_| failed.record(here, "a", now));
        assert!(failed.is_limited(near, "a", now));
        assert!(!failed.is_limited(here, "a", now + Duration::from_secs(1)));
        assert!(!failed.is_limited(here, "b", now) && !failed.is_limited(far, "a", now));
        (0..3 * GENERATION).for_each(|user| failed.record(here, &user.to_string(), now));
        assert!(failed.is_limited(here, "b", now));
        assert!(failed.current.len() + failed.previous.len() <= 2 * GENERATION + 2);
    }
}
