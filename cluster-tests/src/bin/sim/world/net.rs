//! TCP in memory: ordered byte streams with a window, over links with delay, bandwidth and outages.
//!
//! What a cut link drops is retransmitted with exponential back-off, so a connection that outlives a partition delivers old
//! messages late. The connections of a link share its bandwidth. Each direction is cut separately.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::task::{Poll, Waker};

use bytes::{Buf, Bytes};
use tokio::io::ReadBuf;

use super::{Host, Millis, Rng, now};

/// Bytes written and not yet read, per direction of a connection.
const WINDOW_BYTES: usize = 128 << 10;
/// The unit of delivery.
const SEGMENT_BYTES: usize = 16 << 10;
/// Linux's shortest retransmission timeout.
const FIRST_RETRANSMIT: Millis = 200;
/// Bytes that take longer from write to read are remembered as late.
const LATE: Millis = 100;
/// A dial that begins this soon after a reset replaces a connection that it broke.
const REDIAL_WITHIN: Millis = 1500;

/// One direction between two hosts.
#[derive(Debug, Default, Clone, Copy)]
pub struct Link {
    /// How many faults cut it.
    pub cuts: u32,
    pub delay: Millis,
    pub bytes_per_ms: Option<u64>,
    /// Drops both directions of the connections that the sender dials. Those that it accepts work.
    pub drops_dials: bool,
    /// Larger segments never arrive.
    pub max_segment_bytes: Option<usize>,
    /// It is cut and whole in turns, for this long each.
    pub flaps_every: Option<Millis>,
}

/// One end of a connection, and the index of the pipe that it writes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Socket(usize);

impl Socket {
    fn peer(self) -> Self {
        Self(self.0 ^ 1)
    }
}

#[derive(Debug)]
enum Packet {
    Data { bytes: Bytes, sent: Millis },
    Fin,
    Reset,
}

/// One direction of a connection.
#[derive(Debug, Default)]
struct Pipe {
    from: Host,
    to: Host,
    /// With the time of arrival.
    in_flight: VecDeque<(Millis, Packet)>,
    arrived: VecDeque<Packet>,
    unread_bytes: usize,
    /// When the last byte written has left the sender, in microseconds.
    sent_by_us: u64,
    retransmit_after: Millis,
    reader_closed: bool,
    /// The receiver has dropped the connection, and the writer knows.
    broken: bool,
    /// Nothing arrives, while other connections work.
    hangs: bool,
    /// Of a dialler's pipe, until its first write after the hello: since when those bytes may have waited for the connection.
    dialled_at: Option<Millis>,
    has_greeted: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Debug, Default)]
struct Backlog {
    sockets: VecDeque<(Socket, Host)>,
    acceptor: Option<Waker>,
}

#[derive(Debug)]
pub struct Network {
    rng: Rng,
    links: BTreeMap<(Host, Host), Link>,
    pipes: Vec<Pipe>,
    /// Sockets with packets in flight.
    sending: BTreeSet<Socket>,
    listeners: BTreeMap<(Host, u16), Backlog>,
    powered_off: BTreeSet<Host>,
    /// When each host's connections were last reset.
    reset_at: BTreeMap<Host, Millis>,
    /// When late bytes were written and when they were read.
    late: Vec<(Millis, Millis)>,
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

impl Network {
    pub fn new(rng: Rng) -> Self {
        Self {
            rng,
            links: BTreeMap::new(),
            reset_at: BTreeMap::new(),
            pipes: Vec::new(),
            sending: BTreeSet::new(),
            listeners: BTreeMap::new(),
            powered_off: BTreeSet::new(),
            late: Vec::new(),
        }
    }

    pub fn link(&mut self, from: Host, to: Host) -> &mut Link {
        self.links.entry((from, to)).or_default()
    }

    /// The host goes silent. Its peers learn nothing until it is back and resets their connections.
    pub fn power_off(&mut self, host: Host) {
        self.powered_off.insert(host);
        for pipe in self.pipes.iter_mut().filter(|pipe| pipe.from == host) {
            if pipe.retransmit_after > 0 {
                pipe.in_flight.clear();
            }
        }
    }

    pub fn power_on(&mut self, host: Host) {
        self.powered_off.remove(&host);
    }

    /// Resets all connections of a host at both ends, as a restarted middlebox does.
    pub fn reset_connections(&mut self, host: Host) {
        self.reset_at.insert(host, now());
        for socket in (0..self.pipes.len()).map(Socket) {
            let pipe = &mut self.pipes[socket.0];
            if !pipe.reader_closed && (pipe.from == host || pipe.to == host) {
                pipe.in_flight.clear();
                self.arrive(socket, Packet::Reset);
            }
        }
    }

    /// Delivers everything in flight with the next step, so that recovery times do not include the network's own backlog.
    pub fn flush(&mut self) {
        for pipe in &mut self.pipes {
            pipe.sent_by_us = 0;
            pipe.in_flight.iter_mut().for_each(|(at, _)| *at = 0);
        }
    }

    /// When the oldest bytes that any host has read since `time` were written, at the earliest.
    pub fn oldest_read_since(&self, time: Millis) -> Millis {
        let since = self.late.iter().rev().take_while(|(_, read)| *read >= time);
        since.fold(time.saturating_sub(LATE), |oldest, (sent, _)| {
            oldest.min(*sent)
        })
    }

    /// Delivers what is due. Returns when the network needs its next turn: at once if a host has something to answer.
    pub(super) fn deliver(&mut self) -> Option<Millis> {
        let due = |socket: &Socket| Some(self.pipes[socket.0].in_flight.front()?.0);
        let first = self.sending.iter().filter_map(due).min()?;
        if first <= now() {
            for socket in self.sending.clone() {
                self.deliver_from(socket);
            }
        }
        Some(first)
    }

    fn deliver_from(&mut self, socket: Socket) {
        while let Some(&(at, _)) = self.pipes[socket.0].in_flight.front() {
            if at > now() {
                return;
            }
            let passes = self.next_packet_passes(socket);
            let pipe = &mut self.pipes[socket.0];
            if !passes {
                pipe.retransmit_after = FIRST_RETRANSMIT.max(pipe.retransmit_after * 2);
                pipe.in_flight[0].0 = now() + pipe.retransmit_after;
            } else if let Some((_, packet)) = pipe.in_flight.pop_front() {
                pipe.retransmit_after = 0;
                self.arrive(socket, packet);
            }
        }
        self.sending.remove(&socket);
    }

    fn arrive(&mut self, socket: Socket, packet: Packet) {
        if matches!(packet, Packet::Reset) {
            let back = &mut self.pipes[socket.peer().0];
            back.broken = true;
            wake(&mut back.writer);
        }
        let pipe = &mut self.pipes[socket.0];
        if !pipe.reader_closed {
            pipe.arrived.push_back(packet);
            wake(&mut pipe.reader);
        } else if matches!(packet, Packet::Data { .. }) {
            self.send(socket.peer(), Packet::Reset);
        }
    }

    fn passes(&mut self, from: Host, to: Host) -> bool {
        let link = *self.link(from, to);
        let is_down = link.flaps_every.is_some_and(|time| now() / time % 2 == 1);
        link.cuts == 0 && !is_down && !self.powered_off.contains(&to)
    }

    fn next_packet_passes(&mut self, socket: Socket) -> bool {
        let pipe = &self.pipes[socket.0];
        let (from, to, hangs) = (pipe.from, pipe.to, pipe.hangs);
        let len = match pipe.in_flight.front() {
            Some((_, Packet::Data { bytes, .. })) => bytes.len(),
            _ => 0,
        };
        // The first pipe of a connection is the dialler's.
        let dialled = &self.pipes[socket.0 & !1];
        let is_dropped = self.link(dialled.from, dialled.to).drops_dials;
        let fits = self
            .link(from, to)
            .max_segment_bytes
            .is_none_or(|max| len <= max);
        !hangs && !is_dropped && fits && self.passes(from, to)
    }

    /// Makes one open connection between `host` and another node hang.
    pub fn hang_connection(&mut self, host: Host) {
        let is_wanted = |first: &usize| {
            let ends = [self.pipes[*first].from, self.pipes[*first].to];
            let is_open = !self.pipes[*first].reader_closed && !self.pipes[first + 1].reader_closed;
            is_open && ends.contains(&host) && !ends.contains(&Host::CLIENTS)
        };
        let open = Vec::from_iter((0..self.pipes.len()).step_by(2).filter(is_wanted));
        let first = self.rng.pick(&open);
        for pipe in &mut self.pipes[first..first + 2] {
            pipe.hangs = true;
        }
    }

    pub fn end_hangs(&mut self) {
        self.pipes.iter_mut().for_each(|pipe| pipe.hangs = false);
    }

    fn send(&mut self, socket: Socket, packet: Packet) {
        let Pipe { from, to, .. } = self.pipes[socket.0];
        if self.powered_off.contains(&from) {
            return;
        }
        let link = *self.link(from, to);
        let now_us = now() * 1000;
        let mut sent_by_us = self.pipes[socket.0].sent_by_us.max(now_us);
        if let (Some(rate), Packet::Data { bytes, .. }) = (link.bytes_per_ms, &packet) {
            let competes = |other: &&Socket| {
                let pipe = &self.pipes[other.0];
                **other != socket && (pipe.from, pipe.to) == (from, to) && pipe.sent_by_us > now_us
            };
            let shares = 1 + self.sending.iter().filter(competes).count();
            sent_by_us += (bytes.len() * shares) as u64 * 1000 / rate;
        }
        let jitter = self.rng.within(0..2 + link.delay / 4);
        let pipe = &mut self.pipes[socket.0];
        pipe.sent_by_us = sent_by_us;
        pipe.in_flight
            .push_back((sent_by_us / 1000 + link.delay + jitter, packet));
        self.sending.insert(socket);
    }

    /// One attempt at a handshake; `None` if nothing comes back.
    pub(super) fn connect(
        &mut self,
        from: Host,
        to: Host,
        port: u16,
        began: Millis,
    ) -> Option<io::Result<Socket>> {
        if !self.passes(from, to) || !self.passes(to, from) || self.link(from, to).drops_dials {
            return None;
        }
        let Some(backlog) = self.listeners.get_mut(&(to, port)) else {
            return Some(Err(ErrorKind::ConnectionRefused.into()));
        };
        let socket = Socket(self.pipes.len());
        let pipe = |from, to| Pipe {
            from,
            to,
            ..Pipe::default()
        };
        self.pipes.extend([pipe(from, to), pipe(to, from)]);
        // A request that met the reset has waited through every dial since.
        let resets = [from, to].map(|host| self.reset_at.get(&host).copied());
        let reset = resets
            .into_iter()
            .flatten()
            .filter(|at| at + REDIAL_WITHIN > began)
            .min();
        let began = reset.map_or(began, |at| at.min(began));
        self.pipes[socket.0].dialled_at = (from != Host::CLIENTS).then_some(began);
        backlog.sockets.push_back((socket.peer(), from));
        wake(&mut backlog.acceptor);
        Some(Ok(socket))
    }

    pub(super) fn listen(&mut self, address: (Host, u16)) {
        self.listeners.insert(address, Backlog::default());
    }

    pub(super) fn stop_listening(&mut self, address: (Host, u16)) {
        for (socket, _) in self.listeners.remove(&address).unwrap_or_default().sockets {
            self.close(socket);
        }
    }

    pub(super) fn accept(&mut self, address: (Host, u16), waker: &Waker) -> Poll<(Socket, Host)> {
        let backlog = self.listeners.entry(address).or_default();
        backlog.acceptor = Some(waker.clone());
        backlog
            .sockets
            .pop_front()
            .map_or(Poll::Pending, Poll::Ready)
    }

    pub(super) fn write(
        &mut self,
        socket: Socket,
        parts: &[io::IoSlice<'_>],
        waker: &Waker,
    ) -> Poll<io::Result<usize>> {
        let pipe = &mut self.pipes[socket.0];
        if pipe.broken {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        let most = SEGMENT_BYTES.min(WINDOW_BYTES - pipe.unread_bytes);
        if most == 0 {
            pipe.writer = Some(waker.clone());
            return Poll::Pending;
        }
        let mut bytes = Vec::new();
        for part in parts {
            bytes.extend_from_slice(&part[..part.len().min(most - bytes.len())]);
        }
        let len = bytes.len();
        pipe.unread_bytes += len;
        if len > 0 {
            let has_greeted = std::mem::replace(&mut pipe.has_greeted, true);
            let queued_at = pipe.dialled_at.take_if(|_| has_greeted);
            let (bytes, sent) = (bytes.into(), queued_at.unwrap_or_else(now));
            self.send(socket, Packet::Data { bytes, sent });
        }
        Poll::Ready(Ok(len))
    }

    pub(super) fn read(
        &mut self,
        socket: Socket,
        buf: &mut ReadBuf<'_>,
        waker: &Waker,
    ) -> Poll<io::Result<()>> {
        let pipe = &mut self.pipes[socket.peer().0];
        match pipe.arrived.front_mut() {
            None => {
                pipe.reader = Some(waker.clone());
                return Poll::Pending;
            }
            Some(Packet::Reset) => return Poll::Ready(Err(ErrorKind::ConnectionReset.into())),
            Some(Packet::Fin) => {}
            Some(Packet::Data { bytes, sent }) => {
                if now() - *sent > LATE {
                    self.late.push((*sent, now()));
                }
                let len = bytes.len().min(buf.remaining());
                buf.put_slice(&bytes[..len]);
                bytes.advance(len);
                if bytes.is_empty() {
                    pipe.arrived.pop_front();
                }
                pipe.unread_bytes -= len;
                wake(&mut pipe.writer);
            }
        }
        Poll::Ready(Ok(()))
    }

    pub(super) fn shut_down(&mut self, socket: Socket) {
        self.send(socket, Packet::Fin);
    }

    /// Closing a socket with unread bytes resets the connection.
    pub(super) fn close(&mut self, socket: Socket) {
        let incoming = &mut self.pipes[socket.peer().0];
        incoming.reader_closed = true;
        match std::mem::take(&mut incoming.arrived).front() {
            Some(Packet::Data { .. }) => self.send(socket, Packet::Reset),
            _ => self.send(socket, Packet::Fin),
        }
    }
}
