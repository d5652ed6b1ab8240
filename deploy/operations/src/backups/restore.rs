//! Brings volumes back from a target, and finds the standby copy for a promotion.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_api_types::Promotion;
use shoal_backup::{Item, Order, Restore};
use shoal_engine::volume::Description;
use shoal_manager::ManagerHandle;
use shoal_manager::duty::backups::{
    Nodes, Reporter, output_name, repository, size, snapshots, target_in,
};
use shoal_manager_core::data::backups::restore::{check_destination, destination, newest};
use shoal_manager_core::data::backups::retention::Snapshot;
use shoal_manager_core::store::Store;
use shoal_manager_core::volumes::points::{newest_standby, together};
use shoal_proto::backup::BackupRequest;
use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::object::Volume;
use shoal_proto::time::Timestamp;

use super::Backups;
use super::catalog::{is_visible, ready_targets};
use crate::rights::{Caller, check_output, check_volume};

/// Time for the tasks to stop, and for the node to open the restored copies.
const SWITCH: Duration = Duration::from_mins(5);

#[derive(Debug, Default)]
pub struct Wish {
    /// At least one. A volume that the cluster does not know has only its name.
    pub volumes: Vec<Arc<Volume>>,
    /// `None` selects the newest backup.
    pub until: Option<Timestamp>,
    /// The name of a new volume that gets the data of the only one.
    pub new_name: Option<String>,
    pub node: Option<NodeId>,
    /// `None` selects the targets of the volumes' services, or else all.
    pub target: Option<String>,
}

/// The backups of the targets that were asked so far.
pub(super) type Catalog = BTreeMap<String, Result<Vec<Snapshot>, Failure>>;

impl Wish {
    /// Fails if the caller lacks the right, or if the wish cannot be met whatever the targets have.
    pub fn check(&self, store: &Store, caller: &Caller) -> Result<(), Failure> {
        let names = self.volumes.iter().map(|volume| &volume.name);
        names
            .chain(&self.new_name)
            .try_for_each(|name| check_volume(caller, store, name))?;
        match &self.new_name {
            Some(_) if self.volumes.len() > 1 => {
                Err(Failure::invalid("--as takes only one volume"))
            }
            Some(name) if store.volumes_named(name).next().is_some() => Err(Failure::conflict(
                format!("a volume named {name} exists: choose another name"),
            )),
            _ => self
                .node_for(store, &self.results(Timestamp::ZERO))
                .map(drop),
        }
    }

    /// Returns the volumes that get the data.
    fn results(&self, now: Timestamp) -> Vec<Arc<Volume>> {
        let result = |volume: &Arc<Volume>| {
            if self.new_name.is_none() && volume.epoch > 0 {
                return Arc::clone(volume);
            }
            let name = self.new_name.as_ref().unwrap_or(&volume.name);
            Arc::new(Volume {
                id: VolumeId::of(&format!("{name} restored at {now}")),
                name: name.clone(),
                node_name: Arc::clone(&volume.node_name),
                ..Volume::default()
            })
        };
        self.volumes.iter().map(result).collect()
    }

    fn node_for(&self, store: &Store, results: &[Arc<Volume>]) -> Result<NodeId, Failure> {
        let node = self.node.map_or_else(|| destination(store, results), Ok)?;
        check_destination(store, results, node).map_err(Failure::conflict)?;
        Ok(node)
    }

    fn targets(&self, store: &Store) -> Vec<String> {
        let users = self
            .volumes
            .iter()
            .flat_map(|volume| store.slots_of_volume(volume));
        let named = users.filter_map(|(service, _)| service.spec.backup.target.clone());
        let named = BTreeSet::from_iter(named.filter(|name| store.backup_target(name).is_some()));
        match &self.target {
            Some(name) => vec![name.clone()],
            None if named.is_empty() => ready_targets(store),
            None => Vec::from_iter(named),
        }
    }

    pub(super) fn names(&self) -> String {
        Vec::from_iter(self.volumes.iter().map(|volume| volume.name.as_str())).join(", ")
    }

    /// Returns the newest backup that meets the wish, with the name of its target.
    pub(super) async fn find(
        &self,
        nodes: &Nodes,
        caller: &Caller,
        catalog: &mut Catalog,
        reporter: &Reporter,
    ) -> Result<Option<(String, Snapshot)>, Failure> {
        let store = nodes.manager.local();
        let mut found = Vec::new();
        let mut failure = None;
        for name in self.targets(&store) {
            if !catalog.contains_key(&name) {
                let all = snapshots(nodes, target_in(&store, &name)?, reporter).await;
                catalog.insert(name.clone(), all);
            }
            let all = catalog[&name]
                .as_ref()
                .inspect_err(|error| failure = Some((*error).clone()));
            // The folder of the cluster's state is no volume.
            let all = all
                .into_iter()
                .flatten()
                .filter(|one| !one.service.is_empty());
            let best = newest(
                &store,
                all.filter(|one| is_visible(caller, &store, one)),
                &self.volumes,
                self.until,
            );
            found.extend(best.map(|snapshot| (name, snapshot.clone())));
        }

        // A target may be lost together with the volume.
        match (
            found.into_iter().max_by_key(|(_, snapshot)| snapshot.at),
            failure,
        ) {
            (None, Some(failure)) => Err(failure),
            (best, failure) => {
                if let Some(failure) = failure {
                    reporter.tell(format!("passing over a target: {failure}"));
                }
                Ok(best)
            }
        }
    }

    pub(super) async fn fulfil(
        &self,
        nodes: &Nodes,
        (target, snapshot): (String, Snapshot),
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let store = nodes.manager.local();
        let at = nodes.manager.now();
        let results = self.results(at);
        let node = self.node_for(&store, &results)?;
        let target = target_in(&store, &target)?;
        let runner = nodes.runner(target, Some(node));

        let item = |(saved, result): (&Arc<Volume>, &Arc<Volume>)| {
            let item = Item {
                name: result.name.clone(),
                mark: result.mark(),
                description: Description::default(),
            };
            (saved.name.clone(), item)
        };
        let order = Order::Restore(Restore {
            repository: repository(target),
            snapshot: snapshot.id.clone(),
            items: self.volumes.iter().zip(&results).map(item).collect(),
            at,
            ticket: nodes.ticket(vec![node]),
            stays: runner == node,
        });
        let offer = nodes.order(runner, order, reporter).await;
        let point = nodes.point_for(offer.point()?, runner, node);
        if runner != node {
            nodes
                .order(node, Order::TakeRestored(point), reporter)
                .await
                .result?;
        }
        drop(offer);

        let volumes = results
            .iter()
            .map(|volume| (volume.id, volume.name.clone()))
            .collect();
        nodes
            .request(BackupRequest::Switch { volumes, node, at })
            .await?;
        await_switch(&nodes.manager, &results).await?;
        reporter.tell(format!(
            "restored{} on {} from the backup {:.8} of {} ({})",
            self.new_name
                .as_ref()
                .map_or(String::new(), |name| format!(" as {name}")),
            store.node_name(node),
            snapshot.id,
            snapshot.at.whole_seconds(),
            size(snapshot.bytes)
        ));
        for former in results.iter().filter(|one| store.has_current_copy(one)) {
            let Volume {
                name, node_name, ..
            } = &**former;
            reporter.tell(format!(
                "the former data stays on {node_name} in a volume whose name begins with {name}-replaced-"
            ));
        }
        Ok(())
    }
}

async fn await_switch(manager: &ManagerHandle, volumes: &[Arc<Volume>]) -> Result<(), Failure> {
    let is_pending = |store: &Store| {
        let is_open = |old: &Arc<Volume>| {
            store
                .volume(old.id)
                .is_some_and(|new| new.epoch > old.epoch && new.is_confirmed())
        };
        !volumes.iter().all(is_open)
    };
    manager.wait_while(SWITCH, is_pending).await;
    if is_pending(&manager.local()) {
        return Err(Failure::unavailable(
            "the data is restored, but its node has not opened it yet: stop the plain containers that use the volume",
        ));
    }
    Ok(())
}

impl Backups {
    /// The wish must have passed [`Wish::check`].
    pub async fn restore(
        &self,
        manager: &ManagerHandle,
        caller: &Caller,
        wish: &Wish,
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let nodes = self.nodes(manager);
        let reporter = &reporter.about(wish.names());
        let Some(found) = wish
            .find(&nodes, caller, &mut Catalog::new(), reporter)
            .await?
        else {
            let until = wish
                .until
                .map_or(String::new(), |at| format!(" up to {}", at.whole_seconds()));
            return Err(Failure::not_found(format!(
                "no backup{until} has {}: see `shoal backup ls`",
                wish.names()
            )));
        };

        let (_, backup) = &found;
        let output = output_name(&backup.service, &backup.part);
        if backup.volumes.contains_key(&output) {
            check_output(caller, &manager.local(), backup)?;
        }
        wish.fulfil(&nodes, found, reporter).await
    }
}

/// Returns the newest standby copy of a volume, on any node or on `node`.
pub fn promotion(
    store: &Store,
    volume: &Arc<Volume>,
    node: Option<NodeId>,
) -> Result<Promotion, Failure> {
    let group = together(store, volume);
    let (at, node) = newest_standby(store, &group, node).ok_or_else(|| {
        Failure::not_found(format!(
            "no node within reach has a standby copy of the volume {} and of those that its tasks also mount: see \
             `shoal volume ls --cluster`",
            volume.name
        ))
    })?;
    Ok(Promotion {
        node_id: node.to_string(),
        node: store.node_name(node),
        copied_at: at.to_string(),
        is_replaced: group.iter().any(|one| at < one.replaced_at),
        volumes: group.iter().map(|one| one.name.clone()).collect(),
    })
}
