//! The agent's access to the simulated volumes. A pass asks the real agent of its source for the permission.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_agent::AgentHandle;
use shoal_agent::volumes::{Pass, VolumeDisk, async_trait};
use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::volume::{CopyReport, CopyState, Mark};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Containers;
use crate::disk::Disk;
use crate::network::Interface;
use crate::volumes::{PROTECTED, Promoted, Spare, StoredCopy};

/// Time for a change of a copy, and for a pass. It is longer than most containers need for their start.
pub(crate) const WORK: Duration = Duration::from_millis(400);
const WRITE_BYTES: u64 = 1 << 20;

/// The last agent of each host, by the host's number.
pub(crate) type Sources = Arc<Mutex<BTreeMap<usize, (AgentHandle, Containers)>>>;

#[derive(Debug)]
pub(crate) struct SimulatedVolumes {
    pub(crate) node: NodeId,
    pub(crate) containers: Containers,
    pub(crate) disk: Disk,
    pub(crate) interface: Interface,
    pub(crate) sources: Sources,
}

fn check_unused(containers: &Containers, name: &str) -> Result<(), Failure> {
    match containers.user_of(name) {
        Some(task) => Err(Failure::unavailable(format!("{} uses it", task.name()))),
        None => Ok(()),
    }
}

impl SimulatedVolumes {
    fn check_space(&self) -> Result<(), Failure> {
        match self.disk.is_full() {
            true => Err(Failure::invalid("no space left on device")),
            false => Ok(()),
        }
    }

    async fn change(
        &self,
        old: &CopyReport,
        mark: Option<Mark>,
        state: CopyState,
    ) -> Result<(), Failure> {
        sleep(WORK).await;
        self.check_space()?;
        let volumes = self.containers.volumes();
        if volumes
            .visible(&old.name)
            .is_some_and(|one| one.report != *old)
        {
            return Err(Failure::invalid("the name is taken"));
        }

        let mut copies = volumes.copies.lock();
        let copy = copies.iter_mut().find(|copy| copy.report == *old);
        let copy = copy.ok_or_else(|| Failure::not_found("no such copy"))?;
        if let (CopyState::Standby { at } | CopyState::Restored { at }, Some(mark)) =
            (old.state, mark)
        {
            let in_use = |_| Failure::unavailable("the copy is still in use");
            drop(volumes.spares.try_lock().map_err(in_use)?);
            // The operator has accepted the loss of the later writes.
            let writes = copy.writes;
            let ledger = &volumes.ledger;
            ledger.acknowledged.lock().insert(old.name.clone(), writes);
            ledger
                .promoted
                .lock()
                .insert(old.name.clone(), Promoted { mark, at, writes });
            copy.spare = None;
        }
        copy.report.mark = mark;
        copy.report.state = state;
        if let (CopyState::Open, Some(mark)) = (state, mark) {
            copies.retain(|copy| !copy.is_spare(Spare::Standby, mark));
        }
        Ok(())
    }

    /// Replaces the hidden copy of a volume. Returns the number of its former writes.
    fn store(&self, pass: &Pass, state: CopyState, writes: u64) -> Result<u64, Failure> {
        self.check_space()?;
        let is_former = |copy: &mut StoredCopy| {
            !copy.is_visible_as(&pass.name)
                && copy.spare.is_none()
                && copy.report.mark.is_some_and(|mark| mark.id == pass.mark.id)
        };
        let mut copies = self.containers.volumes().copies.lock();
        let former = copies.extract_if(.., is_former).last();

        let mut copy = StoredCopy::empty(&pass.name);
        copy.report.mark = Some(pass.mark);
        copy.report.state = state;
        copy.writes = writes;
        copies.push(copy);
        Ok(former.map_or(0, |copy| copy.writes))
    }

    fn reach_source(&self, pass: &Pass) -> Result<(AgentHandle, Containers), Failure> {
        let host = pass
            .transfer
            .peer_addr
            .and_then(|addr| self.interface.reach(addr));
        let source = host.and_then(|host| self.sources.lock().get(&host).cloned());
        source.ok_or_else(|| Failure::unavailable("cannot reach the source"))
    }

    async fn load(&self, pass: &Pass) -> Result<u64, Failure> {
        let attempt = pass.transfer.attempt;
        let is_last = pass.transfer.is_last_pass;
        let (agent, source) = self.reach_source(pass)?;
        let mut permit = agent
            .allows_volume(self.node, pass.mark.id, attempt, is_last)
            .await?;
        if is_last {
            check_unused(&source, &permit.name)?;
        }

        // A pass misses the writes after its start, and a broken pass leaves a useless copy.
        let original = source.volumes().visible(&permit.name);
        let writes = original
            .ok_or_else(|| Failure::not_found("no such volume"))?
            .writes;
        let former = self.store(pass, CopyState::Partial, 0)?;
        if timeout(WORK, permit.revoked()).await.is_ok() {
            return Err(Failure::unavailable("the source has closed the connection"));
        }
        self.reach_source(pass)?;

        let state = match is_last {
            true => CopyState::Verified { attempt },
            false => CopyState::Partial,
        };
        self.store(pass, state, writes)?;
        sleep(WORK).await;
        Ok(writes.abs_diff(former) * WRITE_BYTES)
    }
}

#[async_trait]
impl VolumeDisk for SimulatedVolumes {
    async fn copies(&self) -> Result<Vec<CopyReport>, Failure> {
        let copies = self.containers.volumes().copies.lock();
        let reported = copies.iter().filter(|copy| !copy.is_anonymous);
        Ok(reported.map(|copy| copy.report.clone()).collect())
    }

    async fn changed(&self) {
        self.containers.volumes().changed.notified().await;
    }

    async fn open(&self, copy: &CopyReport, mark: Mark) -> Result<(), Failure> {
        self.change(copy, Some(mark), CopyState::Open).await
    }

    async fn close(&self, copy: &CopyReport) -> Result<(), Failure> {
        self.change(copy, copy.mark, CopyState::Closed).await
    }

    async fn retire(&self, copy: &CopyReport) -> Result<(), Failure> {
        check_unused(&self.containers, &copy.name)?;
        self.change(copy, copy.mark, CopyState::Retired).await
    }

    async fn set_aside(&self, copy: &CopyReport) -> Result<(), Failure> {
        let name = &copy.name;
        assert!(
            PROTECTED.contains(&name.as_str()),
            "volume {name} is set aside, although no run restores or promotes it"
        );
        check_unused(&self.containers, name)?;
        sleep(WORK).await;
        self.check_space()?;

        let mut copies = self.containers.volumes().copies.lock();
        let former = copies.iter_mut().find(|one| one.report == *copy);
        let former = former.ok_or_else(|| Failure::not_found("no such copy"))?;
        former.report = StoredCopy::empty(&format!("{name}-replaced")).report;
        Ok(())
    }

    async fn drop_tombstone(&self, copy: &CopyReport) -> Result<(), Failure> {
        self.containers
            .volumes()
            .copies
            .lock()
            .retain(|one| one.report != *copy);
        Ok(())
    }

    /// Stores nothing, because nobody prunes.
    async fn set_needed(
        &self,
        _: &BTreeSet<String>,
        _: &BTreeSet<VolumeId>,
    ) -> Result<(), Failure> {
        self.check_space()
    }

    async fn pull(&self, pass: &Pass, cancel: &CancellationToken) -> Result<u64, Failure> {
        let loaded = cancel.run_until_cancelled(self.load(pass)).await;
        loaded.unwrap_or_else(|| Err(Failure::unavailable("cancelled")))
    }
}
