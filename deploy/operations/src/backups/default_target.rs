//! Chooses the target that saves all services, and tells which volumes it gets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{StreamExt, stream};
use shoal_backup::{Order, Outcome};
use shoal_manager::ManagerHandle;
use shoal_manager::duty::backups::{Reporter, size, target_in};
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::level::Feature;
use shoal_proto::object::backup::{BackupRequest, DefaultTarget};
use shoal_proto::object::{Volume, VolumeKind};

use super::Backups;
use crate::remote::FAN_OUT;

impl Backups {
    /// Lets a target save the services that name none, or ends that.
    pub async fn set_default(
        &self,
        manager: &ManagerHandle,
        name: &str,
        is_default: bool,
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let nodes = &self.nodes(manager);
        let reporter = &reporter.about(name);
        let store = manager.read().await?;
        store.require(Feature::Backups, "--all-services")?;
        if !is_default {
            match is_chosen(&store, name) {
                true => nodes.request(BackupRequest::SetDefault(None)).await?,
                false => target_in(&store, name).map(drop)?,
            }
            reporter.tell(format!("saves only the services that have --backup {name}"));
            return Ok(());
        }

        target_in(&store, name)?;
        let measure = |(node, volumes): (NodeId, Vec<Arc<Volume>>)| async move {
            let names = volumes.iter().map(|volume| volume.name.clone()).collect();
            let ended = nodes
                .order(node, Order::Measure(names), &Reporter::default())
                .await;
            (volumes, ended.result.ok())
        };
        let answers = stream::iter(candidates(&store, reporter))
            .map(measure)
            .buffered(FAN_OUT);
        let mut skipped = BTreeSet::new();
        for (volumes, measured) in answers.collect::<Vec<_>>().await {
            skipped.extend(announce(&volumes, measured, reporter));
        }

        let name = name.to_owned();
        nodes
            .request(BackupRequest::SetDefault(Some(DefaultTarget {
                name,
                skipped,
            })))
            .await?;
        reporter.tell("saves the volumes of all services, also of later ones; `--backup none` leaves a service out");
        Ok(())
    }
}

/// Returns whether this name is that of the default target, which may have been removed.
pub(super) fn is_chosen(store: &Store, name: &str) -> bool {
    let chosen = store
        .cluster()
        .and_then(|cluster| cluster.default_target.as_ref());
    chosen.is_some_and(|chosen| chosen.name == name)
}

/// Returns the volumes of the services that name no target, by their nodes. Names those that cannot have a shadow.
fn candidates(store: &Store, reporter: &Reporter) -> BTreeMap<NodeId, Vec<Arc<Volume>>> {
    let mut by_node = BTreeMap::<_, Vec<_>>::new();
    for volume in store.volumes() {
        let mut specs = store
            .slots_of_volume(volume)
            .map(|(service, _)| &service.spec.backup);
        if !specs.any(|spec| spec.target.is_none() && spec.command.is_none()) {
            continue;
        }

        let reason = match volume.kind {
            _ if !volume.fits_shadow() => {
                "it is a mounted file system; save a dump with --backup-command"
            }
            VolumeKind::Bind => "save it with --backup-binds of its service",
            _ => {
                by_node
                    .entry(volume.node)
                    .or_default()
                    .push(Arc::clone(volume));
                continue;
            }
        };
        reporter.tell(format!(
            "skips {} on {}: {reason}",
            volume.title(),
            volume.node_name
        ));
    }
    by_node
}

/// Names the volumes of a node with their sizes, and returns those whose shadows do not fit. Small ones come first.
fn announce(
    volumes: &[Arc<Volume>],
    measured: Option<Outcome>,
    reporter: &Reporter,
) -> Vec<VolumeId> {
    let size_of = |index: usize| measured.as_ref()?.sizes.get(index).copied();
    let mut sized = Vec::from_iter(
        volumes
            .iter()
            .enumerate()
            .map(|(index, one)| (size_of(index), one)),
    );
    sized.sort_by_key(|(bytes, volume)| (*bytes, &volume.name));

    let mut room = measured.as_ref().map_or(0, |measured| measured.bytes);
    let mut skipped = Vec::new();
    for (bytes, volume) in sized {
        let shown = bytes.map_or("size unknown".to_owned(), size);
        let title = format!("{} on {} ({shown})", volume.title(), volume.node_name);
        match room.checked_sub(bytes.unwrap_or(0)) {
            Some(rest) => {
                room = rest;
                reporter.tell(format!("saves {title}"));
            }
            None => {
                skipped.push(volume.id);
                reporter.tell(format!(
                    "skips {title}: the node has no room for its shadow"
                ));
            }
        }
    }
    skipped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_volumes_of_a_node_are_skipped_and_named() {
        let volume = |name: &str| {
            Arc::new(Volume {
                id: VolumeId::of(name),
                name: name.to_owned(),
                node_name: "w1".into(),
                ..Volume::default()
            })
        };
        let volumes = ["films", "rows", "logs"].map(volume);
        let measured = Outcome {
            sizes: vec![9000, 2000, 1000],
            bytes: 10_000,
            ..Outcome::default()
        };
        let (reporter, mut events) = Reporter::new();
        assert_eq!(
            announce(&volumes, Some(measured), &reporter),
            [volumes[0].id]
        );
        assert_eq!(
            [(); 3].map(|()| events.try_recv().unwrap().message),
            [
                "saves the volume logs on w1 (1.0 kB)",
                "saves the volume rows on w1 (2.0 kB)",
                "skips the volume films on w1 (9.0 kB): the node has no room for its shadow",
            ]
        );
        assert_eq!(announce(&volumes, None, &reporter), []);
    }
}
