//! A container's streams over a websocket (RFC 6455), for `attach/ws`.
//!
//! ## Design notes
//! As in dockerd, output is sent in binary frames without a distinction of stdout and stderr, and
//! data frames of every kind are input. Payloads are passed on in pieces, so that memory use does
//! not depend on the length of a frame. Browsers let every page open websockets to any host, so
//! requests from pages of another origin are refused.

use aws_lc_rs::digest;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, BytesMut};
use futures::StreamExt;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use shoal_engine::container::{AttachInput, AttachStreams, InputState};
use shoal_proto::error::{ErrorKind, Failure};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Mutex;

use crate::error::ApiError;
use crate::hijack::error_line;
use crate::response::{self, Response};
use crate::server::Upgrade;

/// Text that RFC 6455 appends to the client's key.
const MAGIC: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// Maximum number of payload bytes that are held in memory at a time.
const PIECE: usize = 32 << 10;

/// Kind of a frame that contains text.
pub(crate) const TEXT: u8 = 0x1;
/// Kind of a frame that contains bytes.
pub(crate) const BINARY: u8 = 0x2;
const CLOSE: u8 = 0x8;
const PING: u8 = 0x9;
const PONG: u8 = 0xa;
/// Longest payload of a control frame, in bytes.
const LONGEST_CONTROL: u64 = 125;
/// Close code of a normal end.
const ENDED: u16 = 1000;
/// Close code of a protocol error.
const WRONG: u16 = 1002;

/// Answers a websocket handshake. The connection then carries `streams`. Output is sent in frames
/// of the kind `kind`, [`TEXT`] or [`BINARY`].
///
/// # Errors
/// Fails if the request is not a handshake, or comes from a page of another origin.
pub(crate) fn respond(
    headers: &HeaderMap,
    upgrade: Option<Upgrade>,
    streams: AttachStreams,
    kind: u8,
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
/// key.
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
async fn pump<IO: AsyncRead + AsyncWrite>(io: IO, streams: AttachStreams, kind: u8) {
    let mut frames = streams.output;
    let mut input = streams.input;
    let (mut reader, writer) = tokio::io::split(io);
    let writer = Mutex::new(writer);
    let output = async {
        while let Some(frame) = frames.next().await {
            let data = frame.map_or_else(|failure| error_line(&failure), |frame| frame.data);
            if send(&writer, kind, &data).await.is_err() {
                // The client has left, but its last input may still wait in the socket.
                drop(frames);
                return std::future::pending().await;
            }
        }
    };

    let code = tokio::select! {
        () = output => ENDED,
        code = carry_input(&mut reader, &writer, &mut input) => code,
    };
    if let Some(open) = input {
        open.close().await;
    }
    // Ignore errors, because sending fails if the client has already disconnected.
    let _ = send(&writer, CLOSE, &code.to_be_bytes()).await;
    let _ = writer.lock().await.shutdown().await;
}

/// Passes input to the container and answers pings. Returns the code to close the websocket with.
async fn carry_input<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    reader: &mut R,
    writer: &Mutex<W>,
    input: &mut Option<AttachInput>,
) -> u16 {
    let mut payload = BytesMut::new();
    loop {
        let frame = match Head::read(reader).await {
            Ok(frame) => frame,
            Err(code) => return code,
        };
        if frame.kind == CLOSE {
            return ENDED;
        }

        let mut left = frame.length;
        let mut offset = 0;
        while left > 0 {
            let length = usize::try_from(left).unwrap_or(PIECE).min(PIECE);
            payload.resize(length, 0);
            if reader.read_exact(&mut payload).await.is_err() {
                return ENDED;
            }
            frame.unmask(&mut payload, offset);
            left -= length as u64;
            offset += length;

            let data = payload.split().freeze();
            if frame.kind == PING {
                if send(writer, PONG, &data).await.is_err() {
                    return ENDED;
                }
            } else if frame.kind < CLOSE
                && let Some(open) = input
            {
                match open.write(data).await {
                    Ok(InputState::Open) => {}
                    Ok(InputState::Detached) => return ENDED,
                    Ok(InputState::Closed) | Err(_) => *input = None,
                }
            }
        }
        if frame.kind == PING && frame.length == 0 && send(writer, PONG, &[]).await.is_err() {
            return ENDED;
        }
    }
}

async fn send<W: AsyncWrite + Unpin>(
    writer: &Mutex<W>,
    kind: u8,
    data: &[u8],
) -> std::io::Result<()> {
    let mut frame = BytesMut::with_capacity(data.len() + 10);
    put_head(&mut frame, kind, data.len());
    frame.put_slice(data);
    let mut writer = writer.lock().await;
    writer.write_all(&frame).await?;
    writer.flush().await
}

/// Writes the head of a complete, unmasked frame.
fn put_head(frame: &mut BytesMut, kind: u8, length: usize) {
    frame.put_u8(0x80 | kind);
    match (u8::try_from(length), u16::try_from(length)) {
        (Ok(short), _) if u64::from(short) <= LONGEST_CONTROL => frame.put_u8(short),
        (_, Ok(middle)) => {
            frame.put_u8(126);
            frame.put_u16(middle);
        }
        _ => {
            frame.put_u8(127);
            frame.put_u64(length as u64);
        }
    }
}

/// Head of a client's frame.
#[derive(Debug, PartialEq, Eq)]
struct Head {
    kind: u8,
    length: u64,
    mask: [u8; 4],
}

impl Head {
    /// Reads a head. Returns the close code if the connection has ended or the client breaks the
    /// protocol.
    async fn read(reader: &mut (impl AsyncRead + Unpin)) -> Result<Self, u16> {
        let mut start = [0; 2];
        reader.read_exact(&mut start).await.map_err(|_| ENDED)?;
        let kind = start[0] & 0x0f;
        let is_last = start[0] & 0x80 != 0;
        let reserved = start[0] & 0x70;
        let masked = start[1] & 0x80 != 0;
        let length = match start[1] & 0x7f {
            126 => u64::from(reader.read_u16().await.map_err(|_| ENDED)?),
            127 => reader.read_u64().await.map_err(|_| ENDED)?,
            short => u64::from(short),
        };
        let is_control = kind >= CLOSE;
        let known = matches!(kind, 0..=BINARY | CLOSE..=PONG);
        if !masked
            || reserved != 0
            || !known
            || is_control && (!is_last || length > LONGEST_CONTROL)
            || length >> 63 != 0
        {
            return Err(WRONG);
        }
        let mut mask = [0; 4];
        reader.read_exact(&mut mask).await.map_err(|_| ENDED)?;
        Ok(Self { kind, length, mask })
    }

    /// Unmasks a piece of the payload that begins at this offset.
    fn unmask(&self, piece: &mut [u8], offset: usize) {
        for (index, byte) in piece.iter_mut().enumerate() {
            *byte ^= self.mask[(offset + index) % 4];
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::stream;
    use shoal_engine::container::{OutputFrame, OutputKind};

    use super::*;

    #[tokio::test]
    async fn heads_are_read_and_rules_kept() {
        let read = async |bytes: &[u8]| Head::read(&mut &*bytes).await;
        let mask = [1, 2, 3, 4];
        assert_eq!(
            read(&[0x81, 0x85, 1, 2, 3, 4]).await,
            Ok(Head {
                kind: 1,
                length: 5,
                mask
            })
        );
        assert_eq!(
            read(&[0x02, 0xfe, 1, 0, 1, 2, 3, 4]).await,
            Ok(Head {
                kind: 2,
                length: 256,
                mask
            })
        );
        let long = [0x82, 0xff, 0, 0, 0, 1, 0, 0, 0, 0, 1, 2, 3, 4];
        assert_eq!(
            read(&long).await,
            Ok(Head {
                kind: 2,
                length: 1 << 32,
                mask
            })
        );
        for wrong in [
            &[0x81, 0x05, 0, 0, 0, 0][..],
            &[0xc1, 0x80, 0, 0, 0, 0],
            &[0x83, 0x80, 0, 0, 0, 0],
        ] {
            assert_eq!(read(wrong).await, Err(WRONG), "{wrong:?}");
        }
        assert_eq!(
            read(&[0x09, 0x80, 0, 0, 0, 0]).await,
            Err(WRONG),
            "a part of a control frame"
        );
        assert_eq!(
            read(&[0x89, 0xfe, 1, 0, 0, 0, 0, 0]).await,
            Err(WRONG),
            "a long control frame"
        );
        assert_eq!(read(&[0x81]).await, Err(ENDED));
        let mut text = *b"hello";
        Head {
            kind: 1,
            length: 5,
            mask,
        }
        .unmask(&mut text, 2);
        assert_eq!(text, [b'h' ^ 3, b'e' ^ 4, b'l' ^ 1, b'l' ^ 2, b'o' ^ 3]);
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
            BINARY,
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
