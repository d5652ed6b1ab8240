//! Decides whether another node may read a volume of this one.

use std::time::Duration;

use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::volume::{CopyState, Duty, Transfer, VolumeRecord};
use tokio::sync::watch;

use super::state::VolumeState;

/// Time by which the target may get its record earlier than the source.
const LEAD: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Request {
    pub(crate) peer: NodeId,
    pub(crate) id: VolumeId,
    pub(crate) attempt: u64,
    pub(crate) is_last_pass: bool,
}

/// The permission to send one pass of a volume.
#[derive(Debug)]
pub struct ReadPermit {
    pub name: String,
    /// `None` if there is no limit.
    pub bytes_per_second: Option<u64>,
    request: Request,
    state: watch::Receiver<VolumeState>,
}

impl ReadPermit {
    /// Waits until the move has ended, or the agent has stopped. The caller may drop the future.
    pub async fn revoked(&mut self) {
        let has_ended = |state: &VolumeState| {
            let mut records = state.records(&self.name).iter();
            records.all(|record| self.request.ordered_by(record).is_none())
        };
        drop(self.state.wait_for(has_ended).await);
    }
}

impl Request {
    fn ordered_by(&self, record: &VolumeRecord) -> Option<Transfer> {
        let Duty::Send(transfer) = record.duty else {
            return None;
        };
        let is_ordered = record.mark.id == self.id
            && transfer.peer == self.peer
            && transfer.attempt == self.attempt
            && (transfer.is_last_pass || !self.is_last_pass);
        is_ordered.then_some(transfer)
    }

    fn permit_now(self, receiver: &watch::Receiver<VolumeState>) -> Option<ReadPermit> {
        let state = receiver.borrow();
        let mut records = state.orders.as_ref()?.records.all();
        let (record, transfer) = records.find_map(|one| Some((one, self.ordered_by(one)?)))?;

        let copies = &state.view_of(&record.name)?.copies;
        let is_ready = copies.has(record, CopyState::Closed)
            || !self.is_last_pass && copies.has(record, CopyState::Open);
        is_ready.then(|| ReadPermit {
            name: record.name.clone(),
            bytes_per_second: transfer.bytes_per_second,
            request: self,
            state: receiver.clone(),
        })
    }

    pub(crate) async fn permit(
        self,
        mut state: watch::Receiver<VolumeState>,
    ) -> Result<ReadPermit, Failure> {
        let deadline = tokio::time::Instant::now() + LEAD;
        state.mark_changed();
        while let Ok(Ok(())) = tokio::time::timeout_at(deadline, state.changed()).await {
            if let Some(permit) = self.permit_now(&state) {
                return Ok(permit);
            }
        }
        Err(Failure::unavailable(
            "the source has no order to send this volume: check its connection to the managers",
        ))
    }
}
