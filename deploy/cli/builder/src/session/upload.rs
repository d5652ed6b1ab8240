//! An archive from standard input that is the build context.

use futures::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use shoal_buildkit::upload::{BytesMessage, upload_server};
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;
use tonic::{Request, Response, Status, Streaming};

use super::call::{Answers, texts};

/// Bytes in one message.
const PART: usize = 256 << 10;

/// A stream that the daemon can read once, under a name.
pub struct Upload {
    /// Last part of the address that the request contains: `http://buildkit-session/NAME`.
    pub name: String,
    pub content: Box<dyn AsyncRead + Send + Unpin>,
}

/// Gives the archive to the daemon.
pub(super) struct Service(Mutex<Option<Upload>>);

impl Service {
    pub(super) fn new(upload: Option<Upload>) -> Self {
        Self(Mutex::new(upload))
    }

    fn take(&self, path: &str) -> Option<Upload> {
        let mut upload = self.0.lock();
        let name = path.trim_start_matches('/');
        upload.take_if(|upload| upload.name == name)
    }
}

#[tonic::async_trait]
impl upload_server::Upload for Service {
    type PullStream = Answers<BytesMessage>;

    async fn pull(
        &self,
        request: Request<Streaming<BytesMessage>>,
    ) -> Result<Response<Self::PullStream>, Status> {
        let path = texts(request.metadata(), "urlpath").concat();
        let upload = self.take(&path).ok_or_else(|| {
            Status::not_found("the build context from standard input was read already")
        })?;
        let parts = ReaderStream::with_capacity(upload.content, PART)
            .map_ok(|data| BytesMessage { data })
            .map_err(|error| Status::unknown(format!("cannot read standard input: {error}")));
        Ok(Response::new(parts.boxed()))
    }
}
