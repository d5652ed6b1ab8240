//! One port of a task, and the connections to it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use shoal_proto::id::TaskId;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::early_answer::ReadToEnd;
use crate::hop::Hop;
use crate::limits;
use crate::meter::Meter;
use crate::request::upload::Upload;
use crate::server::Stream;
use crate::sticky::Token;
use crate::table::Place;

/// The cause of a failure before any byte of a request was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectError {
    /// The task did not accept the connection. Only this cause counts as an error of the task.
    Task,
    /// The proxy on the task's node cannot be reached.
    Node,
    /// The task has left this table, or is not in that of its node.
    Unavailable,
}

pub(crate) struct Target {
    pub(crate) task: TaskId,
    pub(crate) token: Token,
    pub(crate) meter: Arc<Meter>,
    pub(crate) place: Place,
    port: u16,
    /// One pool for each worker thread.
    pools: Box<[Mutex<Pool>]>,
    /// The time of the last failed connection, unless one has succeeded since.
    failed: Mutex<Option<Instant>>,
    /// The last time at which a request has asked the task's node, by a new connection through the hop.
    asked: Mutex<Instant>,
    created: Instant,
    is_silent: AtomicBool,
    /// Whether the task's node has refused the last connection through the hop.
    is_withdrawn: AtomicBool,
    has_accepted: AtomicBool,
    /// Set with `left`, and readable without its lock.
    has_left: AtomicBool,
    left: CancellationToken,
}

#[derive(Default)]
struct Pool {
    /// The last one was used last.
    idle: Vec<(http1::SendRequest<Upload>, Times)>,
    shared: Vec<(Arc<http2::SendRequest<Upload>>, Times)>,
}

#[derive(Clone, Copy)]
struct Times {
    opened: Instant,
    used: Instant,
}

/// The use of a connection for one request.
pub(crate) struct Lease {
    sender: Sender,
    opened: Instant,
}

enum Sender {
    Http1(http1::SendRequest<Upload>),
    /// The count of references tells the number of open streams.
    Http2(Arc<http2::SendRequest<Upload>>),
}

impl Times {
    fn is_young(self, now: Instant) -> bool {
        now - self.opened < limits::POOL_AGE
    }

    fn is_fresh(self, now: Instant) -> bool {
        now - self.used < limits::POOL_IDLE && self.is_young(now)
    }
}

impl Pool {
    fn take_http1(&mut self, now: Instant) -> Option<Lease> {
        // A connection is not ready while it still sends a body that the task has answered early.
        let is_usable = |(sender, times): &(http1::SendRequest<Upload>, Times)| {
            sender.is_ready() && times.is_fresh(now)
        };
        let (sender, times) = self.idle.remove(self.idle.iter().rposition(is_usable)?);
        Some(Lease {
            sender: Sender::Http1(sender),
            opened: times.opened,
        })
    }

    fn take_http2(&mut self, now: Instant) -> Option<Lease> {
        let (sender, times) = self.shared.iter_mut().find(|(sender, times)| {
            Arc::strong_count(sender) <= limits::STREAMS as usize
                && Self::is_worth_sharing(sender, *times, now)
        })?;
        times.used = now;
        Some(Lease {
            sender: Sender::Http2(Arc::clone(sender)),
            opened: times.opened,
        })
    }

    fn is_worth_sharing(
        sender: &Arc<http2::SendRequest<Upload>>,
        times: Times,
        now: Instant,
    ) -> bool {
        let is_busy = Arc::strong_count(sender) > 1;
        !sender.is_closed() && (times.is_fresh(now) || is_busy && times.is_young(now))
    }
}

impl Target {
    pub(crate) fn new(
        (task, port, place): (TaskId, u16, Place),
        meter: Arc<Meter>,
        workers: usize,
    ) -> Self {
        Self {
            task,
            token: Token::of(task),
            meter,
            port,
            place,
            pools: (0..workers).map(|_| Mutex::default()).collect(),
            failed: Mutex::default(),
            asked: Instant::now().into(),
            created: Instant::now(),
            is_silent: AtomicBool::new(false),
            is_withdrawn: AtomicBool::new(false),
            has_accepted: AtomicBool::new(false),
            has_left: AtomicBool::new(false),
            left: CancellationToken::new(),
        }
    }

    pub(crate) fn set_silent(&self, is_silent: bool) {
        self.is_silent.store(is_silent, Relaxed);
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.is_silent.load(Relaxed)
    }

    pub(crate) fn is_avoided(&self, now: Instant) -> bool {
        let failed = *self.failed.lock();
        self.is_silent() || failed.is_some_and(|failed| now - failed < limits::AVOID)
    }

    pub(crate) fn has_left(&self) -> bool {
        self.has_left.load(Relaxed)
    }

    pub(crate) fn may_be_starting(&self) -> bool {
        !self.has_accepted.load(Relaxed) && self.created.elapsed() < limits::STARTUP
    }

    /// Returns an open connection, if the worker has one.
    pub(crate) fn reuse(&self, worker: usize, is_http2: bool, now: Instant) -> Option<Lease> {
        if matches!(self.place, Place::Hop(_)) && self.takes_turn_to_ask(now) {
            return None;
        }

        let mut pool = self.pools[worker].lock();
        match is_http2 {
            true => pool.take_http2(now),
            false => pool.take_http1(now),
        }
    }

    /// Returns whether this request has to ask the task's node. Without a manager, no table tells
    /// that the task leaves. The other proxy cannot close a connection either, because it does not
    /// see where a request begins. Busy connections would thus bring requests until the task stops.
    fn takes_turn_to_ask(&self, now: Instant) -> bool {
        let mut asked = self.asked.lock();
        let is_due = now - *asked >= limits::HOP_RECHECK;
        if is_due {
            *asked = now;
        }
        is_due
    }

    pub(crate) async fn connect(
        &self,
        worker: usize,
        is_http2: bool,
        hop: Option<&Hop>,
    ) -> Result<Lease, ConnectError> {
        let opened = self.left.run_until_cancelled(self.open(hop)).await;
        let opened = opened.unwrap_or(Err(ConnectError::Unavailable));
        match opened {
            Ok(_) => {
                *self.failed.lock() = None;
                self.has_accepted.store(true, Relaxed);
                self.is_withdrawn.store(false, Relaxed);
            }
            Err(ConnectError::Unavailable) => {
                self.is_withdrawn.store(true, Relaxed);
                self.empty_pools();
            }
            Err(_) => *self.failed.lock() = Some(Instant::now()),
        }

        let sender = handshake(opened?, is_http2).await;
        let sender = sender.map_err(|_| ConnectError::Task)?;
        let now = Instant::now();
        if let Sender::Http2(sender) = &sender {
            let times = Times {
                opened: now,
                used: now,
            };
            self.keep(worker, |pool| pool.shared.push((Arc::clone(sender), times)));
        }

        Ok(Lease {
            sender,
            opened: now,
        })
    }

    /// Succeeds only if the task itself has accepted the connection, also through the hop.
    pub(crate) async fn open(&self, hop: Option<&Hop>) -> Result<Box<dyn Stream>, ConnectError> {
        match self.place {
            Place::Local(_) | Place::Direct(_) => Ok(Box::new(self.open_plain().await?)),
            Place::Hop(proxy) => {
                let hop = hop.ok_or(ConnectError::Unavailable)?;
                let stream = timeout(
                    limits::HOP_CONNECT,
                    hop.connect(proxy, self.task, self.port),
                );
                Ok(Box::new(stream.await.map_err(|_| ConnectError::Node)??))
            }
        }
    }

    /// Connects without the hop.
    pub(crate) async fn open_plain(&self) -> Result<TcpStream, ConnectError> {
        let stream = match self.place {
            Place::Local(address) => {
                timeout(limits::CONNECT, connect_near((address, self.port).into())).await
            }
            Place::Direct(address) => {
                timeout(limits::CONNECT, connect_far((address, self.port).into())).await
            }
            Place::Hop(_) => return Err(ConnectError::Unavailable),
        };
        stream.ok().and_then(Result::ok).ok_or(ConnectError::Task)
    }

    /// Takes a connection back after its request.
    pub(crate) fn release(&self, worker: usize, lease: Lease, now: Instant) {
        let times = Times {
            opened: lease.opened,
            used: now,
        };
        if let Sender::Http1(sender) = lease.sender
            && !sender.is_closed()
            && times.is_young(now)
        {
            self.keep(worker, |pool| pool.idle.push((sender, times)));
        }
    }

    fn keep(&self, worker: usize, add: impl FnOnce(&mut Pool)) {
        // The flags are read under the lock, so `empty_pools` cannot miss the connection.
        let mut pool = self.pools[worker].lock();
        if !self.has_left.load(Relaxed) && !self.is_withdrawn.load(Relaxed) {
            add(&mut pool);
        }
    }

    /// Closes the connections that have been idle for too long.
    pub(crate) fn sweep(&self, now: Instant) {
        for pool in &self.pools {
            let mut pool = pool.lock();
            pool.idle.retain(|(_, times)| times.is_fresh(now));
            pool.shared
                .retain(|(sender, times)| Pool::is_worth_sharing(sender, *times, now));
        }
    }

    /// Closes idle connections now and busy ones after their answers, because the task's node waits
    /// for that before it stops the task.
    pub(crate) fn leave(&self) {
        self.has_left.store(true, Relaxed);
        self.left.cancel();
        self.empty_pools();
    }

    fn empty_pools(&self) {
        for pool in &self.pools {
            *pool.lock() = Pool::default();
        }
    }
}

impl Lease {
    /// The error contains the request if nothing of it was sent.
    pub(crate) async fn send(
        &mut self,
        request: Request<Upload>,
    ) -> Result<Response<Incoming>, TrySendError<Request<Upload>>> {
        match &mut self.sender {
            Sender::Http1(sender) => sender.try_send_request(request).await,
            Sender::Http2(sender) => (**sender).clone().try_send_request(request).await,
        }
    }
}

/// The errors of a connection reach its requests, so its task ignores them.
async fn handshake(stream: Box<dyn Stream>, is_http2: bool) -> hyper::Result<Sender> {
    if is_http2 {
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(limits::TASK_WINDOW_BYTES)
            // The streams' windows alone bound the memory. h2 closes a connection whose unread frames
            // take more than half of this window, and counts 256 bytes for the smallest.
            .initial_connection_window_size(i32::MAX.unsigned_abs())
            .max_header_list_size(limits::HEAD_BYTES as u32)
            .max_send_buf_size(limits::BUFFER_BYTES)
            .handshake(TokioIo::new(stream))
            .await?;
        tokio::spawn(connection);
        return Ok(Sender::Http2(Arc::new(sender)));
    }

    let (sender, connection) = http1::Builder::new()
        .max_buf_size(limits::BUFFER_BYTES)
        .handshake(TokioIo::new(ReadToEnd::new(stream)))
        .await?;
    tokio::spawn(connection.with_upgrades());
    Ok(Sender::Http1(sender))
}

async fn connect_near(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Connects to another node, which can vanish without closing its connections.
pub(crate) async fn connect_far(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = connect_near(address).await?;
    let socket = SockRef::from(&stream);
    probe(&socket)?;
    // TCP sends no probes while a request is unacknowledged, and would repeat it for 15 minutes.
    socket.set_tcp_user_timeout(Some(limits::PROBE * 2))?;
    Ok(stream)
}

/// Makes TCP give up a peer that has been unreachable for twice the time [`limits::PROBE`].
pub(crate) fn probe(socket: &SockRef<'_>) -> io::Result<()> {
    let probes = TcpKeepalive::new()
        .with_time(limits::PROBE)
        .with_interval(limits::PROBE / 3)
        .with_retries(3);
    socket.set_tcp_keepalive(&probes)
}
