//! Streaming responses of the API: multiplexed standard output and standard error, and sequences of
//! JSON documents.

use anyhow::Context as _;
use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::AsyncReadExt as _;

/// Connection that was upgraded from HTTP to a raw stream. Output on the connection is multiplexed
/// unless the remote process has a terminal. Callers find out from the container's settings whether
/// it has a terminal, because the response's content type distinguishes the two formats only since
/// API 1.42.
pub struct Hijacked {
    pub stream: TokioIo<Upgraded>,
}

/// Stream to which a frame belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Channel {
    Stdout,
    Stderr,
    /// Error message of the daemon inside the stream.
    SystemError,
}

/// Splits docker's multiplexed stream into frames. A frame is `[kind, 0, 0, 0, length]` and the
/// data; the length has 4 bytes in big-endian order.
#[derive(Debug, Default)]
pub struct Demultiplexer {
    buffer: BytesMut,
}

impl Demultiplexer {
    /// Adds received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next frame, or `None` until all its bytes have been received.
    pub fn next_frame(&mut self) -> anyhow::Result<Option<(Channel, Bytes)>> {
        let Some(header) = self.buffer.first_chunk::<8>() else {
            return Ok(None);
        };

        let [kind, _, _, _, a, b, c, d] = *header;
        let length =
            usize::try_from(u32::from_be_bytes([a, b, c, d])).context("invalid frame length")?;
        let channel = match kind {
            0 | 1 => Channel::Stdout,
            2 => Channel::Stderr,
            3 => Channel::SystemError,
            other => anyhow::bail!("unrecognized input header: {other}"),
        };

        if self.buffer.len() < 8 + length {
            return Ok(None);
        }

        self.buffer.advance(8);
        Ok(Some((channel, self.buffer.split_to(length).freeze())))
    }
}

/// Source of output: the body of a response or a hijacked connection.
pub enum Source {
    Body(Incoming),
    /// Read half of a hijacked connection.
    Hijacked(tokio::io::ReadHalf<TokioIo<Upgraded>>),
}

impl Source {
    /// Returns the next bytes, or `None` at the end of the stream.
    pub async fn chunk(&mut self) -> anyhow::Result<Option<Bytes>> {
        match self {
            Self::Body(body) => loop {
                match body.frame().await {
                    None => return Ok(None),
                    Some(frame) => {
                        if let Ok(data) = frame
                            .context("cannot read the daemon's stream")?
                            .into_data()
                        {
                            return Ok(Some(data));
                        }
                    }
                }
            },
            Self::Hijacked(reader) => {
                let mut buffer = BytesMut::with_capacity(64 * 1024);
                match reader.read_buf(&mut buffer).await {
                    Ok(0) => Ok(None),
                    Ok(_) => Ok(Some(buffer.freeze())),
                    Err(error) if is_end(&error) => Ok(None),
                    Err(error) => Err(error).context("cannot read the daemon's stream"),
                }
            }
        }
    }
}

/// Returns whether an error means that the daemon has closed the connection. Some daemons close TLS
/// connections without the message that announces it.
fn is_end(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{ConnectionReset, UnexpectedEof};
    matches!(error.kind(), ConnectionReset | UnexpectedEof)
}

/// Splits a stream into JSON documents, which any white space may separate.
#[derive(Debug, Default)]
pub struct Documents {
    buffer: Vec<u8>,
}

impl Documents {
    /// Adds received bytes and returns the documents that they complete.
    pub fn push(&mut self, bytes: &[u8]) -> anyhow::Result<Vec<Value>> {
        self.buffer.extend_from_slice(bytes);
        let mut documents = Vec::new();
        let mut stream = serde_json::Deserializer::from_slice(&self.buffer).into_iter::<Value>();
        let consumed = loop {
            let before = stream.byte_offset();
            match stream.next() {
                Some(Ok(value)) => documents.push(value),
                Some(Err(error)) if error.is_eof() => break before,
                Some(Err(error)) => return Err(error).context("the daemon's stream is not JSON"),
                None => break stream.byte_offset(),
            }
        };
        self.buffer.drain(..consumed);
        Ok(documents)
    }
}

/// Calls `each` for every JSON document of a streaming response.
pub async fn each_document(
    body: Incoming,
    mut each: impl FnMut(Value) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut source = Source::Body(body);
    let mut documents = Documents::default();
    while let Some(chunk) = source.chunk().await? {
        for document in documents.push(&chunk)? {
            each(document)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_may_be_cut_anywhere() {
        let wire = [
            1, 0, 0, 0, 0, 0, 0, 3, b'o', b'u', b't', 2, 0, 0, 0, 0, 0, 0, 2, b'e', b'r',
        ];
        for cut in 0..wire.len() {
            let mut demultiplexer = Demultiplexer::default();
            let mut frames = Vec::new();
            for part in [&wire[..cut], &wire[cut..]] {
                demultiplexer.push(part);
                while let Some(frame) = demultiplexer.next_frame().unwrap() {
                    frames.push(frame);
                }
            }
            assert_eq!(
                frames,
                [
                    (Channel::Stdout, Bytes::from("out")),
                    (Channel::Stderr, Bytes::from("er"))
                ]
            );
        }
        let mut bad = Demultiplexer::default();
        bad.push(b"HTTP/1.1 ");
        assert!(bad.next_frame().is_err());
    }

    #[test]
    fn documents_may_be_cut_anywhere() {
        let wire = b"{\"a\":1}\r\n{\"b\":[2]} {\"c\":\"}\"}\n";
        for cut in 0..wire.len() {
            let mut documents = Documents::default();
            let mut found = documents.push(&wire[..cut]).unwrap();
            found.extend(documents.push(&wire[cut..]).unwrap());
            assert_eq!(found.len(), 3, "{cut}");
        }
        assert!(Documents::default().push(b"nonsense").is_err());
    }
}
