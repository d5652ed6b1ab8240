//! Sends log messages to a log service, through a bounded queue and a non-blocking socket.
//!
//! ## Design notes
//! The shim has only one thread, so nothing in this module blocks between the first connection and the
//! container's exit. If a connected service does not accept messages, the container waits, as in dockerd's
//! `blocking` mode. In `non-blocking` mode, or while the service is disconnected, messages that do not fit the
//! queue are dropped. The shim reconnects at once, and then tries again after each pause. The daemon's log gets
//! one warning for an outage, and the number of dropped lines.
//!
//! The kernel accepts bytes for a TCP connection that the peer has closed, and no service acknowledges
//! messages. So the shim looks for the end of the connection before it writes, and watches a new connection for
//! a moment before it entrusts the queue to it.

mod queue;
mod socket;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::time::Duration;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use shoal_kit::clock::{Clock, SystemClock};
use shoal_proto::time::Timestamp;

use self::queue::Queue;
use self::socket::{Socket, wait_writable};
use super::log::Entry;
use super::losses::Losses;
use crate::shim::warn;

/// Memory for the messages of a container in blocking mode while their service is away.
pub const OUTAGE_BYTES: usize = 16 << 20;
/// Size of the queue from which a container in blocking mode waits for a connected service.
const WAIT_BYTES: usize = 64 * 1024;
/// Time limit for the first connection to a log service.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a service may take none of the remaining messages after the container has exited. The daemon
/// waits ten seconds for the end of a container that it has killed, and the shim may have used two of them.
const FINISH_TIMEOUT: Duration = Duration::from_secs(7);
/// The same time for a service that has taken nothing since its connection broke.
const AWAY_TIMEOUT: Duration = Duration::from_secs(2);
/// A message takes at most so many times the memory that it counts for in non-blocking mode.
const MAX_OVERHEAD: usize = 16;
/// Time limit for a later TCP connection. The kernel's own attempts would soon be a minute apart.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time in which a proxy closes a new connection if the service behind it is away.
const SETTLE_TIME: Duration = Duration::from_millis(200);

/// Address of a log service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// Unix socket, either datagram or stream. The first path that accepts a connection is used.
    Unix(Vec<PathBuf>),
    Udp(SocketAddr),
    Tcp(SocketAddr),
}

/// Size of the message queue, and what happens when it is full.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Buffer {
    /// The container waits for a slow service. For a service that is away, the queue keeps [`OUTAGE_BYTES`].
    #[default]
    Blocking,
    /// New messages are dropped while the queue is full.
    Dropping {
        /// Size of the message queue in bytes.
        max_bytes: u64,
    },
}

impl Buffer {
    /// Returns whether the container waits when the queue is full.
    pub fn is_blocking(&self) -> bool {
        *self == Self::Blocking
    }
}

/// The behaviour while a log service is away.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutagePolicy {
    /// Whether the container starts without a connection.
    pub connects_later: bool,
    /// Pause between two attempts to connect.
    pub retry_pause: Duration,
    /// Number of queued messages from which new ones are dropped. With `None`, only their size counts.
    pub max_messages: Option<usize>,
    /// Memory from which new messages are dropped. With `None`, the [`Buffer`] decides.
    pub max_memory_bytes: Option<usize>,
    /// Time after which a connection that takes nothing counts as broken. With `None`, it never does.
    pub write_timeout: Option<Duration>,
}

impl Default for OutagePolicy {
    fn default() -> Self {
        Self {
            connects_later: false,
            retry_pause: Duration::from_secs(1),
            max_messages: None,
            max_memory_bytes: None,
            write_timeout: None,
        }
    }
}

/// Encodes log messages in the format of a log service.
pub(super) trait Encoder: std::fmt::Debug {
    /// Returns whether the log service does not get this message.
    fn skips(&self, _entry: &Entry<'_>) -> bool {
        false
    }

    /// Returns the size of the datagrams into which an encoded message is cut.
    fn datagram_bytes(&self) -> usize {
        usize::MAX
    }

    /// Encodes a message, including the delimiter that the log service expects.
    fn encode(&self, entry: &Entry<'_>, now: Timestamp) -> Vec<u8>;
}

/// State of the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// There is no socket until the next attempt.
    Closed,
    /// The peer has not accepted the TCP connection yet.
    Connecting,
    /// The new TCP connection gets no message for [`SETTLE_TIME`].
    Settling,
    /// The peer has ended the new connection, and was sent one byte. A peer that reads no more answers with a
    /// reset.
    Probing,
    Open,
    /// The peer reads, but has closed its own direction, as `nc` does without an input.
    HalfOpen,
}

/// Connection to a log service, with a queue of messages.
#[derive(Debug)]
pub(crate) struct Remote {
    /// Address for reconnecting. `None` for the log writer process, because a lost connection to
    /// that process cannot be replaced.
    target: Option<Target>,
    buffer: Buffer,
    outage: OutagePolicy,
    encoder: Box<dyn Encoder>,
    socket: Option<Socket>,
    phase: Phase,
    /// Time at which the phase ends. An open connection has one only while its write timeout runs.
    due_at: Option<Timestamp>,
    queue: Queue,
    /// Number of bytes of the queue's first message that were sent.
    sent: usize,
    /// Whether an attempt has failed since the service last took a message.
    is_away: bool,
    /// Whether a connection has broken since the queue was last emptied.
    has_backlog: bool,
    losses: Losses,
    /// False while a new connection has not taken a message.
    has_worked: bool,
}

impl Remote {
    /// Connects to the log service. Fails if the service cannot be reached.
    pub(super) fn connect(
        target: Target,
        buffer: Buffer,
        encoder: Box<dyn Encoder>,
    ) -> io::Result<Self> {
        let socket = socket::open(&target)?;
        if socket.is_stream {
            if !wait_writable(Some(socket.fd.as_fd()), CONNECT_TIMEOUT)? {
                return Err(io::ErrorKind::TimedOut.into());
            }
            socket.check()?;
        }
        Ok(Self::with(Some(target), Some(socket), buffer, encoder))
    }

    /// Connects to the log service at once or later, as `outage` says.
    pub(super) fn connect_with(
        target: Target,
        buffer: Buffer,
        outage: OutagePolicy,
        encoder: Box<dyn Encoder>,
    ) -> io::Result<Self> {
        let remote = match outage.connects_later {
            true => Self::with(Some(target), None, buffer, encoder),
            false => Self::connect(target, buffer, encoder)?,
        };
        Ok(Self { outage, ..remote })
    }

    /// Sends messages over a connected, non-blocking stream.
    pub(super) fn over(fd: OwnedFd, buffer: Buffer, encoder: Box<dyn Encoder>) -> Self {
        let socket = Socket {
            fd,
            is_stream: true,
        };
        Self::with(None, Some(socket), buffer, encoder)
    }

    fn with(
        target: Option<Target>,
        socket: Option<Socket>,
        buffer: Buffer,
        encoder: Box<dyn Encoder>,
    ) -> Self {
        Self {
            target,
            buffer,
            encoder,
            outage: OutagePolicy::default(),
            phase: socket.as_ref().map_or(Phase::Closed, |_| Phase::Open),
            due_at: socket.is_none().then_some(Timestamp::ZERO),
            queue: Queue::default(),
            sent: 0,
            is_away: false,
            has_backlog: false,
            losses: Losses::default(),
            has_worked: socket.is_some(),
            socket,
        }
    }

    /// Queues a message, and sends as much of the queue as the service accepts.
    pub(super) fn push(&mut self, entry: &Entry<'_>, now: Timestamp) -> io::Result<()> {
        if self.encoder.skips(entry) {
            return Ok(());
        }
        let message = self.encoder.encode(entry, now);
        let (size, limit) = self.size_and_limit(entry, &message);
        let max_messages = self.outage.max_messages.unwrap_or(usize::MAX);
        let has_room =
            self.queue.counted_bytes() + size <= limit && self.queue.len() < max_messages;

        // In blocking mode, the message is queued even if the queue is full. The caller checks
        // `is_full` between pieces of output, and one piece can contain many messages.
        if has_room || self.queue.is_empty() || self.may_block() {
            self.queue.push(&message, size);
        } else if self.phase == Phase::Settling && !self.is_away {
            // Nothing speaks against this service, so a burst ends the wait instead of losing lines.
            self.due_at = Some(now);
            self.queue.push(&message, size);
        } else {
            self.losses.add(now);
        }
        self.send(now)
    }

    /// Returns the bytes for which a message counts, and the limit of their sum.
    fn size_and_limit(&self, entry: &Entry<'_>, message: &[u8]) -> (usize, usize) {
        match (self.buffer, self.outage.max_memory_bytes) {
            // As in dockerd, `max-buffer-size` is about the text of the lines.
            (Buffer::Dropping { max_bytes }, None) => {
                let least = message.len().div_ceil(MAX_OVERHEAD);
                let limit = usize::try_from(max_bytes).unwrap_or(usize::MAX);
                (entry.message.bytes.len().max(least), limit)
            }
            (_, limit) => (queue::memory_of(message), limit.unwrap_or(OUTAGE_BYTES)),
        }
    }

    fn may_block(&self) -> bool {
        self.buffer == Buffer::Blocking && !self.is_away
    }

    pub(super) fn is_full(&self) -> bool {
        // The container must not stand still while a service takes the lines of an outage.
        let limit = match self.has_backlog && self.has_worked {
            true => self.outage.max_memory_bytes.unwrap_or(OUTAGE_BYTES),
            false => WAIT_BYTES,
        };
        self.may_block() && self.queue.counted_bytes() >= limit
    }

    /// Returns the socket if [`Self::send`] must be called when it takes data.
    pub(super) fn wanting_write(&self) -> Option<BorrowedFd<'_>> {
        let waits = self.phase == Phase::Connecting || (self.is_open() && !self.queue.is_empty());
        let socket = self.socket.as_ref().filter(|_| waits);
        socket.map(|socket| socket.fd.as_fd())
    }

    /// Returns the time at which [`Self::send`] must be called.
    pub(super) fn send_at(&self) -> Option<Timestamp> {
        self.due_at.into_iter().chain(self.losses.report_at()).min()
    }

    fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open | Phase::HalfOpen)
    }

    fn is_tcp(&self) -> bool {
        matches!(self.target, Some(Target::Tcp(_)))
    }

    /// Sends as many queued messages as the service accepts. Only the first failure of an outage is an error.
    pub(super) fn send(&mut self, now: Timestamp) -> io::Result<()> {
        report(self.losses.take_due(now));
        loop {
            let Err(error) = self.advance(now).and_then(|()| self.write(now)) else {
                return Ok(());
            };
            let is_stalled = error.kind() == io::ErrorKind::TimedOut;
            if !self.has_worked || self.target.is_none() || is_stalled {
                return self.lost(error, now);
            }
            // The service was restarted, or something on the way has closed an idle connection.
            self.close(now);
        }
    }

    /// Takes the next step towards an open connection, if one is due.
    fn advance(&mut self, now: Timestamp) -> io::Result<()> {
        if self.is_open() {
            return Ok(());
        }
        let is_due = self.due_at.is_some_and(|at| at <= now);
        let Some(socket) = &self.socket else {
            return if is_due { self.reopen(now) } else { Ok(()) };
        };
        socket.check()?;

        let settled_at = Some(now.after(SETTLE_TIME));
        (self.phase, self.due_at) = match (self.phase, self.queue.first()) {
            (Phase::Connecting, _) if socket.is_connected() => (Phase::Settling, settled_at),
            _ if !is_due => return Ok(()),
            (Phase::Connecting, _) => return Err(io::ErrorKind::TimedOut.into()),
            (Phase::Settling, Some([byte, ..])) if socket.has_ended() => {
                self.sent = socket.send(&[*byte])?;
                (Phase::Probing, settled_at)
            }
            (Phase::Probing, _) => (Phase::HalfOpen, None),
            _ => (Phase::Open, None),
        };
        Ok(())
    }

    fn reopen(&mut self, now: Timestamp) -> io::Result<()> {
        let exited = || {
            io::Error::new(
                io::ErrorKind::NotConnected,
                "the log writer process has exited",
            )
        };
        let target = self.target.as_ref().ok_or_else(exited)?;
        self.socket = Some(socket::open(target)?);
        (self.phase, self.due_at) = match self.is_tcp() {
            true => (Phase::Connecting, Some(now.after(RECONNECT_TIMEOUT))),
            false => (Phase::Open, None),
        };
        Ok(())
    }

    /// Writes messages to an open connection until it takes no more.
    fn write(&mut self, now: Timestamp) -> io::Result<()> {
        if !self.is_open() || self.queue.is_empty() {
            return Ok(());
        }
        let may_end = self.phase == Phase::Open && self.is_tcp();
        if may_end && self.socket.as_ref().is_some_and(Socket::has_ended) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }

        while let (Some(socket), Some(message)) = (&self.socket, self.queue.first()) {
            let rest = &message[self.sent..];
            let piece = &rest[..rest.len().min(self.encoder.datagram_bytes())];
            match socket.send(piece) {
                Ok(count) if count < rest.len() => {
                    self.sent += count;
                    self.due_at = None;
                }
                Ok(_) => self.sent_first(),
                Err(Errno::MSGSIZE) => {
                    self.losses.add(now);
                    self.sent_first();
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN | Errno::NOBUFS) => return self.stall(now),
                // An earlier datagram found no receiver. The current one was not sent, and is tried
                // again. Within a message, the error is about a part of that message.
                Err(Errno::CONNREFUSED) if matches!(self.target, Some(Target::Udp(_))) => {
                    if self.sent == 0 {
                        self.losses.add(now);
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Starts the write timeout, and fails when it has passed.
    fn stall(&mut self, now: Timestamp) -> io::Result<()> {
        let timeout = self.outage.write_timeout;
        self.due_at = self.due_at.or(timeout.map(|timeout| now.after(timeout)));
        match self.due_at {
            Some(at) if at <= now => Err(io::ErrorKind::TimedOut.into()),
            _ => Ok(()),
        }
    }

    fn sent_first(&mut self) {
        self.has_worked = true;
        self.is_away = false;
        self.due_at = None;
        self.sent = 0;
        self.queue.remove_first();
        self.has_backlog &= !self.queue.is_empty();
    }

    fn close(&mut self, retry_at: Timestamp) {
        // A new connection must begin with a complete message, so a partly sent message is sent
        // again from its beginning.
        self.sent = 0;
        self.socket = None;
        self.phase = Phase::Closed;
        self.due_at = Some(retry_at);
        self.has_worked = false;
        self.has_backlog = true;
    }

    fn lost(&mut self, error: io::Error, now: Timestamp) -> io::Result<()> {
        self.close(now.after(self.outage.retry_pause));
        match std::mem::replace(&mut self.is_away, true) {
            true => Ok(()),
            false => Err(error),
        }
    }

    /// Sends the remaining messages after the container has exited. Waits a moment for a slow
    /// service.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        let sent = self.send_the_rest();
        report(self.losses.take_all() + self.queue.len() as u64);
        sent
    }

    /// Sends until the queue is empty, an attempt to connect fails, or the service takes too long.
    fn send_the_rest(&mut self) -> io::Result<()> {
        if self.queue.is_empty() {
            return Ok(());
        }
        let mut now = SystemClock.now();
        let mut waiting_since = now;
        if self.phase == Phase::Closed {
            self.due_at = Some(now);
        }

        loop {
            let waiting = self.queue.len();
            self.send(now)?;
            if self.queue.is_empty() || self.phase == Phase::Closed {
                return Ok(());
            }
            // A slow service could need minutes for the lines of an outage, so they get no further time.
            if self.queue.len() < waiting && !self.has_backlog {
                waiting_since = now;
            }

            let deadline = waiting_since.after(match self.has_worked {
                true => FINISH_TIMEOUT,
                false => AWAY_TIMEOUT,
            });
            let until = self.due_at.map_or(deadline, |at| at.min(deadline));
            wait_writable(self.wanting_write(), until.since(now))?;
            now = SystemClock.now();
            if now >= deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }
}

fn report(dropped: u64) {
    if dropped > 0 {
        warn(&format!(
            "log lines were dropped because their destination did not take them: {dropped}"
        ));
    }
}
