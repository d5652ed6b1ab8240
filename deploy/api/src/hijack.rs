//! Responses that take the connection over. Afterwards it carries a container's streams (attach, exec) or
//! HTTP/2 (build clients) instead of HTTP/1.1.

use std::io;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt};
use http::{StatusCode, header};
use hyper::ext::ReasonPhrase;
use shoal_engine::container::{
    AttachInput, AttachStreams, InputState, OutputFrame, OutputKind, OutputStream,
};
use shoal_proto::error::Failure;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::response::{self, Response};
use crate::server::{ConnectionIo, Upgrade};
use crate::stdcopy::{self, Channel};
use crate::version::ApiVersion;

/// Content type of output as the program wrote it.
pub(crate) const RAW_STREAM: &str = "application/vnd.docker.raw-stream";
/// Content type of output in the format of [`stdcopy`], which tells stdout from stderr.
pub(crate) const MULTIPLEXED_STREAM: &str = "application/vnd.docker.multiplexed-stream";

/// Returns the content type of a container's output. The output of a terminal is a raw stream,
/// other output is multiplexed. Before API 1.42, both formats had the content type of a raw stream.
pub(crate) fn content_type(version: ApiVersion, tty: bool) -> &'static str {
    if tty || !version.at_least(42) {
        RAW_STREAM
    } else {
        MULTIPLEXED_STREAM
    }
}

/// Answers with a container's streams. If the request allows it, the streams take the connection
/// over. Otherwise, the response's body carries the output, and the client cannot send input.
pub(crate) fn respond(
    version: ApiVersion,
    upgrade: Option<Upgrade>,
    streams: AttachStreams,
) -> Response {
    // dockerd names the multiplexed format only in an answer to `Upgrade`.
    let content_type = match upgrade.as_ref().is_some_and(|upgrade| upgrade.is_requested) {
        true => content_type(version, streams.tty),
        false => RAW_STREAM,
    };
    match upgrade {
        Some(upgrade) => take_over(content_type, upgrade, async |mut io| {
            pump(&mut io, streams).await;
            io.close().await;
        }),
        None => {
            let multiplexed = !streams.tty;
            response::stream(
                content_type,
                streams
                    .output
                    .map_ok(move |frame| encode(multiplexed, frame)),
            )
        }
    }
}

/// Returns a response that ends HTTP on the connection. After the response has been sent, `session`
/// runs on the connection. As in dockerd, the status is `101` if the client sent an `Upgrade`
/// header, and otherwise `200 OK`.
pub(crate) fn take_over<F: Future<Output = ()> + Send + 'static>(
    content_type: &'static str,
    upgrade: Upgrade,
    session: impl FnOnce(ConnectionIo) -> F + Send + 'static,
) -> Response {
    let mut answer = response::empty(StatusCode::OK);
    response::set(&mut answer, header::CONTENT_TYPE, content_type);
    if upgrade.is_requested {
        *answer.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        answer
            .extensions_mut()
            .insert(ReasonPhrase::from_static(b"UPGRADED"));
        response::set(&mut answer, header::CONNECTION, "Upgrade");
        response::set(&mut answer, header::UPGRADE, "tcp");
    }

    upgrade.take_over(session);
    answer
}

/// Returns a response that ends HTTP/1.1 on the connection. `session` then speaks HTTP/2 on it, as the
/// server or as the client.
pub(crate) fn switch_to_http2<F: Future<Output = ()> + Send + 'static>(
    upgrade: Upgrade,
    session: impl FnOnce(ConnectionIo) -> F + Send + 'static,
) -> Response {
    let mut answer = response::empty(StatusCode::SWITCHING_PROTOCOLS);
    response::set(&mut answer, header::CONNECTION, "Upgrade");
    response::set(&mut answer, header::UPGRADE, "h2c");
    upgrade.take_over(session);
    answer
}

/// Carries input and output until the output ends, the client leaves, or the user types the detach
/// keys.
async fn pump<IO: AsyncRead + AsyncWrite>(io: IO, streams: AttachStreams) {
    let (mut reader, mut writer) = tokio::io::split(io);
    let cannot_write = CancellationToken::new();
    let output = async {
        let carried = carry_output(streams.output, !streams.tty, &mut writer).await;
        if carried.is_err() {
            // The client has left, but its last input may still wait in the socket.
            cannot_write.cancel();
            std::future::pending().await
        }
    };
    let input = async {
        if carry_input(&mut reader, streams.input).await == InputEnd::Complete {
            cannot_write
                .run_until_cancelled(until_left(&mut reader))
                .await;
        }
    };
    tokio::select! {
        () = output => {}
        () = input => {}
    }
}

async fn carry_output(
    mut output: OutputStream,
    multiplexed: bool,
    writer: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    while let Some(frame) = output.next().await {
        let data = match frame {
            Ok(frame) => encode(multiplexed, frame),
            Err(failure) => {
                stdcopy::frame_if(multiplexed, Channel::SystemError, error_line(&failure))
            }
        };
        writer.write_all(&data).await?;
        writer.flush().await?;
    }
    Ok(())
}

#[derive(Debug, PartialEq, Eq)]
enum InputEnd {
    /// The client has sent everything, and may still read the output.
    Complete,
    /// The client has left or detached.
    Left,
}

/// Waits until a client whose input has ended has left, see `ConnectionIo::take_over`.
pub(crate) async fn until_left(reader: &mut (impl AsyncRead + Unpin)) {
    if reader.read(&mut [0]).await.is_ok() {
        std::future::pending().await
    }
}

/// Passes input to the container.
async fn carry_input(
    reader: &mut (impl AsyncRead + Unpin),
    mut input: Option<AttachInput>,
) -> InputEnd {
    let mut buffer = BytesMut::with_capacity(64 << 10);
    loop {
        match reader.read_buf(&mut buffer).await {
            Ok(0) => {
                if let Some(open) = input {
                    open.close().await;
                }
                return InputEnd::Complete;
            }
            Ok(_) => {
                let data = buffer.split().freeze();
                let state = match &mut input {
                    Some(open) => open.write(data).await,
                    None => Ok(InputState::Closed),
                };
                match state {
                    Ok(InputState::Open) => {}
                    Ok(InputState::Closed) => input = None,
                    Ok(InputState::Detached) => return InputEnd::Left,
                    Err(failure) => {
                        debug!(
                            error = failure.message,
                            "cannot pass input to the container"
                        );
                        input = None;
                    }
                }
                buffer.reserve(64 << 10);
            }
            Err(_) => return InputEnd::Left,
        }
    }
}

fn encode(multiplexed: bool, frame: OutputFrame) -> Bytes {
    stdcopy::frame_if(multiplexed, channel(frame.output), frame.data)
}

pub(crate) fn channel(output: OutputKind) -> Channel {
    match output {
        OutputKind::Stdout => Channel::Stdout,
        OutputKind::Stderr => Channel::Stderr,
    }
}

/// Formats a failure as a line of output, for streams whose response status was already sent.
pub(crate) fn error_line(failure: &Failure) -> Bytes {
    Bytes::from(format!("Error: {}\n", failure.message))
}
