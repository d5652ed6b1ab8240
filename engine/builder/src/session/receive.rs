//! The messages of a transfer from the client. [`Assembly`] makes files of them.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use shoal_buildkit::filesync::file_sync_client::FileSyncClient;
use shoal_buildkit::fsutil::Packet;
use shoal_proto::error::Failure;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status, Streaming};

use super::assembly::Assembly;
use super::caller::{Caller, MAX_MESSAGE, refused};
use super::folder_cache::{CachedCopy, FolderCache, FolderKey};
use super::listing::Listing;
use crate::BuildError;

/// Time in which a client has to confirm the end of a transfer.
const CLOSING: Duration = Duration::from_secs(10);

/// Messages that wait for the thread that writes files. Each one has at most [`MAX_MESSAGE`] bytes, and
/// 32 KiB from usual clients.
const WAITING_MESSAGES: usize = 128;

/// What to receive, and where to keep it.
pub(super) struct Transfer {
    pub(super) key: FolderKey,
    /// Name of the folder.
    pub(super) name: String,
    pub(super) sends_all: bool,
    /// Makes a list of the folder instead of a copy.
    pub(super) listing: Option<Listing>,
    /// Tells the client what to send.
    pub(super) metadata: MetadataMap,
}

pub(super) async fn receive(
    caller: Caller,
    folders: Arc<FolderCache>,
    transfer: Transfer,
    on_bytes: &(dyn Fn(u64) + Send + Sync),
) -> Result<Arc<CachedCopy>, BuildError> {
    let name = transfer.name;
    let sends_all = transfer.sends_all;
    let what = format!("the build client cannot send its folder {name:?}");
    // Bounded by the number of files, because each one is requested once.
    let (to_client, requests) = mpsc::unbounded_channel::<Packet>();
    let requests = UnboundedReceiverStream::new(requests).boxed();
    // The assembly reads the list of the earlier copy while the client answers.
    let (to_assembly, messages) = mpsc::channel(WAITING_MESSAGES);
    let requests = match &transfer.listing {
        Some(listing) => listing.requests(requests, to_assembly.downgrade()),
        None => requests,
    };
    let request = Request::from_parts(transfer.metadata, Extensions::default(), requests);
    let key = transfer.key;
    let assembled = tokio::task::spawn_blocking(move || {
        Assembly::new(&folders, key, &name, to_client)
            .always_sent(sends_all)
            .run(messages)
    });
    let answer = begin(caller, request).await;
    let answer = answer.map_err(|status| refused(&what, &status))?;

    let mut messages = answer.into_inner();
    carry(&mut messages, to_assembly, transfer.listing, on_bytes)
        .await
        .map_err(|status| refused(&what, &status))?;
    let assembled = assembled.await.map_err(|error| Failure::internal(&error))?;
    let copy = assembled.map_err(|error| error.context(&what))?;
    tokio::spawn(tokio::time::timeout(CLOSING, close(messages)));
    Ok(copy)
}

/// Reads the end of a complete transfer. Dropping the stream before would be an error for the client.
async fn close(mut messages: Streaming<Packet>) {
    while let Ok(Some(_)) = messages.message().await {}
}

/// Opens the stream of messages. The box tells the compiler that the future can change its thread.
fn begin(
    caller: Caller,
    request: Request<impl Stream<Item = Packet> + Send + 'static>,
) -> BoxFuture<'static, Result<Response<Streaming<Packet>>, Status>> {
    Box::pin(async move {
        let client = FileSyncClient::with_origin(caller, Caller::origin());
        let mut client = client.max_decoding_message_size(MAX_MESSAGE);
        client.diff_copy(request).await
    })
}

/// Passes messages on until the client has sent everything, or the assembly has ended.
async fn carry(
    answer: &mut Streaming<Packet>,
    to_assembly: mpsc::Sender<Packet>,
    mut listing: Option<Listing>,
    on_bytes: &(dyn Fn(u64) + Send + Sync),
) -> Result<(), Status> {
    let mut bytes = 0;
    loop {
        let message = tokio::select! {
            message = answer.message() => message?,
            () = to_assembly.closed() => return Ok(()),
        };
        let Some(packet) = message else {
            return Ok(());
        };
        bytes += prost::Message::encoded_len(&packet) as u64;
        on_bytes(bytes);
        let packets = match &mut listing {
            Some(listing) => listing.take(packet)?,
            None => vec![packet],
        };
        for packet in packets {
            if to_assembly.send(packet).await.is_err() {
                return Ok(());
            }
        }
    }
}
