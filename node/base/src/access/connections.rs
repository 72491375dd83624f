//! Shares `limits.max_connections` among clients.
//!
//! Each connection is *claimed* for a holder: its user where logins are required, else its address. No holder gets more than three
//! quarters, and the last few places are for administrators. A connection without a holder gives way to a new one, so an administrator
//! can always log in. `limits.user_connections` and `limits.address_connections` give single users and addresses less.

use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A connection has this long to log in before it gives way.
const GRACE: Duration = Duration::from_secs(1);
const MAX_RESERVE: usize = 32;
const REFUSALS_KEPT: Duration = Duration::from_secs(60);
const MAX_REFUSALS: usize = 10;

pub struct Connections {
    limit: usize,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    admitted: u64,
    /// By their numbers, so the oldest is first.
    unclaimed: BTreeMap<u64, (Instant, CancellationToken)>,
    claimed: usize,
    by_holder: BTreeMap<String, usize>,
    by_address: BTreeMap<IpAddr, usize>,
    /// Why users and addresses were refused at their own limits, and when last.
    refusals: BTreeMap<String, Instant>,
}

impl Open {
    fn expire_refusals(&mut self) {
        let now = Instant::now();
        self.refusals.retain(|_, last| now < *last + REFUSALS_KEPT);
    }

    /// Keeps a refusal for health, and returns it.
    fn refuse(&mut self, problem: String) -> String {
        self.expire_refusals();
        if self.refusals.len() < MAX_REFUSALS || self.refusals.contains_key(&problem) {
            self.refusals.insert(problem.clone(), Instant::now());
        }
        problem
    }
}

/// One connection's place, until it is dropped.
pub struct Place {
    connections: Arc<Connections>,
    number: u64,
    holder: OnceLock<String>,
    address: IpAddr,
    /// The connection must close.
    pub evicted: CancellationToken,
}

impl Connections {
    pub fn new(limit: usize) -> Arc<Self> {
        let open = Mutex::default();
        Arc::new(Self { limit, open })
    }

    /// The most that one holder gets.
    pub fn share(&self) -> usize {
        self.limit - self.limit / 4
    }

    /// The holder with the most connections, and their number.
    pub fn largest(&self) -> Option<(String, usize)> {
        let open = self.open.lock();
        let (holder, count) = open.by_holder.iter().max_by_key(|(_, count)| **count)?;
        Some((holder.clone(), *count))
    }

    /// The limits of single users and addresses that have refused a connection within the last minute.
    pub fn refusals(&self) -> Option<String> {
        let mut open = self.open.lock();
        open.expire_refusals();
        let mut all = Vec::from_iter(open.refusals.keys().map(String::as_str));
        if all.len() >= MAX_REFUSALS {
            all.push("there may be more");
        }
        (!all.is_empty()).then(|| all.join("; "))
    }

    /// A place, or the reason why there is none. `most` is the address's own limit, over which it evicts nobody.
    pub fn admit(
        self: &Arc<Self>,
        address: IpAddr,
        most: Option<usize>,
    ) -> Result<Arc<Place>, String> {
        let mut open = self.open.lock();
        let count = open.by_address.get(&address).copied().unwrap_or(0);
        if let Some(most) = most.filter(|most| count >= *most) {
            return Err(open.refuse(format!(
                "address {address} may have {most} connections (limits.address_connections)"
            )));
        }
        if open.claimed + open.unclaimed.len() >= self.limit {
            let oldest = open.unclaimed.first_entry();
            let oldest = oldest.filter(|it| it.get().0.elapsed() >= GRACE);
            let (_, evicted) = oldest.ok_or("limits.max_connections is reached")?.remove();
            evicted.cancel();
        }
        open.by_address.insert(address, count + 1);
        open.admitted += 1;
        let (number, evicted) = (open.admitted, CancellationToken::new());
        open.unclaimed
            .insert(number, (Instant::now(), evicted.clone()));
        Ok(Arc::new(Place {
            connections: Arc::clone(self),
            number,
            holder: OnceLock::new(),
            address,
            evicted,
        }))
    }
}

impl Place {
    pub fn is_claimed(&self) -> bool {
        self.holder.get().is_some()
    }

    /// Whether a connection that was refused may be kept waiting. Those without a holder must leave half of the free places to new ones.
    pub fn may_wait(&self) -> bool {
        let open = self.connections.open.lock();
        open.claimed + 2 * open.unclaimed.len() <= self.connections.limit
    }

    /// `holder` is as in a sentence, and `most` is its own limit. The first claim that succeeds holds.
    pub fn claim(&self, holder: String, is_admin: bool, most: Option<usize>) -> Result<(), String> {
        let (all, limit) = (&self.connections, self.connections.limit);
        let mut open = all.open.lock();
        if self.is_claimed() {
            return Ok(());
        }
        let reserve = if is_admin {
            0
        } else {
            MAX_RESERVE.min(limit / 16)
        };
        let count = open.by_holder.get(&holder).copied().unwrap_or(0);
        if let Some(most) = most.filter(|most| !is_admin && count >= *most) {
            return Err(open.refuse(format!(
                "{holder} may have {most} connections to a node (limits.user_connections)"
            )));
        }
        if count >= all.share() {
            return Err(format!(
                "{holder} has {} connections, its share of limits.max_connections ({limit})",
                all.share()
            ));
        }
        if open.claimed + reserve >= limit || open.unclaimed.remove(&self.number).is_none() {
            return Err(format!(
                "limits.max_connections is reached ({limit}, of which {reserve} are kept for administrators)"
            ));
        }
        open.claimed += 1;
        *open.by_holder.entry(holder.clone()).or_default() += 1;
        self.holder.get_or_init(|| holder);
        Ok(())
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut open = self.connections.open.lock();
        open.unclaimed.remove(&self.number);
        release(&mut open.by_address, &self.address);
        if let Some(holder) = self.holder.get() {
            open.claimed -= 1;
            release(&mut open.by_holder, holder);
        }
    }
}

fn release<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => _ = counts.remove(key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn no_holder_takes_all_and_an_administrator_finds_a_place() {
        let all = Connections::new(64);
        let admit = || all.admit(IpAddr::from([10, 0, 0, 1]), None).ok();
        let fill = |holder: &str| {
            let claimed = || admit().filter(|it| it.claim(holder.into(), false, None).is_ok());
            Vec::from_iter(std::iter::from_fn(claimed))
        };
        let (first, second) = (fill("a"), fill("b"));
        assert_eq!((first.len(), second.len()), (48, 12));
        let anonymous = Vec::from_iter(std::iter::from_fn(admit));
        assert_eq!(anonymous.len(), 4);
        tokio::time::sleep(GRACE).await;
        assert!(all.admit(IpAddr::from([10, 0, 0, 7]), Some(0)).is_err());
        assert!(!anonymous[0].evicted.is_cancelled());
        let admin = admit().unwrap();
        admin.claim("admin".into(), true, Some(0)).unwrap();
        assert!(anonymous[0].evicted.is_cancelled() && !anonymous[1].evicted.is_cancelled());
        assert!(anonymous[0].claim("admin".into(), true, None).is_err());
        drop((first, anonymous));
        assert_eq!(all.largest(), Some(("b".into(), 12)));
        assert_eq!(fill("c").len(), 47);
    }

    #[tokio::test(start_paused = true)]
    async fn refused_connections_wait_in_at_most_half_of_the_free_places() {
        let all = Connections::new(64);
        let admit = || all.admit(IpAddr::from([10, 0, 0, 1]), None).unwrap();
        let claimed = [(); 4].map(|()| admit());
        for place in &claimed {
            place.claim("a".into(), false, None).unwrap();
        }
        let waiting = std::iter::repeat_with(admit).take_while(|place| place.may_wait());
        let waiting = Vec::from_iter(waiting);
        assert_eq!(waiting.len(), 30);
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_are_bounded_and_expire() {
        let all = Connections::new(64);
        for host in 0..100 {
            assert!(all.admit(IpAddr::from([10, 0, 0, host]), Some(0)).is_err());
        }
        let said = all.refusals().unwrap();
        assert_eq!(said.matches("may have 0").count(), MAX_REFUSALS);
        assert!(said.ends_with("there may be more"));
        tokio::time::sleep(REFUSALS_KEPT).await;
        assert_eq!(all.refusals(), None);
    }
}
