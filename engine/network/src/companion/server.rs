//! The companion's process.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_engine_sys::fs::ignore_missing;
use shoal_engine_sys::{memory, netns, process};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use self::tables::Tables;
use super::TRANSIT_FILE;
use super::protocol::{Request, Response, SOCKET_FILE, receive, send};

mod tables;
mod tunnel;

/// Interval at which the companion checks without a daemon whether a container still needs it.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a connection that could not be accepted, for example because all descriptors are in use.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the companion and returns its exit code. `args` are the arguments after the word
/// `companion`: `--dir D`. Must be called before any thread exists.
pub fn main(args: &[OsString]) -> i32 {
    let [flag, dir] = args else {
        eprintln!("usage: shoal companion --dir DIR (started by the daemon)");
        return 2;
    };
    if flag != "--dir" {
        eprintln!("unknown option {flag:?}: the daemon starts this command with --dir DIR");
        return 2;
    }

    match run(Path::new(dir)) {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("the network companion stopped because of an error: {error}");
            1
        }
    }
}

fn run(dir: &Path) -> io::Result<()> {
    process::close_from(3)?;
    let daemon = UnixStream::from(process::take_stdin()?);
    rustix::process::chdir("/")?;
    // Signals for the daemon's terminal or process group must not reach the companion. `setsid` fails
    // only for the leader of a process group, which needs no new session.
    let _ = rustix::process::setsid();
    // `ss -p` shows this name beside each published port.
    rustix::thread::set_name(c"shoal")?;
    // Each published port takes two descriptors, one for IPv4 and one for IPv6.
    process::raise_descriptor_limit()?;

    let listener = listen(dir)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    // The daemon binds the network namespaces of its containers there.
    let namespaces = dir.with_file_name("netns");
    let socket = dir.join(SOCKET_FILE);
    let own = std::fs::metadata(&socket)?.ino();
    // No daemon can reach this companion any more if another one has replaced its socket.
    let is_replaced = || std::fs::metadata(&socket).is_ok_and(|file| file.ino() != own);
    runtime.block_on(serve(daemon, listener, namespaces, is_replaced))?;
    // A thread may still wait for a request.
    runtime.shutdown_background();
    Ok(())
}

/// Binds the socket for later daemons through a file descriptor of the directory, because the path may
/// be longer than a Unix socket address can hold.
fn listen(dir: &Path) -> io::Result<UnixListener> {
    let handle = std::fs::File::open(dir)?;
    let path = format!("/proc/self/fd/{}/{SOCKET_FILE}", handle.as_raw_fd());
    ignore_missing(std::fs::remove_file(&path))?;

    let listener = UnixListener::bind(&path)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// A response with its file descriptors.
type Reply = (Response, Vec<OwnedFd>);

/// Event of a connection to a daemon.
enum Event {
    Request(Request, Vec<OwnedFd>, oneshot::Sender<Reply>),
    Closed,
}

/// Passes the requests of a connection on, from a thread of its own. A daemon that stops in the middle
/// of a message then delays no DNS query.
fn converse(stream: UnixStream, events: mpsc::Sender<Event>) -> io::Result<()> {
    let work = move || {
        while let Ok(Some((request, descriptors))) = receive(&stream) {
            let (reply, answered) = oneshot::channel();
            let event = Event::Request(request, descriptors, reply);
            if events.blocking_send(event).is_err() {
                return;
            }

            let Ok((response, descriptors)) = answered.blocking_recv() else {
                return;
            };
            let descriptors: Vec<_> = descriptors.iter().map(std::os::fd::AsFd::as_fd).collect();
            if send(&stream, &response, &descriptors).is_err() {
                break;
            }
        }

        let _ended = events.blocking_send(Event::Closed);
    };

    std::thread::Builder::new()
        .name("daemon".to_owned())
        .spawn(work)
        .map(drop)
}

/// Serves until no daemon is connected and no container needs the companion. `namespaces` is the folder
/// with the containers' network namespaces. Also ends if `is_replaced` returns true.
async fn serve(
    daemon: UnixStream,
    listener: UnixListener,
    namespaces: PathBuf,
    is_replaced: impl Fn() -> bool,
) -> io::Result<()> {
    let listener = tokio::net::UnixListener::from_std(listener)?;
    let (events, mut received) = mpsc::channel(1);
    converse(daemon, events.clone())?;
    let mut connections = 1_usize;
    let mut tables = Tables::new();
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // A process that sleeps most of the time needs few pages of its program.
    let _ = memory::release_program();

    loop {
        tokio::select! {
            accepted = listener.accept() => match welcome(accepted, &events) {
                Ok(()) => connections += 1,
                Err(error) => {
                    eprintln!("cannot serve a daemon, which will try again: {error}");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            },
            Some(event) = received.recv() => match event {
                Event::Request(Request::HandOver, _, reply) => {
                    drop(listener);
                    let (sockets, unfinished) = hand_over(tables);
                    let _gone = reply.send(sockets);
                    for task in unfinished {
                        let _ended = task.await;
                    }

                    // The daemon closes its connection after it has received the sockets.
                    while connections > 0 && received.recv().await.is_some() {
                        connections -= 1;
                    }

                    return Ok(());
                }
                Event::Request(request, descriptors, reply) => {
                    let _gone = reply.send(answer(&mut tables, request, descriptors));
                }
                Event::Closed => {
                    connections -= 1;
                    if connections == 0 && tables.is_empty() {
                        return Ok(());
                    }
                }
            },
            _ = checks.tick(), if connections == 0 => {
                let encrypts = tables.tunnel.is_some() && netns::is_bound(&namespaces.join(TRANSIT_FILE));
                if is_replaced() || !(encrypts || is_needed(namespaces.clone()).await) {
                    return Ok(());
                }
            }
        }
    }
}

/// Begins to serve a daemon that has connected.
fn welcome(
    accepted: io::Result<(tokio::net::UnixStream, tokio::net::unix::SocketAddr)>,
    events: &mpsc::Sender<Event>,
) -> io::Result<()> {
    let stream = accepted?.0.into_std()?;
    stream.set_nonblocking(false)?;
    converse(stream, events.clone())
}

fn answer(tables: &mut Tables, request: Request, descriptors: Vec<OwnedFd>) -> Reply {
    let response = match request {
        Request::Hello => Ok(Response::Hello(tables.hello())),
        Request::Update(update) => tables.update(update, descriptors).map(|()| Response::Done),
        Request::Tunnel(request) => tunnel::answer(&mut tables.tunnel, request, descriptors),
        Request::HandOver => Err(io::Error::other("the sockets were already handed over")),
        Request::HandOverTunnel => match tables.tunnel.take().map(tunnel::Tunnel::hand_over) {
            Some(Ok(descriptors)) => return (Response::Done, descriptors),
            Some(Err(error)) => Err(error),
            None => Ok(Response::Done),
        },
    };
    let failed = |error: io::Error| Response::Failed(error.to_string());
    (response.unwrap_or_else(failed), Vec::new())
}

/// Stops serving, and returns all sockets. Also returns the tasks that finish open queries and
/// connections.
fn hand_over(tables: Tables) -> (Reply, Vec<JoinHandle<()>>) {
    match tables.sockets() {
        Ok((names, descriptors)) => {
            let sockets = (Response::HandedOver(names), descriptors);
            (sockets, tables.retire())
        }
        // The next daemon opens the sockets again.
        Err(error) => (
            (Response::Failed(error.to_string()), Vec::new()),
            Vec::new(),
        ),
    }
}

/// Returns whether a process runs in one of the namespaces that are bound in a folder.
async fn is_needed(folder: PathBuf) -> bool {
    let check = move || {
        let Ok(entries) = std::fs::read_dir(folder) else {
            return Ok(false);
        };
        let paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
        netns::has_processes(&paths)
    };
    let checked = tokio::task::spawn_blocking(check);
    // After an error, the next check decides.
    !matches!(checked.await, Ok(Ok(false)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpListener, TcpStream};
    use std::os::fd::{AsFd, BorrowedFd};

    use shoal_proto::spec::Protocol;

    use super::*;
    use crate::companion::ports::PortKey;
    use crate::companion::protocol::{ContainerTable, SocketName, Update};

    fn ask(
        stream: &UnixStream,
        request: &Request,
        sockets: &[BorrowedFd<'_>],
    ) -> (Response, Vec<OwnedFd>) {
        send(stream, request, sockets).unwrap();
        receive(stream).unwrap().unwrap()
    }

    /// Starts a server that sends everything back.
    fn container() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let stream = stream.unwrap();
                std::thread::spawn(move || std::io::copy(&mut &stream, &mut &stream));
            }
        });
        addr
    }

    fn answers(client: &mut TcpStream) -> bool {
        let mut answer = [0];
        client.write_all(b"?").unwrap();
        client
            .read_exact(&mut answer)
            .is_ok_and(|()| answer == *b"?")
    }

    #[test]
    fn a_port_is_relayed_and_handed_over() {
        let dir = tempfile::tempdir().unwrap();
        let (daemon, theirs) = UnixStream::pair().unwrap();
        let listener = listen(dir.path()).unwrap();
        let companion = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            let namespaces = PathBuf::from("/nonexistent");
            runtime
                .unwrap()
                .block_on(serve(theirs, listener, namespaces, || false))
        });

        let target = container();
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let addr = socket.local_addr().unwrap();
        let key = PortKey {
            protocol: Protocol::Tcp,
            port: addr.port(),
            host_ip: addr.ip(),
        };
        let table = ContainerTable {
            ports: BTreeMap::from([(key, vec![target])]),
            ..ContainerTable::default()
        };
        let update = Update {
            containers: BTreeMap::from([("web".to_owned(), Some(table))]),
            sockets: vec![SocketName::Port(key)],
            ..Update::default()
        };
        let (done, _) = ask(&daemon, &Request::Update(update), &[socket.as_fd()]);
        assert!(matches!(done, Response::Done), "{done:?}");
        drop(socket);
        let mut open = TcpStream::connect(addr).unwrap();
        assert!(answers(&mut open));

        // The next daemon finds the port, and takes the socket. The open connection continues.
        let next = UnixStream::connect(dir.path().join(SOCKET_FILE)).unwrap();
        let (Response::Hello(hello), _) = ask(&next, &Request::Hello, &[]) else {
            panic!("no answer");
        };
        assert!(hello.containers["web"].ports.contains(&key));
        let (Response::HandedOver(names), sockets) = ask(&next, &Request::HandOver, &[]) else {
            panic!("no sockets");
        };
        assert_eq!((names, sockets.len()), (vec![SocketName::Port(key)], 1));
        drop((daemon, next));
        assert!(answers(&mut open));
        let taken = TcpListener::from(sockets.into_iter().next().unwrap());
        taken.set_nonblocking(false).unwrap();
        let late = TcpStream::connect(addr).unwrap();
        let accepted = taken.accept().unwrap();
        assert_eq!(accepted.1, late.local_addr().unwrap());
        drop(open);
        companion.join().unwrap().unwrap();
    }
}
