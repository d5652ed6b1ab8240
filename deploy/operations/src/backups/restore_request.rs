//! Brings volumes back from a target, and finds the standby copy for a promotion.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_api_types::Promotion;
use shoal_manager::ManagerHandle;
use shoal_manager::duty::backups::{
    Found, Nodes, Reporter, compare, output_name, restore, size, snapshots, target_in, try_out,
};
use shoal_manager_core::data::backups::restore_choice::{
    check_destination, destination, has_newer_part, newest, present,
};
use shoal_manager_core::data::backups::retention::Snapshot;
use shoal_manager_core::data::backups::soundness;
use shoal_manager_core::store::Store;
use shoal_manager_core::volumes::points;
use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::object::{Volume, VolumeKind};
use shoal_proto::time::Timestamp;

use super::Backups;
use super::catalog::{is_visible, ready_targets};
use crate::rights::{Caller, check_output, check_volume};

#[derive(Debug, Default)]
pub struct Wish {
    /// At least one. A volume that the cluster does not know has only its name.
    pub volumes: Vec<Arc<Volume>>,
    /// `None` selects the newest backup.
    pub until: Option<Timestamp>,
    /// The beginning of a backup's id; `None` selects by `until`.
    pub id: Option<String>,
    /// For each volume, another one that gets its data; may be empty. A new volume has only its name.
    pub others: Vec<Arc<Volume>>,
    pub node: Option<NodeId>,
    /// `None` selects the targets of the volumes' services, or else all.
    pub target: Option<String>,
}

/// The backups of the targets that were asked so far.
pub(super) type Catalog = BTreeMap<String, Result<Vec<Snapshot>, Failure>>;

impl Wish {
    /// Fails if the wish cannot be met whatever the targets have.
    pub fn check(&self, store: &Store) -> Result<(), Failure> {
        let names = BTreeSet::from_iter(self.others.iter().map(|other| &other.name));
        if !names.is_empty() && [names.len(), self.others.len()] != [self.volumes.len(); 2] {
            return Err(Failure::invalid(
                "--as needs one name for each volume, with commas between them",
            ));
        }

        let is_bind = |one: &Arc<Volume>| one.kind == VolumeKind::Bind;
        if self.others.iter().any(is_bind)
            || self.others.is_empty() && self.volumes.iter().any(is_bind)
        {
            return Err(Failure::invalid(
                "a restore writes no bound path: name a volume with --as, and copy its files from there",
            ));
        }

        // Only the backup tells which slot gets the data of an unused namesake.
        let is_open = |one: &Arc<Volume>| {
            store.slots_of_volume(one).next().is_none()
                && store.volumes_named(&one.name).nth(1).is_some()
        };
        if self.others.is_empty() && self.volumes.iter().any(is_open) {
            return Ok(());
        }
        let results = self.results(store, &Snapshot::default(), Timestamp::ZERO);
        self.node_for(store, &results).map(drop)
    }

    pub fn check_rights(&self, store: &Store, caller: &Caller) -> Result<(), Failure> {
        let mut all = self.volumes.iter().chain(&self.others);
        all.try_for_each(|volume| check_volume(caller, store, &volume.name))
    }

    /// Returns the volumes that get the data.
    fn results(&self, store: &Store, backup: &Snapshot, now: Timestamp) -> Vec<Arc<Volume>> {
        let result = |(index, volume): (usize, &Arc<Volume>)| {
            let result = self.others.get(index).unwrap_or(volume);
            if result.epoch > 0 {
                return Arc::clone(present(store, result, backup));
            }

            Arc::new(Volume {
                id: VolumeId::of(&format!("{} restored at {now}", result.name)),
                name: result.name.clone(),
                node_name: Arc::clone(&volume.node_name),
                ..Volume::default()
            })
        };
        self.volumes.iter().enumerate().map(result).collect()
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
        let named =
            users.filter_map(|(service, _)| store.target_of(&service.spec).map(str::to_owned));
        let named = BTreeSet::from_iter(named.filter(|name| store.backup_target(name).is_some()));
        match &self.target {
            Some(name) => vec![name.clone()],
            None if named.is_empty() || self.id.is_some() => ready_targets(store),
            None => Vec::from_iter(named),
        }
    }

    pub(super) fn names(&self) -> String {
        Vec::from_iter(self.volumes.iter().map(|volume| volume.name.as_str())).join(", ")
    }

    /// Returns the backup that meets the wish; `None` if there is none.
    pub(super) async fn find(
        &self,
        nodes: &Nodes,
        caller: &Caller,
        catalog: &mut Catalog,
        reporter: &Reporter,
    ) -> Result<Option<Found>, Failure> {
        let store = nodes.manager.local();
        let targets = self.targets(&store);
        for name in &targets {
            if !catalog.contains_key(name) {
                let all = snapshots(nodes, target_in(&store, name)?, reporter).await;
                catalog.insert(name.clone(), all);
            }
        }

        let listed = targets.iter().flat_map(|name| {
            let all = catalog[name].iter().flatten();
            all.map(move |snapshot| (name, snapshot))
        });
        // The folder of the cluster's state is no volume.
        let offered = Vec::from_iter(
            listed.filter(|(_, one)| !one.service.is_empty() && is_visible(caller, &store, one)),
        );
        let all = offered.iter().map(|(_, snapshot)| *snapshot);
        let best = self.choose(&store, all, nodes.manager.now())?;
        let best = best.and_then(|best| offered.iter().find(|(_, one)| one.id == best.id));

        // A target may be lost together with the volume.
        if let Some(failure) = targets.iter().find_map(|name| catalog[name].as_ref().err()) {
            best.ok_or_else(|| failure.clone())?;
            reporter.tell(format!("passing over a target: {failure}"));
        }
        Ok(best.map(|(target, snapshot)| Found {
            target: (*target).clone(),
            snapshot: (*snapshot).clone(),
        }))
    }

    /// Returns whether some of the volumes would lose a later backup by coming from this one.
    pub(super) fn is_outdated(&self, found: &Found, catalog: &Catalog) -> bool {
        let all = catalog[&found.target].iter().flatten();
        let early = all.filter(|one| self.until.is_none_or(|until| one.at <= until));
        self.id.is_none() && has_newer_part(early, &found.snapshot, &self.volumes)
    }

    fn choose<'a>(
        &self,
        store: &Store,
        all: impl Iterator<Item = &'a Snapshot>,
        now: Timestamp,
    ) -> Result<Option<&'a Snapshot>, Failure> {
        let Some(id) = &self.id else {
            let early = all.filter(|one| self.until.is_none_or(|until| one.at <= until));
            return Ok(newest(store, early, &self.volumes, now));
        };

        let has_all = |one: &Snapshot| {
            let mut volumes = self.volumes.iter();
            volumes.all(|volume| one.volumes.contains_key(&volume.name))
        };
        let mut named = all.filter(|one| one.id.starts_with(id) && has_all(one));
        match (named.next(), named.next()) {
            (Some(_), Some(_)) => Err(Failure::invalid(format!(
                "the ids of several backups begin with {id:?}"
            ))),
            (only, _) => Ok(only),
        }
    }

    /// Like `find`, but fails without a backup, and tells the doubts about it.
    async fn require(
        &self,
        nodes: &Nodes,
        caller: &Caller,
        reporter: &Reporter,
    ) -> Result<Found, Failure> {
        let store = nodes.manager.local();
        for volume in &self.volumes {
            if let Err(doubt) = soundness::of_volume(&store, volume) {
                reporter.tell(format!("warning: {doubt}"));
            }
        }

        let mut catalog = Catalog::new();
        let Some(found) = self.find(nodes, caller, &mut catalog, reporter).await? else {
            for name in self.targets(&store) {
                if let Err(lost) = compare(nodes, &name, reporter).await? {
                    reporter.tell(format!("warning: {lost}"));
                }
            }
            let which = match (&self.id, self.until) {
                (Some(id), _) => format!(" with the id {id:?}"),
                (None, Some(at)) => format!(" up to {}", at.whole_seconds()),
                (None, None) => String::new(),
            };
            return Err(Failure::not_found(format!(
                "no backup{which} has {}: see `shoal backup ls`",
                self.names()
            )));
        };
        if self.is_outdated(&found, &catalog) {
            return Err(Failure::conflict(format!(
                "later backups have only some of these volumes: restore them one by one, or all with --id {:.8}",
                found.snapshot.id
            )));
        }
        if found.snapshot.is_repaired {
            reporter.tell("warning: a repair has cut lost parts out of the files of this backup");
        }
        Ok(found)
    }

    pub(super) async fn fulfil(
        &self,
        nodes: &Nodes,
        found: &Found,
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let store = nodes.manager.local();
        let results = self.results(&store, &found.snapshot, nodes.manager.now());
        let node = self.node_for(&store, &results)?;
        let saved = self.volumes.iter().map(|volume| volume.name.clone());
        let volumes = Vec::from_iter(saved.zip(results.iter().cloned()));
        restore(nodes, found, &volumes, node, reporter).await?;

        let others = Vec::from_iter(self.others.iter().map(|other| other.name.as_str()));
        reporter.tell(format!(
            "restored{}{} on {} from {}",
            if others.is_empty() { "" } else { " as " },
            others.join(", "),
            store.node_name(node),
            described(&found.snapshot)
        ));
        let beside = results.iter().flat_map(|one| points::together(&store, one));
        let rest = beside.filter(|one| results.iter().all(|result| result.id != one.id));
        for name in BTreeSet::from_iter(rest.map(|one| one.name.clone())) {
            reporter.tell(format!(
                "warning: the tasks also use {name}, which is not restored"
            ));
        }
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

fn described(snapshot: &Snapshot) -> String {
    let Snapshot { id, at, bytes, .. } = snapshot;
    format!(
        "the backup {id:.8} of {} ({})",
        at.whole_seconds(),
        size(*bytes)
    )
}

impl Backups {
    /// The wish must have passed [`Wish::check_rights`] and [`Wish::check`].
    pub async fn restore(
        &self,
        manager: &ManagerHandle,
        caller: &Caller,
        wish: &Wish,
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let nodes = self.nodes(manager);
        let reporter = &reporter.about(wish.names());
        let found = wish.require(&nodes, caller, reporter).await?;

        let backup = &found.snapshot;
        let output = output_name(&backup.service, &backup.part);
        if backup.volumes.contains_key(&output) {
            check_output(caller, &manager.local(), backup)?;
        }
        wish.fulfil(&nodes, &found, reporter).await
    }

    /// Tries the backup that a restore would take. The wish must have passed [`Wish::check_rights`].
    pub async fn try_out(
        &self,
        manager: &ManagerHandle,
        caller: &Caller,
        wish: &Wish,
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let nodes = self.nodes(manager);
        let reporter = &reporter.about(wish.names());
        let found = wish.require(&nodes, caller, reporter).await?;

        let store = manager.local();
        let home = store
            .node(wish.volumes[0].node)
            .filter(|node| node.status.is_responsive());
        let node = wish
            .node
            .or(home.map(|node| node.id))
            .unwrap_or(manager.node_id());
        if wish.node.is_some() && caller.limits().is_some() {
            check_destination(&store, &wish.volumes, node).map_err(Failure::conflict)?;
        }
        let runner = try_out(&nodes, &found, node, reporter).await?;
        reporter.tell(format!(
            "restored and verified {} on {}, and dropped the copy",
            described(&found.snapshot),
            store.node_name(runner)
        ));
        Ok(())
    }
}

/// Returns the newest standby copy of a volume, on any node or on `node`.
pub fn promotion(
    store: &Store,
    volume: &Arc<Volume>,
    node: Option<NodeId>,
) -> Result<Promotion, Failure> {
    let points::Promotion {
        group, node, at, ..
    } = points::promotion(store, volume, node).map_err(|reason| {
        Failure::not_found(format!(
            "no node within reach has a standby copy of the volume {} to promote: {reason}; see \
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
