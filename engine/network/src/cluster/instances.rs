//! This node's instances of the cluster's macvlan networks and bridges.
//!
//! An instance is a local network with the id of the cluster's network. The first container creates it. It is removed
//! when it has no containers and the managers no longer send its network. Users see only the cluster's network, so
//! instances cannot be found by name.

use shoal_model::network::NetworkCreate;
use shoal_proto::error::Failure;
use shoal_proto::id::NetworkId;
use shoal_proto::spec::NetworkSpec;

use crate::error::{Collected, Result};
use crate::local::definition::LocalNetwork;
use crate::state::State;
use crate::state::core::Core;

impl State {
    /// Returns the spec of a network of the cluster, if each node has an instance of it.
    pub(crate) fn instance_spec(&self, id: NetworkId) -> Option<&NetworkSpec> {
        self.cluster_network(id)?.record.node_local.as_deref()
    }

    /// Finds a network as [`Self::network`] does, but no instance.
    pub(crate) fn own_network(&self, wanted: &str) -> Result<&LocalNetwork, Failure> {
        match self.network(wanted)? {
            found if found.is_instance => {
                Err(Failure::not_found(format!("network {wanted} not found")))
            }
            found => Ok(found),
        }
    }

    fn idle_instances(&self) -> Vec<String> {
        let is_idle = |network: &&LocalNetwork| {
            let spec = || self.instance_spec(network.id.parse().ok()?);
            network.is_instance && spec().is_none() && !self.is_used(&network.id)
        };
        let idle = self.networks.values().filter(is_idle);
        idle.map(|network| network.id.clone()).collect()
    }
}

impl Core {
    /// Creates the instance of a network unless it exists.
    pub(crate) fn ensure_instance(&self, id: NetworkId) -> Result<()> {
        let exists = || {
            // An instance is in the state before its links exist.
            let _defining = self.bridges.defining.lock();
            self.state.lock().networks.contains_key(&id.to_string())
        };
        if exists() {
            return Ok(());
        }

        // The instance of a removed network may still have the subnet.
        self.remove_idle_instances()?;
        let request = self
            .state
            .lock()
            .instance_spec(id)
            .map(NetworkCreate::of_node_local);
        let mut request = request.ok_or_else(|| {
            Failure::unavailable(format!("network {id} is not ready on this node yet"))
        })?;
        request.scope.clear();

        let name = request.name.clone();
        match self.create_network(request, Some(id)) {
            // Another container may have been faster.
            Err(error) if !exists() => {
                let cause = Failure::from(error).message;
                Err(Failure::conflict(format!("cannot create network {name}: {cause}")).into())
            }
            _ => Ok(()),
        }
    }

    /// Removes the instances that this node no longer needs.
    pub(crate) fn remove_idle_instances(&self) -> Result<()> {
        if self.state.lock().idle_instances().is_empty() {
            return Ok(());
        }

        let _defining = self.bridges.defining.lock();
        let idle = self.state.lock().idle_instances();
        let mut errors = Collected::default();
        for id in idle {
            errors.note(self.forget_network(&id));
        }
        errors.finish()
    }
}
