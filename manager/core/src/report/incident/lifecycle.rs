//! The creation, the updates and the removal of the objects that users name.

use shoal_proto::object::job::RunState;
use shoal_proto::object::{NodeState, UpdateState};
use shoal_proto::spec::{Availability, NodeRole, ServiceMode};

use super::Incident;
use crate::store::Event;
use crate::store::change::Object;

/// A property of a node, a service or a network whose changes are told with their values. `None` means that the service
/// has no replicas, no update or no run, or that the network has no subnet yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fact<'a> {
    Availability(Availability),
    Role(NodeRole),
    State(NodeState),
    Suspect(bool),
    DiskPressure(bool),
    Image(&'a str),
    Replicas(Option<u64>),
    Update(Option<UpdateState>),
    JobIteration(u64),
    JobState(Option<RunState>),
    /// The IPv4 subnets of an overlay network.
    Subnets(Option<shoal_proto::network::subnets::Subnets<'a>>),
}

pub(super) fn incidents(change: &Event) -> Vec<Incident<'_>> {
    let old = change.before.as_ref().filter(|object| is_visible(object));
    let new = change.after.as_ref().filter(|object| is_visible(object));
    match (old, new) {
        (None, Some(new)) => vec![Incident::Created(new)],
        (Some(old), Some(new)) => updates(old, new),
        (Some(old), None) => vec![Incident::Removed(old)],
        (None, None) => Vec::new(),
    }
}

/// Objects that are deleted in two steps count as removed as soon as their deletion begins.
fn is_visible(object: &Object) -> bool {
    match object {
        Object::Node(_) | Object::Secret(_) | Object::Config(_) => true,
        Object::Service(service) => !service.pending_delete,
        Object::Network(network) => !network.pending_delete,
        _ => false,
    }
}

fn updates<'a>(old: &'a Object, new: &'a Object) -> Vec<Incident<'a>> {
    let mut changed = Vec::from_iter(facts(old).into_iter().zip(facts(new)));
    changed.retain(|(old, new)| {
        old != new && *new != Fact::Update(None) && *old != Fact::Subnets(None)
    });
    if changed.is_empty() && has_same_spec(old, new) {
        return Vec::new();
    }

    // A rollback that replaces no task begins and ends in one change. Alerts wait for its beginning, so each step
    // is an incident.
    let updating = Fact::Update(Some(UpdateState::Updating));
    let started = Fact::Update(Some(UpdateState::RollbackStarted));
    let ended = Fact::Update(Some(UpdateState::RollbackCompleted));
    let Some(both) = changed.iter_mut().find(|pair| **pair == (updating, ended)) else {
        return vec![Incident::Updated(new, changed)];
    };
    *both = (updating, started);
    let end = Incident::Updated(new, vec![(started, ended)]);
    vec![Incident::Updated(new, changed), end]
}

fn has_same_spec(old: &Object, new: &Object) -> bool {
    match (old, new) {
        (Object::Node(old), Object::Node(new)) => old.spec == new.spec,
        (Object::Service(old), Object::Service(new)) => old.spec == new.spec,
        (Object::Network(old), Object::Network(new)) => old.spec == new.spec,
        _ => false,
    }
}

fn facts(object: &Object) -> Vec<Fact<'_>> {
    match object {
        Object::Node(node) => vec![
            Fact::Availability(node.spec.availability),
            Fact::Role(node.spec.role),
            Fact::State(node.status.state),
            Fact::Suspect(node.status.is_suspect()),
            Fact::DiskPressure(node.has_disk_pressure()),
        ],
        Object::Service(service) => vec![
            Fact::Image(&service.spec.task.container.image),
            Fact::Replicas(match service.spec.mode {
                ServiceMode::Replicated { replicas } => Some(replicas),
                _ => None,
            }),
            Fact::Update(service.update_status.as_ref().map(|status| status.state)),
            Fact::JobIteration(service.job.run().map_or(0, |run| run.iteration)),
            Fact::JobState(service.job.run().map(|run| run.state)),
        ],
        Object::Network(network) => vec![Fact::Subnets(network.subnets())],
        _ => Vec::new(),
    }
}
