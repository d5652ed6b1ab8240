//! The service `Content`: what records of past builds name, such as provenance and messages.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use shoal_buildkit::content::content_server::Content;
use shoal_buildkit::content::{
    Info, InfoRequest, InfoResponse, ReadContentRequest, ReadContentResponse, WriteContentRequest,
    WriteContentResponse,
};
use shoal_buildkit::control::{BuildHistoryRecord, StatusResponse};
use shoal_image::Digest;
use tonic::{Request, Response, Status, Streaming};

use super::{Answer, Events};
use crate::progress::{journal, timestamp};
use crate::{BuildError, Services};

/// Size of the messages with a content.
const CHUNK: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct Service(pub(super) Arc<Services>);

fn parse(digest: &str) -> Result<Digest, Status> {
    digest
        .parse()
        .map_err(|_| Status::invalid_argument(format!("invalid digest {digest:?}")))
}

#[tonic::async_trait]
impl Content for Service {
    async fn info(&self, request: Request<InfoRequest>) -> Answer<InfoResponse> {
        let digest = parse(&request.into_inner().digest)?;
        let (_, size, written) = self.0.history.content(&digest)?;
        let written = Some(timestamp(written));
        let info = Info {
            digest: digest.to_string(),
            size: i64::try_from(size).unwrap_or(i64::MAX),
            created_at: written,
            updated_at: written,
            ..Info::default()
        };
        Ok(Response::new(InfoResponse { info: Some(info) }))
    }

    type ReadStream = Events<ReadContentResponse>;

    async fn read(&self, request: Request<ReadContentRequest>) -> Answer<Self::ReadStream> {
        let request = request.into_inner();
        let (file, size, _) = self.0.history.content(&parse(&request.digest)?)?;
        let out_of_range = || Status::out_of_range("the content is shorter");
        let start = u64::try_from(request.offset).map_err(|_| out_of_range())?;
        let end = match u64::try_from(request.size) {
            // All of it.
            Ok(0) => size,
            Ok(wanted) => start.saturating_add(wanted),
            Err(_) => return Err(out_of_range()),
        };
        if start > size || end > size {
            return Err(out_of_range());
        }
        Ok(Response::new(read(file, start, end)))
    }

    type WriteStream = Events<WriteContentResponse>;

    async fn write(&self, _: Request<Streaming<WriteContentRequest>>) -> Answer<Self::WriteStream> {
        let error = "clients cannot write to the history of builds";
        Err(Status::permission_denied(error))
    }
}

/// Reads a part of a file in messages.
fn read(file: File, start: u64, end: u64) -> Events<ReadContentResponse> {
    let parts = stream::try_unfold((Arc::new(file), start), move |(file, offset)| async move {
        if offset >= end {
            return Ok(None);
        }
        let size = usize::try_from(CHUNK.min(end - offset)).unwrap_or(usize::MAX);
        let source = Arc::clone(&file);
        let data = blocking(move || {
            let mut data = vec![0; size];
            source.read_exact_at(&mut data, offset).map(|()| data)
        });
        let data = data.await?;
        let next = offset + data.len() as u64;
        let message = ReadContentResponse {
            offset: i64::try_from(offset).unwrap_or(i64::MAX),
            data: data.into(),
        };
        Ok(Some((message, (file, next))))
    });
    parts.boxed()
}

/// Returns the messages of a past build.
pub(super) fn messages(
    services: &Services,
    record: &BuildHistoryRecord,
) -> Result<BoxStream<'static, Result<StatusResponse, Status>>, BuildError> {
    let Some(logs) = &record.logs else {
        return Ok(stream::empty().boxed());
    };
    let digest = logs.digest.parse().map_err(|_| {
        BuildError::invalid(format!(
            "the record of the build {:?} is damaged",
            record.r#ref
        ))
    })?;
    let (file, size, _) = services.history.content(&digest)?;
    let parts = stream::try_unfold((Arc::new(file), 0), move |(file, offset)| async move {
        if offset >= size {
            return Ok::<_, Status>(None);
        }
        let source = Arc::clone(&file);
        let left = usize::try_from(size - offset).unwrap_or(usize::MAX);
        let bytes = blocking(move || journal::read_file(&source, offset, left)).await?;
        let next = offset + bytes.len() as u64;
        let messages = stream::iter(journal::decode(&bytes)).map(Ok);
        Ok(Some((messages, (file, next))))
    });
    Ok(parts.try_flatten().boxed())
}

async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let result = tokio::task::spawn_blocking(read).await;
    let result = result.map_err(|error| Status::internal(error.to_string()))?;
    result.map_err(|error| Status::data_loss(format!("cannot read the history of builds: {error}")))
}
