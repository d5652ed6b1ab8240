//! Tests of a proxy in the test's own process, over loopback.

mod attempts;
mod balancers;
mod bounds;
mod decisions;
mod guards;
mod hop;
mod outcomes;
mod peers;
mod protocols;
mod readiness;
mod sticky;
mod uploads;

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use http_body_util::BodyExt;
use http_body_util::channel::{Channel, Sender};
use hyper::body::{Bytes, Incoming};
use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::network::requests::ServiceCounts;
use shoal_proto::network::route::{CertificateRecord, KeyPair, parse_routes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use self::peers::{Client, HOST, Payload, Task, connect_tls, read, self_signed, text};
use crate::limits;
use crate::protocol::Role;
use crate::server::Server;
use crate::server::listener::Listener;
use crate::table::{Backend, Place, Service, Table};

const SERVICE: ServiceId = ServiceId::from_bits(1);
/// The limit of open files, which allows one client 30 connections and 17 requests.
const FILES: usize = 200;

struct Node {
    server: Arc<Server>,
    pair: KeyPair,
    http: SocketAddr,
    https: SocketAddr,
    hop: SocketAddr,
    listeners: Vec<Listener>,
}

impl Node {
    fn start(table: Table) -> Self {
        let server = Server::new(vec![tokio::runtime::Handle::current()], FILES).unwrap();
        let pair = self_signed(HOST);
        let record = CertificateRecord {
            host: HOST.into(),
            pair: pair.clone(),
        };
        assert!(server.certificates.replace(&[record.into()]).is_empty());
        assert_eq!(server.set_table(table), None);

        let listeners = [Role::Http, Role::Https, Role::Hop].map(|role| {
            let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            Listener::start(&server, role, socket).unwrap()
        });
        let [http, https, hop] = listeners
            .each_ref()
            .map(|one| one.socket.local_addr().unwrap());
        Self {
            server,
            pair,
            http,
            https,
            hop,
            listeners: listeners.into(),
        }
    }

    /// Starts a task, and a proxy with the routes to it.
    async fn with_task(routes: &str) -> (Self, Task) {
        let task = Task::start().await;
        (Self::start(table(routes, &[task.port])), task)
    }

    async fn client(&self, is_http2: bool) -> Client {
        let protocol = if is_http2 { "h2" } else { "http/1.1" };
        let stream = connect_tls(self.https, HOST, &self.pair, protocol).await;
        Client::over(stream.unwrap(), is_http2).await
    }

    /// Sends bytes without TLS.
    async fn write(&self, request: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.http).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    }

    fn counts(&self) -> ServiceCounts {
        self.server.counts().services[&SERVICE].clone()
    }

    /// Returns the numbers of requests and errors of the task on a port.
    fn attempts(&self, port: u16) -> (u64, u64) {
        let counts = self
            .counts()
            .tasks
            .get(&task_id(port))
            .copied()
            .unwrap_or_default();
        (counts.requests, counts.errors)
    }

    async fn until_a_request_waits(&self) {
        let routing = self.server.routing.load_full();
        let destination = routing
            .sites
            .find(HOST)
            .unwrap()
            .find("/")
            .unwrap()
            .unwrap();
        while destination.service.waiting.available_permits() == limits::WAITING_OF_SERVICE {
            tokio::task::yield_now().await;
        }
    }
}

fn task_id(port: u16) -> TaskId {
    TaskId::from_bits(port.into())
}

/// Returns the table of one service with a local task on each port.
fn table(routes: &str, ports: &[u16]) -> Table {
    let routes = parse_routes(routes).unwrap();
    let backend = |&port: &u16| Backend {
        id: task_id(port),
        ports: vec![port; routes.len()],
        place: Place::Local(Ipv4Addr::LOCALHOST.into()),
        is_silent: false,
    };
    let service = Service {
        id: SERVICE,
        name: "web".into(),
        tasks: ports.iter().map(backend).collect(),
        routes,
        ..Service::default()
    };
    Table {
        services: vec![service],
        ..Table::default()
    }
}

/// Returns a socket that keeps its port from others, but refuses connections until it listens.
fn refusing() -> (TcpSocket, u16) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let port = socket.local_addr().unwrap().port();
    (socket, port)
}

/// Returns a POST whose body the test writes piece by piece.
fn streamed(path: &str) -> (Sender<Bytes, std::io::Error>, Request<Payload>) {
    let (sender, body) = Channel::new(1);
    (sender, Request::post(path).body(body.boxed()).unwrap())
}

/// Sends a piece to `/echo`, and checks that it comes back before the body ends.
async fn assert_echoes(
    sender: &mut Sender<Bytes, std::io::Error>,
    response: &mut Response<Incoming>,
) {
    sender.send_data("data: 1\n\n".into()).await.unwrap();
    let frame = response.frame().await.unwrap().unwrap();
    assert_eq!(frame.into_data().unwrap(), "data: 1\n\n");
}

/// Returns all that arrives until the connection is closed or reset.
async fn rest(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    let _ = stream.read_to_end(&mut bytes).await;
    String::from_utf8(bytes).unwrap()
}

/// Moves the clock. It is not left paused, because it would then jump whenever a socket is awaited.
async fn skip(time: Duration) {
    /// The caller may drop this future while the clock is paused.
    struct Pause;

    impl Drop for Pause {
        fn drop(&mut self) {
            tokio::time::resume();
        }
    }

    tokio::time::pause();
    let _pause = Pause;
    tokio::time::advance(time).await;
}

/// Moves the clock in steps until the future is ready, and fails after twice the time `limit`.
async fn within<T>(limit: Duration, future: impl Future<Output = T>) -> T {
    let pass = async {
        for _ in 0..40 {
            tokio::time::sleep(Duration::from_millis(2)).await;
            skip(limit / 20).await;
        }
    };
    tokio::select! {
        biased;
        result = future => result,
        () = pass => panic!("nothing has happened within {limit:?}"),
    }
}
