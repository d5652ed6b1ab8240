//! Converts a service, and finds the nodes of its slots.

use std::collections::BTreeMap;

use shoal_api_types::{Document, Labels, Service, ServiceSpec, Task};

use super::ended::{Slots, is_terminal};
use super::{Error, Group, Machine, MovedService, Survey, nodes, volumes};
use crate::waiting::{WAY_BACK, waits};

pub(super) const STACK_LABEL: &str = "com.docker.stack.namespace";
/// Start of the range from which Swarm chooses published ports.
const FIRST_CHOSEN_PORT: u32 = 30_000;

/// A service outside any stack counts as a stack of its own name.
pub fn stack_of(spec: &ServiceSpec) -> &str {
    spec.labels.get(STACK_LABEL).unwrap_or(&spec.name)
}

/// Returns the repository and the tag for the copy of an image that is named by its digest; `None`
/// for other images. `docker save` drops the digest, and the original tag would hide the registry's.
pub fn imported_tag(image: &str) -> Option<(&str, String)> {
    let (name, digest) = image.split_once('@')?;
    let (_, hex) = digest.split_once(':')?;
    let repository = match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => name,
    };
    Some((repository, format!("imported-{}", hex.get(..12)?)))
}

fn is_running(task: &Task) -> bool {
    task.desired_state == "running" && task.status.state == "running"
}

/// Returns the task that has the current data of each slot, in the order of the slots. That is the
/// running task, or else the last one that had a container.
pub(super) fn current_tasks<'a>(survey: &'a Survey, service: &Service) -> Vec<&'a Task> {
    let mode = &service.spec.mode;
    let has_slots = mode.global.is_none() && mode.global_job.is_none();
    let counts = |task: &&Task| {
        let container = task.status.container_status.as_ref();
        task.service_id == service.id
            && task.desired_state != "remove"
            && container.is_some_and(|container| !container.container_id.is_empty())
            && (has_slots || mode.is_job() || task.desired_state == "running")
    };
    let mut tasks = Vec::from_iter(survey.docker.tasks.iter().filter(counts));
    tasks.sort_by_key(|task| (is_running(task), &task.meta.created_at));

    let mut slots = BTreeMap::new();
    for task in tasks {
        let node = (!has_slots).then_some(&task.node_id);
        slots.insert((task.slot, node), task);
    }

    // Docker keeps the history of a slot that was removed while none of its tasks ran.
    let mut current = Vec::from_iter(slots.into_values());
    let replicas = mode.replicas().and_then(|count| count.try_into().ok());
    current.sort_by_key(|task| !is_running(task));
    current.truncate(replicas.unwrap_or(usize::MAX));
    current.sort_by_key(|task| task.slot);
    current
}

pub(super) fn plan(
    survey: &Survey,
    service: &Document<Service>,
    group: &mut Group,
) -> Result<(), Error> {
    let spec = &service.spec;
    let tasks = current_tasks(survey, service);
    check_at_rest(survey, service, group);
    if waits(spec, &Labels::new()) {
        let name = &spec.name;
        group.note(format!(
            "{name} will wait for a lost node that has its data; {WAY_BACK}"
        ));
    }
    let slots = Slots::of(survey, service);
    let machines = checked_machines(survey, spec, &tasks, &slots, group);

    let mut changed = Service::clone(service);
    convert(survey, &mut changed, group);
    let json = |service_as: &Service| {
        service
            .spec_json_of(service_as)
            .map_err(|source| Error::Spec {
                service: spec.name.clone(),
                source,
            })
    };

    let has_homes = spec.mode.replicated.is_some() && volumes::has_local_data(spec);
    let homes = machines.iter().filter(|_| has_homes);
    let with_homes = if has_homes { tasks.as_slice() } else { &[] };
    let ended = slots.plan(survey, spec, with_homes, group);
    // A service that stayed in Docker would keep its published ports from Shoal.
    let is_over = slots.have_all_ended() && service.endpoint.ports.is_empty();
    group.images.insert(spec.task_template.image().to_owned());
    group.cutover.services.push(MovedService {
        name: spec.name.clone(),
        docker_id: service.id.clone(),
        docker_spec: json(service)?,
        shoal_spec: json(&changed)?,
        homes: homes.map(|machine| machine.node.clone()).collect(),
        running_tasks: tasks.iter().filter(|task| is_running(task)).count() as u64,
        ended,
        stays_in_docker: spec.mode.is_job() || is_over,
    });
    Ok(())
}

fn check_at_rest(survey: &Survey, service: &Service, group: &mut Group) {
    let name = &service.spec.name;
    if matches!(service.update_state(), "updating" | "rollback_started") {
        group.refuse(format!("Docker is updating {name}: wait for the end"));
    }
    if !service.spec.mode.is_job() {
        return;
    }

    let mut tasks = survey.docker.tasks.iter();
    if tasks.any(|task| task.service_id == service.id && !is_terminal(task)) {
        group.refuse(format!("the job {name} is running: wait for the end"));
    } else {
        group.note(format!("the finished job {name} does not run again"));
    }
}

/// Returns the machine of each task, and checks that Shoal can take the tasks over.
fn checked_machines<'a>(
    survey: &'a Survey,
    spec: &ServiceSpec,
    tasks: &[&Task],
    slots: &Slots<'_>,
    group: &mut Group,
) -> Vec<&'a Machine> {
    let name = &spec.name;
    let placement = spec.task_template.placement.clone().unwrap_or_default();
    let mut machines = Vec::new();
    let mut refusals = Vec::new();
    for task in tasks {
        let node = survey.docker.node(&task.node_id);
        let is_ready = node.is_some_and(|node| node.status.state == "ready");
        let is_over = spec.mode.is_job() || slots.has_ended(task);
        match survey.machine(&task.node_id).filter(|_| is_ready) {
            Some(machine) => {
                machines.push(machine);
                refusals.extend(nodes::refusal(survey, machine, &placement.constraints));
            }
            None if is_over && !volumes::has_local_data(spec) => {}
            None => group.refuse(format!(
                "{name} has a task on {}, which is not a ready node of both clusters: run \
                 `shoal machine add` for that machine, or move the task in Docker",
                node.map_or(&task.node_id, |node| &node.description.hostname)
            )),
        }
    }

    // Replicas without data need only one node.
    let needs_all = volumes::has_local_data(spec) || spec.mode.global.is_some();
    if needs_all || refusals.len() == machines.len() {
        for refusal in refusals {
            group.refuse(format!("{name} cannot start, because {refusal}"));
        }
    }
    machines
}

fn convert(survey: &Survey, service: &mut Service, group: &mut Group) {
    let spec = &mut service.spec;
    let mut attachments = spec.attachments().to_vec();
    for attachment in &mut attachments {
        if let Some(network) = survey.docker.network(&attachment.target) {
            attachment.target.clone_from(&network.settings.name);
        }
    }
    spec.networks.clear();
    spec.task_template.networks = attachments;

    let placement = spec.task_template.placement.iter_mut();
    for constraint in placement.flat_map(|placement| &mut placement.constraints) {
        *constraint = nodes::converted(survey, constraint);
    }

    // Clients know the ports that Docker has chosen.
    let ports = spec.endpoint_spec.iter_mut().flat_map(|one| &mut one.ports);
    let mut assigned = service.endpoint.ports.clone();
    for port in ports.filter(|port| port.published_port == 0 && port.publish_mode != "host") {
        let found = assigned.iter().position(|one| {
            (one.target_port, &one.protocol) == (port.target_port, &port.protocol)
                && one.published_port >= FIRST_CHOSEN_PORT
        });
        if let Some(index) = found {
            port.published_port = assigned.remove(index).published_port;
            group.note(format!(
                "{} keeps the port {}, which Docker has chosen",
                spec.name, port.published_port
            ));
        }
    }
}
