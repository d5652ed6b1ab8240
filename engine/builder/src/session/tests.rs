//! Tests with a client of their own, on the other end of a socket pair.

use std::path::Path;
use std::sync::Arc;

use http::Uri;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use shoal_image::{ImageStore, ImageStoreOptions};
use shoal_kit::clock::SystemClock;
use shoal_registry::{Registry, RegistryOptions};
use tokio::net::UnixStream;
use tokio::task::JoinHandle;
use tonic::service::Routes;
use tower::ServiceExt;

use super::*;
use crate::worker::absent::NoWorker;
use crate::{Builder, Services};

mod credentials;
mod folders;
mod outputs;

/// Metadata of outputs that are folders, in these tests.
const FOLDER_OUTPUT: &str = "exporter-md-folder";

fn open(root: &Path) -> Arc<Services> {
    let options = BuilderOptions {
        root: root.join("build"),
        clock: Arc::new(SystemClock),
    };
    let images = ImageStore::open(ImageStoreOptions {
        root: root.join("image"),
        clock: Arc::new(SystemClock),
    })
    .expect("image store");
    let registry = Registry::new(images.clone(), RegistryOptions::default());
    let builder = Builder::open(options, images, registry, Arc::new(NoWorker)).expect("builder");
    Arc::clone(builder.services())
}

/// A connected client. Aborting `client` lets it disappear.
struct Connection {
    session: Arc<Session>,
    client: JoinHandle<()>,
    server: JoinHandle<Result<(), BuildError>>,
}

async fn connect(services: &Arc<Services>, id: &str, routes: Routes) -> Connection {
    // A client that receives a folder speaks as one that sends a folder, under another name.
    let routes = routes.map_request(|mut request: http::Request<Incoming>| {
        if request.headers().contains_key(FOLDER_OUTPUT) {
            *request.uri_mut() = Uri::from_static("/moby.filesync.v1.FileSync/DiffCopy");
        }
        request
    });
    let (here, there) = UnixStream::pair().expect("socket pair");
    let client = tokio::spawn(async move {
        let service = TowerToHyperService::new(routes);
        let connection = http2::Builder::new(TokioExecutor::new());
        // Ends with an error when the test drops the other side.
        let _ = connection
            .serve_connection(TokioIo::new(there), service)
            .await;
    });
    let offer = SessionOffer {
        id: id.to_owned(),
        shared_key: "key".to_owned(),
        methods: vec!["/moby.filesync.v1.FileSync/DiffCopy".to_owned()],
        ..SessionOffer::default()
    };
    let served = Arc::clone(services);
    let server = tokio::spawn(async move { served.sessions.serve(offer, here).await });
    Connection {
        session: services.sessions.get(id).await.expect("session"),
        client,
        server,
    }
}

#[tokio::test]
async fn a_session_exists_as_long_as_its_client() {
    let folder = tempfile::tempdir().expect("folder");
    let services = open(folder.path());
    let connection = connect(&services, "a", Routes::default()).await;
    assert!(
        connection
            .session
            .serves("/moby.filesync.v1.FileSync/diffcopy")
    );
    assert!(
        !connection
            .session
            .serves("/moby.filesync.v1.Auth/Credentials")
    );
    let twin = SessionOffer {
        id: "a".to_owned(),
        ..SessionOffer::default()
    };
    let refused = services
        .sessions
        .check(&twin)
        .expect_err("two sessions with one id");
    assert!(
        refused.to_string().contains("already connected"),
        "{refused}"
    );
    assert!(services.sessions.check(&SessionOffer::default()).is_err());

    connection.client.abort();
    // The error of the connection, if any, depends on what was under way.
    let _ = connection.server.await.expect("server");
    services
        .sessions
        .check(&twin)
        .expect("the id is free again");
    let ended = connection.session.secret("x").await.expect_err("no client");
    assert!(ended.to_string().contains("disconnected"), "{ended}");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_never_comes_is_named() {
    let folder = tempfile::tempdir().expect("folder");
    let services = open(folder.path());
    let missing = services
        .sessions
        .get("b")
        .await
        .expect_err("nobody has connected");
    assert!(missing.to_string().contains("session b"), "{missing}");
}
