//! Keeps a task away from nodes whose release would refuse it, or ignore some of its options.

use shoal_proto::level::Feature;
use shoal_proto::object::{Node, Task};

use crate::network::encryption::tunnel_of;
use crate::network::old::needed_feature;
use crate::store::Store;

/// The oldest release that can run a task.
#[derive(Default)]
pub(super) struct Release {
    /// The task's feature with the highest level; `None` if any release will do.
    feature: Option<Feature>,
    /// Names the part of the service that needs a newer release.
    pub(super) part: &'static str,
}

impl Release {
    pub(super) fn of(store: &Store, task: &Task) -> Self {
        let container = &task.spec.container;
        let log_driver = task.spec.log_driver.as_ref();
        let log_driver = log_driver.or(task.default_log_driver.as_deref());
        let has_host_options = container.host.is_some()
            || container.newer_mount_option().is_some()
            || log_driver.is_some_and(|driver| driver.is_newer());
        let has_port_options = task.ports.iter().any(|port| port.has_options());

        let networks = task.networks.iter().map(|one| one.network);
        let is_encrypted = networks.clone().any(|id| tunnel_of(store, id).is_some());
        let service = store.service(task.service_id);
        let is_routed = service.is_some_and(|service| !service.spec.routes.is_empty());
        let feature = networks
            .filter_map(|id| needed_feature(store.network(id)?))
            .chain(is_encrypted.then_some(Feature::Encryption))
            .chain(is_routed.then_some(Feature::Routes))
            .chain(has_host_options.then_some(Feature::HostOptions))
            .chain(has_port_options.then_some(Feature::PortOptions))
            .max_by_key(|feature| feature.level());

        let part = match feature {
            _ if has_host_options || has_port_options => "options",
            Some(Feature::TemplateLanguage) => "templates",
            Some(Feature::Routes) => "routes",
            _ => "networks",
        };
        Self { feature, part }
    }

    pub(super) fn is_on(&self, node: &Node) -> bool {
        self.feature.is_none_or(|feature| node.supports(feature))
    }
}
