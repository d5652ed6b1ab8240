//! Requests and releases addresses on cluster networks for containers that belong to no task.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::codec;
use shoal_proto::control::{AttachmentRequest, AttachmentSpec};
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_proto::id::AttachmentId;
use shoal_proto::object::Attachment;
use shoal_proto::wire::ControlMessage;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::agent::AgentHandle;
use crate::session_info::CurrentManager;

/// Pause before a request is sent again.
const PAUSE: Duration = Duration::from_millis(100);
/// Time limit for the response of a manager.
const ANSWER: Duration = Duration::from_secs(12);

/// Result of sending a request once.
enum Try {
    Done(Result<Option<Arc<Attachment>>, Failure>),
    Again(String),
}

impl AgentHandle {
    /// Connects a container of this node to a network. Returns the existing attachment if there is
    /// one.
    ///
    /// Fails with `Unavailable` if no manager responds within `time_limit`. In this case, the request
    /// may have been executed nevertheless.
    pub async fn attach(
        &self,
        spec: AttachmentSpec,
        time_limit: Duration,
    ) -> Result<Arc<Attachment>, Failure> {
        let attached = self
            .ask(&AttachmentRequest::Attach(spec), time_limit)
            .await?;
        attached.ok_or_else(|| {
            Failure::new(
                ErrorKind::Internal,
                "the response of the manager \
         contains no address",
            )
        })
    }

    /// Disconnects containers of this node from their networks. Attachments that do not exist are
    /// ignored.
    ///
    /// Fails with `Unavailable` if no manager responds within `time_limit`. In this case, the request
    /// may have been executed nevertheless.
    pub async fn detach(
        &self,
        ids: Vec<AttachmentId>,
        time_limit: Duration,
    ) -> Result<(), Failure> {
        self.ask(&AttachmentRequest::Detach(ids), time_limit)
            .await
            .map(drop)
    }

    /// Sends a request to the manager of the current session. Repeats the request until a manager
    /// responds. This is safe, because attaching or detaching twice has the same result as once.
    async fn ask(
        &self,
        request: &AttachmentRequest,
        time_limit: Duration,
    ) -> Result<Option<Arc<Attachment>>, Failure> {
        let mut current_manager = self.current_manager();
        let deadline = Instant::now() + time_limit;
        let mut reason = "there is no session with a manager".to_owned();
        loop {
            match tokio::time::timeout_at(deadline, ask_once(&mut current_manager, request)).await {
                Ok(Try::Done(result)) => return result,
                Ok(Try::Again(why)) => reason = why,
                Err(_) => return Err(Failure::unavailable(reason)),
            }

            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Waits for an answer until the session ends. The connection to a silent manager would fail only much later.
pub(crate) async fn during_session<T>(
    current_manager: &mut watch::Receiver<CurrentManager>,
    call: impl Future<Output = Result<T, tonic::Status>>,
) -> Result<T, tonic::Status> {
    tokio::select! {
        biased;
        answer = call => answer,
        Ok(()) = current_manager.changed() => Err(tonic::Status::unavailable("the session with the manager has ended")),
    }
}

async fn ask_once(
    current_manager: &mut watch::Receiver<CurrentManager>,
    request: &AttachmentRequest,
) -> Try {
    let client = current_manager
        .wait_for(Option::is_some)
        .await
        .ok()
        .and_then(|client| client.clone());
    let Some(mut client) = client else {
        return Try::Done(Err(Failure::unavailable(
            "the agent of this node has stopped",
        )));
    };
    let call = client.attach(ControlMessage {
        body: codec::encode(request).into(),
    });
    match tokio::time::timeout(ANSWER, during_session(current_manager, call)).await {
        Err(_) => Try::Again("the manager does not respond".to_owned()),
        Ok(Err(status)) if is_final(status.code()) => {
            Try::Done(Err(Failure::new(ErrorKind::Internal, status.message())))
        }
        Ok(Err(status)) => Try::Again(status.message().to_owned()),
        Ok(Ok(response)) => {
            match codec::decode::<Result<_, Failure>>(&response.into_inner().body) {
                Ok(Err(failure)) if failure.kind == ErrorKind::Unavailable => {
                    Try::Again(failure.message)
                }
                Ok(result) => Try::Done(result),
                Err(error) => Try::Done(Err(Failure::new(ErrorKind::Internal, chain(&error)))),
            }
        }
    }
}

/// Returns whether `code` means that every other manager would refuse the request, too.
fn is_final(code: tonic::Code) -> bool {
    matches!(
        code,
        tonic::Code::InvalidArgument | tonic::Code::PermissionDenied
    )
}
