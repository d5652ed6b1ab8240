//! A container's streams over a websocket (RFC 6455), for `attach/ws`.
//!
//! ## Design notes
//! As in dockerd, output is sent in binary frames without a distinction of stdout and stderr, and
//! messages of both kinds are input. Browsers let every page open websockets to any host, so
//! requests from pages of another origin are refused.

use aws_lc_rs::digest;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::{SinkExt, Stream, StreamExt};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use shoal_engine::container::{AttachInput, AttachStreams, InputState};
use shoal_proto::error::{ErrorKind, Failure};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::frame::{CloseFrame, Frame};
use tokio_tungstenite::tungstenite::protocol::{Message, Role, WebSocketConfig};

use crate::error::ApiError;
use crate::hijack::error_line;
use crate::response::{self, Response};
use crate::server::Upgrade;

/// Text that RFC 6455 appends to the client's key.
const MAGIC: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// Longest message of a client. A message is held in memory until it is complete.
const MESSAGE_LIMIT_BYTES: usize = 16 << 20;

/// Answers a websocket handshake. The connection then carries `streams`. Output is sent in frames
/// of the kind `kind`.
///
/// # Errors
/// Fails if the request is not a handshake, or comes from a page of another origin.
pub(crate) fn respond(
    headers: &HeaderMap,
    upgrade: Option<Upgrade>,
    streams: AttachStreams,
    kind: Data,
) -> Result<Response, ApiError> {
    let text = |name: &str| {
        headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or("")
            .trim()
    };
    let key = text("sec-websocket-key");
    let is_key = STANDARD.decode(key).is_ok_and(|bytes| bytes.len() == 16);
    let handshake = text("upgrade").eq_ignore_ascii_case("websocket")
        && text("sec-websocket-version") == "13"
        && is_key;
    let Some(upgrade) = upgrade.filter(|_| handshake) else {
        return Err(ApiError::invalid(
            "not a websocket handshake: send a GET request with Upgrade, Sec-WebSocket-Key and \
             Sec-WebSocket-Version 13",
        ));
    };
    check_origin(text("origin"), text("host"))?;
    let accept =
        HeaderValue::try_from(accept_value(key)).map_err(|error| Failure::internal(&error))?;

    let mut answer = response::empty(StatusCode::SWITCHING_PROTOCOLS);
    response::set(&mut answer, header::CONNECTION, "Upgrade");
    response::set(&mut answer, header::UPGRADE, "websocket");
    answer
        .headers_mut()
        .insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    upgrade.take_over(async move |mut io| {
        pump(&mut io, streams, kind).await;
        io.close().await;
    });
    Ok(answer)
}

/// Returns the value of `Sec-WebSocket-Accept`, which proves that the server has read the client's
/// key. The library's own handshake would bring a second provider of digests.
fn accept_value(key: &str) -> String {
    let text = format!("{key}{MAGIC}");
    STANDARD.encode(digest::digest(
        &digest::SHA1_FOR_LEGACY_USE_ONLY,
        text.as_bytes(),
    ))
}

fn check_origin(origin: &str, host: &str) -> Result<(), ApiError> {
    let of_origin = origin.split_once("://").map_or(origin, |(_, rest)| rest);
    if origin.is_empty() || of_origin.eq_ignore_ascii_case(host) {
        return Ok(());
    }
    let message = format!(
        "refused to open a websocket for a page of {origin}: only pages of {host} may open one"
    );
    Err(Failure::new(ErrorKind::PermissionDenied, message).into())
}

/// Carries input and output until the output ends or the client leaves.
async fn pump(io: impl AsyncRead + AsyncWrite + Unpin, streams: AttachStreams, kind: Data) {
    let config = WebSocketConfig::default()
        .max_frame_size(Some(MESSAGE_LIMIT_BYTES))
        .max_message_size(Some(MESSAGE_LIMIT_BYTES))
        // Bounds the answers to the pings of a client that does not read.
        .max_write_buffer_size(MESSAGE_LIMIT_BYTES);
    let socket = WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await;
    let (mut writer, reader) = socket.split();

    let mut frames = streams.output;
    let mut input = streams.input;
    let output = async {
        while let Some(frame) = frames.next().await {
            let data = frame.map_or_else(|failure| error_line(&failure), |frame| frame.data);
            // Unlike `Message::Text`, a frame may contain output that is not UTF-8.
            let frame = Frame::message(data, OpCode::Data(kind), true);
            if writer.send(Message::Frame(frame)).await.is_err() {
                // The client has left, but its last input may still wait in the socket.
                drop(frames);
                return std::future::pending().await;
            }
        }
    };

    let code = tokio::select! {
        () = output => CloseCode::Normal,
        code = carry_input(reader, &mut input) => code,
    };
    if let Some(open) = input {
        open.close().await;
    }

    // Sending fails if the client has left or has closed first. `close` then sends the library's answer.
    let reason = "".into();
    let last = Message::Close(Some(CloseFrame { code, reason }));
    let _ = writer.send(last).await;
    let _ = writer.close().await;
}

/// Passes input to the container. Returns the code to close the websocket with.
async fn carry_input(
    mut messages: impl Stream<Item = Result<Message, Error>> + Unpin,
    input: &mut Option<AttachInput>,
) -> CloseCode {
    loop {
        let data = match messages.next().await {
            Some(Ok(Message::Binary(data))) => data,
            Some(Ok(Message::Text(text))) => text.into(),
            None | Some(Ok(Message::Close(_)) | Err(Error::Io(_))) => return CloseCode::Normal,
            // The library answers pings.
            Some(Ok(_)) => continue,
            Some(Err(Error::Capacity(_))) => return CloseCode::Size,
            Some(Err(_)) => return CloseCode::Protocol,
        };

        if let Some(open) = input.as_mut().filter(|_| !data.is_empty()) {
            match open.write(data).await {
                Ok(InputState::Open) => {}
                Ok(InputState::Detached) => return CloseCode::Normal,
                Ok(InputState::Closed) | Err(_) => *input = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::stream;
    use shoal_engine::container::{OutputFrame, OutputKind};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Returns all bytes that a client gets for `sent`.
    async fn answer(sent: &[u8], output: Option<&'static [u8]>, kind: Data) -> Vec<u8> {
        let (mut client, server) = tokio::io::duplex(1 << 20);
        client.write_all(sent).await.unwrap();
        let output = match output {
            Some(data) => stream::iter([Ok(OutputFrame {
                output: OutputKind::Stdout,
                data: Bytes::from_static(data),
            })])
            .boxed(),
            None => {
                client.shutdown().await.unwrap();
                stream::pending().boxed()
            }
        };
        let streams = AttachStreams {
            tty: false,
            output,
            input: None,
        };
        pump(server, streams, kind).await;

        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        received
    }

    #[tokio::test]
    async fn the_close_code_tells_which_rule_a_client_has_broken() {
        let long_ping = [&[0x89, 0xfe, 0, 126][..], &[0; 130]].concat();
        let too_long = [0x82, 0xff, 0, 0, 0, 0, 1, 0, 0, 1, 1, 2, 3, 4];
        for (sent, code, case) in [
            (&[0x88, 0x82, 0, 0, 0, 0, 3, 0xe8][..], 1000_u16, "closed"),
            (&[0x81, 0x01, b'a'], 1002, "no mask"),
            (&[0xc1, 0x80, 0, 0, 0, 0], 1002, "a reserved bit"),
            (&[0x83, 0x80, 0, 0, 0, 0], 1002, "an unknown kind"),
            (&[0x09, 0x80, 0, 0, 0, 0], 1002, "a part of a control frame"),
            (&long_ping[..], 1002, "a long control frame"),
            (&too_long[..], 1009, "a long message"),
        ] {
            let expected = [[0x88, 2], code.to_be_bytes()].concat();
            assert_eq!(answer(sent, None, Data::Binary).await, expected, "{case}");
        }
        assert!(answer(&[0x81], None, Data::Binary).await.is_empty());
    }

    #[tokio::test]
    async fn text_frames_carry_any_output() {
        let received = answer(&[], Some(b"\xff"), Data::Text).await;
        assert_eq!(received, [0x81, 1, 0xff, 0x88, 2, 3, 0xe8]);
    }

    #[tokio::test]
    async fn output_comes_in_binary_frames_and_pings_are_answered() {
        let (client, server) = tokio::io::duplex(1 << 20);
        let frame = |output, data: &[u8]| {
            Ok(OutputFrame {
                output,
                data: Bytes::copy_from_slice(data),
            })
        };
        let frames = [
            frame(OutputKind::Stdout, b"out"),
            frame(OutputKind::Stderr, &[b'e'; 300]),
        ];
        let (end, ended) = tokio::sync::oneshot::channel::<()>();
        let tail = stream::once(async move { drop(ended.await) }).filter_map(|()| async { None });
        let output = stream::iter(frames).chain(tail).boxed();
        let pump = tokio::spawn(pump(
            server,
            AttachStreams {
                tty: false,
                output,
                input: None,
            },
            Data::Binary,
        ));
        let (mut reader, mut writer) = tokio::io::split(client);
        let mut buffer = vec![0; 5 + 4 + 300];
        reader.read_exact(&mut buffer).await.unwrap();
        assert_eq!(&buffer[..9], b"\x82\x03out\x82\x7e\x01\x2c");
        writer
            .write_all(&[0x89, 0x82, 0, 0, 0, 0, b'h', b'i'])
            .await
            .unwrap();
        let mut pong = [0; 4];
        reader.read_exact(&mut pong).await.unwrap();
        assert_eq!(&pong, b"\x8a\x02hi");
        drop(end);
        let mut rest = Vec::new();
        reader.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, [0x88, 2, 3, 0xe8]);
        pump.await.unwrap();
    }

    #[test]
    fn the_handshake_of_rfc_6455_is_accepted() {
        assert_eq!(
            accept_value("dGhlIHNhbXBsZSBub25jZQ=="),
            "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
        );
    }

    #[test]
    fn pages_of_other_origins_are_refused() {
        assert!(check_origin("", "d").is_ok() && check_origin("http://d:1", "D:1").is_ok());
        assert_eq!(
            check_origin("http://evil.example", "d")
                .unwrap_err()
                .status(),
            StatusCode::FORBIDDEN
        );
        assert!(check_origin("null", "d").is_err());
    }
}
