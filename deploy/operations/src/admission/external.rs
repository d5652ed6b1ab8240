//! Keeps a stack from getting an empty volume in the place of an external one.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_engine::model::Volume;
use shoal_manager::ManagerHandle;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::constraint::all_match;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::Standing;
use shoal_proto::spec::{ServiceSpec, VolumeAffinity, is_on_own_disk};
use shoal_proto::volume::Origin;

use super::survey::{Survey, some_of};

/// Time for a node to report a volume that was created a moment ago.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

/// Fails if no node has an external volume. Returns warnings about services that may miss one.
pub(super) async fn check(
    manager: &ManagerHandle,
    specs: &[&ServiceSpec],
    external: &BTreeSet<String>,
) -> Result<Vec<String>, Failure> {
    // The caller's rights cover only the mounted volumes. The result of a template is not known yet.
    let mut names = BTreeSet::from_iter(external.iter().map(String::as_str));
    names.retain(|name| !name.contains("{{") && specs.iter().any(|spec| mounts(spec, name)));
    let survey = Survey::take(manager, &names, usize::MAX).await;

    let mut warnings = Vec::new();
    for name in names {
        let found = survey.named(name);
        let own_disks = Vec::from_iter(
            found
                .iter()
                .filter(|(_, one)| ties_tasks(one))
                .map(|(node, _)| *node),
        );
        await_reports(manager, name, &own_disks).await?;

        let store = manager.local();
        if found.is_empty() {
            let mut stored = store
                .volumes_named(name)
                .filter(|one| one.origin != Origin::New && one.standing != Standing::Forgotten);
            let away = stored.find(|one| !survey.answers.contains_key(&one.node));
            let node = &away.ok_or_else(|| absent(name, &survey))?.node_name;
            warnings.push(format!(
                "the external volume {name} is on {node}, which does not answer"
            ));
            continue;
        }

        let is_only_data = own_disks.len() == 1 && has_writer(&store, specs, name);
        for spec in specs.iter().filter(|spec| mounts(spec, name)) {
            let suits = |node: &NodeId| {
                store
                    .node(*node)
                    .is_some_and(|node| all_match(&spec.task.placement.constraints, node))
            };
            let is_drawn = spec.is_single() || is_only_data && is_reader(spec, name);
            let follows = is_drawn && own_disks.iter().any(suits);
            let lacking = survey
                .answers
                .keys()
                .filter(|node| !found.contains_key(node) && suits(node));
            let lacking = Vec::from_iter(lacking.map(|node| store.node_name(*node)));
            if !follows && !lacking.is_empty() {
                warnings.push(format!(
                    "service {}: the external volume {name} is not on {}, where a task may get an empty one: create \
                     it there, or constrain the service to the nodes that have it",
                    spec.name,
                    some_of(&lacking)
                ));
            }
        }
    }
    Ok(warnings)
}

fn mounts(spec: &ServiceSpec, name: &str) -> bool {
    spec.task
        .container
        .mounts
        .iter()
        .any(|mount| mount.source == name)
}

fn has_writer(store: &Store, specs: &[&ServiceSpec], name: &str) -> bool {
    let mut present = store.services_mounting(name);
    specs.iter().any(|spec| spec.writes_volume(name))
        || present.any(|one| one.spec.writes_volume(name))
}

/// Returns whether the tasks of a service only read a volume, and run on the node of its writer.
fn is_reader(spec: &ServiceSpec, name: &str) -> bool {
    let is_free = spec.mode.is_global() || spec.volume_affinity == Some(VolumeAffinity::None);
    !is_free && !spec.writes_volume(name)
}

fn ties_tasks(volume: &Volume) -> bool {
    let is_anonymous = volume
        .labels
        .as_ref()
        .is_some_and(|all| all.contains_key("com.docker.volume.anonymous"));
    let is_shared = volume
        .options
        .as_ref()
        .is_some_and(|all| !is_on_own_disk("local", all));
    volume.driver == "local" && !is_anonymous && !is_shared
}

/// Waits until the scheduler knows that these nodes have the volume.
async fn await_reports(
    manager: &ManagerHandle,
    name: &str,
    nodes: &[NodeId],
) -> Result<(), Failure> {
    let is_pending = |store: &Store| {
        let mut known = BTreeSet::new();
        for volume in store.volumes_named(name) {
            known.extend(
                volume
                    .copies
                    .iter()
                    .map(|copy| copy.node)
                    .chain([volume.node]),
            );
        }
        nodes
            .iter()
            .any(|node| store.node(*node).is_some() && !known.contains(node))
    };
    manager.wait_while(REPORT_TIMEOUT, is_pending).await;

    let store = manager.local();
    if is_pending(&store) && store.volumes_named(name).next().is_none() {
        return Err(Failure::unavailable(format!(
            "the node with the external volume {name} has not reported it yet: try again"
        )));
    }
    Ok(())
}

/// Returns the refusal of a volume that nobody has found.
fn absent(name: &str, survey: &Survey) -> Failure {
    match &survey.failure {
        Some(failure) => {
            Failure::unavailable(format!("cannot find the external volume {name}: {failure}"))
        }
        None => Failure::invalid(format!(
            "no node has the external volume {name}: check its name with `shoal volume ls --cluster`, or run \
             `shoal volume create {name}` on a node"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_unknown_only_if_all_nodes_deny_it() {
        let mut survey = Survey::default();
        assert!(absent("rows", &survey).message.starts_with("no node has"));
        survey.failure = Some(Failure::unavailable("w1 is slow"));
        assert!(absent("rows", &survey).message.ends_with("w1 is slow"));
    }
}
