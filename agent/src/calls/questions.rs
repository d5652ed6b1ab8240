//! Questions of this node to the manager of its current session.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_kit::call_format::FormatChannel;
use shoal_proto::codec;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::level::Feature;
use shoal_proto::wire::dispatcher_client::DispatcherClient;
use shoal_proto::wire::{
    ControlMessage, RegistryAccessRequest, RegistryAccessResponse, ServiceIds,
};
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use super::attachments::during_session;
use crate::agent::AgentHandle;

/// Time limit for the answer of the managers, which may be electing a leader.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);

/// Pause before the managers are asked again.
const PAUSE: Duration = Duration::from_millis(200);

impl AgentHandle {
    /// Asks the manager of the current session. Waits until there is a session, and asks again while
    /// the managers have no leader.
    pub(crate) async fn ask_manager<T, F>(
        &self,
        question: impl Fn(DispatcherClient<FormatChannel>) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let mut current = self.current_manager();
        loop {
            let answer = async {
                let manager = current.wait_for(Option::is_some).await;
                let manager = manager.ok().and_then(|manager| manager.clone());
                let manager = manager.ok_or_else(|| Status::aborted("the agent has stopped"))?;
                during_session(&mut current, question(manager)).await
            };
            match tokio::time::timeout_at(deadline, answer).await {
                Ok(Err(status)) if status.code() == Code::Unavailable => {
                    tokio::time::sleep(PAUSE).await;
                }
                Ok(answer) => return answer.map(Response::into_inner),
                Err(_) => return Err(Status::deadline_exceeded("no manager answers")),
            }
        }
    }

    /// Returns a manager's report for a list of software. Both are the API's JSON.
    pub async fn match_software(&self, software: Vec<u8>) -> Result<Vec<u8>, Failure> {
        let software = ControlMessage {
            body: software.into(),
        };
        let question = |mut manager: DispatcherClient<FormatChannel>| {
            let software = software.clone();
            async move { manager.match_software(software).await }
        };
        match self.ask_manager(question).await {
            Ok(report) => Ok(report.body.into()),
            Err(status) => Err(Failure::unavailable(status.message())),
        }
    }

    /// Returns those of the services that the cluster has removed.
    pub async fn find_removed(
        &self,
        services: &BTreeSet<ServiceId>,
    ) -> Result<BTreeSet<ServiceId>, Failure> {
        let question = |mut manager: DispatcherClient<FormatChannel>| async move {
            let ids = services.iter().map(ToString::to_string).collect();
            manager.find_removed(ServiceIds { ids }).await
        };
        match self.ask_manager(question).await {
            Ok(removed) => Ok(removed.ids.iter().flat_map(|id| id.parse()).collect()),
            Err(status) => Err(Failure::unavailable(status.message())),
        }
    }

    /// Returns whether the cluster is known to have the level for [`Self::resume_slot`].
    pub fn can_resume_slots(&self) -> bool {
        Feature::Ends.is_in(self.session().borrow().level)
    }

    /// Asks for a new task in the slot of a task that a person has stopped on this node.
    ///
    /// # Errors
    /// Fails with `Conflict` if the managers refuse, and with `Unavailable` if none answers in time.
    pub async fn resume_slot(&self, task: TaskId) -> Result<(), Failure> {
        let question = |mut manager: DispatcherClient<FormatChannel>| async move {
            let body = codec::encode(&task).into();
            manager.resume_slot(ControlMessage { body }).await
        };
        match self.ask_manager(question).await {
            Ok(_) => Ok(()),
            Err(status) if status.code() == Code::FailedPrecondition => {
                Err(Failure::conflict(status.message()))
            }
            Err(status) => Err(Failure::unavailable(format!(
                "only a manager can bring a stopped task back: {}",
                status.message()
            ))),
        }
    }

    /// Returns the users and rights that the cluster has for the registries of its nodes.
    ///
    /// # Errors
    /// Fails if no manager answers in time.
    pub async fn registry_access(&self) -> Result<RegistryAccessResponse, Failure> {
        let question = |mut manager: DispatcherClient<FormatChannel>| async move {
            manager.registry_access(RegistryAccessRequest {}).await
        };
        self.ask_manager(question)
            .await
            .map_err(|status| match status.code() {
                Code::PermissionDenied => {
                    Failure::new(ErrorKind::PermissionDenied, status.message())
                }
                _ => Failure::unavailable(status.message()),
            })
    }
}
