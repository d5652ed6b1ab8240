//! The parts of a manager that only older releases need. Raft has its own in `raft/old`.

mod tags;

use shoal_manager_core::store::old::requests;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::level::Feature;
use shoal_proto::object::Cluster;
use tonic::Status;

use crate::inner::Inner;

impl Inner {
    /// Fails if the level of the cluster lacks a request, which an older leader could not even decode. The level may
    /// have just risen, so only a current store can refuse.
    pub(crate) async fn check_request(&self, request: &ControlRequest) -> Result<(), Failure> {
        if requests::check(&self.store(), request).is_ok() {
            return Ok(());
        }
        self.linearize().await?;
        requests::check(&self.store(), request)
    }
}

/// Fails if a node of this level cannot join now.
pub(crate) fn check_joiner(cluster: &Cluster, level: u32) -> Result<(), Status> {
    if cluster.root_ca.rotation.is_some() && !Feature::RootRotation.is_in(level) {
        return Err(Status::failed_precondition(
            "the release on this node cannot follow the rotation of the root certificate: upgrade the node, or \
                 join after the rotation",
        ));
    }
    Ok(())
}

/// Fails if a node of this level opens no streams.
pub(crate) fn check_streams(level: u32) -> Result<(), Status> {
    if !Feature::NodeStreams.is_in(level) {
        return Err(Status::failed_precondition(
            "its release of Shoal is too old for this request: upgrade the node",
        ));
    }
    Ok(())
}
