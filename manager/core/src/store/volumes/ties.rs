//! Decides which volumes tie a task to a node.
//!
//! ## Design notes
//! A slot keeps its own volumes, whatever namesakes exist. Only a slot without one looks at the namesakes, and there
//! the use by services counts for more than the report of a node. So no node attracts a task whose data lies elsewhere.
//!
//! These rules are part of the store, because `apply` asks them whether a placed task has left data behind
//! (`note_departure`). All managers have to answer alike.

use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::level::Feature;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::object::template::Values;
use shoal_proto::object::{Standing, Task, Usage, Volume, VolumeKind, VolumeUser};
use shoal_proto::spec::{
    Availability, ContainerSpec, Mount, ServiceMode, ServiceSpec, VolumeAffinity,
};
use shoal_proto::volume::{Origin, Storage};

use super::found::is_live;
use crate::store::Store;
use crate::store::constraint::all_match;

#[derive(Debug, Clone)]
pub struct Ties<'a> {
    /// The slot's own volumes come first. They may lie on different nodes.
    pub volumes: Vec<&'a Arc<Volume>>,
    /// Namesakes between which a user has to decide.
    pub ambiguous: Vec<&'a Arc<Volume>>,
    /// A sharer does not leave a volume with which its writer stays, so the firmest affinity counts.
    pub affinity: VolumeAffinity,
    /// The affinity that counts while the node is lost. Unnamed volumes alone hold a slot only for a while.
    pub after_loss: VolumeAffinity,
    /// Whether other replicas serve while this one waits.
    pub is_one_of_several: bool,
}

/// The reason to take a volume for the current one among its namesakes, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Left,
    Reported,
    FormerUse,
    /// A service has a volume on each of its nodes, so any of them will do.
    Spread,
    /// A job or a reader uses it.
    Visitor,
    Writer,
    /// Another slot of the same job uses it.
    Sibling,
    Chosen,
}

/// Returns whether a slot without a volume of this name should come to this one.
pub(crate) fn attracts(volume: &Volume) -> bool {
    volume.storage != Storage::Shared
        && volume.standing != Standing::Forgotten
        && (volume.standing != Standing::Blank || !volume.users.is_empty())
}

impl Store {
    /// Returns the affinity of the services that name none. Below [`Feature::Data`], that of single replicas and jobs.
    pub fn default_volume_affinity(&self) -> VolumeAffinity {
        let of_cluster = self.cluster().and_then(|cluster| {
            let follows = cluster.first_level >= 4 || self.allows(Feature::Data);
            let chosen = cluster.spec.default_volume_affinity;
            chosen.or(follows.then_some(VolumeAffinity::Follow))
        });
        of_cluster.unwrap_or(VolumeAffinity::Preferred)
    }

    /// Returns the affinity that a service has, or would have with data.
    pub(crate) fn chosen_affinity(&self, spec: &ServiceSpec) -> VolumeAffinity {
        spec.volume_affinity
            .unwrap_or_else(|| match self.service_by_name(&spec.name) {
                Some(service) if service.inherited.promotes_standby => VolumeAffinity::Preferred,
                _ => self.default_volume_affinity(),
            })
    }

    /// Returns the affinity of a service's new tasks, with the cluster's default; `None` without data.
    pub fn volume_affinity(&self, spec: &ServiceSpec) -> VolumeAffinity {
        self.affinity_with(spec, &spec.task.container)
    }

    pub fn affinity_of_task(&self, task: &Task) -> VolumeAffinity {
        let service = self.service(task.service_id);
        service.map_or(VolumeAffinity::None, |service| {
            self.affinity_with(&service.spec, &task.spec.container)
        })
    }

    fn affinity_with(&self, spec: &ServiceSpec, container: &ContainerSpec) -> VolumeAffinity {
        if !self.allows(Feature::Data) && !spec.is_single() {
            return spec.affinity_of(container);
        }
        let has_data = || {
            container.named_volumes().any(|one| self.counts(spec, one))
                || self
                    .found_volumes(&spec.name, 1..=u64::MAX)
                    .next()
                    .is_some()
        };
        match !spec.mode.is_global() && has_data() {
            true => self.chosen_affinity(spec),
            false => VolumeAffinity::None,
        }
    }

    /// Returns whether the slots of a service belong to the volume of a mount.
    fn counts(&self, spec: &ServiceSpec, mount: &Mount) -> bool {
        !mount.read_only || self.has_one_volume(spec, mount)
    }

    pub(super) fn counts_for(&self, task: &Task, mount: &Mount) -> bool {
        let service = self.service(task.service_id);
        !mount.read_only || service.is_some_and(|service| self.counts(&service.spec, mount))
    }

    /// Returns whether all tasks of a service use the same volume at a mount. Several readers do if a service writes
    /// the volume, unless that or they have it on several nodes.
    pub(crate) fn has_one_volume(&self, spec: &ServiceSpec, mount: &Mount) -> bool {
        let may_gather = mount.read_only
            && self.allows(Feature::Data)
            && !spec.mode.is_global()
            && spec.volume_affinity != Some(VolumeAffinity::None)
            && !mount.source.contains("{{");
        let is_gathered = || {
            let name = &mount.source;
            let mut used = self.volumes_named(name).filter(|volume| {
                let is_used = self.is_written(volume, &spec.name) || self.has_been_at(spec, volume);
                attracts(volume) && !volume.is_left() && is_used
            });
            self.writers_of(spec, name).next().is_some() && used.nth(1).is_none()
        };
        spec.is_single() || may_gather && is_gathered()
    }

    /// Returns whether a service has tasks on the node of a volume, which may have ended.
    pub(crate) fn has_been_at(&self, spec: &ServiceSpec, volume: &Volume) -> bool {
        self.service_by_name(&spec.name).is_some_and(|service| {
            let mut tasks = self.tasks_of_service_on(service.id, volume.node);
            tasks.next().is_some()
        })
    }

    /// Returns the other services that write a volume. Members of the reader's stack count before they are created.
    pub(crate) fn writers_of<'a>(
        &'a self,
        reader: &'a ServiceSpec,
        name: &'a str,
    ) -> impl Iterator<Item = &'a ServiceSpec> {
        let stack = reader.labels.get(NAMESPACE_LABEL);
        let stack = stack.and_then(|name| self.stack_by_name(name)).into_iter();
        let members = stack.flat_map(|stack| stack.revision.spec.services.values());
        self.services_mounting(name)
            .map(|service| &service.spec)
            .chain(members.map(|member| &member.spec))
            .filter(move |other| other.name != reader.name && other.writes_volume(name))
    }

    /// Returns false for most tasks that [`Self::ties`] would find free, and faster.
    pub(crate) fn may_be_tied(&self, task: &Task) -> bool {
        let mut found = self.found_volumes(&task.service_name, task.slot..=task.slot);
        task.spec.container.named_volumes().next().is_some()
            || task.slot != 0 && found.next().is_some()
    }

    /// Returns how firmly data ties a task to a node that is lost; `None` if any node will do.
    pub fn tie_of(&self, task: &Task) -> Option<VolumeAffinity> {
        let ties = self.may_be_tied(task).then(|| self.ties(task))?;
        (!ties.volumes.is_empty() || !ties.ambiguous.is_empty()).then_some(ties.after_loss)
    }

    /// Returns the volumes that a placed task has on its node, or those to which an unplaced task has to go.
    pub fn ties(&self, task: &Task) -> Ties<'_> {
        let Some(node) = task.node_id else {
            return self.seek(task);
        };
        let mounts = self.tying_mounts(task);
        let found = mounts
            .filter_map(|mount| self.volume_at(&self.volume_name(task, mount, node, "")?, node));
        let mut volumes = Vec::from_iter(found.filter(|one| one.storage != Storage::Shared));
        self.add_found(task, &mut volumes);
        self.tied(task, volumes)
    }

    /// Adds the unnamed volumes and binds of a slot, unless the task or its other volumes are on another node. So a
    /// move, a promotion and a restore release a bind. The removal of its node and a constraint do, too.
    fn add_found<'a>(&'a self, task: &Task, volumes: &mut Vec<&'a Arc<Volume>>) {
        if task.slot == 0 {
            return;
        }
        let mut found = self.needed_by(task);
        found.sort_by_key(|one| {
            (
                one.kind == VolumeKind::Bind,
                one.standing != Standing::Chosen,
            )
        });
        for volume in found {
            let place = task.node_id.or(volumes.first().map(|first| first.node));
            let is_released = || {
                let node = self.machine_of(volume).filter(|node| *node == volume.node);
                let node = node.and_then(|node| self.node(node));
                !node.is_some_and(|node| all_match(&task.spec.placement.constraints, node))
                    || volumes.iter().any(|other| other.moving.is_some())
            };
            if place.is_none_or(|node| node == volume.node)
                && !(volume.kind == VolumeKind::Bind && is_released())
            {
                volumes.push(volume);
            }
        }
    }

    /// Returns the names that the volumes of a task have on a node, each with its mount.
    pub fn volume_names<'a>(&self, task: &'a Task, node: NodeId) -> Vec<(String, &'a Mount)> {
        let mounts = task.spec.container.named_volumes();
        mounts
            .filter_map(|mount| Some((self.volume_name(task, mount, node, "")?, mount)))
            .collect()
    }

    /// `last_name` stands in for the hostname of a removed node. Returns `None` for a template that nodes reject.
    pub(in crate::store) fn volume_name(
        &self,
        task: &Task,
        mount: &Mount,
        node: NodeId,
        last_name: &str,
    ) -> Option<String> {
        let known = self.node(node).and_then(|node| node.description.as_ref());
        let values = Values {
            task,
            node_id: node,
            node_hostname: known.map_or(last_name, |known| &known.hostname),
            architecture: known.map_or("", |known| &known.platform.architecture),
            os: known.map_or("", |known| &known.platform.os),
        };
        values
            .expand(&mount.source)
            .ok()
            .filter(|name| !name.is_empty())
    }

    /// Returns whether a mount would lead to a volume, if the task ran on the volume's node.
    pub(super) fn leads_to(&self, task: &Task, mount: &Mount, volume: &Volume) -> bool {
        self.volume_name(task, mount, volume.node, &volume.node_name)
            .is_some_and(|name| name == volume.name)
    }

    pub(super) fn is_single(&self, task: &Task) -> bool {
        self.service(task.service_id)
            .is_some_and(|service| service.spec.is_single())
    }

    fn tying_mounts<'a>(&'a self, task: &'a Task) -> impl Iterator<Item = &'a Mount> {
        let is_tied = self.affinity_of_task(task) != VolumeAffinity::None;
        let mounts = task.spec.container.named_volumes();
        mounts.filter(move |mount| is_tied && self.counts_for(task, mount))
    }

    /// Returns whether a task has a named volume that the store has not seen in use, and that no user has chosen or
    /// restored.
    pub(crate) fn begins_volume(&self, task: &Task) -> bool {
        let has_data = |volume: &Arc<Volume>| {
            volume.standing == Standing::Chosen
                || !volume.replaced_at.is_zero()
                || (volume.origin != Origin::New || !volume.is_reported())
                    && volume.users.iter().any(|user| is_live(user.usage))
        };
        self.tying_mounts(task).any(|mount| {
            let best = self.best_namesakes(task, mount).into_iter();
            let own = self.own_volume(task, mount).into_iter();
            !own.chain(best.flat_map(|(_, best)| best)).any(has_data)
        })
    }

    /// Returns the ties of a task as if it had no node.
    pub(super) fn seek(&self, task: &Task) -> Ties<'_> {
        let mut volumes = Vec::new();
        let mut choices = Vec::new();
        for mount in self.tying_mounts(task) {
            match self.own_volume(task, mount) {
                Some(own) => volumes.extend((own.storage != Storage::Shared).then_some(own)),
                None => choices.extend(self.best_namesakes(task, mount)),
            }
        }

        let has_own = !volumes.is_empty();
        let mut ambiguous = Vec::new();
        // A clear choice tells the node for the others.
        choices.sort_by_key(|(_, best)| best.len());
        for (claim, best) in choices {
            let node = volumes.first().map(|volume| volume.node);
            let is_any = matches!(claim, Claim::Spread | Claim::Sibling);
            let is_optional = node.is_some() && is_any
                || has_own && self.tied(task, best.clone()).affinity == VolumeAffinity::Preferred;
            match best.iter().find(|volume| Some(volume.node) == node) {
                Some(beside) => volumes.push(beside),
                None if is_optional => {}
                None if is_any || best.len() == 1 => {
                    volumes.extend(
                        best.into_iter()
                            .min_by_key(|one| !self.takes_tasks(one.node)),
                    );
                }
                None => ambiguous = best,
            }
        }
        if ambiguous.is_empty() && task.node_id.is_none() {
            self.add_found(task, &mut volumes);
        }
        Ties {
            ambiguous,
            ..self.tied(task, volumes)
        }
    }

    pub(crate) fn takes_tasks(&self, node: NodeId) -> bool {
        self.node(node).is_some_and(|node| {
            node.status.is_responsive() && node.spec.availability == Availability::Active
        })
    }

    fn tied<'a>(&self, task: &Task, volumes: Vec<&'a Arc<Volume>>) -> Ties<'a> {
        let shared = volumes
            .iter()
            .filter(|volume| volume.kind == VolumeKind::Named && self.is_single(task));
        let affinity = shared
            .flat_map(|volume| self.slots_of_volume(volume))
            .filter(|(service, _)| is_single_writer(&service.spec))
            .map(|(service, _)| self.volume_affinity(&service.spec))
            .fold(self.affinity_of_task(task), Ord::max);

        let spec = self.service(task.service_id).map(|service| &service.spec);
        let is_unnamed = |volume: &&Arc<Volume>| matches!(volume.kind, VolumeKind::Unnamed(_));
        let is_loose = !volumes.is_empty()
            && volumes.iter().all(is_unnamed)
            && spec.is_some_and(|spec| spec.volume_affinity.is_none());
        Ties {
            volumes,
            ambiguous: Vec::new(),
            affinity,
            after_loss: match is_loose {
                true => affinity.min(VolumeAffinity::Preferred),
                false => affinity,
            },
            is_one_of_several: spec.is_some_and(|spec| self.has_spare_replicas(spec)),
        }
    }

    /// Returns whether a service has several replicas, which no volume gathers on one node.
    pub(crate) fn has_spare_replicas(&self, spec: &ServiceSpec) -> bool {
        let mut mounts = spec.task.container.named_volumes();
        self.allows(Feature::Data)
            && matches!(spec.mode, ServiceMode::Replicated { replicas: 2.. })
            && !mounts.any(|mount| self.has_one_volume(spec, mount))
    }

    /// A slot has left its volume only when a task has started elsewhere, so an arrival comes second.
    pub(in crate::store) fn own_volume(&self, task: &Task, mount: &Mount) -> Option<&Arc<Volume>> {
        let usage = |volume: &Volume| volume.usage(&task.service_name, task.slot);
        self.volumes_of_slot(&task.service_name, task.slot)
            .filter(|volume| {
                usage(volume) != Some(Usage::Left) && self.leads_to(task, mount, volume)
            })
            .min_by_key(|volume| usage(volume) == Some(Usage::Arriving))
    }

    /// Returns the volumes with the strongest claim among those that the task's constraints allow.
    fn best_namesakes(&self, task: &Task, mount: &Mount) -> Option<(Claim, Vec<&Arc<Volume>>)> {
        // A read-only mount ties a task only if all tasks use one volume.
        let is_one = self.is_single(task) || mount.read_only || mount.source.contains(".Task.Slot");
        if !is_one || mount.source.contains(".Node.") {
            return None;
        }

        let name = self.volume_name(task, mount, NodeId::default(), "")?;
        let constraints = &task.spec.placement.constraints;
        let mut claims: Vec<_> = self
            .volumes_named(&name)
            .filter(|volume| attracts(volume) && (volume.is_of_plugin || !names_plugin(mount)))
            .filter(|volume| {
                self.node(volume.node)
                    .is_none_or(|node| all_match(constraints, node))
            })
            .map(|volume| (self.claim(task, volume), volume))
            .collect();
        if claims.len() > 1
            && claims
                .iter()
                .all(|(claim, volume)| *claim == Claim::Reported && self.has_spread_reader(volume))
        {
            claims
                .iter_mut()
                .for_each(|(claim, _)| *claim = Claim::Spread);
        }

        let best = claims.iter().map(|(claim, _)| *claim).max()?;
        let volumes = claims.into_iter().filter(|(claim, _)| *claim == best);
        Some((best, volumes.map(|(_, volume)| volume).collect()))
    }

    /// Readers that spread are no users, but their tasks create a volume on each node.
    fn has_spread_reader(&self, volume: &Volume) -> bool {
        self.services_mounting(&volume.name)
            .filter(|service| !service.spec.is_single())
            .any(|service| {
                self.tasks_of_service_on(service.id, volume.node)
                    .next()
                    .is_some()
            })
    }

    fn claim(&self, task: &Task, volume: &Volume) -> Claim {
        if volume.standing == Standing::Chosen {
            return Claim::Chosen;
        }
        let claims = volume
            .users
            .iter()
            .map(|user| self.claim_of_user(task, user));
        claims.max().unwrap_or(Claim::Reported)
    }

    fn claim_of_user(&self, task: &Task, user: &VolumeUser) -> Claim {
        match (user.usage, self.service_of_user(user)) {
            (Usage::Left, _) => Claim::Left,
            (Usage::Vacated(_), _) | (_, None) => Claim::FormerUse,
            (_, Some(service)) if service.id == task.service_id => Claim::Sibling,
            (_, Some(service)) if is_single_writer(&service.spec) => Claim::Writer,
            (_, Some(service)) if service.spec.is_single() => Claim::Visitor,
            (_, Some(_)) => Claim::Spread,
        }
    }
}

pub(super) fn names_plugin(mount: &Mount) -> bool {
    !matches!(mount.volume_driver.as_str(), "" | "local")
}

fn is_single_writer(spec: &ServiceSpec) -> bool {
    spec.is_single() && !spec.mode.is_job() && spec.task.container.has_local_volumes()
}
