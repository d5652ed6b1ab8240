//! The session: a connection on which the daemon is the client, and asks for files, secrets and credentials.

mod accounts;
pub mod agents;
mod call;
pub mod content;
pub mod files;
mod health;
mod mode;
pub mod outputs;
pub mod secrets;
mod upload;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context as _;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use shoal_buildkit::content::content_server::ContentServer;
use shoal_buildkit::filesync::auth_server::AuthServer;
use shoal_buildkit::filesync::file_sync_server::FileSyncServer;
use shoal_buildkit::secrets::secrets_server::SecretsServer;
use shoal_buildkit::ssh::ssh_server::SshServer;
use shoal_buildkit::upload::upload_server::UploadServer;
use tonic::service::Routes;

use crate::connection::{Daemon, Stream};
pub use accounts::{Account, Accounts};
pub use upload::Upload;

/// Maximum size of a message from the daemon. BuildKit has the same limit.
const MAX_MESSAGE: usize = 16 << 20;

/// Bytes that the daemon may send ahead, so that outputs are as fast as the connection.
const WINDOW_BYTES: u32 = 8 << 20;

/// Maximum size of the headers of a call. They contain the paths that a Dockerfile copies, and `.dockerignore`.
const MAX_HEADERS: u32 = 16 << 20;

/// Methods that the daemon may call.
const METHODS: [&str; 14] = [
    "/grpc.health.v1.Health/Check",
    "/moby.filesync.v1.FileSync/DiffCopy",
    "/moby.filesync.v1.FileSend/DiffCopy",
    "/moby.filesync.v1.Auth/Credentials",
    "/moby.filesync.v1.Auth/FetchToken",
    "/moby.filesync.v1.Auth/GetTokenAuthority",
    "/moby.filesync.v1.Auth/VerifyTokenAuthority",
    "/moby.buildkit.secrets.v1.Secrets/GetSecret",
    "/moby.sshforward.v1.SSH/CheckAgent",
    "/moby.sshforward.v1.SSH/ForwardAgent",
    "/moby.upload.v1.Upload/Pull",
    "/containerd.services.content.v1.Content/Info",
    "/containerd.services.content.v1.Content/Read",
    "/containerd.services.content.v1.Content/Write",
];

/// Lets either one output write files, or any number of calls read folders. Otherwise, a malicious daemon could
/// replace a file that is about to be read or written by a link out of the folder.
type Turns = Arc<tokio::sync::RwLock<()>>;

/// Everything that this client gives to a build, and takes from it.
pub struct Services {
    /// Folders by the names that the request uses, such as `context`.
    pub folders: BTreeMap<String, files::Source>,
    /// Archive that is the build context.
    pub upload: Option<Upload>,
    /// Targets of the outputs, in the order of the request.
    pub outputs: Vec<Option<outputs::Target>>,
    pub secrets: secrets::Secrets,
    pub agents: agents::Agents,
    /// OCI layouts by the names that the request uses.
    pub stores: BTreeMap<String, content::Store>,
    pub accounts: Arc<dyn Accounts>,
}

impl Services {
    fn routes(self) -> Routes {
        let turns = Turns::default();
        let folders = files::Folders::new(self.folders, Arc::clone(&turns));
        Routes::new(FileSyncServer::new(folders))
            .add_service(outputs::Receiver::new(&self.outputs, turns))
            .add_service(health::Health)
            .add_service(AuthServer::new(accounts::Service::new(self.accounts)))
            .add_service(SecretsServer::new(self.secrets))
            .add_service(SshServer::new(self.agents))
            .add_service(UploadServer::new(upload::Service::new(self.upload)))
            .add_service(
                ContentServer::new(content::Stores(self.stores))
                    .max_decoding_message_size(MAX_MESSAGE),
            )
    }
}

/// Opens the session `id`, and answers the daemon until the session is dropped.
///
/// # Errors
/// Fails if the daemon cannot be reached or refuses the session.
pub async fn open(
    daemon: &dyn Daemon,
    id: &str,
    shared_key: &str,
    services: Services,
) -> anyhow::Result<Session> {
    let mut headers = vec![
        ("x-docker-expose-session-uuid", id.to_owned()),
        ("x-docker-expose-session-name", "shoal".to_owned()),
        ("x-docker-expose-session-sharedkey", shared_key.to_owned()),
    ];
    let methods = METHODS.map(|method| {
        let name = "x-docker-expose-session-grpc-method";
        (name, method.to_owned())
    });
    headers.extend(methods);
    let stream = daemon
        .upgrade("/session", headers)
        .await
        .context("cannot open a session for the build")?;
    Ok(Session(tokio::spawn(serve(stream, services.routes()))))
}

/// An open session. Dropping the value closes its connection.
#[derive(Debug)]
pub struct Session(tokio::task::JoinHandle<()>);

impl Drop for Session {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn serve(stream: Box<dyn Stream>, routes: Routes) {
    let connection = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(WINDOW_BYTES)
        // An output that nobody reads must not stop the other calls.
        .initial_connection_window_size(4 * WINDOW_BYTES)
        .max_concurrent_streams(1024)
        .max_header_list_size(MAX_HEADERS)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes));
    // If the connection breaks, the daemon ends the build and tells the reason there.
    let _ = connection.await;
}

#[cfg(test)]
mod tests;
