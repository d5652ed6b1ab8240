//! Relays the connections of a published TCP port.
//!
//! ## Design notes
//! - Connections run on threads of their own, so they use several processors and delay no DNS query.
//! - A connection has a buffer and a pipe only while data flows.
//! - Short messages are copied. Long ones move through a pipe, which saves both copies. `splice` stops at urgent
//!   data, which Telnet and Oracle send, so only `read` decides that a socket is empty or closed.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::{Arc, LazyLock, Weak};
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::sockopt;
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::tcp::WriteHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::task::coop::consume_budget;

use super::{MAX_CLIENTS, Targets};

/// Time limit for a connection to the container.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after an error of the listening socket.
const ERROR_DELAY: Duration = Duration::from_millis(100);
/// Interval at which a connection that one peer has closed for writing is checked for its end.
const HALF_CLOSED_INTERVAL: Duration = Duration::from_secs(15);
/// TCP keep-alive: idle time before the first probe, and interval between probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 9;
const MAX_THREADS: usize = 8;
const BUFFER_BYTES: usize = 16 << 10;
const PIPE_BYTES: usize = 1 << 20;

/// Threads of all connections. They start with the first one.
static THREADS: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    Builder::new_multi_thread()
        .worker_threads(processors.min(MAX_THREADS))
        .thread_name("relay")
        .enable_all()
        .build()
});

/// Empty pipes, at most one for each thread.
static SPARE_PIPES: Mutex<Vec<Pipe>> = Mutex::new(Vec::new());

/// Returns the maximum number of connections of a port; further ones wait. The sockets of one port may take a
/// quarter of the open files, two for each connection.
fn most_connections() -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(files.min(1 << 20) / 8).map_or(MAX_CLIENTS, |most| most.max(MAX_CLIENTS))
}

/// Accepts connections until `leave` is notified, and relays them. Returns after the last one.
pub(super) async fn relay_connections(
    listener: Weak<TcpListener>,
    targets: Targets,
    leave: Arc<Notify>,
) {
    let free = Arc::new(Semaphore::new(most_connections()));
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let accepted = async {
            let permit = Arc::clone(&free).acquire_owned().await.ok()?;
            let accepted = poll_fn(|context| match listener.upgrade() {
                None => Poll::Ready(None),
                Some(listener) => listener.poll_accept(context).map(Some),
            });
            let client = accepted.await?.and_then(|(client, _)| client.into_std());
            Some((permit, client))
        };
        let accepted = tokio::select! {
            accepted = accepted => accepted,
            () = leave.notified() => None,
        };

        let (permit, client) = match accepted {
            None => break,
            Some((permit, Ok(client))) => (permit, client),
            Some((_, Err(error))) => {
                tracing::debug!(%error, "cannot accept a connection for a published port");
                tokio::time::sleep(ERROR_DELAY).await;
                continue;
            }
        };

        let target = targets.next();
        let served = async move {
            let _permit = permit;
            if let Ok(mut client) = TcpStream::from_std(client)
                && serve(&mut client, target).await.is_err()
            {
                reset(&client);
            }
        };
        let own = Handle::current();
        connections.spawn_on(served, THREADS.as_ref().map_or(&own, Runtime::handle));
    }

    while connections.join_next().await.is_some() {}
}

/// Makes the peer see a reset when the socket is closed.
fn reset(stream: &TcpStream) {
    // Without this option the peer sees a connection that was closed in the usual way.
    let _ = sockopt::set_socket_linger(stream, Some(Duration::ZERO));
}

/// Connects to the container, and relays both directions until they have ended. Fails if it cannot connect.
async fn serve(client: &mut TcpStream, target: io::Result<SocketAddr>) -> io::Result<()> {
    let mut server = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(target?)).await??;
    tune(client);
    tune(&server);

    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    let up = pass(from_client.as_ref(), to_server);
    let down = pass(from_server.as_ref(), to_client);
    tokio::pin!(up, down);
    // A peer that has closed its half may still read, for any time.
    tokio::select! {
        () = &mut up => until_gone(from_client.as_ref(), down).await,
        () = &mut down => until_gone(from_server.as_ref(), up).await,
    }
    Ok(())
}

/// Runs the remaining direction of a connection until it ends, or until the peer of `receiver` has disappeared.
async fn until_gone(receiver: &TcpStream, direction: impl Future<Output = ()>) {
    let gone = async {
        loop {
            tokio::time::sleep(HALF_CLOSED_INTERVAL).await;
            // A socket loses its peer when keep-alive fails or a reset arrives.
            if receiver.peer_addr().is_err() {
                break;
            }
        }
    };
    tokio::select! {
        () = direction => {}
        () = gone => {}
    }
}

/// Relays one direction, and closes it.
async fn pass(from: &TcpStream, mut to: WriteHalf<'_>) {
    // Passing a reset on would discard the bytes before it, which often explain the reason.
    let _broken = copy(from, &mut to).await;
    let _closed = to.shutdown().await;
}

async fn copy(from: &TcpStream, to: &mut WriteHalf<'_>) -> io::Result<()> {
    loop {
        from.readable().await?;
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        match from.try_read_buf(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(_) => to.write_all(&buffer).await?,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }

        // Copying goes on if the process has no descriptors left for a pipe.
        if buffer.len() >= BUFFER_BYTES
            && let Ok(pipe) = Pipe::take()
        {
            pipe.drain(from, to.as_ref()).await?;
        }
    }
}

struct Pipe {
    output: OwnedFd,
    input: OwnedFd,
}

impl Pipe {
    fn take() -> io::Result<Self> {
        if let Some(spare) = SPARE_PIPES.lock().pop() {
            return Ok(spare);
        }
        let (output, input) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        // A pipe of the default size only needs more calls.
        let _ = fcntl_setpipe_size(&input, PIPE_BYTES);
        Ok(Self { output, input })
    }

    /// Moves bytes as long as `from` has some. Only a pipe that ends up empty is kept for other connections.
    async fn drain(self, from: &TcpStream, to: &TcpStream) -> io::Result<()> {
        let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
        loop {
            let mut held = match splice(from, None, &self.input, None, PIPE_BYTES, flags) {
                Ok(0) | Err(Errno::AGAIN) => break,
                moved => moved?,
            };
            while held > 0 {
                let send = || Ok(splice(&self.output, None, to, None, held, flags)?);
                held -= to.async_io(Interest::WRITABLE, send).await?;
            }
            consume_budget().await;
        }

        let mut spares = SPARE_PIPES.lock();
        if spares.len() < MAX_THREADS {
            spares.push(self);
        }
        Ok(())
    }
}

/// Sets the options that Docker's proxy has. The relay also works without them, so errors are ignored.
fn tune(stream: &TcpStream) {
    // The second part of a message would otherwise wait 40 ms for an acknowledgement.
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_socket_keepalive(stream, true);
    let _ = sockopt::set_tcp_keepidle(stream, KEEPALIVE_INTERVAL);
    let _ = sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL);
    let _ = sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES);
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use rustix::net::SendFlags;
    use shoal_proto::spec::Protocol;
    use tokio::io::AsyncReadExt;

    use super::super::{LINGER, Relay, skip};
    use super::*;

    /// Returns a relay, and the client's and the container's end of a connection through it.
    async fn connection() -> (Relay, TcpStream, TcpStream) {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = SocketAddr::new(
            Ipv4Addr::LOCALHOST.into(),
            server.local_addr().unwrap().port(),
        );
        let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = port.local_addr().unwrap();
        let relay = Relay::start(port.into_std().unwrap().into(), Protocol::Tcp, &[target]);
        let client = TcpStream::connect(address).await.unwrap();
        (relay.unwrap(), client, server.accept().await.unwrap().0)
    }

    /// Sends megabytes, closes this direction, and checks what has arrived.
    async fn transfer(from: &mut TcpStream, to: &mut TcpStream) {
        let sent = Vec::from_iter(0..251_u8).repeat(80_000);
        let send = async {
            from.write_all(&sent).await?;
            from.shutdown().await
        };
        let mut received = Vec::new();
        tokio::try_join!(send, to.read_to_end(&mut received)).unwrap();
        assert!(received == sent, "{} bytes", received.len());
    }

    #[tokio::test]
    async fn each_direction_outlasts_the_other() {
        let (_relay, mut client, mut server) = connection().await;
        transfer(&mut client, &mut server).await;
        transfer(&mut server, &mut client).await;

        let (_relay, mut client, mut server) = connection().await;
        transfer(&mut server, &mut client).await;
        transfer(&mut client, &mut server).await;
    }

    #[tokio::test]
    async fn the_last_answer_arrives_after_the_port_is_closed() {
        let (relay, mut client, mut server) = connection().await;
        drop(relay);
        transfer(&mut server, &mut client).await;
    }

    #[tokio::test]
    async fn the_connections_of_a_closed_port_end() {
        let (relay, mut client, _server) = connection().await;
        drop(relay);
        skip(2 * LINGER).await;
        let end = tokio::time::timeout(LINGER / 2, client.read_u8()).await;
        assert_eq!(
            end.unwrap().unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
    }

    #[tokio::test]
    async fn a_half_closed_connection_lasts_as_long_as_its_peer() {
        let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut peer = TcpStream::connect(port.local_addr().unwrap())
            .await
            .unwrap();
        let (own, _) = port.accept().await.unwrap();
        peer.shutdown().await.unwrap();

        tokio::time::pause();
        let wait = || {
            tokio::time::timeout(
                100 * HALF_CLOSED_INTERVAL,
                until_gone(&own, std::future::pending()),
            )
        };
        wait().await.unwrap_err();
        reset(&peer);
        drop(peer);
        own.ready(Interest::ERROR).await.unwrap();
        wait().await.unwrap();
    }

    #[tokio::test]
    async fn urgent_data_does_not_stop_a_connection() {
        let (_relay, mut client, mut server) = connection().await;
        client.write_all(&[0; 2 * BUFFER_BYTES]).await.unwrap();
        rustix::net::send(&client, b"!", SendFlags::OOB).unwrap();
        client.write_all(b"end").await.unwrap();
        drop(client);

        let mut received = Vec::new();
        server.read_to_end(&mut received).await.unwrap();
        assert_eq!(&received[2 * BUFFER_BYTES..], b"end");
    }
}
