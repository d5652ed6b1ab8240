//! Compares the two nodes of each machine.

use shoal_api_types::{Labels, Node};

use super::{Machine, NodePair, PAUSED_LABEL, Survey};

fn nodes<'a>(survey: &'a Survey, machine: &Machine) -> Option<(&'a Node, &'a Node)> {
    let docker = survey.docker.node(&machine.node.docker_id)?;
    Some((docker, survey.shoal.node(&machine.node.shoal_id)?))
}

pub(super) fn missing_labels(survey: &Survey) -> Vec<(NodePair, Labels)> {
    let of_machine = |machine: &Machine| {
        let (docker, shoal) = nodes(survey, machine)?;
        let mut labels = docker.spec.labels.clone();
        labels.retain(|key, _| key != PAUSED_LABEL && !shoal.spec.labels.contains_key(key));
        (!labels.is_empty()).then(|| (machine.node.clone(), labels))
    };
    survey.machines.iter().filter_map(of_machine).collect()
}

pub(super) fn notes(survey: &Survey) -> Vec<String> {
    let note = |node: &Node| {
        let name = &node.description.hostname;
        let Some((_, shoal)) = survey.machine(&node.id).and_then(|one| nodes(survey, one)) else {
            return Some(format!(
                "Docker's node {name} is not among Shoal's machines, so its volumes do not move"
            ));
        };
        let theirs = &node.spec.availability;
        let ours = &shoal.spec.availability;
        (theirs != ours).then(|| {
            format!("the availability of {name} is {theirs} in Docker, and stays {ours} in Shoal")
        })
    };
    let of_nodes = survey.docker.nodes.iter().filter_map(note);
    let of_daemons = survey.machines.iter().filter_map(lost_defaults);
    of_nodes.chain(of_daemons).collect()
}

fn lost_defaults(machine: &Machine) -> Option<String> {
    let options = machine.lost_defaults.join(", ");
    (!options.is_empty()).then(|| {
        format!(
            "tasks on {} lose these defaults of dockerd: {options}. Copy them to \
             /etc/shoal/daemon.json there, and restart Shoal's daemon",
            machine.node.hostname
        )
    })
}

/// Returns the reason why Shoal would not run a task on a machine on which Docker runs it.
pub(super) fn refusal(
    survey: &Survey,
    machine: &Machine,
    constraints: &[String],
) -> Option<String> {
    let name = &machine.node.hostname;
    let (docker, shoal) = nodes(survey, machine)?;
    if shoal.status.state != "ready" || shoal.spec.availability != "active" {
        return Some(format!(
            "{name} takes no tasks in Shoal: make the node ready and active"
        ));
    }

    if let Some(full) = shoal.problems.iter().find(|problem| problem.kind == "disk") {
        return Some(format!("{name} takes no tasks in Shoal: {}", full.message));
    }

    let mut labelled = shoal.clone();
    labelled.spec.labels = docker.spec.labels.clone();
    labelled.spec.labels.extend(shoal.spec.labels.clone());
    let differs = |text: &&String| {
        split(text).is_some_and(|(key, _, value)| {
            has_value(docker, key, value) != has_value(&labelled, key, value)
        })
    };
    let constraint = constraints.iter().find(differs)?;
    Some(format!(
        "{name} does not match `{constraint}` in Shoal: give the node the role or label that it \
         has in Docker"
    ))
}

/// Returns `None` for the properties that belong to the machine, and for ids, which are replaced.
fn has_value(node: &Node, key: &str, value: &str) -> Option<bool> {
    let label = |prefix: &str| {
        let (start, name) = key.split_at_checked(prefix.len())?;
        start.eq_ignore_ascii_case(prefix).then_some(name)
    };
    let found = if key.eq_ignore_ascii_case("node.role") {
        Some(&node.spec.role)
    } else if let Some(name) = label("node.labels.") {
        node.spec.labels.get(name)
    } else {
        let name = label("engine.labels.")?;
        node.description.engine.labels.get(name)
    };
    Some(found.is_some_and(|found| found.eq_ignore_ascii_case(value)))
}

/// Replaces the id of a Docker node in a constraint.
pub(super) fn converted(survey: &Survey, constraint: &str) -> String {
    let replaced = split(constraint).and_then(|(key, operator, value)| {
        let machine = survey.machine(value)?;
        key.eq_ignore_ascii_case("node.id")
            .then(|| format!("node.id{operator}{}", machine.node.shoal_id))
    });
    replaced.unwrap_or_else(|| constraint.to_owned())
}

fn split(constraint: &str) -> Option<(&str, &str, &str)> {
    ["==", "!="].into_iter().find_map(|operator| {
        let (key, value) = constraint.split_once(operator)?;
        Some((key.trim(), operator, value.trim()))
    })
}
