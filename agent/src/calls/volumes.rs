//! Connects the node's volumes with its sessions and with other nodes.

use std::sync::Arc;

use shoal_kit::entropy::Entropy;
use shoal_proto::codec;
use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::volume::VolumeReport;
use shoal_proto::wire::ControlMessage;
use tokio::sync::watch;
use tonic::Status;

use crate::agent::AgentHandle;
use crate::session_info::CurrentManager;
use crate::volumes::permit::Request;
use crate::volumes::state::VolumeState;
use crate::volumes::{ReadPermit, VolumeDisk, keeper, report};

impl AgentHandle {
    /// Lets a peer read a volume if this node's own record says so. The last pass needs a closed copy. The caller
    /// checks that no container still uses it.
    ///
    /// # Errors
    /// Fails if these conditions are not met within some seconds.
    pub async fn allows_volume(
        &self,
        peer: NodeId,
        id: VolumeId,
        attempt: u64,
        is_last_pass: bool,
    ) -> Result<ReadPermit, Failure> {
        let request = Request {
            peer,
            id,
            attempt,
            is_last_pass,
        };
        request.permit(self.volumes.clone()).await
    }

    /// Keeps and reports the volumes from the first session on.
    pub(crate) async fn run_volumes(
        self,
        disk: Arc<dyn VolumeDisk>,
        state: watch::Sender<VolumeState>,
        entropy: Entropy,
    ) {
        let mut session = self.session();
        drop(session.wait_for(|info| !info.session_id.is_empty()).await);
        tokio::select! {
            biased;
            () = keeper::run(disk, state) => {}
            () = self.report_volumes(&entropy) => {}
        }
    }

    /// Begins anew in each session, because its manager may have a restored store.
    async fn report_volumes(&self, entropy: &Entropy) {
        let mut current = self.current_manager();
        let mut is_in_doubt = false;
        loop {
            let manager = current.borrow_and_update().clone();
            let send = |report| send(manager.clone(), report);
            let reports = report::run(
                self.volumes.clone(),
                &mut is_in_doubt,
                entropy.clone(),
                send,
            );
            tokio::select! {
                biased;
                changed = current.changed() => if changed.is_err() { return },
                () = reports, if manager.is_some() => return,
            }
        }
    }
}

async fn send(manager: CurrentManager, report: VolumeReport) -> Result<(), Status> {
    let mut manager = manager.ok_or_else(|| Status::unavailable("there is no session"))?;
    let body = codec::encode(&report).into();
    manager
        .report_volumes(ControlMessage { body })
        .await
        .map(drop)
}
