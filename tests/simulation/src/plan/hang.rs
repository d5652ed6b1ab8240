//! The disks of all managers hang, and a container fails. Its node has to restart it, and no node may go down.

use std::time::Duration;

use rand::RngExt;
use shoal_proto::level::Feature;
use tokio::time::sleep;

use super::millis;
use super::run::Run;
use crate::clock;
use crate::workload::site;

const HANG: Duration = Duration::from_secs(70);
/// Time from the failure to the restart. Managers with slow disks or networks wait longer for their commits.
const RESTARTS_WITHIN: Duration = Duration::from_secs(50);
/// Time after the hang in which a wrong verdict would show.
const AFTERMATH: Duration = Duration::from_secs(20);

impl Run {
    /// Needs a settled cluster that runs the site.
    pub(super) async fn survive_hang(&self) -> Result<(), String> {
        let mut random = self.world.random("hang");
        let hosts = self.world.hosts();
        let host = &hosts[random.random_range(0..hosts.len())];
        let mut running = host.containers().running().into_iter();
        let victim = running.find(|task| &*task.service_name == site::PLAIN);
        let is_due = random.random_bool(0.5) && self.store()?.allows(Feature::Ends);
        let Some(task) = victim.filter(|_| is_due) else {
            return Ok(());
        };

        let (_, nodes) = self.census()?;
        self.world.event("all disks hang");
        let end = clock::elapsed() + HANG;
        for one in &hosts {
            one.disk().stall_until(end);
        }

        sleep(millis(&mut random, 15_000)).await;
        host.containers().crash(task.id);
        let is_back = || async {
            match host.containers().runs().contains_key(&task.id) {
                true => Ok(()),
                false => Err(format!("{} does not run on {}", task.name(), host.name())),
            }
        };
        self.expect(
            "restart a task while its disks hang",
            RESTARTS_WITHIN,
            is_back,
        )
        .await?;

        sleep(end.saturating_sub(clock::elapsed()) + AFTERMATH).await;
        self.heal("hanging disks").await?;
        let (_, nodes_after) = self.census()?;
        let is_kept = host.containers().runs().contains_key(&task.id);
        if nodes != nodes_after || !is_kept {
            return Err(format!(
                "hang: a node went down, or {} was replaced",
                task.name()
            ));
        }
        Ok(())
    }
}
