//! Sending results of builds to the client.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesUnordered};
use http::uri::PathAndQuery;
use shoal_buildkit::filesync::BytesMessage;
use shoal_buildkit::fsutil::Packet;
use shoal_buildkit::fsutil::packet::PacketType;
use shoal_proto::error::Failure;
use tokio::io::AsyncRead;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::ReaderStream;
use tonic::metadata::{Ascii, MetadataKey, MetadataMap, MetadataValue};
use tonic::{Extensions, Request, Streaming};
use tonic_prost::ProstCodec;

use self::files::FileSender;
use super::Session;
use super::caller::{Caller, MAX_MESSAGE, refused};
use crate::{BuildError, Services, Tree};

mod files;

/// Bytes in one message.
const PART: usize = 256 << 10;
/// Messages that wait for the connection.
const WAITING_MESSAGES: usize = 64;

/// Files that are read at the same time.
const READ_AT_ONCE: usize = 8;

/// The method of clients for both streams of bytes and folders. BuildKit describes only the first.
const DIFF_COPY: &str = "/moby.filesync.v1.FileSend/DiffCopy";

/// Returns the metadata that tells the client which of its outputs comes.
fn metadata_of(
    exporter: usize,
    metadata: &BTreeMap<String, String>,
) -> Result<MetadataMap, BuildError> {
    let mut map = MetadataMap::new();
    map.insert("buildkit-attachable-exporter-id", exporter.into());
    for (name, value) in metadata {
        let invalid = || BuildError::invalid(format!("cannot send {name}={value:?} to the client"));
        let name = format!("exporter-md-{name}");
        let name = MetadataKey::<Ascii>::from_bytes(name.as_bytes()).map_err(|_| invalid())?;
        let value = MetadataValue::try_from(value).map_err(|_| invalid())?;
        map.insert(name, value);
    }
    Ok(map)
}

fn not_taken(status: &tonic::Status) -> BuildError {
    refused("the build client cannot write the output", status)
}

impl Session {
    /// Sends one stream of bytes to the client, as the exporters `tar`, `oci` and `docker` do.
    ///
    /// # Errors
    /// Fails if the content cannot be read, or if the client ends or cannot write.
    pub fn send_stream<'a>(
        &'a self,
        exporter: usize,
        metadata: &'a BTreeMap<String, String>,
        content: Pin<Box<dyn AsyncRead + Send>>,
    ) -> BoxFuture<'a, Result<(), BuildError>> {
        Box::pin(async move {
            let (on_error, error) = oneshot::channel();
            let metadata = metadata_of(exporter, metadata)?;
            let request =
                Request::from_parts(metadata, Extensions::default(), parts(content, on_error));
            let send = send(self.caller.clone(), request);
            self.wait(async {
                tokio::select! {
                    sent = send => sent,
                    Ok(error) = error => Err(cannot_read(&error)),
                }
            })
            .await
        })
    }

    /// Sends files into a folder of the client, as the exporter `local` does.
    ///
    /// # Errors
    /// Fails if the files cannot be read, or if the client ends or cannot write.
    pub fn send_folder<'a>(
        &'a self,
        services: &'a Services,
        exporter: usize,
        metadata: &'a BTreeMap<String, String>,
        tree: &'a Tree,
    ) -> BoxFuture<'a, Result<(), BuildError>> {
        Box::pin(self.send_files(services, exporter, metadata, tree))
    }

    async fn send_files(
        &self,
        services: &Services,
        exporter: usize,
        metadata: &BTreeMap<String, String>,
        tree: &Tree,
    ) -> Result<(), BuildError> {
        let (to_client, packets) = mpsc::channel::<Packet>(WAITING_MESSAGES);
        let packets = ReceiverStream::new(packets);
        let metadata = metadata_of(exporter, metadata)?;
        let request = Request::from_parts(metadata, Extensions::default(), packets);
        let images = services.images.clone();
        let tree = tree.clone();
        let sender = tokio::task::spawn_blocking(move || FileSender::open(&images, &tree));
        let sender = sender.await.map_err(|error| Failure::internal(&error))??;
        let description = sender.describe(to_client.clone());

        // Clients that are written in Go answer the call only after they have read all descriptions.
        let served = async {
            let mut grpc = tonic::client::Grpc::with_origin(self.caller.clone(), Caller::origin())
                .max_decoding_message_size(MAX_MESSAGE);
            let gone = |error: hyper::Error| Failure::unavailable(error.to_string());
            grpc.ready().await.map_err(gone)?;
            let answer = grpc.streaming(
                request,
                PathAndQuery::from_static(DIFF_COPY),
                ProstCodec::<Packet, Packet>::default(),
            );
            let answer = answer.await.map_err(|status| not_taken(&status))?;
            serve(answer.into_inner(), &sender, to_client).await
        };
        self.wait(async { tokio::try_join!(description, served).map(drop) })
            .await
    }
}

/// Sends a stream of bytes, and waits until the client has written everything.
async fn send(
    caller: Caller,
    parts: Request<BoxStream<'static, BytesMessage>>,
) -> Result<(), BuildError> {
    let mut grpc = tonic::client::Grpc::with_origin(caller, Caller::origin())
        .max_decoding_message_size(MAX_MESSAGE);
    let gone = |error: hyper::Error| Failure::unavailable(error.to_string());
    grpc.ready().await.map_err(gone)?;
    let path = PathAndQuery::from_static(DIFF_COPY);
    let codec = ProstCodec::<BytesMessage, BytesMessage>::default();
    let answer = grpc.streaming(parts, path, codec).await;
    let mut answer = answer.map_err(|status| not_taken(&status))?.into_inner();
    // The client answers nothing but its status.
    loop {
        let message = answer.message().await;
        if message.map_err(|status| not_taken(&status))?.is_none() {
            return Ok(());
        }
    }
}

/// Returns the messages for a stream of bytes. After an error, they do not end, because the client would take the
/// stream for complete.
fn parts(
    content: Pin<Box<dyn AsyncRead + Send>>,
    on_error: oneshot::Sender<io::Error>,
) -> BoxStream<'static, BytesMessage> {
    let reader = ReaderStream::with_capacity(content, PART);
    let start = (reader, on_error);
    let parts = futures::stream::unfold(start, async |(mut reader, on_error)| {
        match reader.next().await? {
            Ok(data) => Some((BytesMessage { data }, (reader, on_error))),
            Err(error) => {
                let _ = on_error.send(error);
                std::future::pending().await
            }
        }
    });
    parts.boxed()
}

fn cannot_read(error: &io::Error) -> BuildError {
    BuildError::from(Failure::internal(error)).context("cannot read the output of the build")
}

/// Sends the contents that the client asks for, until it has everything.
async fn serve(
    mut requests: Streaming<Packet>,
    sender: &FileSender,
    to_client: mpsc::Sender<Packet>,
) -> Result<(), BuildError> {
    let mut reading = FuturesUnordered::new();
    loop {
        let request = tokio::select! {
            request = requests.message(), if reading.len() < READ_AT_ONCE => request,
            Some(read) = reading.next() => {
                read?;
                continue;
            }
        };
        let Some(packet) = request.map_err(|status| not_taken(&status))? else {
            let text = "the build client has stopped before it had the whole output";
            return Err(Failure::unavailable(text).into());
        };
        match packet.r#type() {
            PacketType::PacketReq => reading.push(sender.send(packet.id, to_client.clone())),
            PacketType::PacketErr => {
                let status = tonic::Status::unknown(String::from_utf8_lossy(&packet.data));
                return Err(not_taken(&status));
            }
            PacketType::PacketFin => {
                // If the client is gone already, its status tells it.
                let _ = to_client.send(packet).await;
                break;
            }
            PacketType::PacketStat | PacketType::PacketData => {}
        }
    }
    drop(to_client);
    let mut rest = requests.map(|rest| rest.map(drop));
    while let Some(rest) = rest.next().await {
        rest.map_err(|status| not_taken(&status))?;
    }
    Ok(())
}
