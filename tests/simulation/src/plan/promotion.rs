//! The vault loses its node, and the operator promotes its standby copy.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use shoal_manager_core::store::Store;
use shoal_manager_core::volumes::points::{newest_standby, together};
use shoal_proto::backup::BackupRequest;
use shoal_proto::control::ControlRequest;
use shoal_proto::id::NodeId;
use shoal_proto::object::{NodeState, Volume};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::CopyState;
use tokio::time::{sleep, timeout};

use super::duties::DONE_WITHIN;
use super::millis;
use super::run::Run;
use crate::checks::check_promotion;
use crate::host::Host;
use crate::volumes::PROTECTED;
use crate::workload::duties::VAULT;

fn volume(store: &Store) -> Result<&Arc<Volume>, String> {
    let volume = store.volumes_named(PROTECTED[0]).next();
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

impl Run {
    /// Returns a summary. In half of the runs, the standby node loses its power amid an update, too.
    pub(super) async fn promote_standby(&self) -> Result<&'static str, String> {
        let source = self.host_of(volume(&self.store()?)?.node)?;
        if self.plan.managers == 1 && source.manager().is_some() {
            return Ok("no promotion");
        }
        let has_standby = || async { self.standby().map(drop) };
        self.expect("have a standby copy", DONE_WITHIN, has_standby)
            .await?;

        let (node, _) = self.standby()?;
        let standby = self.host_of(node)?;
        let mut random = self.world.random("promotion");
        let is_torn = random.random_bool(0.5);
        sleep(millis(&mut random, 15_000)).await;
        if is_torn {
            let update = async {
                while !is_amid_update(&standby) {
                    sleep(Duration::from_millis(100)).await;
                }
            };
            timeout(DONE_WITHIN, update)
                .await
                .map_err(|_| "the standby gets no update")?;
            standby.cut_power();
            standby.start();
        }
        self.world
            .event(format!("{} loses the vault", source.name()));
        source.cut_power();

        self.promote_from(&source, &standby).await?;
        source.start();
        self.heal("a promotion").await?;
        Ok(if is_torn {
            "a promotion amid an update"
        } else {
            "a promotion"
        })
    }

    async fn promote_from(&self, source: &Host, standby: &Host) -> Result<(), String> {
        let is_ready = || async {
            let store = self.store()?;
            let home = store.node(volume(&store)?.node);
            if home.is_some_and(|node| node.status.state != NodeState::Down)
                || !standby.is_connected()
            {
                return Err(format!("{} is not down yet", source.name()));
            }
            self.standby().map(drop)
        };
        self.expect("offer its standby copy", DONE_WITHIN, is_ready)
            .await?;

        let (node, at) = self.standby()?;
        let id = volume(&self.store()?)?.id;
        let runs_there = || async {
            if volume(&self.store()?)?.node != node {
                let promotion = BackupRequest::Promote { id, node, at };
                self.send(vec![ControlRequest::Backups(promotion)]).await?;
            }
            let running = standby.containers().running();
            match running.iter().any(|task| &*task.service_name == VAULT) {
                true => Ok(()),
                false => Err(format!("{:?}", volume(&self.store()?))),
            }
        };
        self.expect("run the vault on its standby copy", DONE_WITHIN, runs_there)
            .await?;
        check_promotion(self.world.ledger(), at).map_err(|violation| violation.to_string())
    }

    /// Returns the node and the time of the copy that `shoal volume promote` offers.
    fn standby(&self) -> Result<(NodeId, Timestamp), String> {
        let store = self.store()?;
        let group = together(&store, volume(&store)?);
        let newest = newest_standby(&store, &group, None);
        let (at, node) = newest.ok_or_else(|| format!("no standby has {group:?}"))?;
        Ok((node, at))
    }

    fn host_of(&self, node: NodeId) -> Result<Host, String> {
        let host = self.world.host_of(node);
        host.ok_or_else(|| format!("no host has the node {node}"))
    }
}
