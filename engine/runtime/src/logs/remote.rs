//! Sends log messages to a log service, through a bounded queue and a non-blocking socket.
//!
//! ## Design notes
//! The shim has only one thread, so nothing in this module blocks after the first connection. If a
//! connected service does not accept messages, the container waits, as in dockerd's `blocking`
//! mode. In `non-blocking` mode, or while the service is disconnected, messages that do not fit the
//! queue are dropped. The shim reconnects at once, and then tries again after each pause. The daemon's log gets
//! one warning for an outage, and the number of dropped lines.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::{AddressFamily, SendFlags, SocketAddrUnix, SocketFlags, SocketType};
use serde::{Deserialize, Serialize};
use shoal_proto::time::Timestamp;

use super::log::Entry;
use super::losses::Losses;
use crate::shim::warn;

/// Size of the queue in blocking mode. A full queue makes the container wait.
const QUEUE_BYTES: usize = 64 * 1024;
/// Time limit for the first connection to a log service.
const CONNECT_TIMEOUT_SECONDS: i64 = 10;
/// Time for which a service may take none of the remaining messages after the container has exited. The daemon
/// waits ten seconds for the end of a container that it has killed.
const FINISH_TIMEOUT_SECONDS: i64 = 8;
/// The same time for a service that has taken nothing since its connection broke.
const AWAY_TIMEOUT_SECONDS: i64 = 2;
/// A message takes at most so many times the memory that it counts for in non-blocking mode.
const MAX_OVERHEAD: usize = 16;
/// Time limit for a later TCP connection. The kernel's own attempts would soon be a minute apart.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);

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
    /// The container waits until the queue has space.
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
}

impl Default for OutagePolicy {
    fn default() -> Self {
        Self {
            connects_later: false,
            retry_pause: Duration::from_secs(1),
            max_messages: None,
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
    /// Encoded messages, each with the bytes that it counts for.
    queue: VecDeque<(Vec<u8>, usize)>,
    queued_bytes: usize,
    /// Number of bytes of the queue's first message that were sent.
    sent: usize,
    /// Time of the next attempt to connect, unless there is a connection by then.
    retry_at: Option<Timestamp>,
    /// Whether an attempt has failed since the service last took a message.
    is_away: bool,
    losses: Losses,
    /// False while a new connection has not taken a message.
    has_worked: bool,
}

#[derive(Debug)]
struct Socket {
    fd: OwnedFd,
    is_stream: bool,
}

impl Remote {
    /// Connects to the log service. Fails if the service cannot be reached.
    pub(super) fn connect(
        target: Target,
        buffer: Buffer,
        encoder: Box<dyn Encoder>,
    ) -> io::Result<Self> {
        let socket = open(&target)?;
        if socket.is_stream {
            wait_writable(socket.fd.as_fd(), CONNECT_TIMEOUT_SECONDS)?;
            if let Err(error) = rustix::net::sockopt::socket_error(&socket.fd)? {
                return Err(io::Error::from(error));
            }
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
            queue: VecDeque::new(),
            queued_bytes: 0,
            sent: 0,
            retry_at: socket.is_none().then_some(Timestamp::ZERO),
            is_away: false,
            losses: Losses::default(),
            has_worked: socket.is_some(),
            socket,
        }
    }

    fn limit(&self) -> usize {
        match self.buffer {
            Buffer::Blocking => QUEUE_BYTES,
            Buffer::Dropping { max_bytes } => usize::try_from(max_bytes).unwrap_or(usize::MAX),
        }
    }

    /// Queues a message, and sends as much of the queue as the service accepts.
    pub(super) fn push(&mut self, entry: &Entry<'_>, now: Timestamp) -> io::Result<()> {
        if self.encoder.skips(entry) {
            return Ok(());
        }
        let message = self.encoder.encode(entry, now);
        let size = match self.buffer {
            Buffer::Blocking => message.len(),
            // As in dockerd, `max-buffer-size` is about the text of the lines.
            Buffer::Dropping { .. } => entry
                .message
                .bytes
                .len()
                .max(message.len().div_ceil(MAX_OVERHEAD)),
        };
        let has_room = self.queued_bytes + size <= self.limit()
            && self
                .outage
                .max_messages
                .is_none_or(|max| self.queue.len() < max);
        let fits = self.queue.is_empty() || has_room;
        // In blocking mode, the message is queued even if the queue is full. The caller checks
        // `is_full` between pieces of output, and one piece can contain many messages.
        if fits || self.may_block() {
            self.queued_bytes += size;
            self.queue.push_back((message, size));
        } else {
            self.losses.add(now);
        }
        self.send(now)
    }

    fn may_block(&self) -> bool {
        self.buffer == Buffer::Blocking && !self.is_away
    }

    pub(super) fn is_full(&self) -> bool {
        self.may_block() && self.queued_bytes >= self.limit()
    }

    pub(super) fn wanting_write(&self) -> Option<BorrowedFd<'_>> {
        self.socket
            .as_ref()
            .filter(|_| !self.queue.is_empty())
            .map(|socket| socket.fd.as_fd())
    }

    /// Returns the time at which [`Self::send`] must be called.
    pub(super) fn send_at(&self) -> Option<Timestamp> {
        self.retry_at
            .into_iter()
            .chain(self.losses.report_at())
            .min()
    }

    /// Opens a new socket if an attempt is due and there is no connection.
    fn reconnect(&mut self, now: Timestamp) -> io::Result<()> {
        let is_connected = |socket: &Socket| rustix::net::getpeername(&socket.fd).is_ok();
        if self.retry_at.take_if(|at| *at <= now).is_none()
            || self.socket.as_ref().is_some_and(is_connected)
        {
            return Ok(());
        }

        if self.socket.is_some() && !self.is_away {
            return Err(io::ErrorKind::TimedOut.into());
        }

        let exited = || {
            io::Error::new(
                io::ErrorKind::NotConnected,
                "the log writer process has exited",
            )
        };
        self.socket = Some(self.target.as_ref().ok_or_else(exited).and_then(open)?);
        self.sent = 0;
        if matches!(self.target, Some(Target::Tcp(_))) {
            self.retry_at = Some(now.after(RECONNECT_TIMEOUT));
        }
        Ok(())
    }

    /// Sends as many queued messages as the service accepts. Only the first failure of an outage is an error.
    pub(super) fn send(&mut self, now: Timestamp) -> io::Result<()> {
        report(self.losses.take_due(now));
        if let Err(error) = self.reconnect(now) {
            return self.lost(error, now);
        }
        while let (Some(socket), Some((message, _))) = (&self.socket, self.queue.front()) {
            let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
            let rest = &message[self.sent..];
            let piece = &rest[..rest.len().min(self.encoder.datagram_bytes())];
            match rustix::net::send(&socket.fd, piece, flags) {
                Ok(count) if count < rest.len() => self.sent += count,
                Ok(_) | Err(rustix::io::Errno::MSGSIZE) => self.sent_first(),
                Err(rustix::io::Errno::INTR) => {}
                Err(rustix::io::Errno::AGAIN | rustix::io::Errno::NOBUFS) => break,
                // This error means that an earlier datagram found no receiver. As with dockerd, the
                // current message is dropped, too.
                Err(rustix::io::Errno::CONNREFUSED)
                    if matches!(self.target, Some(Target::Udp(_))) =>
                {
                    self.sent_first()
                }
                // The service was restarted, or something on the way has closed an idle connection.
                Err(_) if self.has_worked && self.target.is_some() => {
                    (self.socket, self.sent, self.has_worked) = (None, 0, false);
                    self.retry_at = Some(now);
                    return self.send(now);
                }
                Err(error) => return self.lost(error.into(), now),
            }
        }
        Ok(())
    }

    fn sent_first(&mut self) {
        (self.has_worked, self.is_away, self.retry_at) = (true, false, None);
        self.sent = 0;
        self.queued_bytes -= self.queue.pop_front().map_or(0, |(_, size)| size);
        if self.queue.is_empty() {
            // Free the queue's memory while there is nothing to send.
            self.queue = VecDeque::new();
        }
    }

    fn lost(&mut self, error: io::Error, now: Timestamp) -> io::Result<()> {
        // A new connection must begin with a complete message, so a partly sent message is sent
        // again from its beginning.
        self.sent = 0;
        self.socket = None;
        self.retry_at = Some(now.after(self.outage.retry_pause));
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

    fn send_the_rest(&mut self) -> io::Result<()> {
        if let Some(at) = self
            .retry_at
            .filter(|_| self.socket.is_none() && !self.queue.is_empty())
        {
            self.send(at)?;
        }
        while let Some(fd) = self.wanting_write() {
            let is_there = self.has_worked && !self.is_away;
            wait_writable(
                fd,
                if is_there {
                    FINISH_TIMEOUT_SECONDS
                } else {
                    AWAY_TIMEOUT_SECONDS
                },
            )?;
            // `send` uses the time only to plan a reconnection after an error. The container has
            // already exited and an error ends this function, so nothing reconnects and zero is
            // sufficient.
            self.send(Timestamp(0))?;
        }
        Ok(())
    }
}

fn report(dropped: u64) {
    if dropped > 0 {
        warn(&format!(
            "log lines were dropped because their destination did not take them: {dropped}"
        ));
    }
}

fn wait_writable(fd: BorrowedFd<'_>, seconds: i64) -> io::Result<()> {
    let timeout = Timespec {
        tv_sec: seconds,
        tv_nsec: 0,
    };
    match rustix::event::poll(
        &mut [PollFd::from_borrowed_fd(fd, PollFlags::OUT)],
        Some(&timeout),
    ) {
        Ok(0) => Err(io::ErrorKind::TimedOut.into()),
        Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Opens a socket without blocking. A TCP connection may still be in progress when this returns.
fn open(target: &Target) -> io::Result<Socket> {
    match target {
        Target::Unix(paths) => {
            let mut failure = io::Error::from(io::ErrorKind::NotFound);
            for path in paths {
                match open_unix(path) {
                    Ok(socket) => return Ok(socket),
                    Err(error) => failure = error,
                }
            }
            Err(failure)
        }
        Target::Udp(address) => open_ip(*address, SocketType::DGRAM),
        Target::Tcp(address) => open_ip(*address, SocketType::STREAM),
    }
}

fn open_unix(path: &Path) -> io::Result<Socket> {
    let address = SocketAddrUnix::new(path)?;
    let connect = |kind: SocketType| -> rustix::io::Result<OwnedFd> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let fd = rustix::net::socket_with(AddressFamily::UNIX, kind, flags, None)?;
        rustix::net::connect(&fd, &address)?;
        Ok(fd)
    };
    match connect(SocketType::DGRAM) {
        Ok(fd) => Ok(Socket {
            fd,
            is_stream: false,
        }),
        Err(rustix::io::Errno::PROTOTYPE) => Ok(Socket {
            fd: connect(SocketType::STREAM)?,
            is_stream: true,
        }),
        Err(error) => Err(error.into()),
    }
}

fn open_ip(address: SocketAddr, kind: SocketType) -> io::Result<Socket> {
    let family = if address.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    };
    let fd = rustix::net::socket_with(
        family,
        kind,
        SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
        None,
    )?;
    match rustix::net::connect(&fd, &address) {
        Ok(()) | Err(rustix::io::Errno::INPROGRESS) => Ok(Socket {
            fd,
            is_stream: kind == SocketType::STREAM,
        }),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;
    use std::os::unix::net::UnixDatagram;

    use super::super::json_file::Stream;
    use super::super::lines::Message;
    use super::*;

    #[derive(Debug)]
    struct Plain;

    impl Encoder for Plain {
        fn encode(&self, entry: &Entry<'_>, _now: Timestamp) -> Vec<u8> {
            [entry.message.bytes, b"\n"].concat()
        }
    }

    fn entry(bytes: &[u8]) -> Entry<'_> {
        let message = Message {
            bytes,
            ends_line: true,
            continues: false,
        };
        Entry {
            stream: Stream::Stdout,
            time: Timestamp(0),
            message,
            ordinal: 1,
        }
    }

    #[test]
    fn a_service_that_takes_nothing_makes_the_container_wait_or_lose() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let target = Target::Tcp(listener.local_addr().unwrap());
        let mut blocking =
            Remote::connect(target.clone(), Buffer::Blocking, Box::new(Plain)).unwrap();
        let (mut service, _) = listener.accept().unwrap();
        let mut dropping = Remote::connect(
            target,
            Buffer::Dropping { max_bytes: 4096 },
            Box::new(Plain),
        )
        .unwrap();
        let line = [b'x'; 1000];
        let mut pushed = 0;
        while !blocking.is_full() {
            blocking.push(&entry(&line), Timestamp(1)).unwrap();
            pushed += 1;
        }
        for _ in 0..pushed + 100 {
            dropping.push(&entry(&line), Timestamp(1)).unwrap();
        }
        assert!(!dropping.is_full() && dropping.queued_bytes <= 4096);
        assert!(dropping.queue.iter().all(|(_, size)| *size == line.len()));
        let reader = std::thread::spawn(move || {
            let mut all = Vec::new();
            service.read_to_end(&mut all).unwrap();
            all.len()
        });
        blocking.finish().unwrap();
        drop(blocking);
        assert_eq!(reader.join().unwrap(), pushed * 1001);
    }

    #[test]
    fn a_service_that_comes_again_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let target = Target::Unix(vec![path.clone()]);
        assert!(Remote::connect(target.clone(), Buffer::Blocking, Box::new(Plain)).is_err());
        let service = UnixDatagram::bind(&path).unwrap();
        let mut remote = Remote::connect(target, Buffer::Blocking, Box::new(Plain)).unwrap();
        remote.push(&entry(b"one"), Timestamp(1)).unwrap();
        let mut buffer = [0; 16];
        assert_eq!(service.recv(&mut buffer).unwrap(), 4);
        drop(service);
        std::fs::remove_file(&path).unwrap();
        assert!(remote.push(&entry(b"two"), Timestamp(1)).is_err());
        assert!(remote.send_at().is_some() && !remote.is_full());
        assert!(
            remote.send(remote.send_at().unwrap()).is_ok(),
            "an outage is one error"
        );
        let service = UnixDatagram::bind(&path).unwrap();
        remote
            .send(Timestamp(0).after(Duration::from_secs(5)))
            .unwrap();
        let length = service.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"two\n");
    }

    #[test]
    fn a_service_that_starts_after_the_container_gets_the_queued_messages() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let outage = OutagePolicy {
            connects_later: true,
            retry_pause: Duration::from_secs(7),
            max_messages: Some(2),
        };
        let target = Target::Unix(vec![path.clone()]);
        let mut remote =
            Remote::connect_with(target, Buffer::Blocking, outage, Box::new(Plain)).unwrap();
        remote.push(&entry(b"one"), Timestamp(0)).unwrap_err();
        remote.push(&entry(b"two"), Timestamp(0)).unwrap();
        assert_eq!(remote.send_at(), Some(Timestamp::from_seconds(7)));
        remote.push(&entry(b"three"), Timestamp(0)).unwrap();
        assert_eq!(remote.losses.take_all(), 1);

        let service = std::os::unix::net::UnixListener::bind(&path).unwrap();
        remote.send(Timestamp::from_seconds(7)).unwrap();
        drop(remote);
        assert_eq!(
            io::read_to_string(service.accept().unwrap().0).unwrap(),
            "one\ntwo\n"
        );
    }

    #[test]
    fn a_connection_that_gets_no_answer_is_replaced() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let target = Target::Tcp(listener.local_addr().unwrap());
        let mut remote = Remote::connect(target, Buffer::Blocking, Box::new(Plain)).unwrap();
        // The first connection fills the listener's queue, so the kernel ignores the second.
        rustix::net::listen(&listener, 0).unwrap();
        remote
            .lost(io::ErrorKind::BrokenPipe.into(), Timestamp(0))
            .unwrap_err();
        remote
            .push(&entry(b"one"), remote.send_at().unwrap())
            .unwrap();
        assert_eq!(remote.queue.len(), 1);

        listener.accept().unwrap();
        let inode = |remote: &Remote| {
            rustix::fs::fstat(&remote.socket.as_ref().unwrap().fd)
                .unwrap()
                .st_ino
        };
        let unanswered = inode(&remote);
        remote.send(remote.send_at().unwrap()).unwrap();
        assert_ne!(inode(&remote), unanswered);
        let (mut service, _) = listener.accept().unwrap();
        remote.send(Timestamp(0)).unwrap();
        assert_eq!(remote.send_at(), None);
        assert_eq!(service.read(&mut [0; 16]).unwrap(), 4);
    }

    #[test]
    fn a_service_that_does_not_answer_stops_the_container_only_for_one_attempt() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let target = Target::Tcp(listener.local_addr().unwrap());
        let mut remote = Remote::connect(target, Buffer::Blocking, Box::new(Plain)).unwrap();
        rustix::net::listen(&listener, 0).unwrap();
        rustix::net::shutdown(
            &remote.socket.as_ref().unwrap().fd,
            rustix::net::Shutdown::Write,
        )
        .unwrap();
        remote
            .push(&entry(&vec![b'x'; QUEUE_BYTES]), Timestamp(0))
            .unwrap();
        assert!(remote.is_full());

        let error = remote.send(remote.send_at().unwrap()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        remote
            .push(&entry(b"dropped"), remote.send_at().unwrap())
            .unwrap();
        assert!(!remote.is_full() && remote.losses.take_all() == 1);
    }

    #[test]
    fn a_restart_of_the_service_loses_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let bind = || {
            let _ = std::fs::remove_file(&path);
            let service = UnixDatagram::bind(&path).unwrap();
            service.set_nonblocking(true).unwrap();
            service
        };
        let service = bind();
        let target = Target::Unix(vec![path.clone()]);
        let mut remote = Remote::connect(target, Buffer::Blocking, Box::new(Plain)).unwrap();
        drop(service);
        let service = bind();
        remote.push(&entry(b"one"), Timestamp(1)).unwrap();
        assert_eq!(service.recv(&mut [0; 16]).unwrap(), 4);

        // The container ends before the next attempt.
        drop(service);
        assert!(remote.push(&entry(b"last"), Timestamp(1)).is_err());
        let service = bind();
        remote.finish().unwrap();
        assert_eq!(service.recv(&mut [0; 16]).unwrap(), 5);
    }
}
