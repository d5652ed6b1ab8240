//! Results of the build that come to this client: one stream of bytes for an archive, or files for a folder.

mod folder;
mod output_file;

use std::convert::Infallible;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll};

use anyhow::{Context as _, bail};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use shoal_buildkit::filesync::BytesMessage;
use shoal_buildkit::fsutil::Packet;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::{Request, Response, Status, Streaming};

use super::Turns;
use super::call::{self, Answers, failed};
pub use output_file::OutputFile;

/// Header with the position of the output in the request.
const EXPORTER: &str = "buildkit-attachable-exporter-id";

/// Destination of an output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// Archive in a file.
    File(PathBuf),
    /// Archive on standard output.
    Stdout,
    /// Files in a folder. Files that are there already and have other names are kept.
    Folder(PathBuf),
}

impl Target {
    /// Checks the destination before the build.
    ///
    /// # Errors
    /// Fails if the output could not be written there.
    pub fn check(&self) -> anyhow::Result<()> {
        match self {
            Self::File(path) => {
                if path.is_dir() {
                    bail!(
                        "{} is a folder: the output needs a file name",
                        path.display()
                    );
                }
                let folder = path
                    .parent()
                    .filter(|folder| !folder.as_os_str().is_empty());
                let folder = folder.unwrap_or(Path::new("."));
                if !folder.is_dir() {
                    bail!(
                        "the folder {} of the output does not exist",
                        folder.display()
                    );
                }
            }
            Self::Folder(path) => std::fs::create_dir_all(path)
                .with_context(|| format!("cannot make the folder {}", path.display()))?,
            Self::Stdout => {}
        }
        Ok(())
    }
}

/// A target that has been found.
#[derive(Debug, Clone)]
enum Output {
    File(OutputFile),
    Stdout,
    Folder(PathBuf),
}

impl Output {
    fn find(target: &Target, all: &[Option<Target>]) -> Self {
        match target {
            Target::File(path) => Self::File(OutputFile::new(path, all)),
            Target::Stdout => Self::Stdout,
            Target::Folder(path) => Self::Folder(path.clone()),
        }
    }
}

/// Receives outputs. BuildKit has one method for both kinds, with different messages.
#[derive(Debug, Clone)]
pub(super) struct Receiver {
    targets: Arc<Vec<Option<Output>>>,
    turns: Turns,
}

impl Receiver {
    pub(super) fn new(targets: &[Option<Target>], turns: Turns) -> Self {
        let find = |target: &Option<Target>| Some(Output::find(target.as_ref()?, targets));
        Self {
            targets: Arc::new(targets.iter().map(find).collect()),
            turns,
        }
    }

    /// Returns the target that a call means.
    fn target(&self, request: &http::Request<Body>) -> Option<Output> {
        let number = request.headers().get(EXPORTER);
        let number = number.and_then(|number| number.to_str().ok()?.parse::<usize>().ok());
        match number {
            Some(number) => self.targets.get(number)?.clone(),
            // Old daemons know only one output.
            None => self.targets.iter().flatten().next().cloned(),
        }
    }
}

impl NamedService for Receiver {
    const NAME: &'static str = "moby.filesync.v1.FileSend";
}

impl tower::Service<http::Request<Body>> for Receiver {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let target = self.target(&request);
        let turns = Arc::clone(&self.turns);
        Box::pin(async move {
            Ok(match target {
                Some(Output::Folder(root)) => {
                    let receive = tower::service_fn(move |packets: Request<Streaming<Packet>>| {
                        let answers =
                            folder::receive(root.clone(), packets.into_inner(), Arc::clone(&turns));
                        async { Ok::<_, Status>(Response::new(answers)) }
                    });
                    call::grpc::<Packet, Packet>()
                        .streaming(receive, request)
                        .await
                }
                Some(target) => {
                    let receive =
                        tower::service_fn(move |parts: Request<Streaming<BytesMessage>>| {
                            write(target.clone(), parts.into_inner(), Arc::clone(&turns))
                        });
                    call::grpc::<BytesMessage, BytesMessage>()
                        .streaming(receive, request)
                        .await
                }
                None => Status::not_found("the client does not expect this output").into_http(),
            })
        })
    }
}

/// Opens standard output, which may be a file, a pipe or a terminal.
fn stdout() -> Result<tokio::fs::File, Status> {
    let output = std::io::stdout().as_fd().try_clone_to_owned();
    let output = output.map_err(|error| Status::unknown(format!("no standard output: {error}")))?;
    Ok(std::fs::File::from(output).into())
}

/// Writes an archive.
async fn write(
    target: Output,
    mut parts: Streaming<BytesMessage>,
    turns: Turns,
) -> Result<Response<Answers<BytesMessage>>, Status> {
    let (path, mut output): (_, Box<dyn AsyncWrite + Send + Unpin>) = match target {
        Output::File(output_file) => {
            let turn = turns.read().await;
            let file = output_file.create();
            drop(turn);
            let file = file.map_err(|error| failed("write", output_file.path(), &error))?;
            let file = tokio::fs::File::from_std(file);
            (output_file.path().to_owned(), Box::new(file))
        }
        Output::Folder(path) => {
            let text = format!("{} is no archive", path.display());
            return Err(Status::invalid_argument(text));
        }
        Output::Stdout => (PathBuf::from("standard output"), Box::new(stdout()?)),
    };
    let unwritable = |error| failed("write", &path, &error);
    while let Some(part) = parts.message().await? {
        output.write_all(&part.data).await.map_err(unwritable)?;
    }
    output.flush().await.map_err(unwritable)?;
    Ok(Response::new(futures::stream::empty().boxed()))
}
