//! Turns the homes of level 3 into volumes, in the entry that raises the level.

use std::sync::Arc;

use shoal_proto::object::{Task, Usage};
use shoal_proto::spec::Mount;
use shoal_proto::time::Timestamp;
use shoal_proto::volume::Origin;

use crate::store::fate::has_run;
use crate::store::{Home, Store};

impl Store {
    pub(super) fn migrate_homes(&mut self, now: Timestamp) {
        for ((id, slot), home) in std::mem::take(&mut self.homes) {
            let Some(service) = self.service(id).cloned() else {
                continue;
            };
            let next = Task {
                service_id: id,
                service_name: service.spec.name.as_str().into(),
                service_labels: Some(Arc::new(service.spec.labels.clone())),
                slot,
                ..Task::default()
            };
            for mount in service.spec.task.container.local_volumes() {
                self.migrate_home(now, &next, mount, &home);
            }
        }

        let formers = std::mem::take(&mut self.former_homes);
        for former in formers.values().flat_map(|all| all.iter().rev()) {
            for (slot, home) in &former.homes {
                let next = Task {
                    service_name: former.service.as_str().into(),
                    slot: *slot,
                    ..Task::default()
                };
                for source in former.volumes.iter().cloned() {
                    self.migrate_home(
                        now,
                        &next,
                        &Mount {
                            source,
                            ..Mount::default()
                        },
                        home,
                    );
                }
            }
        }

        // Readers, global services and tasks that have not started yet have no homes.
        let holders = self.tasks().filter(|task| {
            (task.is_runnable() || task.is_on_standby)
                && task.is_on_node()
                && task.spec.container.named_volumes().next().is_some()
        });
        for task in Vec::from_iter(holders.cloned()) {
            let usage = if has_run(&task) {
                Usage::Using
            } else {
                Usage::Arriving
            };
            self.enter(now, &task, usage);
            if task.status.has_shared_volumes {
                self.note_shared(now, &task);
            }
        }
    }

    /// Returns whether a slot has to wait if its home lacks a volume. Only a restored store can have missed a move;
    /// otherwise a user has removed the volume. A plugin may have any name, and no node reports its volumes.
    fn expects_data(&self, next: &Task, home: &Home) -> bool {
        let node = self
            .node(home.node)
            .and_then(|node| node.description.as_ref());
        let mut plugins = node.into_iter().flat_map(|node| &node.plugins);
        self.cluster()
            .is_some_and(|cluster| cluster.recovery.is_some())
            && self.service_by_name(&next.service_name).is_some()
            && !plugins.any(|(kind, name)| kind == "Volume" && name != "local")
    }

    /// `next` stands for the next task of the slot.
    fn migrate_home(&mut self, now: Timestamp, next: &Task, mount: &Mount, home: &Home) {
        let name = self.volume_name(next, mount, home.node, &home.node_name);
        if let Some(name) = name.filter(|_| self.own_volume(next, mount).is_none()) {
            let mut volume = self.volume_for(next, mount, name, home.node);
            volume.node_name = Arc::clone(&home.node_name);
            if !volume.is_of_plugin && self.expects_data(next, home) {
                volume.origin = Origin::Unmarked;
            }
            let usage = home.vacated.map_or(Usage::Using, Usage::Vacated);
            self.set_usage(now, volume, next, Some(usage));
        }
    }
}
