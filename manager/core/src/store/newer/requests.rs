//! The table that refuses the requests that the level of the cluster lacks.
//!
//! ## Design notes
//! The leader asks before it plans a request. A follower asks before it forwards one, because an older leader could not
//! even decode it.

use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::extension::HOLD_LEVEL;
use shoal_proto::level::Feature;
use shoal_proto::object::backup::BackupRequest;

use crate::store::Store;

/// Returns the features that a request needs, each with the name that its refusal begins with. The match names every
/// request, so a new one does not compile without its row.
const fn needs_of(request: &ControlRequest) -> &'static [(Feature, &'static str)] {
    use ControlRequest as R;

    match request {
        R::ResumeSlot { .. } => &[(Feature::Ends, "starting a stopped task")],
        R::Backups(BackupRequest::SetDefault(_)) => &[(Feature::Backups, "--all-services")],
        // Specs also come from stacks and rollbacks, so their validation asks `specs`.
        R::StoreTag(_)
        | R::ReportImages { .. }
        | R::RunJob { .. }
        | R::DrainNode { .. }
        | R::SteerService { .. }
        | R::DeployStack(_)
        | R::RollbackStack { .. }
        | R::RemoveStack(_)
        | R::CreateJoinToken { .. }
        | R::RemoveJoinToken(_)
        | R::CreateUser { .. }
        | R::GrantHosts { .. }
        | R::RemoveUser(_)
        | R::ChangeSessions { .. }
        | R::UpdateCluster { .. }
        | R::Backups(_)
        | R::JudgeCanaries(_)
        | R::Autoscale { .. }
        | R::JudgeSite { .. }
        | R::Problems(_)
        | R::Receivers(_)
        | R::Certificates(_)
        | R::AddSubnets { .. }
        | R::MoveVolume { .. }
        | R::CancelVolumeMove(_)
        | R::UseVolume { .. }
        | R::ForgetVolume(_)
        | R::ImportService { .. }
        | R::CreateService(_)
        | R::UpdateService { .. }
        | R::RollbackService { .. }
        | R::CreateNetwork(_)
        | R::RemoveService(_)
        | R::RemoveNetwork(_)
        | R::CreateSecret(_)
        | R::UpdateSecret { .. }
        | R::RemoveSecret(_)
        | R::CreateConfig(_)
        | R::UpdateConfig { .. }
        | R::RemoveConfig(_)
        | R::UpdateNode { .. }
        | R::RemoveNode { .. }
        | R::Attach { .. }
        | R::Detach { .. }
        | R::ReportVolumes { .. }
        | R::Report(_) => &[],
    }
}

/// Fails if the level of the cluster lacks a request.
pub fn check(store: &Store, request: &ControlRequest) -> Result<(), Failure> {
    let mut needs = needs_of(request).iter();
    needs.try_for_each(|(feature, wish)| store.require(*feature, wish))
}

impl Store {
    /// Fails unless the cluster [allows](Self::allows) a feature. `wish` names the user's request.
    pub fn require(&self, feature: Feature, wish: &str) -> Result<(), Failure> {
        if self.allows(feature) {
            return Ok(());
        }

        let level = feature.level();
        let mut message =
            format!("{wish} needs level {level} of the cluster: upgrade all managers");
        if self.holds_level() {
            message = format!("{message}, and set {HOLD_LEVEL}=false");
        }
        Err(Failure::conflict(message))
    }
}
