//! Accepts connections, and deals them out to the worker threads.

use std::io;
use std::net::{IpAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use http::HeaderValue;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::activity::Activity;
use super::connection::Connection;
use super::quota::Permit;
use super::{Server, is_trusted, proxy_protocol};
use crate::limits;
use crate::protocol::Role;
use crate::target::{ConnectError, probe};

/// Pause after a failure to accept, which would come again at once while no descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

pub(crate) struct Listener {
    pub(crate) role: Role,
    /// A duplicate for the next daemon.
    pub(crate) socket: TcpListener,
    closing: CancellationToken,
    accepting: JoinHandle<()>,
}

impl Listener {
    /// Starts to accept on the current runtime.
    pub(crate) fn start(server: &Arc<Server>, role: Role, socket: TcpListener) -> io::Result<Self> {
        // Accepted sockets inherit the options, which saves system calls for each of them.
        let options = SockRef::from(&socket);
        options.set_nonblocking(true)?;
        options.set_tcp_nodelay(true)?;
        probe(&options)?;
        if role != Role::Hop {
            options.set_tcp_user_timeout(Some(limits::STALL))?;
        }
        if role == Role::Https {
            server
                .https_port
                .store(socket.local_addr()?.port(), Relaxed);
        }

        let closing = CancellationToken::new();
        let listener = tokio::net::TcpListener::from_std(socket.try_clone()?)?;
        let accepting = accept(Arc::clone(server), role, listener, closing.clone());
        Ok(Self {
            role,
            socket,
            closing,
            accepting: tokio::spawn(accepting),
        })
    }

    /// Closes the socket, and asks the clients of its connections to leave.
    pub(crate) async fn close(self) {
        self.closing.cancel();
        // The task fails only if it has panicked, and then its socket is closed too.
        let _ = self.accepting.await;
    }
}

async fn accept(
    server: Arc<Server>,
    role: Role,
    listener: tokio::net::TcpListener,
    closing: CancellationToken,
) {
    for worker in (0..server.workers.len()).cycle() {
        let Some(accepted) = closing.run_until_cancelled(listener.accept()).await else {
            return;
        };

        // A stream is bound to the runtime that has accepted it, until it is made a plain one.
        match accepted.and_then(|(stream, peer)| Ok((stream.into_std()?, peer))) {
            Ok((stream, peer)) => {
                let address = peer.ip().to_canonical();
                match role {
                    Role::Hop => admit_proxy(&server, worker, stream, address),
                    _ => admit_client(&server, worker, stream, address, role, &closing),
                };
            }
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

/// Returns `None` if the connection was closed, because it exceeds a limit.
fn admit_client(
    server: &Arc<Server>,
    worker: usize,
    stream: std::net::TcpStream,
    peer: IpAddr,
    role: Role,
    closing: &CancellationToken,
) -> Option<()> {
    let routing = server.routing.load();
    let mut balancers = routing.settings.proxy_protocol.iter();
    let is_balancer = balancers.any(|network| network.contains(&peer));
    let mut permit = match is_balancer {
        true => server.connections.take(None).ok()?,
        false => permit_of(server, peer)?,
    };

    let runtime = &server.workers[worker];
    let server = Arc::clone(server);
    // Each connection polls its token often, so a shared one would be a contended lock.
    let closing = closing.child_token();
    runtime.spawn(async move {
        let mut stream = TcpStream::from_std(stream).ok()?;
        let mut address = peer;
        if is_balancer {
            let header = timeout(limits::HANDSHAKE, proxy_protocol::read(&mut stream));
            address = Box::pin(header).await.ok()?.ok()?.unwrap_or(peer);
            permit = permit_of(&server, address)?;
        }

        let connection = Arc::new(Connection {
            server,
            worker,
            activity: Activity::new(Instant::now()),
            closing,
            address_text: HeaderValue::try_from(address.to_string()).ok()?,
            address,
            has_tls: role == Role::Https,
            is_only_for_challenges: AtomicBool::new(false),
            _permit: permit,
        });
        connection.serve(stream).await;
        Some(())
    });
    Some(())
}

/// Returns `None` if a further connection of this client would exceed a limit.
fn permit_of(server: &Server, client: IpAddr) -> Option<Permit> {
    let is_trusted = is_trusted(&server.routing.load().settings, client);
    server
        .connections
        .take((!is_trusted).then_some(client))
        .ok()
}

/// Returns `None` if the connection was closed, because it exceeds a limit.
fn admit_proxy(
    server: &Arc<Server>,
    worker: usize,
    stream: std::net::TcpStream,
    address: IpAddr,
) -> Option<()> {
    let stranger = server.strangers.take(Some(address)).ok()?;
    server.workers[worker].spawn(serve_proxy(Arc::clone(server), stream, stranger));
    Some(())
}

/// The calling proxy handles all errors: it tries another task, or tells its client.
async fn serve_proxy(
    server: Arc<Server>,
    stream: std::net::TcpStream,
    stranger: Permit,
) -> io::Result<()> {
    let hop = server.routing.load().hop.clone();
    let hop = hop.ok_or(io::ErrorKind::NotConnected)?;
    let call = timeout(
        limits::HOP_CONNECT,
        hop.accept(TcpStream::from_std(stream)?),
    )
    .await??;

    // A call takes two descriptors, as a client's connection with one request does.
    let permits = (server.connections.take(None), server.requests.take(None));
    drop(stranger);
    let target = server.routing.load().local_target(call.task, call.port);
    let task = match (target, &permits) {
        (Some(target), (Ok(_), Ok(_))) => target.open_plain().await,
        _ => Err(ConnectError::Unavailable),
    };
    call.answer(task).await
}
