//! One connection's accounts, and the means to end it.

use super::account::{Account, Party, Who, clipped};
use imprint_proto::v1::ClientUsage;
use parking_lot::Mutex;
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The names that one connection tells apart. A proxy's connection carries several users.
pub(super) const MAX_PARTIES: usize = 16;

/// Something that a client did, or that happened to it.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    Received(usize),
    Sent(usize),
    /// With what it says about its client.
    Request {
        client_id: Option<&'a str>,
        software: Option<&'a str>,
    },
    Software(&'a str),
    Error,
    Throttled,
    Login(&'a str),
    FailedLogin(&'a str),
    Produced {
        topic_id: u64,
        bytes: u64,
    },
    Consumed {
        topic_id: u64,
        bytes: u64,
    },
    Group(&'a str),
}

pub struct Connection {
    pub(super) number: u64,
    pub address: SocketAddr,
    pub(super) state: Mutex<State>,
    /// Follows `cut`, which takes a lock to read.
    is_cut: AtomicBool,
    cut: CancellationToken,
    pub(super) closed: CancellationToken,
}

pub(super) struct State {
    /// At least one. None is ever removed.
    pub slots: Vec<Slot>,
    /// The slot of the party that was named last.
    pub current: usize,
}

pub(super) struct Slot {
    pub account: Account,
    /// The part of its usage that the metrics have.
    pub reported: ClientUsage,
    /// The number of the total that took it in when the connection ended.
    pub ended_in: Option<u64>,
}

impl Slot {
    fn new(who: Who) -> Self {
        Self {
            account: Account::new(who, Instant::now()),
            reported: ClientUsage::default(),
            ended_in: None,
        }
    }
}

impl Connection {
    pub(super) fn new(number: u64, protocol: &'static str, from: SocketAddr) -> Self {
        let address = SocketAddr::new(from.ip().to_canonical(), from.port());
        let mut slot = Slot::new(Who {
            party: Party::Anonymous,
            host: Some(address.ip()),
            protocol,
            client_id: Arc::default(),
            software: Arc::default(),
        });
        slot.account.usage.opened = 1;
        let slots = vec![slot];
        Self {
            number,
            address,
            state: Mutex::new(State { slots, current: 0 }),
            is_cut: AtomicBool::new(false),
            cut: CancellationToken::new(),
            closed: CancellationToken::new(),
        }
    }

    /// Counts an event for `user`, or else for the party that was named last. Allocates only for a name that is new.
    pub fn note(&self, user: Option<&str>, event: Event<'_>) {
        let mut state = self.state.lock();
        let user = match event {
            Event::Login(user) => Some(user),
            _ => user,
        };
        if let Event::FailedLogin(name) = event {
            state.enter(Party::Refused(clipped(name).into()));
        } else if let Some(user) = user
            && state.account().who.party.user() != Some(user)
        {
            state.enter(Party::User(user.into()));
        }
        let account = state.account();
        match event {
            Event::Received(bytes) => account.usage.bytes_in += bytes as u64,
            Event::Sent(bytes) => account.usage.bytes_out += bytes as u64,
            Event::Request {
                client_id,
                software,
            } => {
                account.usage.requests += 1;
                account.last_request = Instant::now();
                rename(&mut account.who.client_id, client_id);
                rename(&mut account.who.software, software);
            }
            Event::Software(name) => rename(&mut account.who.software, Some(name)),
            Event::Error => account.usage.errors += 1,
            Event::Throttled => account.usage.throttled += 1,
            Event::Login(_) => {}
            Event::FailedLogin(_) => account.usage.failed_logins += 1,
            Event::Produced { topic_id, bytes } => {
                account.usage.produced_bytes += bytes;
                account.use_topic(topic_id, Some(bytes), None);
            }
            Event::Consumed { topic_id, bytes } => {
                account.usage.consumed_bytes += bytes;
                account.use_topic(topic_id, None, Some(bytes));
            }
            Event::Group(name) => account.use_group(name),
        }
    }

    /// Has the listener close the connection.
    pub fn cut(&self) {
        self.is_cut.store(true, Relaxed);
        self.cut.cancel();
    }

    pub fn is_cut(&self) -> bool {
        self.is_cut.load(Relaxed)
    }

    /// A token that [`Connection::cut`] cancels.
    pub fn cut_token(&self) -> CancellationToken {
        self.cut.child_token()
    }

    /// Completes once the listener has dropped the connection.
    pub async fn closed(&self) {
        self.closed.cancelled().await;
    }
}

fn rename(known: &mut Arc<str>, given: Option<&str>) {
    if let Some(given) = given.map(clipped)
        && **known != *given
    {
        *known = given.into();
    }
}

impl State {
    fn account(&mut self) -> &mut Account {
        &mut self.slots[self.current].account
    }

    /// Makes a party's account the current one.
    fn enter(&mut self, mut party: Party) {
        // What came before the first login belongs to it, unless the client has worked without one.
        let account = self.account();
        if account.who.party == Party::Anonymous
            && account.topics.is_empty()
            && account.groups.is_empty()
        {
            account.who.party = party;
            return;
        }
        if self.slots.len() >= MAX_PARTIES && self.position(&party).is_none() {
            party = party.unnamed();
        }
        self.current = match self.position(&party) {
            Some(at) => at,
            None => {
                let who = self.account().who.clone();
                self.slots.push(Slot::new(Who { party, ..who }));
                self.slots.len() - 1
            }
        };
    }

    fn position(&self, party: &Party) -> Option<usize> {
        let mut slots = self.slots.iter();
        slots.position(|slot| slot.account.who.party == *party)
    }
}
