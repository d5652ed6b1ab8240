//! Answers workers, which have no advisories of their own.

use futures::future::BoxFuture;
use shoal_proto::error::Failure;
use shoal_proto::wire::ControlMessage;
use tonic::Status;

use crate::inner::Inner;

/// Knows the advisories. The node on which a manager runs implements this.
pub trait MatchSoftware: Send + Sync {
    /// Returns the report for a list of software. Both are the API's JSON.
    fn match_software(&self, software: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, Failure>>;
}

impl Inner {
    pub(crate) async fn match_software(
        &self,
        software: ControlMessage,
    ) -> Result<ControlMessage, Status> {
        let Some(advisories) = &self.options.advisories else {
            return Err(Status::unimplemented("this manager has no advisories"));
        };

        match advisories.match_software(software.body.into()).await {
            Ok(report) => Ok(ControlMessage {
                body: report.into(),
            }),
            Err(failure) => Err(Status::failed_precondition(failure.message)),
        }
    }
}
