//! The stored guards of routes and ports. `control/route_guards.rs` writes them.

use shoal_proto::extension::ports::is_same_port;
use shoal_proto::network::route::{Guard, HostGuards, Route, guard_at, parse_users};
use shoal_proto::object::{Cluster, PortGuard};
use shoal_proto::spec::{PortConfig, PortScope, SecretReference, ServiceSpec};

use super::Store;

/// Returns the guard that the options of a route describe. `content` returns the data of a secret. A secret that is
/// missing or unusable gives a guard without passwords, which admits nobody.
pub fn guard_of<'a>(
    spec: &ServiceSpec,
    route: &Route,
    content: impl Fn(&SecretReference) -> Option<&'a [u8]>,
) -> Guard {
    let users = |name: &String| {
        let file = secret_named(spec, name).and_then(&content);
        file.and_then(|file| parse_users(file).ok())
            .unwrap_or_default()
    };
    Guard {
        allowed: route.allowed.clone(),
        users: route.password.as_ref().map(users),
    }
}

/// Returns the secret that an option of a route names. A stack gives its secrets longer names, but keeps their targets.
pub fn secret_named<'a>(spec: &'a ServiceSpec, name: &str) -> Option<&'a SecretReference> {
    let secrets = || spec.task.container.secrets.iter();
    let by_target = secrets().find(|secret| secret.target.name == name);
    by_target.or_else(|| secrets().find(|secret| secret.name == name))
}

pub(crate) fn of_host<'a>(cluster: Option<&'a Cluster>, host: &str) -> &'a HostGuards {
    static NONE: HostGuards = HostGuards::new();
    cluster
        .and_then(|one| one.route_guards.get(host))
        .unwrap_or(&NONE)
}

pub(crate) fn of_service<'a>(cluster: &'a Cluster, name: &str) -> &'a [PortGuard] {
    cluster.port_guards.get(name).map_or(&[][..], Vec::as_slice)
}

/// Returns the scopes that the cluster has stored for a port of a spec; empty if there are none.
pub(crate) fn stored_scopes<'a>(
    cluster: &'a Cluster,
    service: &str,
    port: &PortConfig,
) -> &'a [PortScope] {
    let mut guards = of_service(cluster, service).iter();
    let found = guards.find(|one| is_same_port(&one.port, port));
    found.map_or(&[][..], |one| one.port.scopes.as_slice())
}

/// Removes the records that say nothing.
pub(crate) fn tidy(cluster: &mut Cluster) {
    cluster.route_guards.retain(|_, of_host| {
        of_host.retain(|_, stored| !stored.is_needless());
        !of_host.is_empty()
    });
    cluster.port_guards.retain(|_, of_service| {
        of_service.retain(|stored| !stored.port.scopes.is_empty());
        !of_service.is_empty()
    });
}

impl Store {
    pub fn guards_of_host(&self, host: &str) -> &HostGuards {
        of_host(self.cluster().map(|one| &**one), host)
    }

    /// Returns the paths of a host that have options of their own.
    pub fn guarded_paths(&self, host: &str) -> impl Iterator<Item = &String> + use<'_> {
        let all = self.guards_of_host(host).iter();
        all.filter(|(_, stored)| stored.has_options())
            .map(|(path, _)| path)
    }

    /// Returns the guard that the options of a stored route describe.
    pub fn own_guard(&self, spec: &ServiceSpec, route: &Route) -> Guard {
        guard_of(spec, route, |one| Some(&self.secret(one.id)?.spec.data[..]))
    }

    /// Returns the stored guard of a path, with the options that the path inherits.
    pub fn stored_guard(&self, host: &str, path: &str) -> Guard {
        guard_at(self.guards_of_host(host), path, |_| true)
    }

    /// Returns the part of the stored guard that no deployer can loosen.
    pub fn admins_guard(&self, host: &str, path: &str) -> Guard {
        guard_at(self.guards_of_host(host), path, |one| !one.is_deployers)
    }
}
