use std::io::Read;
use std::net::{Shutdown, TcpListener, UdpSocket};
use std::os::unix::net::UnixDatagram;

use rustix::event::{PollFd, PollFlags, Timespec};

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

fn connected(buffer: Buffer, outage: OutagePolicy) -> (Remote, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = Target::Tcp(listener.local_addr().unwrap());
    let remote = Remote::connect_with(target, buffer, outage, Box::new(Plain)).unwrap();
    (remote, listener)
}

/// Waits until the remote's socket has one of the events, or an error.
fn wait_for(remote: &Remote, events: PollFlags) {
    let mut fds = [PollFd::new(&remote.socket.as_ref().unwrap().fd, events)];
    let timeout = Timespec {
        tv_sec: 30,
        tv_nsec: 0,
    };
    assert_eq!(rustix::event::poll(&mut fds, Some(&timeout)), Ok(1));
}

/// Lets the time of the current phase pass.
fn step(remote: &mut Remote) -> io::Result<()> {
    remote.send(remote.due_at.unwrap())
}

/// Waits for the connection that is under way, and lets its first moment pass.
fn settle(remote: &mut Remote) -> io::Result<()> {
    wait_for(remote, PollFlags::OUT);
    remote.send(Timestamp::ZERO)?;
    assert_eq!(remote.phase, Phase::Settling);
    step(remote)
}

/// Returns everything that the listener's next connection has got.
fn received(remote: Remote, listener: &TcpListener) -> String {
    drop(remote);
    io::read_to_string(listener.accept().unwrap().0).unwrap()
}

/// Closes the remote's connection at the service, and then logs a line.
fn close_and_push(remote: &mut Remote, listener: &TcpListener, line: &[u8]) {
    drop(listener.accept().unwrap());
    wait_for(remote, PollFlags::RDHUP);
    remote.push(&entry(line), Timestamp::ZERO).unwrap();
}

#[test]
fn a_service_that_takes_nothing_makes_the_container_wait_or_lose() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = Target::Tcp(listener.local_addr().unwrap());
    let mut blocking = Remote::connect(target.clone(), Buffer::Blocking, Box::new(Plain)).unwrap();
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
    assert!(!dropping.is_full() && dropping.queue.counted_bytes() <= 4096);
    assert_eq!(
        dropping.queue.counted_bytes(),
        dropping.queue.len() * line.len()
    );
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
        ..OutagePolicy::default()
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
    step(&mut remote).unwrap();
    assert_eq!(remote.phase, Phase::Closed);
    step(&mut remote).unwrap();
    settle(&mut remote).unwrap();
    assert_eq!(remote.send_at(), None);
    assert_eq!(received(remote, &listener), "one\n");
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
        .push(&entry(&vec![b'x'; WAIT_BYTES]), Timestamp(0))
        .unwrap();
    assert!(remote.is_full());

    let error = remote.send(remote.send_at().unwrap()).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    remote
        .push(&entry(b"kept"), remote.send_at().unwrap())
        .unwrap();
    assert!(!remote.is_full() && remote.queue.len() == 2);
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

#[test]
fn an_outage_keeps_megabytes_in_order_and_counts_the_rest() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let service = UnixDatagram::bind(&path).unwrap();
    let target = Target::Unix(vec![path.clone()]);
    let mut remote = Remote::connect(target, Buffer::Blocking, Box::new(Plain)).unwrap();
    drop(service);
    std::fs::remove_file(&path).unwrap();

    let line = |number: usize| format!("{number:<999}");
    for number in 0..20_000 {
        let pushed = remote.push(&entry(line(number).as_bytes()), Timestamp::ZERO);
        assert_eq!(pushed.is_err(), number == 0);
        assert!(!remote.is_full());
    }
    let kept = OUTAGE_BYTES / queue::memory_of(&[0; 1000]);
    assert_eq!(remote.losses.take_all(), (20_000 - kept) as u64);

    let service = std::os::unix::net::UnixListener::bind(&path).unwrap();
    let reader = std::thread::spawn(move || io::read_to_string(service.accept().unwrap().0));
    step(&mut remote).unwrap();
    while let Some(fd) = remote.wanting_write() {
        assert!(wait_writable(Some(fd), Duration::from_secs(30)).unwrap());
        remote.send(Timestamp::ZERO).unwrap();
        assert!(!remote.is_full(), "the container waits for the backlog");
    }
    drop(remote);
    let text = reader.join().unwrap().unwrap();
    assert!(text.lines().map(str::to_owned).eq((0..kept).map(line)));
}

#[test]
fn a_limit_of_memory_replaces_the_size_of_the_buffer() {
    let dir = tempfile::tempdir().unwrap();
    let outage = OutagePolicy {
        connects_later: true,
        max_memory_bytes: Some(3 * queue::memory_of(b"line\n")),
        ..OutagePolicy::default()
    };
    let target = Target::Unix(vec![dir.path().join("log")]);
    let buffer = Buffer::Dropping { max_bytes: 1 };
    let mut remote = Remote::connect_with(target, buffer, outage, Box::new(Plain)).unwrap();
    remote.send(Timestamp::ZERO).unwrap_err();
    for _ in 0..5 {
        remote.push(&entry(b"line"), Timestamp::ZERO).unwrap();
    }
    assert_eq!((remote.queue.len(), remote.losses.take_all()), (3, 2));

    // The end of the container does not wait for the missing service.
    remote.finish().unwrap();
    assert_eq!(remote.queue.len(), 3);
}

#[test]
fn no_line_goes_into_a_connection_that_the_service_has_closed() {
    let (mut remote, listener) = connected(Buffer::Blocking, OutagePolicy::default());
    close_and_push(&mut remote, &listener, b"one");
    remote.push(&entry(b"two"), Timestamp::ZERO).unwrap();
    remote.finish().unwrap();
    assert_eq!(received(remote, &listener), "one\ntwo\n");
}

#[test]
fn a_proxy_without_its_service_gets_no_line() {
    let (mut remote, listener) = connected(Buffer::Blocking, OutagePolicy::default());
    close_and_push(&mut remote, &listener, b"one");
    close_and_push(&mut remote, &listener, b"two");
    settle(&mut remote).unwrap();
    wait_for(&remote, PollFlags::empty());
    step(&mut remote).unwrap_err();

    step(&mut remote).unwrap();
    settle(&mut remote).unwrap();
    assert_eq!(received(remote, &listener), "one\ntwo\n");
}

#[test]
fn a_service_that_closes_only_its_own_direction_gets_all_lines() {
    let (mut remote, listener) = connected(Buffer::Blocking, OutagePolicy::default());
    close_and_push(&mut remote, &listener, b"one");
    let (service, _) = listener.accept().unwrap();
    service.shutdown(Shutdown::Write).unwrap();
    wait_for(&remote, PollFlags::RDHUP);
    settle(&mut remote).unwrap();
    step(&mut remote).unwrap();

    remote.push(&entry(b"two"), Timestamp::ZERO).unwrap();
    drop(remote);
    assert_eq!(io::read_to_string(service).unwrap(), "one\ntwo\n");
}

#[test]
fn a_burst_does_not_wait_for_a_new_connection_to_settle() {
    let buffer = Buffer::Dropping { max_bytes: 8 };
    let (mut remote, listener) = connected(buffer, OutagePolicy::default());
    close_and_push(&mut remote, &listener, b"line");
    wait_for(&remote, PollFlags::OUT);
    for _ in 1..10 {
        remote.push(&entry(b"line"), Timestamp::ZERO).unwrap();
    }
    assert_eq!(received(remote, &listener), "line\n".repeat(10));
}

#[test]
fn a_write_timeout_ends_the_wait_of_the_container() {
    let outage = OutagePolicy {
        write_timeout: Some(Duration::from_secs(3)),
        ..OutagePolicy::default()
    };
    let (mut remote, _listener) = connected(Buffer::Blocking, outage);
    // The kernel's buffers take only a part of this line.
    let line = vec![b'x'; 64 << 20];
    remote.push(&entry(&line), Timestamp::ZERO).unwrap();
    assert!(remote.is_full());
    assert_eq!(remote.send_at(), Some(Timestamp::from_seconds(3)));

    let error = (0..1000).find_map(|_| step(&mut remote).err()).unwrap();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    assert!(!remote.is_full() && remote.queue.len() == 1);
}

#[test]
fn a_refused_datagram_is_counted_and_costs_no_second_line() {
    let service = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = service.local_addr().unwrap();
    let mut remote =
        Remote::connect(Target::Udp(address), Buffer::Blocking, Box::new(Plain)).unwrap();
    // A connected socket keeps its port, but the kernel refuses the datagrams of other senders.
    service.connect(address).unwrap();
    remote.push(&entry(b"lost"), Timestamp::ZERO).unwrap();
    wait_for(&remote, PollFlags::empty());

    let sender = rustix::net::getsockname(&remote.socket.as_ref().unwrap().fd).unwrap();
    rustix::net::connect(&service, &sender).unwrap();
    remote.push(&entry(b"one"), Timestamp::ZERO).unwrap();
    assert_eq!(remote.losses.take_all(), 1);
    service
        .set_read_timeout(Some(Duration::from_secs(30)))
        .unwrap();
    assert_eq!(service.recv(&mut [0; 16]).unwrap(), 4);
}
