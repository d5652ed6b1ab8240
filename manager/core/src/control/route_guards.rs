//! Stores the guards `allow`, `password` and `shoal.publish-on` beside the specs. Only a request that names a guard
//! lifts it, and no deployer loosens the guard that an admin has given to a route.
//!
//! ## Design notes
//! A file replaces a whole spec, and tools expect to read their spec back. A deployer can replace a secret, and can
//! remove a service and create it again. So the cluster stores each guard by its host and path, with the hashes of its
//! passwords, or by its port. As with the floors of retentions, the leader plans a request first, and then adds the
//! guards to its changes. An automatic rollback is no request, and so lifts nothing.

mod former;
mod ports;
mod routes;

use std::sync::Arc;

use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::level::Feature;
use shoal_proto::network::route::{Guard, Route};
use shoal_proto::object::Cluster;
use shoal_proto::spec::{SecretReference, ServiceSpec};

use super::{Planned, Reply};
use crate::services::revision::{is_admin, is_same};
use crate::store::Store;
use crate::store::change::{Change, Object};
use crate::store::guards::{guard_of, tidy};

/// The way in which a request arrives at its specs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// A person has changed the stored spec.
    Edit,
    /// The file of a stack.
    Deployment,
    /// The spec of another tool, which comes from a file or passes the stored spec on.
    WholeSpec,
    Import,
    ServiceRollback,
    StackRollback,
    Removal,
}

impl Cause {
    /// Returns `None` for a request that changes no guard.
    const fn of(request: &ControlRequest) -> Option<Self> {
        use ControlRequest as R;

        Some(match request {
            R::UpdateService { edit: Some(_), .. } => Self::Edit,
            R::CreateService(_) | R::UpdateService { .. } => Self::WholeSpec,
            R::ImportService { .. } => Self::Import,
            R::DeployStack(_) => Self::Deployment,
            R::RollbackService { .. } | R::SteerService { .. } => Self::ServiceRollback,
            R::RollbackStack { .. } => Self::StackRollback,
            R::RemoveService(_) | R::RemoveStack(_) => Self::Removal,
            _ => return None,
        })
    }

    const fn is_rollback(self) -> bool {
        matches!(self, Self::ServiceRollback | Self::StackRollback)
    }

    /// Revises one stored option by its values in the old and the new spec. The default stands for no option.
    fn revise<T>(self, stored: &mut T, is_in_file: &mut bool, old: &T, new: &T)
    where
        T: Clone + Default + PartialEq,
    {
        let none = T::default();
        let is_file = matches!(self, Self::Deployment | Self::WholeSpec | Self::Import);
        if *new == none {
            if *old != none && (self == Self::Edit || is_file && *is_in_file) {
                *stored = none;
                *is_in_file = false;
            }
            return;
        }

        let is_stated = self == Self::Deployment || new != old && !self.is_rollback();
        if is_stated || *stored == none {
            stored.clone_from(new);
            *is_in_file |= is_file && is_stated || self == Self::StackRollback;
        }
    }
}

/// The spec of a service before and after a request; `None` while the service does not exist.
type Pair<'a> = (Option<&'a ServiceSpec>, Option<&'a ServiceSpec>);

/// A planned request, as far as guards depend on it.
struct Request<'a> {
    store: &'a Store,
    cluster: &'a Cluster,
    changes: &'a [Change],
    cause: Cause,
    is_admin: bool,
    /// See [`shoal_proto::control::Edit::lifted`].
    lifted: &'a [String],
    pairs: Vec<Pair<'a>>,
}

impl Request<'_> {
    fn guard(&self, spec: &ServiceSpec, route: &Route) -> Guard {
        guard_of(spec, route, |secret| {
            content(self.store, self.changes, secret)
        })
    }

    /// Returns whether the sender has chosen the routes of a spec. An update of something else only passes them on.
    fn is_chosen(&self, old: Option<&ServiceSpec>, new: Option<&ServiceSpec>) -> bool {
        let Some((old, new)) = old.zip(new) else {
            return true;
        };
        // An update without any difference confirms the routes as they are.
        let is_update = matches!(self.cause, Cause::Edit | Cause::WholeSpec);
        matches!(self.cause, Cause::Deployment | Cause::StackRollback)
            || old.routes != new.routes
            || old.task.container.secrets != new.task.container.secrets
            || is_update && is_same(old, new)
    }

    /// Returns the cluster with the new guards, and the warnings for the sender.
    fn revised(&self) -> Result<(Cluster, Vec<String>), Failure> {
        let mut next = self.cluster.clone();
        let mut warnings = Vec::new();
        if self.store.allows(Feature::Guards) {
            routes::revise(self, &mut next, &mut warnings);
            ports::revise(self, &mut next, &mut warnings);
            tidy(&mut next);
            ports::check(self, &next, &mut warnings)?;
        } else if self.is_admin {
            former::revise(self, &mut next);
        }
        Ok((next, warnings))
    }
}

/// Adds the guards that a request sets or lifts to its changes, and tells about them in its reply. Fails if a new port
/// would lead around a guard.
pub fn note(
    store: &Store,
    request: &ControlRequest,
    author: &str,
    planned: &mut Planned,
) -> Result<(), Failure> {
    let (Some(cluster), Some(cause)) = (store.cluster(), Cause::of(request)) else {
        return Ok(());
    };

    let pairs = pairs(store, request, &planned.changes);
    let mut specs = pairs.iter().flat_map(|(old, new)| old.iter().chain(new));
    let is_concerned = specs.any(|spec| {
        !spec.routes.is_empty()
            || !spec.endpoint.ports.is_empty()
            || cluster.port_guards.contains_key(&spec.name)
    });
    if !is_concerned {
        return Ok(());
    }

    let request = Request {
        store,
        cluster,
        changes: &planned.changes,
        cause,
        is_admin: is_admin(cluster, author),
        lifted: match request {
            ControlRequest::UpdateService {
                edit: Some(edit), ..
            } => edit.lifted.as_slice(),
            _ => &[],
        },
        pairs,
    };
    let (next, told) = request.revised()?;
    if let Reply::Service(_, warnings) | Reply::Stack { warnings, .. } = &mut planned.reply {
        warnings.extend(told);
    }
    if next.route_guards != cluster.route_guards || next.port_guards != cluster.port_guards {
        write(next, &mut planned.changes);
    }
    Ok(())
}

fn write(next: Cluster, changes: &mut Vec<Change>) {
    // The request may write the cluster already.
    for change in changes.iter_mut().rev() {
        if let Change::Put {
            object: Object::Cluster(written),
            ..
        } = change
        {
            let written = Arc::make_mut(written);
            written.route_guards = next.route_guards;
            written.port_guards = next.port_guards;
            return;
        }
    }
    changes.push(Change::update(next));
}

fn pairs<'a>(store: &'a Store, request: &ControlRequest, changes: &'a [Change]) -> Vec<Pair<'a>> {
    let present = |name: &str| store.service_by_name(name).map(|one| &one.spec);
    let mut pairs = Vec::new();
    for object in objects(changes) {
        match (object, request) {
            (Object::Service(service), _) => {
                let old = store.service(service.id).map(|one| &one.spec);
                pairs.push((old, (!service.pending_delete).then_some(&service.spec)));
            }
            (
                Object::Stack(stack),
                ControlRequest::DeployStack(_) | ControlRequest::RollbackStack { .. },
            ) => {
                let specs = stack.revision.spec.services.values().map(|one| &one.spec);
                pairs.extend(specs.map(|spec| (present(&spec.name), Some(spec))));
            }
            _ => {}
        }
    }
    pairs
}

fn objects(changes: &[Change]) -> impl Iterator<Item = &Object> {
    changes.iter().filter_map(|change| match change {
        Change::Put { object, .. } => Some(object),
        _ => None,
    })
}

/// A deployment brings its secrets along.
fn content<'a>(
    store: &'a Store,
    changes: &'a [Change],
    wanted: &SecretReference,
) -> Option<&'a [u8]> {
    let new = objects(changes).find_map(|object| match object {
        Object::Secret(secret) if secret.id == wanted.id => Some(secret),
        _ => None,
    });
    Some(&new.or_else(|| store.secret(wanted.id))?.spec.data[..])
}
