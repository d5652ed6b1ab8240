//! Tells the leader's log of the changes in the store that an operator looks for after a bad hour.

use shoal_manager_core::control::Outage;
use shoal_manager_core::report::incident::{Incident, incidents};
use shoal_manager_core::store::{Event, Store};
use shoal_proto::object::Node;
use shoal_proto::time::Timestamp;

/// Logs what happened between two states of the store, also if it is over by now.
pub(crate) fn log(before: &Store, now: &Store, time: Timestamp) {
    if let Some(explanation) = Outage::observe(now, time).explanation()
        && Outage::observe(before, time).explanation().is_none()
    {
        tracing::warn!("{explanation}");
    }

    for_each_change(before, now, |event| {
        incidents(event).for_each(|incident| log_incident(&incident, now));
    });
}

/// Visits the changes between two states, or their net result if the store has forgotten some.
fn for_each_change(before: &Store, now: &Store, visit: impl FnMut(&Event)) {
    match now.changes_since(before.version()) {
        Some(events) => events.into_iter().for_each(visit),
        None => now.difference_from(before).iter().for_each(visit),
    }
}

fn log_incident(incident: &Incident<'_>, store: &Store) {
    let addr = |node: &Node| node.status.addr.map(tracing::field::display);
    match *incident {
        Incident::NodeDown(node) => tracing::warn!(
            node = store.node_name(node.id),
            addr = addr(node),
            reason = node.status.message,
            "a node is down: its tasks are replaced"
        ),
        Incident::NodeSuspect(node) => tracing::warn!(
            node = store.node_name(node.id),
            addr = addr(node),
            reason = node.status.message,
            "a node is suspect: traffic avoids it, and its tasks stay"
        ),
        Incident::NodeReadyAgain(node) => tracing::info!(
            node = store.node_name(node.id),
            addr = addr(node),
            "a node is ready again"
        ),
        Incident::RebalanceFailed(service, reason) => tracing::warn!(
            service = service.spec.name,
            reason,
            "a rebalancing has failed"
        ),
        Incident::UpdateFailed(service, reason) => {
            tracing::warn!(service = service.spec.name, reason, "an update has failed");
        }
        Incident::Autoscaled(service, step) => tracing::info!(
            service = service.spec.name,
            from = step.from,
            to = step.to,
            reason = step.reason,
            "a service has scaled itself"
        ),
        Incident::DataLeft(task) => tracing::warn!(
            task = task.name(),
            data_on = task.data_left_on.as_deref(),
            "a task starts on another node than its volumes"
        ),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::store::change::{Change, Object};
    use shoal_proto::id::NodeId;
    use shoal_proto::object::NodeState;
    use shoal_proto::time::Timestamp;

    use super::*;

    #[test]
    fn a_node_that_was_down_between_two_looks_is_seen() {
        let mut store = Store::default();
        let mut before = None;
        for (version, state) in (1..).zip([NodeState::Ready, NodeState::Down, NodeState::Ready]) {
            let mut node = Node {
                id: NodeId::from_bits(1),
                ..Node::default()
            };
            node.status.state = state;
            store
                .apply(version, Timestamp::ZERO, &[Change::put(node)])
                .unwrap();
            before.get_or_insert_with(|| store.clone());
        }

        let mut states = Vec::new();
        for_each_change(&before.unwrap(), &store, |event| {
            if let Some(Object::Node(node)) = &event.after {
                states.push(node.status.state);
            }
        });
        assert_eq!(states, [NodeState::Down, NodeState::Ready]);
    }
}
