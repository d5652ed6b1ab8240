//! The services with routes, and the certificates of their hosts.

use std::sync::{Arc, LazyLock};

use imbl::OrdSet;
use shoal_proto::id::{CertificateId, ServiceId};
use shoal_proto::network::route::{Route, RoutingSpec};
use shoal_proto::object::Service;
use shoal_proto::object::certificate::Certificate;
use shoal_proto::spec::{ClusterSpec, dashboard};

use super::Store;

/// Finds the services with routes. Those whose removal was requested have none.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct RouteIndex {
    services: OrdSet<ServiceId>,
    hosts: OrdSet<(String, ServiceId)>,
    dashboard: Option<Arc<Service>>,
}

/// Returns a service that stands for the dashboard wherever routes matter. The store does not have it as an object.
pub(crate) fn dashboard_of(spec: &ClusterSpec) -> Option<Service> {
    let route = Route {
        host: spec.access.dashboard_host.clone()?,
        port: dashboard::PORT,
        allowed: spec.access.dashboard_allowed.clone(),
        ..Route::default()
    };
    let mut service = Service {
        id: dashboard::SERVICE,
        ..Service::default()
    };
    "(dashboard)".clone_into(&mut service.spec.name);
    service.spec.routes.push(route);
    Some(service)
}

fn hosts_of(service: Option<&Service>) -> impl Iterator<Item = (String, ServiceId)> {
    let present = service.filter(|service| !service.pending_delete);
    present.into_iter().flat_map(|service| {
        let hosts = service.spec.routes.iter().flat_map(Route::hosts);
        hosts.map(|host| (host.to_owned(), service.id))
    })
}

impl RouteIndex {
    pub(super) fn cluster_changed(&mut self, spec: &ClusterSpec) {
        for entry in hosts_of(self.dashboard.as_deref()) {
            self.hosts.remove(&entry);
        }
        self.dashboard = dashboard_of(spec).map(Arc::new);
        self.hosts.extend(hosts_of(self.dashboard.as_deref()));
    }

    pub(super) fn service_changed(&mut self, before: Option<&Service>, after: Option<&Service>) {
        for entry in hosts_of(before) {
            self.services.remove(&entry.1);
            self.hosts.remove(&entry);
        }
        for entry in hosts_of(after) {
            self.services.insert(entry.1);
            self.hosts.insert(entry);
        }
    }
}

impl Store {
    pub fn routing(&self) -> &RoutingSpec {
        static DEFAULT: LazyLock<RoutingSpec> = LazyLock::new(RoutingSpec::default);
        self.cluster().map_or(&DEFAULT, |one| &one.spec.routing)
    }

    pub fn has_routes(&self) -> bool {
        !self.index.routes.hosts.is_empty()
    }

    /// See [`dashboard_of`].
    pub const fn dashboard(&self) -> Option<&Arc<Service>> {
        self.index.routes.dashboard.as_ref()
    }

    pub fn dashboard_host(&self) -> Option<&str> {
        self.cluster()?.spec.access.dashboard_host.as_deref()
    }

    /// Returns a service, or the one that stands for the dashboard.
    pub fn route_owner(&self, id: ServiceId) -> Option<&Arc<Service>> {
        let dashboard = || self.dashboard().filter(|one| one.id == id);
        self.service(id).or_else(dashboard)
    }

    /// Leaves out the dashboard.
    pub fn routed_services(&self) -> impl Iterator<Item = &Arc<Service>> {
        let ids = self.index.routes.services.iter();
        ids.filter_map(|id| self.service(*id))
    }

    /// Returns the hosts of all routes and redirects in order, each once.
    pub fn routed_hosts(&self) -> impl Iterator<Item = &str> {
        let mut last = None;
        let hosts = self.index.routes.hosts.iter().map(|(host, _)| &**host);
        hosts.filter(move |host| last.replace(*host) != Some(*host))
    }

    /// Returns the routes that serve or redirect a host, each with its service.
    pub fn routes_of_host<'a>(
        &'a self,
        host: &'a str,
    ) -> impl Iterator<Item = (&'a Arc<Service>, &'a Route)> {
        let end = |bits| (host.to_owned(), ServiceId::from_bits(bits));
        let entries = self.index.routes.hosts.range(end(0)..=end(u128::MAX));
        entries
            .filter_map(|(_, id)| self.route_owner(*id))
            .flat_map(|service| service.spec.routes.iter().map(move |one| (service, one)))
            .filter(move |(_, route)| route.hosts().any(|own| own == host))
    }

    pub fn certificate(&self, host: &str) -> Option<&Arc<Certificate>> {
        let found = self.find::<Certificate>(CertificateId::of(host));
        found.filter(|found| found.host == host)
    }

    pub fn certificates(&self) -> impl Iterator<Item = &Arc<Certificate>> {
        self.all()
    }
}
