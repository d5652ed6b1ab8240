//! `Control/Session`: a session inside a connection to the daemon, as bake and compose open it.

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use shoal_buildkit::control::BytesMessage;
use tokio::io::{AsyncWriteExt, WriteHalf};
use tokio::io::{DuplexStream, duplex, split};
use tokio_util::io::ReaderStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Status, Streaming};
use tracing::debug;

use crate::Services;
use crate::session::SessionOffer;

/// Bytes that wait in each direction.
const BUFFER: usize = 256 << 10;

/// Serves the session that a client carries in a stream of messages. Returns the messages for the client.
pub(super) fn serve(
    services: &Arc<Services>,
    request: Request<Streaming<BytesMessage>>,
) -> Result<BoxStream<'static, Result<BytesMessage, Status>>, Status> {
    let offer = offer(request.metadata());
    if offer.id.is_empty() {
        return Err(Status::invalid_argument("the session has no id"));
    }
    let services = Arc::clone(services);
    let (client, server) = duplex(BUFFER);
    let (from_server, to_server) = split(client);
    tokio::spawn(receive(request.into_inner(), to_server));
    tokio::spawn(async move {
        let id = offer.id.clone();
        if let Err(error) = services.sessions.serve(offer, server).await {
            debug!(%error, id, "session of a build client ended");
        }
    });
    let messages = ReaderStream::with_capacity(from_server, BUFFER)
        .map_ok(|data| BytesMessage { data })
        .map_err(|error| Status::unavailable(error.to_string()));
    Ok(messages.boxed())
}

/// Passes the messages of the client on until the client or the session ends.
async fn receive(mut messages: Streaming<BytesMessage>, mut to_server: WriteHalf<DuplexStream>) {
    while let Ok(Some(message)) = messages.message().await {
        if to_server.write_all(&message.data).await.is_err() {
            return;
        }
    }
    // The session may have ended already.
    let _ = to_server.shutdown().await;
}

fn offer(metadata: &MetadataMap) -> SessionOffer {
    let texts = |name: &str| {
        let values = metadata
            .get_all(format!("x-docker-expose-session-{name}"))
            .into_iter();
        values.map(|value| String::from_utf8_lossy(value.as_encoded_bytes()).into_owned())
    };
    SessionOffer {
        id: texts("uuid").next().unwrap_or_default(),
        name: texts("name").next().unwrap_or_default(),
        shared_key: texts("sharedkey").next().unwrap_or_default(),
        methods: texts("grpc-method").collect(),
    }
}
