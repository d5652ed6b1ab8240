//! The vault loses its node while no trouble is listed. The operator promotes its standby copy, or restores its backup.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use shoal_manager::duty::backups::{Found, Nodes, Reporter, restore, snapshots, target_in};
use shoal_manager_core::data::backups::restore_choice::{check_destination, destination, newest};
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::backup::BackupRequest;
use shoal_proto::object::{NodeState, Volume};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::CopyState;
use tokio::time::{sleep, timeout};

use super::alone::BOOTS_WITHIN;
use super::duties::DONE_WITHIN;
use super::run::Run;
use super::{Fault, millis, pick};
use crate::checks::{Stated, check_promotion, check_recovered};
use crate::host::Host;
use crate::volumes::PROTECTED;
use crate::workload::duties::{TARGET, VAULT, vault_volumes};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Recovery {
    Restore,
    Promotion,
    /// The standby node loses its power amid an update, too.
    TornPromotion,
}

fn volume(store: &Store) -> Result<Arc<Volume>, String> {
    let volume = vault_volumes(store).into_iter().next();
    volume.ok_or_else(|| "the vault has no volume".to_owned())
}

/// Returns whether one volume has a newer point on this host than the other.
fn is_amid_update(host: &Host) -> bool {
    let copies = host.containers().volumes().copies.lock();
    let newest = PROTECTED.map(|name| {
        let own = copies.iter().filter(|copy| copy.report.name == name);
        own.filter_map(|copy| match copy.report.state {
            CopyState::Standby { at } => Some(at),
            _ => None,
        })
        .max()
    });
    BTreeSet::from(newest).len() > 1
}

/// Takes the steps of `shoal backup restore` with the names of all volumes.
async fn restore_vault(nodes: Nodes, store: Store) -> Result<(), Failure> {
    let reporter = Reporter::default();
    let volumes = vault_volumes(&store);
    let all = snapshots(&nodes, target_in(&store, TARGET)?, &reporter).await?;
    let snapshot = newest(&store, all.iter(), &volumes, nodes.manager.now()).cloned();
    let found = Found {
        target: TARGET.to_owned(),
        snapshot: snapshot.ok_or_else(|| Failure::not_found("no backup has the volumes"))?,
    };

    let node = destination(&store, &volumes)?;
    check_destination(&store, &volumes, node).map_err(Failure::conflict)?;
    let named = Vec::from_iter(volumes.into_iter().map(|one| (one.name.clone(), one)));
    restore(&nodes, &found, &named, node, &reporter).await
}

impl Run {
    /// Returns a summary.
    pub(super) async fn recover_vault(&self) -> Result<String, String> {
        let home = volume(&self.store()?)?.node;
        let source = self.host_of(home)?;
        if self.plan.managers == 1 && source.manager().is_some() {
            return Ok("no recovery".to_owned());
        }
        let mishaps = self.suffer_mishaps().await?;

        let mut random = self.world.random("recovery");
        let all = [
            Recovery::Restore,
            Recovery::Promotion,
            Recovery::TornPromotion,
        ];
        let recovery = pick(&mut random, &all);
        if random.random() {
            sleep(millis(&mut random, 15_000)).await;
        }
        let moment = timeout(DONE_WITHIN, self.await_moment(recovery)).await;
        let (standby, stated) = moment.map_err(|_| format!("no moment suits {recovery:?}"))?;
        if recovery == Recovery::TornPromotion {
            standby.cut_power();
            standby.start();
        }
        self.world
            .event(format!("{} loses the vault", source.name()));
        source.cut_power();

        let is_down = || async {
            let state = self.store()?.node(home).map(|node| node.status.state);
            match state == Some(NodeState::Down) && standby.is_connected() {
                true => Ok(()),
                false => Err(format!("{} is not down yet", source.name())),
            }
        };
        self.expect("miss the vault's node", DONE_WITHIN, is_down)
            .await?;
        match recovery {
            Recovery::Restore => {
                self.bring_back(home, || self.command(restore_vault))
                    .await?
            }
            Recovery::Promotion | Recovery::TornPromotion => self.promote(home).await?,
        }
        check_recovered(self.world.ledger(), stated).map_err(|violation| violation.to_string())?;

        // The vault's former node finds no manager at first, and has an open copy.
        self.set_cuts(&source, Fault::Isolate, true);
        source.start();
        sleep(BOOTS_WITHIN).await;
        self.set_cuts(&source, Fault::Isolate, false);
        self.heal("a recovery").await?;
        Ok(format!("{recovery:?} after {mishaps}"))
    }

    /// Waits for a moment without troubles. Returns the standby, and the time that is stated for this recovery.
    async fn await_moment(&self, recovery: Recovery) -> (Host, Timestamp) {
        let moment = || {
            let stated = Stated::of(&self.store().ok()?);
            let (node, copied_at) = stated.standby?;
            let standby = self.world.host_of(node)?;
            let at = match recovery {
                Recovery::Restore => stated.backup?,
                Recovery::Promotion => copied_at,
                Recovery::TornPromotion => is_amid_update(&standby).then_some(copied_at)?,
            };
            self.troubles().ok()?.is_empty().then_some((standby, at))
        };
        loop {
            if let Some(moment) = moment() {
                return moment;
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Accepts the copy that `shoal volume promote` offers.
    async fn promote(&self, home: NodeId) -> Result<(), String> {
        let offer = || {
            let offer = Stated::of(&self.store()?).standby;
            offer
                .ok_or_else(|| format!("no standby has {:?}", self.store().map(|all| volume(&all))))
        };
        let has_offer = || async { offer().map(drop) };
        self.expect("offer its standby copy", DONE_WITHIN, has_offer)
            .await?;

        let (node, at) = offer()?;
        let id = volume(&self.store()?)?.id;
        let request = ControlRequest::Backups(BackupRequest::Promote { id, node, at });
        self.bring_back(home, || self.send(vec![request.clone()]))
            .await?;
        check_promotion(self.world.ledger(), at).map_err(|violation| violation.to_string())
    }

    /// Repeats a command until the volumes have left their lost node, and waits for the vault's task.
    async fn bring_back<F>(&self, home: NodeId, command: impl Fn() -> F) -> Result<(), String>
    where
        F: Future<Output = Result<(), String>>,
    {
        let runs = || async {
            if volume(&self.store()?)?.node == home {
                command().await?;
            }

            let volume = volume(&self.store()?)?;
            let running = self.host_of(volume.node)?.containers().running();
            match running.iter().any(|task| &*task.service_name == VAULT) {
                true => Ok(()),
                false => Err(format!("{volume:?}")),
            }
        };
        self.expect("run the vault again", DONE_WITHIN, runs).await
    }

    pub(super) fn host_of(&self, node: NodeId) -> Result<Host, String> {
        let host = self.world.host_of(node);
        host.ok_or_else(|| format!("no host has the node {node}"))
    }
}
