//! Who does what on this node.
//!
//! Each client [`Connection`] has an [`Account`] for each user on it, behind a lock of its own. A request touches nothing else. A
//! forwarded request has no connection, so it counts only where it arrived. The node's [`Clients`] is locked when a connection
//! opens or ends, and when somebody looks.
//!
//! The accounts of an ended connection are added to the totals of their client, so that short-lived clients and failed logins stay
//! visible. As those totals fill up, new ones leave out the client id, then the address, and then the name. No count is dropped.
//!
//! There is no history and no background task: a rate is the difference of two [`Snapshot`]s.

mod account;
mod connection;
pub mod json;
#[cfg(test)]
mod tests;

pub use account::{Account, OTHER, Party, TopicUse, Who, add, clipped};
pub use connection::{Connection, Event};

use account::since;
use connection::Slot;
use imprint_proto::v1::ClientUsage;
use parking_lot::Mutex;
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::Instant;

pub const KAFKA: &str = "kafka";
pub const GRPC: &str = "grpc";
/// The port of the console and the metrics.
pub const HTTP: &str = "http";
pub const REGISTRY: &str = "registry";
pub const PROTOCOLS: [&str; 4] = [KAFKA, GRPC, HTTP, REGISTRY];

/// The metrics' name for whoever has not logged in.
const ANONYMOUS: &str = "(anonymous)";
/// The users that have metrics of their own.
const MAX_USERS: usize = 1000;
const USERS_KEPT: Duration = Duration::from_secs(3600);
/// The totals of ended connections. The first half have a client id, and the first three quarters an address.
const MAX_ENDED: usize = 4096;
const ENDED_KEPT: Duration = Duration::from_secs(15 * 60);
const EXPIRE_EVERY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Clients(Mutex<Registry>);

/// Its lock is taken before a connection's.
#[derive(Default)]
struct Registry {
    /// Connections and totals are numbered together.
    last_number: u64,
    open: BTreeMap<u64, Arc<Connection>>,
    ended: BTreeMap<Who, Ended>,
    /// The metrics, with the last time that the user had a connection.
    users: BTreeMap<String, (ClientUsage, Instant)>,
    expired: Option<Instant>,
}

struct Ended {
    number: u64,
    account: Account,
    last: Instant,
}

/// Lists a connection as open until it is dropped.
pub struct Open {
    clients: Arc<Clients>,
    pub connection: Arc<Connection>,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.clients.0.lock().end(&self.connection, Instant::now());
        self.connection.closed.cancel();
    }
}

/// An account at one moment.
pub struct Entry {
    pub account: Account,
    /// `None` for the total of ended connections.
    pub connection: Option<Arc<Connection>>,
}

/// By the number of the connection or total, and the account's position in it.
pub struct Snapshot(BTreeMap<(u64, usize), Entry>);

impl Clients {
    pub fn open(self: &Arc<Self>, protocol: &'static str, from: SocketAddr) -> Open {
        let mut registry = self.0.lock();
        registry.last_number += 1;
        let connection = Arc::new(Connection::new(registry.last_number, protocol, from));
        let listed = Arc::clone(&connection);
        registry.open.insert(connection.number, listed);
        Open {
            clients: Arc::clone(self),
            connection,
        }
    }

    /// About the entries of a snapshot.
    pub fn count(&self) -> usize {
        let registry = self.0.lock();
        registry.open.len() + registry.ended.len()
    }

    pub fn snapshot(&self, now: Instant) -> Snapshot {
        let mut entries = BTreeMap::new();
        let mut registry = self.0.lock();
        registry.expire(now);
        for ended in registry.ended.values() {
            let entry = Entry {
                account: ended.account.clone(),
                connection: None,
            };
            entries.insert((ended.number, 0), entry);
        }
        let open = Vec::from_iter(registry.open.values().cloned());
        // A connection that ends from here on is in none of those totals, so it counts once.
        drop(registry);
        for connection in &open {
            let state = connection.state.lock();
            for (at, slot) in state.slots.iter().enumerate() {
                let mut entry = Entry {
                    account: slot.account.clone(),
                    connection: Some(Arc::clone(connection)),
                };
                entry.account.usage.connections = u64::from(at == state.current);
                entries.insert((connection.number, at), entry);
            }
        }
        Snapshot(entries)
    }

    /// For the metrics: a user's counters only rise. Only a user who has logged in is named.
    pub fn by_user(&self) -> Vec<(String, ClientUsage)> {
        let (mut registry, now) = (self.0.lock(), Instant::now());
        for (usage, _) in registry.users.values_mut() {
            usage.connections = 0;
        }
        let open = Vec::from_iter(registry.open.values().cloned());
        for connection in &open {
            let mut state = connection.state.lock();
            let current = state.current;
            for (at, slot) in state.slots.iter_mut().enumerate() {
                registry.report(slot, now).connections += u64::from(at == current);
            }
        }
        registry.expire(now);
        let users = registry.users.iter();
        Vec::from_iter(users.map(|(name, (usage, _))| (name.clone(), *usage)))
    }
}

impl Registry {
    fn end(&mut self, connection: &Connection, now: Instant) {
        self.expire(now);
        self.open.remove(&connection.number);
        let mut state = connection.state.lock();
        for slot in &mut state.slots {
            self.report(slot, now);
            slot.ended_in = Some(self.add_to_ended(&slot.account, now));
        }
    }

    /// Adds a slot's news to the metrics of its user, and returns those.
    fn report(&mut self, slot: &mut Slot, now: Instant) -> &mut ClientUsage {
        let usage = slot.account.usage;
        let news = since(usage, std::mem::replace(&mut slot.reported, usage));
        let name = match slot.account.who.party.user() {
            None => ANONYMOUS,
            Some(user) if self.users.len() < MAX_USERS || self.users.contains_key(user) => user,
            Some(_) => OTHER,
        };
        let user = self.users.entry(name.to_owned());
        let (sum, last) = user.or_insert((ClientUsage::default(), now));
        *last = now;
        add(sum, news);
        sum
    }

    /// Returns the total's number.
    fn add_to_ended(&mut self, account: &Account, now: Instant) -> u64 {
        let fits =
            |who: &Who, limit: usize| self.ended.len() < limit || self.ended.contains_key(who);
        let mut who = account.who.clone();
        if !fits(&who, MAX_ENDED / 2) {
            (who.client_id, who.software) = (OTHER.into(), OTHER.into());
        }
        if !fits(&who, MAX_ENDED / 4 * 3) {
            who.host = None;
        }
        if !fits(&who, MAX_ENDED) {
            who.party = who.party.unnamed();
        }
        self.last_number += 1;
        let number = self.last_number;
        let ended = self.ended.entry(who).or_insert_with_key(|who| Ended {
            number,
            account: Account::new(who.clone(), account.began),
            last: now,
        });
        ended.account.absorb(account);
        ended.last = now;
        ended.number
    }

    fn expire(&mut self, now: Instant) {
        if self.expired.is_some_and(|last| now < last + EXPIRE_EVERY) {
            return;
        }
        self.expired = Some(now);
        self.ended.retain(|_, ended| now < ended.last + ENDED_KEPT);
        self.users.retain(|_, (_, last)| now < *last + USERS_KEPT);
    }
}

impl Snapshot {
    /// Leaves what has happened since `earlier`, also on connections that have ended meanwhile.
    pub fn subtract(&mut self, earlier: &Self) {
        for (key, then) in &earlier.0 {
            let key = match &then.connection {
                Some(connection) if !self.0.contains_key(key) => {
                    let total = connection.state.lock().slots[key.1].ended_in;
                    total.map(|number| (number, 0))
                }
                _ => Some(*key),
            };
            if let Some(now) = key.and_then(|key| self.0.get_mut(&key)) {
                now.account.subtract(&then.account);
            }
        }
    }

    /// The oldest is first, and the accounts of one connection follow each other.
    pub fn into_entries(self) -> Vec<Entry> {
        self.0.into_values().collect()
    }
}
