//! Rotates the root certificate during the faults.

use std::time::Duration;

use futures::future::join_all;
use rand::RngExt;
use shoal_manager::ManagerHandle;
use shoal_manager::ca::CaConfig;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use tokio::time::{sleep, timeout};

use super::run::Run;
use super::{millis, pick};

/// Time after which the operator gives up. A suspended manager does not answer.
const GIVE_UP: Duration = Duration::from_secs(5);

impl Run {
    /// Asks for new roots in half of the runs. A request just before a fault is interrupted at any step, and one during
    /// a fault waits for the host. Returns whether the cluster has accepted a request.
    pub(super) async fn rotate_roots(&self) -> bool {
        let mut random = self.world.random("root rotation");
        if random.random() {
            return false;
        }

        let mut rotations = Vec::new();
        for step in self.plan.steps.iter().step_by(2) {
            let longest_ms = pick(&mut random, &[500, 3_000]);
            let before = step.at.saturating_sub(millis(&mut random, longest_ms));
            rotations.push(self.rotate_root(pick(
                &mut random,
                &[before, before, step.at + step.lasts / 2],
            )));
        }
        join_all(rotations).await.contains(&true)
    }

    /// Asks once. The cluster may be unable to answer.
    async fn rotate_root(&self, at: Duration) -> bool {
        sleep(at).await;
        let Some(leader) = self.world.leader() else {
            return false;
        };
        let answer = timeout(GIVE_UP, leader.ask_manager(rotate)).await;
        self.world.event(format!("new root: {answer:?}"));
        matches!(answer, Ok(Ok(())))
    }

    /// Returns the certificate of the signing root.
    pub(super) async fn root(&self) -> Result<String, String> {
        let first = self.world.hosts().remove(0);
        let info = first.ask_manager(|manager| async move { manager.join_info().await });
        Ok(info.await?.root_pem)
    }
}

async fn rotate(manager: ManagerHandle) -> Result<(), Failure> {
    let config = CaConfig {
        rotates: true,
        ..CaConfig::default()
    };
    let store = manager.read().await?;
    let cluster = store
        .cluster()
        .ok_or_else(|| Failure::unavailable("no cluster"))?;
    let request = ControlRequest::UpdateCluster {
        version: cluster.meta.version,
        spec: Box::new(cluster.spec.clone()),
        rotate_worker_token: false,
        rotate_manager_token: false,
        rotate_unlock_key: false,
        root: manager.prepare_root(&config).await?,
    };
    manager.control(request).await.map(drop)
}
