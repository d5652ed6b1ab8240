//! Archives that a client holds ready as its build context.

use std::io;

use futures::{StreamExt, TryStreamExt};
use shoal_buildkit::upload::BytesMessage;
use shoal_buildkit::upload::upload_client::UploadClient;
use tokio::io::AsyncRead;
use tokio_util::io::StreamReader;
use tonic::Request;
use tonic::metadata::MetadataValue;

use super::Session;
use super::caller::{Caller, MAX_MESSAGE, refused};
use crate::BuildError;

/// Host of the addresses that name uploads, such as `http://buildkit-session/abc`.
pub const UPLOAD_HOST: &str = "buildkit-session";

impl Session {
    /// Receives an upload. `path` is the path of its address, such as `/abc` in
    /// `http://buildkit-session/abc`.
    ///
    /// # Errors
    /// Fails if the client ends, or has no such upload.
    pub async fn upload(
        &self,
        path: &str,
    ) -> Result<impl AsyncRead + Send + Unpin + use<>, BuildError> {
        let mut request = Request::new(futures::stream::pending::<BytesMessage>());
        let invalid = || BuildError::invalid(format!("{path:?} is no valid name of an upload"));
        let name = MetadataValue::try_from(path).map_err(|_| invalid())?;
        request.metadata_mut().insert("urlpath", name);
        let host = MetadataValue::from_static(UPLOAD_HOST);
        request.metadata_mut().insert("urlhost", host);

        let mut client = UploadClient::with_origin(self.caller.clone(), Caller::origin())
            .max_decoding_message_size(MAX_MESSAGE);
        let answer = self
            .wait(async {
                let answer = client.pull(request).await;
                answer.map_err(|status| refused("cannot get the uploaded build context", &status))
            })
            .await?;
        let content = answer
            .into_inner()
            .map_ok(|message| message.data)
            .map_err(io::Error::other);
        Ok(StreamReader::new(content.boxed()))
    }
}
