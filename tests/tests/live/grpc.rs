//! Build clients reach the builder by gRPC: on an upgraded connection, or with HTTP/2 at once.

use anyhow::{Context, ensure};
use hyper_util::rt::TokioIo;
use shoal_buildkit::control::ListWorkersRequest;
use shoal_buildkit::control::control_client::ControlClient;
use shoal_tests::lab::Lab;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};

/// Connects to the API. With `path`, the connection begins with HTTP/1.1 and is upgraded.
async fn connect(socket: &str, path: Option<&str>) -> anyhow::Result<UnixStream> {
    let mut stream = UnixStream::connect(socket).await?;
    let Some(path) = path else {
        return Ok(stream);
    };
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await?;
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        answer.push(stream.read_u8().await?);
    }
    let answer = String::from_utf8(answer)?;
    ensure!(answer.starts_with("HTTP/1.1 101 "), "{path}: {answer}");
    Ok(stream)
}

async fn client(socket: &str, path: Option<&str>) -> anyhow::Result<ControlClient<Channel>> {
    let mut stream = Some(connect(socket, path).await?);
    let connector = tower::service_fn(move |_| {
        let stream = stream.take().map(TokioIo::new);
        std::future::ready(stream.ok_or_else(|| std::io::Error::other("connected before")))
    });
    let endpoint = Endpoint::from_static("http://docker");
    Ok(ControlClient::new(
        endpoint.connect_with_connector(connector).await?,
    ))
}

#[test]
fn build_clients_reach_the_builder() -> anyhow::Result<()> {
    let lab = Lab::up_with("grpc", 1, 0, &["--no-cluster"])?;
    let socket = lab.socket("m1");
    let socket = socket.trim_start_matches("unix://");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    for path in [None, Some("/grpc"), Some("/v1.51/grpc")] {
        let workers = runtime.block_on(async {
            let mut client = client(socket, path).await?;
            let workers = client.list_workers(ListWorkersRequest::default()).await?;
            anyhow::Ok(workers.into_inner().record)
        });
        let workers = workers.with_context(|| format!("connection by {path:?}"))?;
        let label = "org.mobyproject.buildkit.worker.snapshotter";
        ensure!(
            workers
                .iter()
                .any(|worker| worker.labels.contains_key(label)),
            "{path:?}: {workers:?}"
        );
    }
    lab.down()
}
