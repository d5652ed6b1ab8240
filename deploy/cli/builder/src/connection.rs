//! Connections to the daemon.

use std::io;

use anyhow::Context as _;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use shoal_buildkit::control::control_client::ControlClient;
use shoal_buildkit::gateway::llb_bridge_client::LlbBridgeClient;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

/// Maximum size of a message from the daemon. BuildKit has the same limit.
const MAX_MESSAGE: usize = 16 << 20;

/// Maximum size of the headers of an answer. Those of a failure contain the Dockerfile.
const MAX_HEADERS: u32 = 16 << 20;

/// Metadata that names the build to which a call of the gateway belongs.
const BUILD_ID: &str = "buildkit-controlapi-buildid";

/// Bytes in both directions.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The daemon's API, as far as builds need it.
pub trait Daemon: Send + Sync {
    /// Sends `POST path` with these headers and `Upgrade: h2c`, and returns the connection after the
    /// daemon's answer `101`.
    fn upgrade(
        &self,
        path: &'static str,
        headers: Vec<(&'static str, String)>,
    ) -> BoxFuture<'_, anyhow::Result<Box<dyn Stream>>>;
}

/// The daemon's gRPC services.
#[derive(Debug, Clone)]
pub struct Connection {
    channel: Channel,
}

/// The service with which this client drives one build.
pub type Gateway = LlbBridgeClient<InterceptedService<Channel, BuildName>>;

/// Adds the name of the build to each call.
#[derive(Debug, Clone)]
pub struct BuildName(MetadataValue<Ascii>);

impl Interceptor for BuildName {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert(BUILD_ID, self.0.clone());
        Ok(request)
    }
}

impl Connection {
    /// Opens a connection for gRPC.
    ///
    /// # Errors
    /// Fails if the daemon cannot be reached or has no builder.
    pub async fn open(daemon: &dyn Daemon) -> anyhow::Result<Self> {
        let stream = daemon.upgrade("/grpc", Vec::new()).await?;
        // A second connection would belong to another daemon after a restart, without the build.
        let mut stream = Some(TokioIo::new(stream));
        let connect = tower::service_fn(move |_| {
            let ended = || io::Error::other("the connection to the daemon has ended");
            std::future::ready(stream.take().ok_or_else(ended))
        });
        // The address is never resolved, because the stream exists already.
        let channel = Endpoint::from_static("http://daemon")
            .http2_max_header_list_size(MAX_HEADERS)
            .connect_with_connector(connect)
            .await
            .context("cannot speak gRPC with the daemon")?;
        Ok(Self { channel })
    }

    /// Returns the service for builds, their records and their cache.
    pub fn control(&self) -> ControlClient<Channel> {
        ControlClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE)
    }

    /// Returns the service that drives the build `name`.
    ///
    /// # Errors
    /// Fails if the name has letters that gRPC cannot send.
    pub fn gateway(&self, name: &str) -> anyhow::Result<Gateway> {
        let name = MetadataValue::try_from(name).context("invalid name of a build")?;
        let gateway = LlbBridgeClient::with_interceptor(self.channel.clone(), BuildName(name));
        Ok(gateway.max_decoding_message_size(MAX_MESSAGE))
    }

    /// Returns the channel for other services of the daemon.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::server::conn::http2;
    use hyper_util::rt::TokioExecutor;
    use hyper_util::service::TowerToHyperService;
    use shoal_buildkit::control::ListWorkersRequest;
    use tonic::Code;
    use tonic::body::Body;

    use super::*;

    /// Refuses each call with details as large as a long Dockerfile.
    struct Refusing;

    impl Daemon for Refusing {
        fn upgrade(
            &self,
            _: &'static str,
            _: Vec<(&'static str, String)>,
        ) -> BoxFuture<'_, anyhow::Result<Box<dyn Stream>>> {
            let (client, daemon) = tokio::io::duplex(1 << 20);
            let refuse = tower::service_fn(|_: http::Request<hyper::body::Incoming>| async {
                let details = vec![b'x'; 100_000].into();
                let status = Status::with_details(Code::Unknown, "exit code: 1", details);
                Ok::<_, Infallible>(status.into_http::<Body>())
            });
            let service = TowerToHyperService::new(refuse);
            let builder = http2::Builder::new(TokioExecutor::new());
            tokio::spawn(builder.serve_connection(TokioIo::new(daemon), service));
            Box::pin(async { Ok(Box::new(client) as Box<dyn Stream>) })
        }
    }

    #[tokio::test]
    async fn the_reason_of_a_failure_can_be_long() {
        let connection = Connection::open(&Refusing).await.unwrap();
        let request = ListWorkersRequest::default();
        let error = connection.control().list_workers(request).await;
        assert_eq!(error.unwrap_err().message(), "exit code: 1");
    }
}
