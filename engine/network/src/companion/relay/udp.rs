//! Relays the datagrams of a published UDP port, and the answers to them.

use std::cell::RefCell;
use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use rustix::net::SendFlags;
use shoal_engine_sys::datagram::{self, Flow};
use shoal_engine_sys::ip::IpVersion;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use super::{MAX_CLIENTS, Targets};

/// A UDP client is forgotten if no datagram has passed in either direction for this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
const LARGEST_DATAGRAM: usize = 65_535;

thread_local! {
    /// Buffer for one datagram. It is never used across an `await`, so all ports can share it.
    static DATAGRAM_BUFFER: RefCell<Box<[u8]>> =
        RefCell::new(vec![0; LARGEST_DATAGRAM].into_boxed_slice());
}

/// Client of a relayed UDP port.
struct Sender {
    target: SocketAddr,
    server: Arc<UdpSocket>,
    last: Instant,
    answers: AbortHandle,
}

/// Clients of one UDP port. Each client gets its own socket to the container, so that answers can be
/// sent back to the right client.
struct Senders {
    socket: Weak<UdpSocket>,
    targets: Targets,
    known: HashMap<Flow, Sender>,
    /// Tasks that relay answers. Each returns the flow of its client.
    answers: JoinSet<Flow>,
}

impl Senders {
    /// Sends a datagram of a client to the container.
    fn pass(&mut self, from: Flow, datagram: &[u8]) -> io::Result<()> {
        if let Some(sender) = self.known.get(&from)
            && !self.targets.contains(sender.target)
        {
            sender.answers.abort();
            self.known.remove(&from);
        }

        if !self.known.contains_key(&from) {
            self.make_room();
            let target = self.targets.next()?;
            let server = std::net::UdpSocket::bind((IpVersion::of(target.ip()).unspecified(), 0))?;
            server.connect(target)?;
            server.set_nonblocking(true)?;
            let server = Arc::new(UdpSocket::from_std(server)?);
            let answers = relay_answers(Arc::clone(&server), self.socket.clone(), from);
            let answers = self.answers.spawn(answers);
            let last = Instant::now();
            self.known.insert(
                from,
                Sender {
                    target,
                    server,
                    last,
                    answers,
                },
            );
        }

        if let Some(sender) = self.known.get_mut(&from) {
            sender.last = Instant::now();
            // tokio refuses to send through a socket that is so new, because it has not polled it yet.
            let send = || rustix::net::send(&sender.server, datagram, SendFlags::DONTWAIT);
            // The first error may be that of an earlier datagram, for which nobody listened yet.
            send().or_else(|_| send())?;
        }

        Ok(())
    }

    /// Forgets a client that has got no answers, unless it still sends.
    fn expire(&mut self, flow: Flow) {
        match self.known.get_mut(&flow) {
            // The flow has a newer socket.
            Some(sender) if !sender.answers.is_finished() => {}
            Some(sender) if sender.last.elapsed() < IDLE_TIMEOUT => {
                let answers = relay_answers(Arc::clone(&sender.server), self.socket.clone(), flow);
                sender.answers = self.answers.spawn(answers);
            }
            _ => drop(self.known.remove(&flow)),
        }
    }

    /// Forgets the client that was idle for longest, if there are too many clients.
    fn make_room(&mut self) {
        if self.known.len() < MAX_CLIENTS {
            return;
        }

        let oldest = self.known.iter().min_by_key(|(_, sender)| sender.last);
        if let Some(oldest) = oldest.map(|(addr, _)| *addr)
            && let Some(sender) = self.known.remove(&oldest)
        {
            sender.answers.abort();
        }
    }
}

pub(super) async fn relay_datagrams(socket: Weak<UdpSocket>, targets: Targets) {
    let mut senders = Senders {
        socket: socket.clone(),
        targets,
        known: HashMap::new(),
        answers: JoinSet::new(),
    };

    loop {
        let ready = poll_fn(|context| match socket.upgrade() {
            None => Poll::Ready(None),
            Some(socket) => socket.poll_recv_ready(context).map(Some),
        });

        tokio::select! {
            Some(Ok(ended)) = senders.answers.join_next() => {
                senders.expire(ended);
            }
            ready = ready => {
                let (Some(_), Some(socket)) = (ready, socket.upgrade()) else {
                    return;
                };
                DATAGRAM_BUFFER.with_borrow_mut(|bytes| {
                    // Earlier datagrams to clients can cause errors here, for example if a client
                    // closed its port. UDP allows datagrams to be lost.
                    let received = socket.try_io(Interest::READABLE, || datagram::receive(&socket, bytes));
                    if let Ok((length, from)) = received {
                        let _lost = senders.pass(from, &bytes[..length]);
                    }
                });
            }
        }
    }
}

/// Relays the container's answers to one client. Returns the client's flow after
/// [`IDLE_TIMEOUT`] without an answer.
async fn relay_answers(server: Arc<UdpSocket>, socket: Weak<UdpSocket>, to: Flow) -> Flow {
    loop {
        let Ok(Ok(())) = tokio::time::timeout(IDLE_TIMEOUT, server.readable()).await else {
            return to;
        };

        let Some(socket) = socket.upgrade() else {
            return to;
        };

        let passed = DATAGRAM_BUFFER.with_borrow_mut(|bytes| {
            let length = server.try_recv(bytes)?;
            // Errors are ignored, because UDP allows datagrams to be lost.
            let _lost = datagram::answer(&socket, to, &bytes[..length]);
            Ok(())
        });

        match passed.map_err(|error: io::Error| error.kind()) {
            // `ConnectionRefused` means that the container does not listen yet, and `WouldBlock`
            // that the datagram was already read. In both cases, continue to wait for answers.
            Ok(()) | Err(io::ErrorKind::ConnectionRefused | io::ErrorKind::WouldBlock) => {}
            Err(_) => return to,
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::spec::Protocol;

    use super::super::{Relay, skip};
    use super::*;

    #[tokio::test]
    async fn a_client_keeps_its_container_until_it_is_silent() {
        let bind = async || UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let servers = [bind().await, bind().await];
        let ports = servers
            .each_ref()
            .map(|one| one.local_addr().unwrap().port());
        let targets = ports.map(|port| SocketAddr::new([127, 0, 0, 1].into(), port));
        let socket = bind().await.into_std().unwrap();
        let client = bind().await;
        client.connect(socket.local_addr().unwrap()).await.unwrap();
        let _relay = Relay::start(socket.into(), Protocol::Udp, &targets).unwrap();
        let receiver = async || {
            client.send(b"?").await.unwrap();
            tokio::select! {
                _ = servers[0].recv(&mut []) => 0,
                _ = servers[1].recv(&mut []) => 1,
            }
        };

        let first = receiver().await;
        for _ in 0..4 {
            skip(IDLE_TIMEOUT * 2 / 5).await;
            assert_eq!(receiver().await, first);
        }
        skip(IDLE_TIMEOUT * 3).await;
        assert_ne!(receiver().await, first);
    }

    #[tokio::test]
    async fn answers_come_from_the_address_that_the_client_has_written_to() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let target = SocketAddr::new([127, 0, 0, 1].into(), server.local_addr().unwrap().port());
        // The kernel would answer a client at 127.0.0.1 from that address. Some hosts lack IPv6.
        for (all, client, asked) in [
            ("0.0.0.0:0", "127.0.0.1:0", "127.0.0.2"),
            ("[::]:0", "[::1]:0", "::1"),
        ] {
            let client = match UdpSocket::bind(client).await {
                Err(_) if asked == "::1" => continue,
                bound => bound.unwrap(),
            };
            let socket = std::net::UdpSocket::bind(all).unwrap();
            socket.set_nonblocking(true).unwrap();
            let asked = std::net::SocketAddr::new(
                asked.parse().unwrap(),
                socket.local_addr().unwrap().port(),
            );
            let _relay = Relay::start(socket.into(), Protocol::Udp, &[target]).unwrap();

            let mut bytes = [0; 8];
            client.send_to(b"ping", asked).await.unwrap();
            let (_, relay) = server.recv_from(&mut bytes).await.unwrap();
            server.send_to(b"pong", relay).await.unwrap();
            let (length, from) = client.recv_from(&mut bytes).await.unwrap();
            assert_eq!((&bytes[..length], from), (&b"pong"[..], asked));
        }
    }
}
