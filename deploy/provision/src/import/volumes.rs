//! Chooses the volumes that are copied, and reports the data that is not.

use std::collections::BTreeSet;

use shoal_api_types::{Document, Mount, Service, ServiceSpec, Task, Volume};

use super::service::current_tasks;
use super::{Group, Machine, Options, Survey, VolumeCopy};

const SLOT: &str = "{{.Task.Slot}}";

fn mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    let container = spec.task_template.container_spec.iter();
    container.flat_map(|container| &container.mounts)
}

fn named_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    mounts(spec).filter(|mount| mount.kind == "volume" && !mount.source.is_empty())
}

fn is_bind(mount: &Mount) -> bool {
    matches!(mount.kind.as_str(), "" | "bind")
}

pub(super) fn has_local_data(spec: &ServiceSpec) -> bool {
    named_mounts(spec).next().is_some() || mounts(spec).any(is_bind)
}

/// Returns the name of a mount's volume on a node, in which only the slot is still a template.
fn pattern(spec: &ServiceSpec, mount: &Mount, hostname: &str) -> String {
    let source = mount.source.replace(' ', "");
    source
        .replace("{{.Service.Name}}", &spec.name)
        .replace("{{.Node.Hostname}}", hostname)
}

fn fits(pattern: &str, name: &str) -> bool {
    let Some((start, _)) = pattern.split_once(SLOT) else {
        return pattern == name;
    };
    let rest = name.strip_prefix(start).unwrap_or_default();
    let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
    (1..=digits).any(|length| pattern.replace(SLOT, &rest[..length]) == name)
}

/// Returns each Docker volume that some slot of a service would mount on the volume's machine.
pub(super) fn of_service<'a>(
    survey: &'a Survey,
    spec: &ServiceSpec,
) -> Vec<(&'a Machine, &'a Volume)> {
    let mut found = Vec::new();
    for machine in &survey.machines {
        for mount in named_mounts(spec) {
            let pattern = pattern(spec, mount, &machine.node.hostname);
            let volumes = machine.docker_volumes.iter();
            let fitting = volumes.filter(|volume| fits(&pattern, &volume.name));
            found.extend(fitting.map(|volume| (machine, volume)));
        }
    }
    found
}

pub(super) fn plan(
    survey: &Survey,
    services: &[&Document<Service>],
    options: &Options,
    group: &mut Group,
) {
    let mut used = BTreeSet::new();
    for service in services {
        let spec = &service.spec;
        let tasks = current_tasks(survey, service);
        check_mounts(spec, &tasks, group);
        // A global service needs the volume of each node, even if its task there has failed.
        if spec.mode.global.is_some() {
            let volumes = of_service(survey, spec).into_iter();
            used.extend(volumes.map(|(machine, volume)| copy_of(machine, volume)));
        }
        for task in tasks {
            let Some(machine) = survey.machine(&task.node_id) else {
                continue;
            };
            check_anonymous(spec, task, machine, options, group);
            used.extend(named_mounts(spec).map(|mount| {
                VolumeCopy {
                    name: pattern(spec, mount, &machine.node.hostname)
                        .replace(SLOT, &task.slot.to_string()),
                    node: machine.node.clone(),
                }
            }));
        }
    }

    let mut seen = BTreeSet::new();
    for (machine, volume) in services
        .iter()
        .flat_map(|one| of_service(survey, &one.spec))
    {
        let copy = copy_of(machine, volume);
        if !seen.insert(copy.clone()) {
            continue;
        }

        if volume.driver != "local" {
            check_plugin(survey, machine, volume, group);
        } else if has_options(volume) {
            plan_mounted(machine, volume, group);
        } else if used.contains(&copy) || used.iter().all(|one| one.name != copy.name) {
            check_copy(survey, machine, &copy.name, group);
            group.cutover.volumes.push(copy);
        } else {
            group.note(format!(
                "the volume {} on {} is not copied, because the tasks use that of another node",
                copy.name, copy.node.hostname
            ));
        }
    }
    group.cutover.volumes.sort();
}

fn has_options(volume: &Volume) -> bool {
    volume.options.iter().flatten().next().is_some()
}

fn copy_of(machine: &Machine, volume: &Volume) -> VolumeCopy {
    VolumeCopy {
        name: volume.name.clone(),
        node: machine.node.clone(),
    }
}

fn check_mounts(spec: &ServiceSpec, tasks: &[&Task], group: &mut Group) {
    let name = &spec.name;
    for mount in mounts(spec).filter(|mount| is_bind(mount)) {
        let source = &mount.source;
        group.note(match source.ends_with("/docker.sock") {
            true => format!(
                "{name} mounts {source}, and sees Docker's objects unless Shoal's daemons have \
                 \"map-docker-paths\": \"always\""
            ),
            false => format!("{name} mounts {source} of its node, which stays in place"),
        });
    }

    for mount in named_mounts(spec) {
        let source = &mount.source;
        let pattern = pattern(spec, mount, "");
        let has_slot = pattern.contains(SLOT);
        // In a global service, Docker fills in the id of the node for the slot.
        if pattern.replace(SLOT, "").contains("{{") || has_slot && spec.mode.global.is_some() {
            group.refuse(format!(
                "the volume {source} of {name} may get another name in Shoal: give it a fixed \
                 name in Docker"
            ));
        }

        let has_gap = tasks.iter().zip(1..).any(|(task, slot)| task.slot != slot);
        if has_slot && has_gap && spec.mode.replicated.is_some() {
            group.refuse(format!(
                "the slots of {name} have gaps, so Shoal's slots would mount other volumes \
                 {source}: scale the service in Docker until its slots count from 1"
            ));
        }
    }
}

fn check_anonymous(
    spec: &ServiceSpec,
    task: &Task,
    machine: &Machine,
    options: &Options,
    group: &mut Group,
) {
    let mut moved = group.cutover.services.iter();
    if moved.any(|one| one.name == spec.name && one.stays_in_docker) {
        return;
    }

    let id = task.status.container_status.as_ref();
    let mut containers = machine.containers.iter();
    let container = containers.find(|one| id.is_some_and(|id| id.container_id == one.id));
    for point in container.into_iter().flat_map(|one| &one.mounts) {
        let is_named = |mount| fits(&pattern(spec, mount, &machine.node.hostname), &point.name);
        let is_random = point.name.len() == 64 && point.name.bytes().all(|b| b.is_ascii_hexdigit());
        if !is_random || named_mounts(spec).any(is_named) {
            continue;
        }

        let loss = format!(
            "Docker deletes the anonymous volume at {} with the service {}",
            point.destination, spec.name
        );
        match options.discards_anonymous_volumes {
            true => group.note(loss),
            false => group.refuse(format!(
                "{loss}: move its data to a named volume, or add --discard-anonymous-volumes"
            )),
        }
    }
}

fn check_plugin(survey: &Survey, machine: &Machine, volume: &Volume, group: &mut Group) {
    let node = survey.shoal.node(&machine.node.shoal_id).into_iter();
    let mut plugins = node.flat_map(|node| &node.description.engine.plugins);
    if !plugins.any(|plugin| plugin.kind == "Volume" && plugin.name == volume.driver) {
        group.refuse(format!(
            "the volume {} needs the plugin {}, which Shoal does not find on {}: run the plugin \
             as a program of that machine",
            volume.name, volume.driver, machine.node.hostname
        ));
    }
}

fn plan_mounted(machine: &Machine, volume: &Volume, group: &mut Group) {
    let mut present = machine.shoal_volumes.iter();
    match present.find(|one| one.name == volume.name) {
        Some(present) if present.options == volume.options => {}
        Some(_) => group.refuse(format!(
            "Shoal has a volume {} with other options on {}: remove it",
            volume.name, machine.node.hostname
        )),
        None => {
            let wanted = (machine.node.clone(), volume.clone());
            group.mounted_volumes.push(wanted);
        }
    }
}

fn check_copy(survey: &Survey, machine: &Machine, name: &str, group: &mut Group) {
    let hostname = &machine.node.hostname;
    for node in shoal_nodes_with(survey, machine, name) {
        group.refuse(format!(
            "Shoal already has a volume {name} on {node}, which may have newer data: save that \
             data, and run `shoal volume rm {name}` there"
        ));
    }
    if machine.remaps_differently {
        group.refuse(format!(
            "only one daemon on {hostname} has --userns-remap, so the files of {name} would have \
             wrong owners: give both daemons the same setting"
        ));
    }
    for container in machine.containers.iter().filter(|one| one.runs_alone()) {
        if container.mounts_volume(name) {
            group.refuse(format!(
                "the container {} on {hostname} uses the volume {name}: stop it",
                container.name()
            ));
        }
    }
}

/// A machine's own list is newer than the cluster's, so the cluster speaks only for other nodes.
fn shoal_nodes_with<'a>(survey: &'a Survey, target: &Machine, name: &str) -> Vec<&'a str> {
    let mut nodes = Vec::new();
    for machine in &survey.machines {
        // The import itself creates the volumes with options that other machines have.
        let is_target = machine.node == target.node;
        let mut volumes = machine.shoal_volumes.iter();
        if volumes.any(|one| one.name == name && (is_target || !has_options(one))) {
            nodes.push(machine.node.hostname.as_str());
        }
    }
    for volume in survey.cluster_volumes.iter().filter(|one| one.name == name) {
        let mut machines = survey.machines.iter();
        if machines.all(|machine| machine.node.shoal_id != volume.node_id) {
            nodes.push(&volume.node);
        }
    }
    nodes
}
