//! The network between the hosts, as programs see it through TCP.
//!
//! ## Design notes
//! A connection keeps its order, so a lost packet shows as a delay, and messages overtake each other
//! only between connections. Data for an unreachable host is sent again with growing pauses. The
//! limits for this are those that `shoal_kit::transport` sets on real sockets.

mod socket;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use shoal_kit::transport::{Accepted, SimulatedStream};
use tokio::sync::mpsc;

use crate::clock;

pub(crate) use socket::Interface;
use socket::Stream;

/// Shortest pause before a lost packet is sent again.
const RETRANSMISSION: Duration = Duration::from_millis(200);
/// Time after which the sender of an undelivered packet gives up, and the interval of keep-alive probes.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The quality of the paths between different hosts.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Link {
    /// Longest delay in one direction. Packets take between three quarters and all of it.
    pub(crate) delay: Duration,
    /// Share of the packets that are lost.
    pub(crate) loss: f64,
}

#[derive(Debug)]
enum Content {
    Connect,
    Accept,
    Data(Vec<u8>),
    Probe,
    Close,
}

#[derive(Debug)]
struct Packet {
    content: Content,
    sent: Duration,
    due: Duration,
}

/// One end of a connection. The ids of both ends differ in their last bit.
#[derive(Debug)]
struct Socket {
    host: usize,
    local: SocketAddr,
    remote: SocketAddr,
    outgoing: VecDeque<Packet>,
    received: VecDeque<u8>,
    is_established: bool,
    /// Whether the other end sends nothing more.
    has_ended: bool,
    /// Whether the program has closed this end. It stays until its packets are delivered.
    is_dropped: bool,
    error: Option<ErrorKind>,
    reader: Option<Waker>,
}

impl Socket {
    fn new(host: usize, local: SocketAddr, remote: SocketAddr) -> Box<Self> {
        Box::new(Self {
            host,
            local,
            remote,
            outgoing: VecDeque::new(),
            received: VecDeque::new(),
            is_established: false,
            has_ended: false,
            is_dropped: false,
            error: None,
            reader: None,
        })
    }

    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    fn fail(&mut self, error: ErrorKind) {
        self.error.get_or_insert(error);
        self.outgoing.clear();
        self.wake();
    }
}

type Listener = mpsc::Sender<Accepted<Box<dyn SimulatedStream>>>;

#[derive(Debug)]
struct State {
    random: StdRng,
    link: Link,
    /// Present address of each host.
    addresses: Vec<Ipv4Addr>,
    /// Hosts without power.
    silent: BTreeSet<usize>,
    /// Directions in which no packet arrives.
    cuts: BTreeSet<(usize, usize)>,
    /// Listeners by host and port.
    listeners: BTreeMap<(usize, u16), Listener>,
    /// In boxes, because each delivery takes its socket out of the map.
    sockets: BTreeMap<u64, Box<Socket>>,
    next_socket: u64,
    /// Sockets that may have outgoing packets.
    sending: BTreeSet<u64>,
    /// New connections for their listeners, each with its socket and the caller's address.
    accepted: Vec<(Listener, u64, SocketAddr)>,
    next_probe: Duration,
    traffic: DefaultHasher,
}

impl State {
    fn send(&mut self, id: u64, content: Content) {
        self.sending.insert(id);
        let Some(socket) = self.sockets.get_mut(&id).filter(|one| one.error.is_none()) else {
            return;
        };

        let sent = clock::elapsed();
        let mut due = sent;
        if socket.local.ip() != socket.remote.ip() {
            // The timers of tokio count whole milliseconds.
            let longest_ms = self.link.delay.as_millis() as u64;
            due += Duration::from_millis(self.random.random_range(longest_ms * 3 / 4..=longest_ms));
            while self.random.random_bool(self.link.loss) {
                due += RETRANSMISSION.max(due - sent);
            }
        }

        (id, due).hash(&mut self.traffic);
        socket.outgoing.push_back(Packet { content, sent, due });
    }

    /// Returns the host that receives the packets of a socket at present.
    fn route(&self, socket: &Socket) -> Option<usize> {
        if socket.remote.ip().is_loopback() {
            return Some(socket.host);
        }

        let holder = |addr: IpAddr| self.addresses.iter().position(|held| *held == addr);
        let from = holder(socket.local.ip())?;
        let to = holder(socket.remote.ip())?;
        (!self.silent.contains(&to) && !self.cuts.contains(&(from, to))).then_some(to)
    }

    /// Delivers the due packets of a socket. Returns the time at which the hosts have to run next for it.
    fn transmit(&mut self, id: u64, now: Duration) -> Option<Duration> {
        let first = self.sockets.get(&id)?.outgoing.front();
        if let Some(due) = first.map(|packet| packet.due).filter(|due| *due > now) {
            self.sending.insert(id);
            return Some(due);
        }

        let mut socket = self.sockets.remove(&id)?;
        let mut has_arrived = false;
        while let Some(mut packet) = socket.outgoing.pop_front_if(|packet| packet.due <= now) {
            match self.route(&socket) {
                Some(host) => {
                    has_arrived = true;
                    if let Err(error) = self.receive(id ^ 1, host, &socket, packet.content) {
                        socket.fail(error);
                    }
                }
                None if now >= packet.sent + TIMEOUT => socket.fail(ErrorKind::TimedOut),
                None => {
                    let pause = RETRANSMISSION.max(now - packet.sent);
                    packet.due = (now + pause).min(packet.sent + TIMEOUT);
                    socket.outgoing.push_front(packet);
                }
            }
        }

        let next = socket.outgoing.front().map(|packet| packet.due);
        if next.is_some() {
            self.sending.insert(id);
        }
        if next.is_some() || !socket.is_dropped {
            self.sockets.insert(id, socket);
        }
        if has_arrived { Some(now) } else { next }
    }

    /// Passes a packet to the socket `id` on `host`. An error is the answer to the sender.
    fn receive(
        &mut self,
        id: u64,
        host: usize,
        sender: &Socket,
        content: Content,
    ) -> Result<(), ErrorKind> {
        if let Content::Connect = content {
            let listener = self.listeners.get(&(host, sender.remote.port()));
            let listener = listener
                .filter(|one| !one.is_closed())
                .ok_or(ErrorKind::ConnectionRefused)?;
            self.accepted.push((listener.clone(), id, sender.local));
            self.sockets
                .insert(id, Socket::new(host, sender.remote, sender.local));
            self.send(id, Content::Accept);
            return Ok(());
        }

        let socket = self.sockets.get_mut(&id).filter(|one| one.error.is_none());
        let socket = socket.ok_or(ErrorKind::ConnectionReset)?;
        match content {
            Content::Accept => socket.is_established = true,
            Content::Data(bytes) => socket.received.extend(bytes),
            Content::Close => socket.has_ended = true,
            Content::Connect | Content::Probe => return Ok(()),
        }
        socket.wake();
        Ok(())
    }
}

/// Clones are the same network. Hosts are numbers from 0.
#[derive(Debug, Clone)]
pub(crate) struct Network(Arc<Mutex<State>>);

impl Network {
    pub(crate) fn new(random: StdRng) -> Self {
        Self(Arc::new(Mutex::new(State {
            random,
            link: Link::default(),
            addresses: Vec::new(),
            silent: BTreeSet::new(),
            cuts: BTreeSet::new(),
            listeners: BTreeMap::new(),
            sockets: BTreeMap::new(),
            next_socket: 0,
            sending: BTreeSet::new(),
            accepted: Vec::new(),
            next_probe: TIMEOUT,
            traffic: DefaultHasher::new(),
        })))
    }

    pub(crate) fn add_host(&self) -> Interface {
        let mut state = self.0.lock();
        let host = state.addresses.len();
        state
            .addresses
            .push(Ipv4Addr::new(192, 0, 2, 10 + host as u8));
        Interface {
            network: self.clone(),
            host,
        }
    }

    pub(crate) fn set_link(&self, link: Link) {
        self.0.lock().link = link;
    }

    /// Sets whether the packets from one host to another are lost.
    pub(crate) fn set_cut(&self, from: usize, to: usize, is_cut: bool) {
        let cuts = &mut self.0.lock().cuts;
        if is_cut && from != to {
            cuts.insert((from, to));
        } else {
            cuts.remove(&(from, to));
        }
    }

    /// Returns a hash of the connections and times of all packets so far.
    pub(crate) fn digest(&self) -> u64 {
        self.0.lock().traffic.finish()
    }

    /// Delivers the packets that are due. Returns the time in which no host receives anything.
    pub(crate) fn deliver(&self) -> Duration {
        let now = clock::elapsed();
        let mut state = self.0.lock();
        if now >= state.next_probe {
            state.next_probe = now + TIMEOUT;
            for id in Vec::from_iter(state.sockets.keys().copied()) {
                state.send(id, Content::Probe);
            }
        }

        let sending = std::mem::take(&mut state.sending);
        let next = sending
            .into_iter()
            .filter_map(|id| state.transmit(id, now))
            .min();

        // A listener with a full queue drops the stream, which needs the lock.
        let accepted = std::mem::take(&mut state.accepted);
        drop(state);
        for (listener, id, caller) in accepted {
            let network = self.clone();
            let _ = listener.try_send((Box::new(Stream { network, id }), caller));
        }

        next.map_or(Duration::MAX, |next| next - now)
    }
}
