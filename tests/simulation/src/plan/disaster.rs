//! Lets a disaster happen, and does what the manual tells the operator to do.

use std::io;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedMutRandom;
use shoal_manager::backup::Backup;
use shoal_node::control::{InitRequest, NodeControl, RestoreRequest};
use tokio::time::sleep;

use super::run::{FAILOVER, Run};
use super::{Disaster, millis, pick};
use crate::host::Host;

/// One day more than certificates are valid.
const ABSENCE_SECONDS: i64 = 91 * 24 * 3600;
/// Time in which a daemon notices that its machine has slept.
const AWAKENING: Duration = Duration::from_secs(60);
/// Time in which a recovered cluster has to answer.
const RECOVERY: Duration = Duration::from_secs(10);
/// Time in which agents have to find the only manager that is left.
const RECONNECTION: Duration = Duration::from_secs(45);

/// A backup of the cluster's state.
pub(super) struct Saved {
    backup: Backup,
    /// No object in the backup has a higher version.
    version: u64,
}

impl Saved {
    pub(super) async fn of(host: &Host) -> Result<Self, String> {
        let saving = host.ask_manager(|manager| async move {
            let backup = manager.backup().await?;
            let version = manager.local().version();
            Ok(Self { backup, version })
        });
        saving.await
    }
}

impl Run {
    /// Makes a backup at any moment of the faults, if the run is to restore one. Returns `None` if the first host has no
    /// manager that answers then, and in some runs that keep the backup from their beginning.
    pub(super) async fn back_up_any_time(&self) -> Option<Saved> {
        let mut random = self.world.random("backup");
        if self.plan.disaster != Some(Disaster::Restore) || random.random_ratio(1, 4) {
            return None;
        }

        let end = self
            .plan
            .steps
            .iter()
            .map(|step| step.at + step.lasts)
            .max()?;
        // The tasks of the duties begin their volumes just now.
        if random.random() {
            sleep(end.mul_f64(random.random())).await;
        }
        let saved = tokio::time::timeout(RECOVERY, Saved::of(&self.world.hosts()[0])).await;
        let saved = saved.ok()?.ok()?;
        self.world
            .event(format!("a backup has the version {}", saved.version));
        Some(saved)
    }

    /// Lets a disaster strike while clients work. `backup` was made on the first host.
    pub(super) async fn suffer(&self, disaster: Disaster, backup: Saved) -> Result<(), String> {
        let mut random = self.world.random("disaster");
        let hosts = self.world.hosts();
        let host = match disaster {
            Disaster::Restore => &hosts[0],
            _ => &hosts[random.random_range(0..self.plan.managers)],
        };
        let striking = async {
            sleep(millis(&mut random, 10_000)).await;
            let name = host.name();
            self.world
                .event(format!("{disaster:?}; the chosen manager is {name}"));
            self.strike(disaster, host, &mut random).await
        };
        self.with_clients("late client", striking).await?;
        self.suffered.get_or_init(|| disaster);

        match disaster {
            Disaster::LostMajority => self.recover(host, None).await,
            Disaster::Restore => self.recover(host, Some(backup)).await,
            _ => Ok(()),
        }
    }

    async fn strike(
        &self,
        disaster: Disaster,
        host: &Host,
        random: &mut StdRng,
    ) -> Result<(), String> {
        match disaster {
            Disaster::Absence if random.random() => {
                // While a laptop sleeps, only its wall clock runs, and its connections break.
                for host in self.world.hosts() {
                    host.clock().shift(ABSENCE_SECONDS);
                    host.interface().reset();
                }
                sleep(AWAKENING).await;
            }
            Disaster::Absence => {
                let hosts = self.world.hosts();
                hosts.iter().for_each(Host::cut_power);
                for host in &hosts {
                    host.clock().shift(ABSENCE_SECONDS);
                    host.start();
                    sleep(millis(random, 5_000)).await;
                }
            }
            Disaster::MissingFile(name) => {
                let restored = start_without(host, name).await;
                restored.map_err(|error| format!("cannot put {name} back: {error}"))?;
            }
            Disaster::FlippedBits => {
                self.take_out(host, random).await?;
                let flipped = flip_bits(host, random);
                flipped.map_err(|error| format!("cannot damage a snapshot: {error}"))?;
            }
            Disaster::LostPages => self.lose_pages(host, random).await?,
            Disaster::LostHost => host.cut_power(),
            Disaster::LostMajority | Disaster::Restore => {
                self.other_managers(host).iter().for_each(Host::cut_power);
            }
        }

        Ok(())
    }

    /// Switches a manager off, so that its log can be damaged.
    async fn take_out(&self, host: &Host, random: &mut StdRng) -> Result<(), String> {
        // The database opens its file in another way after a crash.
        if random.random() {
            host.stop().await;
        }
        host.cut_power();

        // Damage to the last write looks like an interrupted write. If the manager came back at
        // once, it could elect a leader that lacks this write, too.
        let others = self.other_managers(host);
        self.expect("serve without it", FAILOVER, || self.probe(&others))
            .await
    }

    async fn lose_pages(&self, host: &Host, random: &mut StdRng) -> Result<(), String> {
        self.take_out(host, random).await?;
        for _ in 0..pick(random, &[0, 1, 5]) {
            host.disk().lose_page();
        }

        for manager in &self.world.hosts()[..self.plan.managers] {
            manager.cut_power();
            let path = manager.data_dir().join("raft/journal");
            let zeroed =
                std::fs::read(&path).and_then(|old| std::fs::write(&path, vec![0; old.len()]));
            zeroed.map_err(|error| format!("cannot damage a journal: {error}"))?;
            manager.start();
        }
        Ok(())
    }

    fn other_managers(&self, host: &Host) -> Vec<Host> {
        let mut others = self.world.hosts();
        others.truncate(self.plan.managers);
        others.remove(host.number());
        others
    }

    async fn has_sessions(&self) -> Result<(), String> {
        match self.living().iter().find(|host| !host.is_connected()) {
            Some(host) => Err(format!("{}: {}", host.name(), host.status().error)),
            None => Ok(()),
        }
    }

    /// Continues the cluster on one manager while the others are off. Then they come back.
    async fn recover(&self, survivor: &Host, saved: Option<Saved>) -> Result<(), String> {
        self.world.ledger().data.lock().pause();
        let saved_in = saved.as_ref().map(|saved| saved.version);
        let store = || survivor.manager().map(|manager| manager.local());
        let before = store().unwrap_or_default();
        let recovering = survivor.ask(|node| async move {
            let alone = InitRequest {
                force_new_cluster: true,
                ..InitRequest::default()
            };
            let replace = RestoreRequest {
                force: true,
                ..RestoreRequest::default()
            };
            match saved {
                Some(saved) => node.restore(replace, saved.backup).await,
                None => node.init(alone).await,
            }
        });
        let recovered = tokio::time::timeout(RECOVERY, recovering).await;
        recovered.map_err(|_| format!("the recovery takes more than {RECOVERY:?}"))??;

        // The last writes may have reached only the other managers.
        self.workload.forget_writes();

        let after = store().unwrap_or_default();
        for register in before.configs() {
            let kept = after.config(register.id).map(|kept| kept.meta);
            if saved_in.is_some_and(|version| kept.is_none_or(|kept| kept.version > version)) {
                return Err("the restored cluster does not have the state of the backup".to_owned());
            }
            if saved_in.is_none() && kept.is_none_or(|kept| kept.version < register.meta.version) {
                return Err("the recovery has lost a write that the survivor had".to_owned());
            }
        }

        self.expect("keep its agents after the recovery", RECONNECTION, || {
            self.has_sessions()
        })
        .await?;

        sleep(millis(&mut self.world.random("return"), 15_000)).await;
        self.other_managers(survivor).iter().for_each(Host::start);
        Ok(())
    }
}

async fn start_without(host: &Host, name: &str) -> io::Result<()> {
    host.kill();
    let mut path = host.data_dir().join(name);
    // A manager with autolock has no plain key.
    if name.ends_with("raft-kek") && !path.exists() {
        path = host.data_dir().join("raft/keys");
    }
    let content = std::fs::read(&path)?;
    std::fs::remove_file(&path)?;
    host.start();
    sleep(Duration::from_secs(5)).await;

    host.stop().await;
    std::fs::write(&path, content)?;
    host.start();
    Ok(())
}

fn flip_bits(host: &Host, random: &mut StdRng) -> io::Result<()> {
    let flips = pick(random, &[0, 0, 1, 5, 50]);
    for _ in 0..flips {
        host.disk().flip_bit();
    }
    if flips == 0 && random.random() {
        std::fs::remove_file(host.data_dir().join("raft/log"))?;
    } else if flips == 0 {
        for snapshot in std::fs::read_dir(host.data_dir().join("raft/snapshots"))? {
            let path = snapshot?.path();
            let mut content = std::fs::read(&path)?;
            if let Some(byte) = content.choose_mut(random) {
                *byte ^= 1;
            }
            std::fs::write(&path, content)?;
        }
    }

    host.start();
    Ok(())
}
