//! Stores of contents on the machine of a client: folders with caches, and image layouts.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use http::uri::PathAndQuery;
use shoal_buildkit::content::content_client::ContentClient;
use shoal_buildkit::content::{
    InfoRequest, ReadContentRequest, WriteAction, WriteContentRequest, WriteContentResponse,
};
use shoal_image::oci::Descriptor;
use shoal_image::{ByteStream, Digest};
use shoal_proto::error::Failure;
use tokio::sync::oneshot;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::Session;
use super::caller::{Caller, MAX_MESSAGE, refused};
use crate::BuildError;

/// Metadata that names the store.
const STORE: &str = "buildkit-attachable-store-id";

/// Method by which a client gets a content.
const WRITE: &str = "/containerd.services.content.v1.Content/Write";

/// Maximum size in bytes of a content that is read into memory.
const LONGEST_DOCUMENT: u64 = 8 << 20;

/// A store of a client.
#[derive(Debug, Clone)]
pub(crate) struct ClientStore {
    session: Arc<Session>,
    /// `local:FOLDER` for a cache, and `oci:NAME` for an image layout.
    name: String,
}

impl ClientStore {
    pub(crate) fn new(session: &Arc<Session>, name: impl Into<String>) -> Self {
        Self {
            session: Arc::clone(session),
            name: name.into(),
        }
    }

    fn client(&self) -> ContentClient<Caller> {
        ContentClient::with_origin(self.session.caller.clone(), Caller::origin())
            .max_decoding_message_size(MAX_MESSAGE)
    }

    fn request<T>(&self, message: T) -> Result<Request<T>, BuildError> {
        let invalid = |_| BuildError::invalid(format!("invalid name of a folder: {:?}", self.name));
        let name = MetadataValue::try_from(&self.name).map_err(invalid)?;
        let mut request = Request::new(message);
        request.metadata_mut().insert(STORE, name);
        Ok(request)
    }

    fn refused(&self, what: &str, digest: &Digest, status: &Status) -> BuildError {
        let folder = self.name.trim_start_matches("local:");
        refused(
            &format!("the build client cannot {what} {digest} in {folder}"),
            status,
        )
    }

    /// Returns whether the store has a content.
    ///
    /// # Errors
    /// Fails if the client is gone or cannot read the store.
    pub(crate) async fn has(&self, digest: &Digest) -> Result<bool, BuildError> {
        let request = self.request(InfoRequest {
            digest: digest.to_string(),
        })?;
        let mut client = self.client();
        let answer = async {
            match client.info(request).await {
                Ok(_) => Ok(true),
                Err(status) if status.code() == Code::NotFound => Ok(false),
                Err(status) => Err(self.refused("find", digest, &status)),
            }
        };
        self.session.wait(answer).await
    }

    /// Reads a content. The bytes are not verified.
    ///
    /// # Errors
    /// Fails if the client is gone or the store does not have the content.
    pub(crate) async fn stream(&self, descriptor: &Descriptor) -> Result<ByteStream, BuildError> {
        let request = self.request(ReadContentRequest {
            digest: descriptor.digest.to_string(),
            offset: 0,
            size: 0,
        })?;
        let mut client = self.client();
        let answer = async {
            let answer = client.read(request).await;
            answer.map_err(|status| self.refused("read", &descriptor.digest, &status))
        };
        let parts = self.session.wait(answer).await?.into_inner();
        Ok(parts
            .map_ok(|part| part.data)
            .map_err(io::Error::other)
            .boxed())
    }

    /// Reads a small content, such as a manifest, and verifies it.
    ///
    /// # Errors
    /// Fails if the client is gone, or the content is missing, too long or damaged.
    pub(crate) async fn read(&self, descriptor: &Descriptor) -> Result<Vec<u8>, BuildError> {
        let digest = &descriptor.digest;
        let mut parts = self.stream(descriptor).await?;
        let reading = async {
            let mut bytes = Vec::new();
            while let Some(part) = parts.next().await {
                let failed = |error| BuildError::from(Failure::unavailable(format!("{error}")));
                bytes.extend_from_slice(&part.map_err(failed)?);
                if bytes.len() as u64 > LONGEST_DOCUMENT {
                    let text = format!("{digest} in {} is too long", self.name);
                    return Err(BuildError::invalid(text));
                }
            }
            Ok(bytes)
        };
        let bytes = self.session.wait(reading).await?;
        if Digest::of(&bytes) != *digest {
            let text = format!("{digest} in {} is damaged", self.name);
            return Err(BuildError::invalid(text));
        }
        Ok(bytes)
    }

    /// Writes a content, unless the store has it.
    ///
    /// # Errors
    /// Fails if the content cannot be read, or the client is gone or cannot write the store.
    pub(crate) fn write<'a>(
        &'a self,
        descriptor: &'a Descriptor,
        content: ByteStream,
    ) -> BoxFuture<'a, Result<(), BuildError>> {
        Box::pin(self.send(descriptor, content))
    }

    async fn send(&self, descriptor: &Descriptor, content: ByteStream) -> Result<(), BuildError> {
        let digest = descriptor.digest;
        let (on_error, error) = oneshot::channel();
        let messages = messages(descriptor, content, on_error);
        let request = self.request(messages)?;
        let caller = self.session.caller.clone();
        let sent = async {
            match write(caller, request).await {
                Ok(()) => Ok(()),
                Err(status) if status.code() == Code::AlreadyExists => Ok(()),
                Err(status) => Err(self.refused("write", &digest, &status)),
            }
        };
        self.session
            .wait(async {
                tokio::select! {
                    sent = sent => sent,
                    Ok(error) = error => Err(error.into()),
                }
            })
            .await
    }
}

/// The rest of a content that is being sent.
struct Rest {
    content: ByteStream,
    /// What all messages have in common.
    template: WriteContentRequest,
    offset: i64,
    on_error: oneshot::Sender<io::Error>,
}

/// Returns the messages with which a client gets a content. After an error, they do not end, because the client would
/// keep what it has.
fn messages(
    descriptor: &Descriptor,
    content: ByteStream,
    on_error: oneshot::Sender<io::Error>,
) -> BoxStream<'static, WriteContentRequest> {
    let digest = descriptor.digest;
    let template = WriteContentRequest {
        r#ref: format!("shoal-{digest}"),
        total: i64::try_from(descriptor.size).unwrap_or(i64::MAX),
        expected: digest.to_string(),
        ..WriteContentRequest::default()
    };
    let rest = Rest {
        content,
        template,
        offset: 0,
        on_error,
    };
    futures::stream::unfold(Some(rest), next_message).boxed()
}

async fn next_message(rest: Option<Rest>) -> Option<(WriteContentRequest, Option<Rest>)> {
    let mut rest = rest?;
    let mut message = rest.template.clone();
    message.offset = rest.offset;
    match rest.content.next().await {
        Some(Ok(data)) => {
            rest.offset += i64::try_from(data.len()).unwrap_or(i64::MAX);
            message.action = WriteAction::Write.into();
            message.data = data;
            Some((message, Some(rest)))
        }
        None => {
            message.action = WriteAction::Commit.into();
            Some((message, None))
        }
        Some(Err(error)) => {
            let _ = rest.on_error.send(error);
            std::future::pending().await
        }
    }
}

/// Sends a content, and waits until the client has stored it.
async fn write(
    caller: Caller,
    messages: Request<BoxStream<'static, WriteContentRequest>>,
) -> Result<(), Status> {
    let mut grpc = tonic::client::Grpc::with_origin(caller, Caller::origin())
        .max_decoding_message_size(MAX_MESSAGE);
    let gone = |error: hyper::Error| Status::unavailable(error.to_string());
    grpc.ready().await.map_err(gone)?;
    let path = PathAndQuery::from_static(WRITE);
    let codec = ProstCodec::<WriteContentRequest, WriteContentResponse>::default();
    let answers = grpc.streaming(messages, path, codec).await?;
    committed(answers.into_inner()).await
}

async fn committed(mut answers: Streaming<WriteContentResponse>) -> Result<(), Status> {
    while let Some(answer) = answers.message().await? {
        if answer.action() == WriteAction::Commit {
            return Ok(());
        }
    }
    Err(Status::aborted("it has stopped before it had everything"))
}
