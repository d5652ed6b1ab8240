//! Operations on networks that also involve containers or publish events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::error::{ErrorKind, Failure};

use super::Inner;
use crate::container::network;
use shoal_model::network::{
    NetworkCreate, NetworkCreateResponse, NetworkInspect, NetworksPruneReport,
};
use shoal_model::{EndpointSettings, Filters};
use shoal_network::{ClusterNetworkState, NetworkController, NetworkStatus};

/// Handle for operations on networks.
#[derive(Debug, Clone)]
pub struct Networks {
    inner: Arc<Inner>,
}

impl Networks {
    pub(crate) fn new(inner: Arc<Inner>) -> Self {
        Self { inner }
    }

    pub fn controller(&self) -> &NetworkController {
        &self.inner.networks
    }

    /// Creates a local network.
    ///
    /// # Errors
    /// The name or the subnet is already in use, or an option is invalid.
    pub async fn create(&self, request: NetworkCreate) -> Result<NetworkCreateResponse, Failure> {
        let name = request.name.clone();
        let driver = request.driver.clone();
        let made = self.inner.networks.create_network(request).await?;
        let driver = if driver.is_empty() {
            "bridge".to_owned()
        } else {
            driver
        };
        self.tell("create", &made.id, &name, &driver);
        Ok(made)
    }

    /// Removes a local network, given by name, id or the beginning of its id.
    ///
    /// # Errors
    /// The network does not exist, is predefined, or is in use.
    pub async fn remove(&self, name: &str) -> Result<(), Failure> {
        let driver = self
            .inner
            .networks
            .inspect_network(name)
            .map(|network| network.driver)
            .unwrap_or_default();
        // Wait until the endpoints of containers that have just exited are removed. Otherwise the
        // network would count as in use.
        self.inner.teardowns.all().await;
        let (name, id) = self.inner.networks.remove_network(name).await?;
        self.tell("destroy", &id, &name, &driver);
        Ok(())
    }

    /// Returns a local network with its containers. The network is given by name, id or the
    /// beginning of its id.
    ///
    /// # Errors
    /// No network matches, or more than one.
    pub fn inspect(&self, name: &str) -> Result<NetworkInspect, Failure> {
        let mut found = self.inner.networks.inspect_network(name)?;
        if found.name == network::host::NAME {
            found.containers = network::host::containers(&self.inner);
        }
        Ok(found)
    }

    /// Returns the local networks that match the filters.
    pub fn list(&self, filters: &Filters) -> Result<Vec<NetworkInspect>, Failure> {
        self.inner.networks.list_networks(filters)
    }

    /// Connects a container to a network.
    ///
    /// # Errors
    /// The network or the container does not exist, the container is already connected, or the
    /// requested address is invalid or in use.
    pub async fn connect(
        &self,
        network: &str,
        container: &str,
        settings: Option<EndpointSettings>,
    ) -> Result<(), Failure> {
        let container = self.inner.containers.find(container)?;
        network::connect(
            &self.inner,
            &container,
            network,
            settings.unwrap_or_default(),
        )
        .await
    }

    /// Disconnects a container from a network.
    ///
    /// # Errors
    /// The network or the container does not exist, or the container is not connected.
    pub async fn disconnect(
        &self,
        network: &str,
        container: &str,
        force: bool,
    ) -> Result<(), Failure> {
        match self.inner.containers.find(container) {
            Ok(found) => network::disconnect(&self.inner, &found, network, force).await,
            // Remove the endpoint of a container that no longer exists.
            Err(failure) if force && failure.kind == ErrorKind::NotFound => {
                match self.inner.networks.detach(container, network).await {
                    Err(failure) if failure.kind == ErrorKind::NotFound => {
                        Err(Failure::not_found(format!(
                            "endpoint {container} not found on this node: disconnect a container on its own \
                             node, or remove a lost node with `docker node rm`"
                        )))
                    }
                    result => result.map(drop),
                }
            }
            Err(failure) => Err(failure),
        }
    }

    /// Removes unused local networks that match the filters.
    pub async fn prune(&self, filters: &Filters) -> Result<NetworksPruneReport, Failure> {
        self.inner.teardowns.all().await;
        let before = self.list(&Filters::default())?;
        let report = self.inner.networks.prune_networks(filters).await?;
        let deleted: BTreeSet<_> = report.networks_deleted.iter().flatten().collect();
        for network in before.iter().filter(|one| deleted.contains(&one.name)) {
            self.tell("destroy", &network.id, &network.name, &network.driver);
        }
        self.inner.events.publish(
            "network",
            "prune",
            "",
            BTreeMap::from([("reclaimed".to_owned(), "0".to_owned())]),
        );
        Ok(report)
    }

    /// Applies a new state of the cluster's networks, and waits until the kernel is configured
    /// accordingly.
    ///
    /// # Errors
    /// The kernel could not be configured. Each call of [`Self::resync`] tries again.
    pub async fn apply_cluster(&self, state: ClusterNetworkState) -> Result<(), Failure> {
        self.inner.networks.apply_cluster(state).await
    }

    /// Compares the network configuration in the kernel with the expected one, and repairs
    /// differences.
    pub async fn resync(&self) -> NetworkStatus {
        self.inner.networks.resync().await
    }

    fn tell(&self, action: &str, id: &str, name: &str, driver: &str) {
        let attributes = [("name", name), ("type", driver)]
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value.to_owned()));
        self.inner
            .events
            .publish("network", action, id, attributes.collect());
    }
}
