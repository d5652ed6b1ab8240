//! Disconnects the tasks of a returned node whose addresses the cluster has taken back meanwhile.
//!
//! The agent stops these tasks, too, but that takes their grace period. Until then, the other containers of this node
//! would reach them in place of the new owners.

use std::collections::BTreeSet;

use shoal_proto::id::NetworkId;

use crate::error::{Collected, Result};
use crate::state::core::Core;
use crate::state::{Endpoint, State, Target};

impl Core {
    pub(super) fn disconnect_usurped(&self, networks: &BTreeSet<NetworkId>) -> Result<()> {
        let mut usurped = Vec::new();
        {
            let state = self.state.lock();
            for record in state.records.values() {
                let own = record
                    .endpoints
                    .iter()
                    .filter(|one| is_usurped(&state, networks, one));
                usurped.extend(own.map(|one| (record.id.clone(), one.info.endpoint_id.clone())));
            }
        }

        let mut errors = Collected::default();
        for (container, endpoint) in usurped {
            tracing::info!(
                container,
                "disconnecting a task whose address the cluster has taken back"
            );
            errors.note(self.detach_endpoint(&container, &endpoint));
        }
        errors.finish()
    }
}

fn is_usurped(state: &State, networks: &BTreeSet<NetworkId>, endpoint: &Endpoint) -> bool {
    let Target::Cluster {
        network,
        task: Some(task),
        ..
    } = endpoint.target
    else {
        return false;
    };
    let known = state
        .cluster_network(network)
        .filter(|_| networks.contains(&network));
    known.is_some_and(|known| {
        known
            .record
            .former_owners
            .iter()
            .any(|former| former.task == task)
    })
}
