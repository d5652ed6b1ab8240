//! Carries a stream of the API over a websocket.
//!
//! Binary messages are the stream's bytes. A browser does not tell a page why a handshake has
//! failed, so the server accepts it first, and then sends text: `{"type": CONTENT-TYPE}` when the
//! stream begins, and `{"message": TEXT}` if it fails.
//!
//! A browser reads a websocket without limit, however slow the page is. The page therefore confirms
//! each binary message with a text message, and the server stays at most [`WINDOW`] messages ahead.

use std::pin::pin;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::{Bytes, BytesMut};
use futures::{SinkExt as _, Stream, StreamExt as _, TryStreamExt as _};
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt as _, Either, Full};
use hyper::body::Incoming;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{Semaphore, mpsc};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use crate::backend::{Backend, Call};
use crate::origin;
use crate::response::{Error, Response};

const WINDOW: usize = 64;
const CHUNK_BYTES: usize = 16 << 10;
/// Longest text that can be pasted into a terminal at once.
const INPUT_LIMIT_BYTES: usize = 1 << 20;

type Socket = WebSocketStream<TokioIo<Upgraded>>;
type Failure = Box<dyn std::error::Error>;

/// A stream whose handshake is being answered.
pub(crate) struct Relay {
    upgrade: OnUpgrade,
    call: Call,
}

impl Relay {
    pub(crate) fn accept(
        request: Request<Incoming>,
        call: Call,
    ) -> Result<(Self, Response), Error> {
        let response = handshake(origin::header(&request, "sec-websocket-key"))?;
        let upgrade = hyper::upgrade::on(request);
        Ok((Self { upgrade, call }, response))
    }

    /// Returns when the daemon or the browser ends the stream.
    pub(crate) async fn run(self, backend: &impl Backend) {
        let Ok(connection) = self.upgrade.await else {
            return;
        };
        let config = WebSocketConfig::default().max_message_size(Some(INPUT_LIMIT_BYTES));
        let mut socket =
            Socket::from_raw_socket(TokioIo::new(connection), Role::Server, Some(config)).await;

        // Sending fails only if the browser has left.
        if let Err(failure) = relay(&mut socket, backend, self.call).await {
            let notice = json!({ "message": failure.to_string() });
            let _ = socket.send(Message::text(notice.to_string())).await;
        }
        let _ = socket.close(None).await;

        // Unread confirmations would reset the connection, and the browser would lose the last output.
        while let Some(Ok(_)) = socket.next().await {}
    }
}

/// Returns the answer of RFC 6455. The library's own handshake would bring a second provider of digests.
fn handshake(key: &str) -> Result<Response, Error> {
    if key.is_empty() {
        return Err(Error::new(
            StatusCode::BAD_REQUEST,
            "a stream needs a websocket",
        ));
    }

    let text = format!("{key}258EAFA5-E914-47DA-95CA-C5AB0DC85B11");
    let proof = BASE64_STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, text.as_bytes()));
    http::Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_ACCEPT, proof)
        .header(header::SEC_WEBSOCKET_PROTOCOL, "shoal")
        .body(Either::Left(Full::default()))
        .map_err(|error| Error::new(StatusCode::INTERNAL_SERVER_ERROR, error))
}

async fn relay(socket: &mut Socket, backend: &impl Backend, call: Call) -> Result<(), Failure> {
    let response = backend.send(call).await.map_err(|error| error.message)?;
    let content_type = response.headers().get(header::CONTENT_TYPE);
    let notice = json!({ "type": content_type.map_or(Ok(""), HeaderValue::to_str)? });
    socket.send(Message::text(notice.to_string())).await?;

    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let output = response.into_body().into_data_stream().err_into();
        return pump(socket, output, tokio::io::sink()).await;
    }

    let (reader, writer) = tokio::io::split(TokioIo::new(hyper::upgrade::on(response).await?));
    pump(
        socket,
        futures::stream::try_unfold(reader, read_chunk),
        writer,
    )
    .await
}

async fn read_chunk<R: AsyncRead + Unpin>(mut reader: R) -> Result<Option<(Bytes, R)>, Failure> {
    let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
    let length = reader.read_buf(&mut chunk).await?;
    Ok((length > 0).then(|| (chunk.freeze(), reader)))
}

async fn pump(
    socket: &mut WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>,
    output: impl Stream<Item = Result<Bytes, Failure>>,
    mut input: impl AsyncWrite + Unpin,
) -> Result<(), Failure> {
    let (mut sender, mut receiver) = socket.split();
    let window = Semaphore::new(WINDOW);
    // A program that echoes a long input reads on only while confirmations overtake that input.
    let (queue, mut queued) = mpsc::channel::<Bytes>(WINDOW);

    let send = async {
        let mut output = pin!(output);
        while let Some(chunk) = output.try_next().await? {
            window.acquire().await?.forget();
            sender.send(Message::Binary(chunk)).await?;
        }
        Ok(())
    };
    let receive = async {
        while let Some(message) = receiver.try_next().await? {
            match message {
                Message::Binary(typed) => queue.send(typed).await?,
                Message::Text(_) => window.add_permits(1),
                _ => {}
            }
        }
        Ok(())
    };
    let write = async {
        while let Some(typed) = queued.recv().await {
            input.write_all(&typed).await?;
            input.flush().await?;
        }
        Ok(())
    };

    tokio::select! {
        result = send => result,
        result = receive => result,
        result = write => result,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn output_waits_for_the_page_while_input_passes() {
        let (near, far) = tokio::io::duplex(1 << 16);
        let mut server = WebSocketStream::from_raw_socket(near, Role::Server, None).await;
        let mut page = WebSocketStream::from_raw_socket(far, Role::Client, None).await;
        let endless = futures::stream::repeat_with(|| Ok(Bytes::from("y\n")));
        let mut input = Vec::new();

        let browse = async {
            page.send(Message::text("")).await.unwrap();
            page.send(Message::binary("q")).await.unwrap();
            let mut received = 0;
            while timeout(Duration::from_secs(1), page.next()).await.is_ok() {
                received += 1;
            }
            page.close(None).await.unwrap();
            received
        };
        let (result, received) = tokio::join!(pump(&mut server, endless, &mut input), browse);

        result.unwrap();
        assert_eq!(received, WINDOW + 1);
        assert_eq!(input, b"q");
    }
}
