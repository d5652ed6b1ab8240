//! The messages before a pass. Each follows its length, and is read exactly: a buffering codec would swallow the
//! copier's first bytes.

use std::io;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shoal_copier::Error;
use shoal_engine::remap::IdMap;
use shoal_engine::volume::Description;
use shoal_proto::codec;
use shoal_proto::error::Failure;
use shoal_proto::volume::Mark;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Stream, failure};

/// The highest byte of every allowed length. No request for an image begins with it, because those use HTTP.
pub(crate) const FIRST_BYTE: u8 = 0;
const LONGEST_BYTES: u32 = 4 << 20;

/// The level that last changed these messages or those of the copier.
pub(super) const FORMAT: u32 = 4;

pub(super) const SILENCE: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(super) format: u32,
    pub(super) mark: Mark,
    pub(super) attempt: u64,
    pub(super) is_last_pass: bool,
    /// Whether `attempt` is the ticket of an offered point.
    #[serde(default)]
    pub(super) is_point: bool,
    /// `None` without `userns-remap`.
    pub(super) id_map: Option<IdMap>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    /// The source is busy, and another answer follows.
    Wait,
    Refused(Failure),
    Ready(Description),
}

/// Sends the request, and waits until the source is ready.
pub(super) async fn ask(
    stream: &mut impl Stream,
    request: &Request,
) -> Result<Description, Failure> {
    write(stream, request).await?;
    loop {
        match read(stream).await? {
            Answer::Wait => {}
            Answer::Refused(refusal) => return Err(refusal),
            Answer::Ready(description) => return Ok(description),
        }
    }
}

pub(super) async fn write(
    stream: &mut impl Stream,
    message: &impl Serialize,
) -> Result<(), Failure> {
    let bytes = codec::encode(message);
    in_time(async {
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        stream.write_u32(length).await?;
        stream.write_all(&bytes).await?;
        stream.flush().await
    })
    .await
}

pub(super) async fn read<T: DeserializeOwned>(stream: &mut impl Stream) -> Result<T, Failure> {
    let length = in_time(stream.read_u32()).await?;
    if length > LONGEST_BYTES {
        return Err(failure(Error::Protocol("an overlong message")));
    }

    let mut bytes = vec![0; length as usize];
    in_time(stream.read_exact(&mut bytes)).await?;
    codec::decode(&bytes).map_err(|error| Failure::internal(&error))
}

async fn in_time<T>(work: impl Future<Output = io::Result<T>>) -> Result<T, Failure> {
    tokio::time::timeout(SILENCE, work)
        .await
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .map_err(|error| failure(Error::Connection(error)))
}
