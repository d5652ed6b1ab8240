//! Tells the leader's log of the changes in the store that an operator looks for after a bad hour.

use shoal_manager_core::change::Object;
use shoal_manager_core::control::Outage;
use shoal_manager_core::store::{Event, Store};
use shoal_proto::object::{Node, NodeState, Service, UpdateState};
use shoal_proto::time::Timestamp;

/// Logs what happened between two states of the store, also if it is over by now.
pub(crate) fn log(before: &Store, now: &Store, time: Timestamp) {
    if let Some(explanation) = Outage::observe(now, time).explanation()
        && Outage::observe(before, time).explanation().is_none()
    {
        tracing::warn!("{explanation}");
    }

    for_each_change(before, now, |event| {
        if let Some(task) = event.task_that_left_data() {
            tracing::warn!(
                task = task.name(),
                data_on = task.data_left_on.as_deref(),
                "a task starts on another node than its volumes"
            );
        }
        match (&event.before, &event.after) {
            (Some(Object::Node(earlier)), Some(Object::Node(node))) => log_node(earlier, node, now),
            (Some(Object::Service(earlier)), Some(Object::Service(service))) => {
                log_update(earlier, service)
            }
            _ => {}
        }
    });
}

/// Visits the changes between two states, or their net result if the store has forgotten some.
fn for_each_change(before: &Store, now: &Store, visit: impl FnMut(&Event)) {
    match now.changes_since(before.version()) {
        Some(events) => events.into_iter().for_each(visit),
        None => now.difference_from(before).iter().for_each(visit),
    }
}

fn log_node(earlier: &Node, node: &Node, store: &Store) {
    let addr = node.status.addr.map(tracing::field::display);
    match (earlier.status.state, node.status.state) {
        (NodeState::Down, NodeState::Down) => {}
        (_, NodeState::Down) => tracing::warn!(
            node = store.node_name(node.id),
            addr,
            reason = node.status.message,
            "a node is down: its tasks are replaced"
        ),
        _ if node.status.is_suspect() && !earlier.status.is_suspect() => tracing::warn!(
            node = store.node_name(node.id),
            addr,
            reason = node.status.message,
            "a node is suspect: traffic avoids it, and its tasks stay"
        ),
        (before, _)
            if node.status.is_responsive()
                && (before == NodeState::Down || earlier.status.silent) =>
        {
            tracing::info!(
                node = store.node_name(node.id),
                addr,
                "a node is ready again"
            );
        }
        _ => {}
    }
}

/// Logs an update or a rebalancing that has failed.
fn log_update(earlier: &Service, service: &Service) {
    if let Some(last) = &service.rebalance
        && !last.error.is_empty()
        && earlier.rebalance != service.rebalance
    {
        tracing::warn!(
            service = service.spec.name,
            reason = last.error,
            "a rebalancing has failed"
        );
    }

    // A rollback is named once, in whichever of its states it is first seen.
    let failure = |service: &Service| {
        let status = service.update_status.as_ref()?;
        let is_paused = status.hold.is_none()
            && matches!(
                status.state,
                UpdateState::Paused | UpdateState::RollbackPaused
            );
        (is_paused || !status.rollback_reason.is_empty()).then_some((status.started_at, is_paused))
    };
    if let Some(status) = &service.update_status
        && failure(service).is_some_and(|found| Some(found) != failure(earlier))
    {
        tracing::warn!(
            service = service.spec.name,
            reason = status.message,
            "an update has failed"
        );
    }
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::change::Change;
    use shoal_proto::id::NodeId;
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
