//! Outputs that a client chooses when it knows the result of its build.

use shoal_buildkit::exporter::exporter_client::ExporterClient;
use shoal_buildkit::exporter::{ExporterRequest, FindExportersRequest};
use tonic::Code;

use super::Session;
use super::caller::{Caller, refused};
use crate::BuildError;

impl Session {
    /// Asks the client for further outputs of a result.
    ///
    /// # Errors
    /// Fails if the client ends, or refuses the result.
    pub(crate) async fn outputs(
        &self,
        result: FindExportersRequest,
    ) -> Result<Vec<ExporterRequest>, BuildError> {
        let mut client = ExporterClient::with_origin(self.caller.clone(), Caller::origin());
        self.wait(async {
            match client.find_exporters(result).await {
                Ok(answer) => Ok(answer.into_inner().exporters),
                Err(status) if status.code() == Code::Unimplemented => Ok(Vec::new()),
                Err(status) => Err(refused(
                    "the build client cannot choose its outputs",
                    &status,
                )),
            }
        })
        .await
    }
}
