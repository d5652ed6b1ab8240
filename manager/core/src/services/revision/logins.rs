//! The registry logins of a service or a stack.
//!
//! ## Design notes
//! A login belongs to no revision. Tasks and copies of images read it from their specs, so each request writes the
//! newest login of a repository into all kept specs with an image from there. Two specs then never differ in their
//! logins alone, no rollback restores an old login, and the store forgets it.
//!
//! An update of one service writes neither its stack nor the other members, because `docker stack deploy` has read
//! their versions before. Times tell which login is the newest.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::level::Feature;
use shoal_proto::object::Service;
use shoal_proto::object::stack::{NAMESPACE_LABEL, Stack, StackSpec};
use shoal_proto::spec::{RegistryAuth, ServiceSpec};
use shoal_proto::time::Timestamp;

use crate::store::Store;

/// The newest login of each repository.
pub struct Logins {
    by_repository: BTreeMap<String, RegistryAuth>,
    /// Below the level of the feature, each spec keeps its own login.
    is_allowed: bool,
}

impl Logins {
    /// `specs` has the oldest first.
    fn of<'a>(store: &Store, specs: impl Iterator<Item = &'a ServiceSpec>) -> Self {
        let mut logins = Self {
            by_repository: BTreeMap::new(),
            is_allowed: store.allows(Feature::Rollbacks),
        };
        for spec in specs {
            logins.add([spec]);
        }
        logins
    }

    pub fn of_service(store: &Store, service: &Service) -> Self {
        let former = service.history.iter().map(|former| &former.spec);
        Self::of(store, former.chain([&service.spec]))
    }

    /// Includes the logins that members have got since the last deployment.
    pub fn of_stack(store: &Store, stack: &Stack) -> Self {
        let specs = stack.revisions().flat_map(|one| one.spec.service_specs());
        let mut logins = Self::of(store, specs);

        let members = store.stack_services(&stack.name);
        let mut later = Vec::from_iter(members.filter(|one| one.login_since >= stack.logins_since));
        later.sort_by_key(|member| member.login_since);
        logins.add(later.iter().map(|member| &member.spec));
        logins
    }

    /// Returns the logins with which the tasks of a service pull their images.
    pub fn of_tasks(store: &Store, service: &Service) -> Self {
        let mut logins = Self::of_service(store, service);
        let name = service.spec.labels.get(NAMESPACE_LABEL);
        let stack = name.and_then(|name| store.stack_by_name(name));
        // The logins of a stack from an earlier level have no times.
        if let Some(stack) = stack.filter(|stack| !stack.logins_since.is_zero()) {
            let shared = Self::of_stack(store, stack);
            logins.by_repository.extend(shared.by_repository);
        }
        logins
    }

    /// Returns the login for the repository of an image.
    pub fn get(&self, image: &str) -> Option<&RegistryAuth> {
        self.by_repository.get(&repository(image))
    }

    /// Takes the new logins of these specs, and returns whether there was any. A spec that repeats a known login does
    /// not override the new one of another spec.
    pub(crate) fn add<'a>(&mut self, specs: impl IntoIterator<Item = &'a ServiceSpec>) -> bool {
        let mut new = Vec::new();
        for spec in specs {
            let container = &spec.task.container;
            let login = &container.registry_auth;
            if self.is_allowed && !login.is_empty() && self.get(&container.image) != Some(login) {
                new.push((repository(&container.image), login.clone()));
            }
        }

        let has_new = !new.is_empty();
        self.by_repository.extend(new);
        has_new
    }

    /// Returns the login that a spec should have, if it has another one.
    fn lacked_by(&self, spec: &ServiceSpec) -> Option<&RegistryAuth> {
        let container = &spec.task.container;
        let newest = self.get(&container.image);
        newest.filter(|login| **login != container.registry_auth)
    }

    pub fn renew(&self, spec: &mut ServiceSpec) {
        if let Some(login) = self.lacked_by(spec) {
            Arc::make_mut(&mut spec.task).container.registry_auth = login.clone();
        }
    }

    /// Returns the service with these logins in all its specs.
    pub(crate) fn renewed(&self, service: &Arc<Service>) -> Arc<Service> {
        if self.by_repository.is_empty() {
            return Arc::clone(service);
        }

        let mut renewed = Service::clone(service);
        self.renew(&mut renewed.spec);
        if let Some(previous) = &mut renewed.previous_spec {
            self.renew(Arc::make_mut(previous));
        }
        if let Some(proven) = &mut renewed.proven {
            self.renew(&mut Arc::make_mut(proven).spec);
        }
        for former in &mut renewed.history {
            self.renew(&mut Arc::make_mut(former).spec);
        }
        Arc::new(renewed)
    }

    pub(crate) fn renew_file(&self, file: &mut StackSpec) {
        for service in file.services.values_mut().chain(file.orphans.values_mut()) {
            self.renew(&mut service.spec);
        }
    }

    pub(crate) fn renew_stack(&self, stack: &mut Stack, now: Timestamp) {
        if self.by_repository.is_empty() {
            return;
        }

        stack.logins_since = now;
        for revision in stack.history.iter_mut().chain([&mut stack.revision]) {
            self.renew_file(Arc::make_mut(&mut revision.spec));
        }
    }
}

/// Returns the full name of an image's repository, by Docker's rules. No two registries may share a name, or one would
/// get the password for the other.
fn repository(image: &str) -> String {
    let name = image.split_once('@').map_or(image, |(name, _)| name);
    let name = match name.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => name,
        _ => name,
    };

    let is_host = |first: &str| {
        first == "localhost" || first.contains(['.', ':']) || first.contains(char::is_uppercase)
    };
    let path = match name.split_once('/') {
        Some(("docker.io" | "index.docker.io", path)) => path,
        Some((first, _)) if is_host(first) => return name.to_owned(),
        _ => name,
    };
    let owner = if path.contains('/') { "" } else { "library/" };
    format!("docker.io/{owner}{path}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spellings_of_a_repository_agree_and_registries_stay_apart() {
        for (image, expected) in [
            ("web", "docker.io/library/web"),
            ("index.docker.io/web:1@sha256:ab", "docker.io/library/web"),
            ("team/web:1", "docker.io/team/web"),
            ("docker.io/a.test/web", "docker.io/a.test/web"),
            ("a.test/web:1", "a.test/web"),
            ("localhost/web", "localhost/web"),
            ("host:5000/web", "host:5000/web"),
            ("host:5000/web:1@sha256:ab", "host:5000/web"),
        ] {
            assert_eq!(repository(image), expected);
        }
    }
}
