//! SSH agents of the client.

use futures::StreamExt;
use shoal_buildkit::ssh::ssh_client::SshClient;
use shoal_buildkit::ssh::{BytesMessage, CheckAgentRequest};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_util::io::ReaderStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request};

use super::Session;
use super::caller::{Caller, MAX_MESSAGE, refused};
use crate::BuildError;

/// Name of the agent that a mount without an id means.
const DEFAULT_AGENT: &str = "default";
/// Metadata with the name of the agent.
const AGENT_ID: &str = "buildkit.ssh.id";

impl Session {
    fn ssh(&self) -> SshClient<Caller> {
        SshClient::with_origin(self.caller.clone(), Caller::origin())
            .max_decoding_message_size(MAX_MESSAGE)
    }

    /// Returns whether the client has an SSH agent with this name; an empty name means `default`.
    ///
    /// # Errors
    /// Fails if the client ends.
    pub async fn has_agent(&self, id: &str) -> Result<bool, BuildError> {
        let request = CheckAgentRequest {
            id: agent_name(id).to_owned(),
        };
        self.wait(async {
            match self.ssh().check_agent(request).await {
                Ok(_) => Ok(true),
                // Clients tell an unknown name by an error without a code of its own.
                Err(status)
                    if matches!(
                        status.code(),
                        Code::NotFound | Code::Unimplemented | Code::Unknown
                    ) =>
                {
                    Ok(false)
                }
                Err(status) => Err(refused("cannot ask for an SSH agent", &status)),
            }
        })
        .await
    }

    /// Passes bytes between a program and an SSH agent of the client until one of them ends.
    ///
    /// # Errors
    /// Fails if the client ends, or has no such agent.
    pub async fn forward_agent(
        &self,
        id: &str,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> Result<(), BuildError> {
        let (reader, mut writer) = tokio::io::split(stream);
        // A program that breaks its connection ends it, too.
        let input = ReaderStream::new(reader)
            .take_while(|data| futures::future::ready(data.is_ok()))
            .filter_map(|data| futures::future::ready(data.ok()))
            .map(|data| BytesMessage { data });
        let mut request = Request::new(input);
        let name = MetadataValue::try_from(agent_name(id))
            .map_err(|_| BuildError::invalid(format!("{id:?} is no valid name of an SSH agent")))?;
        request.metadata_mut().insert(AGENT_ID, name);

        let failed = |status| refused("the SSH agent of the build client fails", &status);
        self.wait(async {
            let answer = self.ssh().forward_agent(request).await;
            let mut output = answer.map_err(failed)?.into_inner();
            while let Some(message) = output.message().await.map_err(failed)? {
                if writer.write_all(&message.data).await.is_err() || writer.flush().await.is_err() {
                    break;
                }
            }
            // The program may have closed its end already.
            let _ = writer.shutdown().await;
            Ok(())
        })
        .await
    }
}

fn agent_name(id: &str) -> &str {
    if id.is_empty() { DEFAULT_AGENT } else { id }
}
