//! The byte stream that hyper reads requests from and writes responses to.
//!
//! ## Design notes
//! hyper reads and checks all HTTP. This stream between the socket and hyper exists for three
//! features that hyper does not have and that dockerd's clients rely on:
//!
//! - **Queries without percent-encoding** (see [`super::head`]). The stream passes on one request
//!   at a time. It learns from hyper where a body ends, so that it never changes a byte of a body.
//! - **Raw streams without `Upgrade`.** dockerd lets clients take a connection over (attach, exec)
//!   whether or not they sent `Upgrade: tcp`. A client that did not send it gets `200 OK` without a
//!   length. hyper hands a connection over only after a `101` and gives every `200` a length. So
//!   the stream drops the head that hyper writes, and [`super::serve_connection`] sends the head
//!   that dockerd would send.
//! - **Clients that close only their sending side.** Such a client may still want the response
//!   (`printf … | nc -N`), but an event stream must end when its client has disconnected. hyper has
//!   one setting for both cases. It is set to treat the end of input as a disconnected client. This
//!   stream therefore hides the end of input from hyper while a response is incomplete, unless the
//!   client has closed both directions. Only unix sockets report that both directions are closed
//!   (`POLLHUP`). The end of input also counts as a disconnect, after a pause for quick responses, in two cases:
//!   on TCP, and if the request came from an HTTP library. Such a library keeps its sending side open, but a relay
//!   such as `docker system dial-stdio` closes only that side when its own client has left. On requests that may
//!   take the connection over, the end of input is just the end of the container's input.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use shoal_engine_sys::socket::{has_undelivered_data, send_separately};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::Sleep;

use super::activity::{Activity, BodyLength};
use super::head::{ends_with_empty_line, head_length, is_tls, with_encoded_target};
use crate::client::HeadReader;

/// Pause between two checks whether a client that has closed its sending side has disconnected.
const HANG_UP_CHECK: Duration = Duration::from_millis(500);

/// Time between the head of a raw stream and its first output, for a client that may lose output otherwise.
const HEAD_START: Duration = Duration::from_millis(20);

/// Time that a client has for closing a raw stream after the output has ended.
const LINGER: Duration = Duration::from_secs(2);

/// The first bytes of a client that speaks HTTP/2.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Maximum length in bytes of a request's head in which this stream percent-encodes the target.
/// Longer heads reach hyper unchanged, because hyper's own limit is larger.
const HEAD_LIMIT_BYTES: usize = 64 << 10;

/// A client's connection: a unix socket, TCP, or TCP with TLS.
pub(crate) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {
    /// Returns whether a client that has closed its sending side has also closed its receiving
    /// side, or `None` if this kind of connection cannot tell.
    fn is_gone(&self) -> Option<bool>;

    /// Sends data so that the client's read ends with it. Returns the number of bytes that were sent, which
    /// is 0 if this connection cannot do so.
    fn send_separately(&self, _: &[u8]) -> usize {
        0
    }

    /// Returns whether a reset of the connection would destroy output.
    fn has_undelivered_data(&self) -> bool {
        false
    }
}

impl Transport for UnixStream {
    fn is_gone(&self) -> Option<bool> {
        let mut fds = [PollFd::new(self, PollFlags::empty())];
        let now = Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        poll(&mut fds, Some(&now)).ok()?;
        Some(fds[0].revents().intersects(PollFlags::HUP | PollFlags::ERR))
    }

    fn send_separately(&self, data: &[u8]) -> usize {
        send_separately(self, data).unwrap_or(0)
    }
}

impl Transport for TcpStream {
    fn is_gone(&self) -> Option<bool> {
        None
    }

    fn has_undelivered_data(&self) -> bool {
        has_undelivered_data(self).unwrap_or(false)
    }
}

impl Transport for tokio_rustls::server::TlsStream<TcpStream> {
    fn is_gone(&self) -> Option<bool> {
        None
    }

    fn has_undelivered_data(&self) -> bool {
        has_undelivered_data(self.get_ref().0).unwrap_or(false)
    }
}

/// The kind of input that hyper reads next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Input {
    /// The head of a request. `in_turn`: whether the client had received the previous response when
    /// it sent this head.
    Head { in_turn: bool },
    /// The rest of a body of known length, in bytes. After the last byte, hyper reads only to
    /// notice that the client has disconnected.
    Body(u64),
    /// A chunked body. Only hyper knows where such a body ends, so hyper may also get the start of
    /// the next head. `last` holds the last three bytes that hyper got. If they end with an empty
    /// line, hyper got only complete requests.
    Chunks { last: [u8; 3] },
    /// Input whose kind is unknown, because hyper got the start of a head together with a chunked
    /// body. The rest of the input is passed on unchanged.
    Unknown,
}

/// The next check whether a client that has closed its sending side has disconnected.
struct HangUpCheck {
    at: Pin<Box<Sleep>>,
    /// Whether a handler already waited for the rest of its request's body when the pause before
    /// this check began.
    awaited_body: bool,
}

/// The byte stream of one connection, between the socket and hyper.
pub(crate) struct ConnectionIo {
    transport: Box<dyn Transport>,
    activity: Arc<Activity>,
    input: Input,
    /// The part of the current request's head that hyper has not read yet.
    head: Bytes,
    /// Input that was read from the transport but not yet passed on.
    ahead: BytesMut,
    /// Whether some output has not been flushed yet. Until it is flushed, the end of input is
    /// hidden from hyper. Otherwise, hyper would close the connection before the last bytes of
    /// output are sent.
    unflushed: bool,
    /// Whether the client has closed its sending side.
    ended: bool,
    /// Whether a handler has taken the connection over, so that it carries no more HTTP.
    taken_over: bool,
    /// Whether the end of input was reported to the handler that has taken the connection over.
    end_told: bool,
    hang_up_check: Option<HangUpCheck>,
    /// Time until which output is held back, see [`Self::send_head`].
    held: Option<Pin<Box<Sleep>>>,
}

impl ConnectionIo {
    pub(crate) fn new(transport: Box<dyn Transport>, activity: Arc<Activity>) -> Self {
        Self {
            transport,
            activity,
            input: Input::Head { in_turn: true },
            head: Bytes::new(),
            ahead: BytesMut::new(),
            unflushed: false,
            ended: false,
            taken_over: false,
            end_told: false,
            hang_up_check: None,
            held: None,
        }
    }

    /// Waits for the first bytes of the client, and returns whether it speaks HTTP/2. The bytes are read
    /// again later.
    pub(crate) async fn begins_http2(&mut self) -> io::Result<bool> {
        while !self.ended && self.ahead.len() < HTTP2_PREFACE.len() {
            if !HTTP2_PREFACE.starts_with(&self.ahead) {
                return Ok(false);
            }
            poll_fn(|task| self.poll_ahead(task)).await?;
        }
        Ok(self.ahead.starts_with(HTTP2_PREFACE))
    }

    /// Ends HTTP on the connection. `read_ahead` is the input that hyper had read but not used.
    /// From now on, the end of input is reported once. A read after it waits until the client has
    /// left, and then fails.
    pub(crate) fn take_over(&mut self, read_ahead: &[u8]) {
        self.taken_over = true;
        let rest = std::mem::take(&mut self.ahead);
        self.ahead.extend_from_slice(read_ahead);
        self.ahead
            .extend_from_slice(&std::mem::take(&mut self.head));
        self.ahead.extend_from_slice(&rest);
    }

    /// Sends the head that precedes a raw stream, so that the client does not read output together with it.
    ///
    /// A Unix socket guarantees this for its own peer. But the peer may be a proxy or an SSH tunnel, so a
    /// client that is known to lose output also gets a pause. With dockerd it loses nothing, because dockerd
    /// is slower and sends the output later.
    pub(crate) async fn send_head(&mut self, head: &[u8], reader: HeadReader) -> io::Result<()> {
        let sent = match reader {
            HeadReader::Buffered => 0,
            HeadReader::Lossy | HeadReader::Unknown => self.transport.send_separately(head),
        };
        self.write_all(&head[sent..]).await?;
        self.flush().await?;

        let pauses = match reader {
            HeadReader::Buffered => false,
            HeadReader::Lossy => true,
            HeadReader::Unknown => sent < head.len(),
        };
        self.held = pauses.then(|| Box::pin(tokio::time::sleep(HEAD_START)));
        Ok(())
    }

    /// Ends a raw stream. Input that meets a closed socket resets the connection, and a slow client would lose
    /// its last output. So this function discards input until the client has closed its side, or has had some
    /// time and got all output.
    pub(crate) async fn close(mut self) {
        if self.shutdown().await.is_err() {
            return;
        }
        while tokio::time::timeout(LINGER, self.discard_input())
            .await
            .is_err()
            && self.transport.has_undelivered_data()
        {}
    }

    async fn discard_input(&mut self) {
        while !self.ended && poll_fn(|task| self.poll_ahead(task)).await.is_ok() {
            self.ahead.clear();
        }
    }

    /// Updates `input`, the kind of input that hyper reads next.
    fn update_input(&mut self, task: &mut Context<'_>) {
        if let Some(length) = self.activity.take_new_request() {
            self.input = match (self.input, length) {
                (Input::Head { .. }, BodyLength::Bytes(length)) => Input::Body(length),
                (Input::Head { .. }, BodyLength::Chunked) => Input::Chunks { last: [0; 3] },
                // hyper found this request in bytes that it got as part of a chunked body.
                _ => Input::Unknown,
            };
        }

        let is_answered = !self.activity.is_busy(task) && !self.unflushed;
        match self.input {
            Input::Body(0) if is_answered => {
                let in_turn = self.ahead.is_empty();
                self.input = Input::Head { in_turn };
            }
            Input::Chunks { last }
                if is_answered
                    && self.activity.is_body_finished()
                    && ends_with_empty_line(&last) =>
            {
                self.input = Input::Head { in_turn: true };
            }
            _ => {}
        }
    }

    /// Reads until a head is complete or the input has ended.
    fn poll_head(&mut self, task: &mut Context<'_>, in_turn: bool) -> Poll<io::Result<()>> {
        while self.head.is_empty() {
            if let Some(length) = head_length(&self.ahead) {
                self.head = with_encoded_target(self.ahead.split_to(length).freeze());
                self.activity.pass_head(in_turn);
            } else if self.ended || self.ahead.len() >= HEAD_LIMIT_BYTES || is_tls(&self.ahead) {
                // An incomplete or too long head is passed on, so that hyper reports the error.
                self.head = self.ahead.split().freeze();
                self.input = Input::Unknown;
                break;
            } else {
                ready!(self.poll_ahead(task))?;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Reads from the transport. Clients in Python end a TLS connection without announcing it. As in dockerd,
    /// this is a normal end of the input.
    fn poll_transport(
        &mut self,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match ready!(Pin::new(&mut self.transport).poll_read(task, buffer)) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            read => Poll::Ready(read),
        }
    }

    /// Reads input from the transport into `ahead`, without passing it on.
    fn poll_ahead(&mut self, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut space = [0; 4096];
        let mut buffer = ReadBuf::new(&mut space);
        ready!(self.poll_transport(task, &mut buffer))?;
        self.ended = buffer.filled().is_empty();
        self.ahead.extend_from_slice(buffer.filled());
        Poll::Ready(Ok(()))
    }

    /// Passes on at most `limit` bytes of input and returns their number, which is 0 at the end of
    /// input.
    fn poll_input(
        &mut self,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
        limit: u64,
    ) -> Poll<io::Result<usize>> {
        let space = usize::try_from(limit)
            .unwrap_or(usize::MAX)
            .min(buffer.remaining());
        if !self.ahead.is_empty() {
            let length = self.ahead.len().min(space);
            buffer.put_slice(&self.ahead.split_to(length));
            return Poll::Ready(Ok(length));
        }
        if self.ended {
            return Poll::Ready(Ok(0));
        }

        let before = buffer.filled().len();
        if space == buffer.remaining() {
            ready!(self.poll_transport(task, buffer))?;
        } else {
            let mut part = ReadBuf::new(buffer.initialize_unfilled_to(space));
            ready!(self.poll_transport(task, &mut part))?;
            let length = part.filled().len();
            buffer.advance(length);
        }
        let length = buffer.filled().len() - before;
        self.ended = length == 0 && space > 0;
        Poll::Ready(Ok(length))
    }

    /// Reads input for hyper while the connection carries HTTP. Returns when `buffer` has new bytes
    /// or the input has ended.
    fn poll_request(
        &mut self,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.head.is_empty() {
            self.update_input(task);
            if let Input::Head { in_turn } = self.input {
                ready!(self.poll_head(task, in_turn))?;
            }
        }
        if !self.head.is_empty() {
            let length = self.head.len().min(buffer.remaining());
            buffer.put_slice(&self.head.split_to(length));
            return Poll::Ready(Ok(()));
        }

        match self.input {
            Input::Head { .. } => {}
            Input::Body(0) => {
                if self.ahead.is_empty() && !self.ended {
                    ready!(self.poll_ahead(task))?;
                }
                if !self.ahead.is_empty() {
                    // Hold back the next request until the response to the current one is complete.
                    // This task is then woken.
                    return Poll::Pending;
                }
            }
            Input::Body(left) => {
                let length = ready!(self.poll_input(task, buffer, left))?;
                self.input = Input::Body(left - length as u64);
            }
            Input::Chunks { mut last } => {
                let before = buffer.filled().len();
                ready!(self.poll_input(task, buffer, u64::MAX))?;
                let new = &buffer.filled()[before..];
                for byte in &new[new.len().saturating_sub(3)..] {
                    last = [last[1], last[2], *byte];
                }
                self.input = Input::Chunks { last };
            }
            Input::Unknown => {
                ready!(self.poll_input(task, buffer, u64::MAX))?;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Waits until the end of input may be reported to hyper, or to the handler that has taken the
    /// connection over.
    ///
    /// After the end of input, a handler that still waits for the rest of its request's body would
    /// wait forever. So the end is also reported to hyper while a response is incomplete, and hyper
    /// then fails the body. This happens only after a pause, because a complete body may not have
    /// reached its handler yet.
    fn poll_end(&mut self, task: &mut Context<'_>) -> Poll<()> {
        if !self.taken_over && !self.activity.is_busy(task) && !self.unflushed {
            return Poll::Ready(());
        }
        loop {
            let is_gone = self.transport.is_gone();
            if is_gone == Some(true) {
                return Poll::Ready(());
            }
            let is_raw = self.taken_over || self.activity.may_take_over();
            let awaits_body = !self.taken_over && self.activity.awaits_body();
            if is_gone.is_none() && is_raw && !awaits_body {
                return Poll::Pending;
            }

            let check = self.hang_up_check.get_or_insert_with(|| HangUpCheck {
                at: Box::pin(tokio::time::sleep(HANG_UP_CHECK)),
                awaited_body: awaits_body,
            });
            ready!(check.at.as_mut().poll(task));
            let awaited_body = check.awaited_body;
            self.hang_up_check = None;
            let has_left = !is_raw && (is_gone.is_none() || self.activity.names_agent());
            if has_left || awaited_body && awaits_body {
                return Poll::Ready(());
            }
        }
    }
}

impl AsyncRead for ConnectionIo {
    fn poll_read(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        if this.taken_over {
            ready!(this.poll_input(task, buffer, u64::MAX))?;
        } else {
            ready!(this.poll_request(task, buffer))?;
        }
        if buffer.filled().len() > before || buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }

        if this.taken_over && !this.end_told {
            this.end_told = true;
            return Poll::Ready(Ok(()));
        }
        ready!(this.poll_end(task));
        if this.taken_over {
            Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
        } else {
            Poll::Ready(Ok(()))
        }
    }
}

impl AsyncWrite for ConnectionIo {
    fn poll_write(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if !this.taken_over && this.activity.is_taken_over() {
            // Discard `data`, which is the head of hyper's bare `101` (see `Activity::respond`).
            return Poll::Ready(Ok(data.len()));
        }
        this.unflushed = true;
        if let Some(held) = &mut this.held {
            ready!(held.as_mut().poll(task));
            this.held = None;
        }
        Pin::new(&mut this.transport).poll_write(task, data)
    }

    fn poll_flush(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(Pin::new(&mut this.transport).poll_flush(task))?;
        let was_unflushed = std::mem::take(&mut this.unflushed);
        if was_unflushed && (this.ended || !this.ahead.is_empty()) {
            // Wakes the reading side, which may wait for this flush before it reports the end of
            // input or reads the next request.
            task.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().transport).poll_shutdown(task)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn a_late_client_still_reads_the_head_without_the_output() {
        for reader in [HeadReader::Lossy, HeadReader::Unknown] {
            let (here, mut there) = UnixStream::pair().expect("pair");
            let mut io = ConnectionIo::new(Box::new(here), Arc::default());
            io.take_over(b"");
            io.send_head(b"head", reader).await.expect("write");
            io.write_all(b"output").await.expect("write");
            drop(io);
            let mut seen = [0; 64];
            let length = there.read(&mut seen).await.expect("read");
            assert_eq!(&seen[..length], b"head");
            let mut rest = Vec::new();
            there.read_to_end(&mut rest).await.expect("read");
            assert_eq!(rest, b"output");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn on_a_unix_socket_only_a_lossy_client_gets_a_pause() {
        for reader in [HeadReader::Buffered, HeadReader::Lossy, HeadReader::Unknown] {
            let (here, _there) = UnixStream::pair().expect("pair");
            here.writable().await.expect("writable");
            let mut io = ConnectionIo::new(Box::new(here), Arc::default());
            io.take_over(b"");
            io.send_head(b"head", reader).await.expect("write");
            let pauses = io.write_all(b"output").now_or_never().is_none();
            assert_eq!(pauses, reader == HeadReader::Lossy, "{reader:?}");
        }
    }

    #[tokio::test]
    async fn late_input_costs_a_slow_client_no_output() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("bind");
        let address = listener.local_addr().expect("address");
        let mut there = TcpStream::connect(address).await.expect("connect");
        let (here, _) = listener.accept().await.expect("accept");
        here.writable().await.expect("writable");
        let fill = || here.try_write(&[0; 4096]).ok();
        let sent: usize = std::iter::from_fn(fill).sum();
        let closing = tokio::spawn(ConnectionIo::new(Box::new(here), Arc::default()).close());

        tokio::time::pause();
        tokio::time::sleep(LINGER * 10).await;
        tokio::time::resume();
        there.write_all(b"late").await.expect("write");
        let read = there.read_to_end(&mut Vec::new()).await;
        assert_eq!(read.expect("read"), sent);
        drop(there);
        closing.await.expect("closed");
    }

    /// Fails each read as TLS does after an end that the client has not announced.
    struct Unannounced;

    impl AsyncRead for Unannounced {
        fn poll_read(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()))
        }
    }

    impl Transport for tokio::io::Join<Unannounced, tokio::io::Sink> {
        fn is_gone(&self) -> Option<bool> {
            None
        }
    }

    #[tokio::test]
    async fn an_unannounced_end_of_tls_is_the_end_of_the_input() {
        let transport = tokio::io::join(Unannounced, tokio::io::sink());
        let mut io = ConnectionIo::new(Box::new(transport), Arc::default());
        io.take_over(b"typed");
        let mut input = Vec::new();
        io.read_to_end(&mut input).await.expect("read");
        assert_eq!(input, b"typed");
    }

    #[tokio::test]
    async fn input_that_was_read_ahead_comes_first_after_a_take_over() {
        let (here, mut there) = UnixStream::pair().expect("pair");
        let mut io = ConnectionIo::new(Box::new(here), Arc::default());
        let head = b"POST /exec/a/start HTTP/1.1\r\n\r\n";
        there
            .write_all(&[&head[..], b"two"].concat())
            .await
            .expect("write");
        let mut seen = [0; 256];
        assert_eq!(io.read(&mut seen).await.expect("read"), head.len());
        io.take_over(b"one");
        let mut input = [0; 6];
        io.read_exact(&mut input).await.expect("read");
        assert_eq!(&input, b"onetwo");
    }
}
