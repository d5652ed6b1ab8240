//! The objects and names that belong to a deployer.
//!
//! An object belongs to the stack in its label. Volumes have no labels in the store, so they belong to a stack by their names.
//! An unnamed volume belongs to the stack of its service.

use std::sync::Arc;

use shoal_manager_core::store::Store;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::{ConfigId, NetworkId, SecretId, ServiceId};
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::object::{Service, UserRole, UserSpec, Volume, VolumeKind};
use shoal_proto::spec::{Labels, ServiceSpec};

/// Label of a network, secret or config with the stacks that may use it, separated by commas, or `*` for all.
pub const SHARED_LABEL: &str = "shoal.shared-with";

/// The reason why a user may not do something, as text for that user.
#[derive(Debug)]
pub struct Refusal(pub String);

pub type Verdict<T = ()> = Result<T, Refusal>;

impl Refusal {
    pub fn needs(role: UserRole) -> Self {
        Self(format!("this request needs the role {}", role.into_str()))
    }

    pub(super) fn for_admins(option: &str) -> Self {
        Self(format!("{option} needs the role admin"))
    }

    pub(super) fn missing(kind: &str) -> Self {
        Self(format!("the {kind} does not exist"))
    }

    pub(super) fn about(self, subject: &str) -> Self {
        Self(format!("{subject}: {}", self.0))
    }

    pub fn of(self, user: &UserSpec) -> Failure {
        let role = user.role.into_str();
        let message = format!("permission denied for {role} {}: {}", user.name, self.0);
        Failure::new(ErrorKind::PermissionDenied, message)
    }
}

/// Refuses the first option that is in use.
pub(super) fn refuse_any(options: &[(&str, bool)]) -> Verdict {
    let used = options.iter().find(|(_, is_used)| *is_used);
    used.map_or(Ok(()), |(option, _)| Err(Refusal::for_admins(option)))
}

pub fn stack_of(labels: &Labels) -> Option<&str> {
    labels.get(NAMESPACE_LABEL).map(String::as_str)
}

pub fn deploys(user: &UserSpec, stack: &str) -> bool {
    user.role == UserRole::Deployer && user.stacks.contains(stack)
}

#[derive(Clone, Copy)]
pub struct Deployer<'a> {
    pub user: &'a UserSpec,
    pub store: &'a Store,
}

impl<'a> Deployer<'a> {
    pub fn stack(self, stack: &'a str) -> Verdict<Scope<'a>> {
        if deploys(self.user, stack) {
            return Ok(Scope {
                stack,
                user: self.user,
                store: self.store,
            });
        }
        let own = Vec::from_iter(self.user.stacks.iter().map(String::as_str)).join(", ");
        Err(Refusal(format!(
            "stack {stack:?} is not among the user's stacks ({own})"
        )))
    }

    /// Returns the stack of an object with these labels.
    pub(super) fn member(self, labels: &'a Labels) -> Verdict<Scope<'a>> {
        let outside =
            || Refusal::for_admins(&format!("an object without the label {NAMESPACE_LABEL}"));
        self.stack(stack_of(labels).ok_or_else(outside)?)
    }

    pub fn service(self, id: ServiceId) -> Verdict<(Scope<'a>, &'a Arc<Service>)> {
        let service = self
            .store
            .service(id)
            .ok_or_else(|| Refusal::missing("service"))?;
        Ok((self.member(&service.spec.labels)?, service))
    }

    /// Returns the stack to which the volumes of this name belong.
    pub fn volume(self, name: &str) -> Verdict<Scope<'a>> {
        let owner = (self.store.volumes_named(name))
            .filter(|volume| matches!(volume.kind, VolumeKind::Unnamed(_)))
            .flat_map(|volume| &volume.users)
            .find_map(|user| self.store.service_by_name(&user.service));
        if let Some(service) = owner {
            return self.member(&service.spec.labels);
        }

        let stacks = self.user.stacks.iter();
        let longest = stacks
            .filter(|stack| name.starts_with(&format!("{stack}_")))
            .max();
        let outside = || {
            Refusal(format!(
                "volume {name:?} belongs to none of the user's stacks"
            ))
        };
        let scope = self.stack(longest.ok_or_else(outside)?)?;
        scope.check_volume(name, "").map(|()| scope)
    }

    pub fn network(self, id: NetworkId) -> Verdict {
        let network = self
            .store
            .network(id)
            .ok_or_else(|| Refusal::missing("network"))?;
        self.member(&network.spec.labels).map(drop)
    }

    pub fn secret(self, id: SecretId) -> Verdict<(Scope<'a>, &'a Labels)> {
        let secret = self
            .store
            .secret(id)
            .ok_or_else(|| Refusal::missing("secret"))?;
        Ok((self.member(&secret.spec.labels)?, &secret.spec.labels))
    }

    pub fn config(self, id: ConfigId) -> Verdict<(Scope<'a>, &'a Labels)> {
        let config = self
            .store
            .config(id)
            .ok_or_else(|| Refusal::missing("config"))?;
        Ok((self.member(&config.spec.labels)?, &config.spec.labels))
    }
}

/// One stack of a deployer. Two stacks of one deployer stay apart, because each may have further deployers.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub stack: &'a str,
    pub user: &'a UserSpec,
    pub store: &'a Store,
}

impl<'a> Scope<'a> {
    pub(super) fn owns(self, labels: &Labels) -> bool {
        stack_of(labels) == Some(self.stack)
    }

    pub(super) fn is_invited(self, labels: &Labels) -> bool {
        let mut stacks = labels
            .get(SHARED_LABEL)
            .into_iter()
            .flat_map(|list| list.split(','));
        stacks.any(|stack| ["*", self.stack].contains(&stack.trim()))
    }

    /// Fails if new labels would take an object out of the stack.
    pub(super) fn check_stays(self, labels: &Labels) -> Verdict {
        refuse_any(&[("moving an object out of its stack", !self.owns(labels))])
    }

    /// Fails unless the stack may write the object with this name. `holder` has its labels if it exists.
    pub(super) fn check_name(self, kind: &str, name: &str, holder: Option<&Labels>) -> Verdict {
        match holder {
            Some(labels) if self.owns(labels) => Ok(()),
            Some(_) => Err(Refusal(format!(
                "{kind} {name:?} exists outside stack {}",
                self.stack
            ))),
            None => self.check_prefix(kind, &Name::exact(name)),
        }
    }

    /// Fails unless every volume that `source` can name in the tasks of `service` belongs to the stack.
    pub(super) fn check_volume(self, source: &str, service: &str) -> Verdict {
        let name = Name::of_volume(source, service);
        self.check_prefix("volume", &name)?;

        // Tasks go to the node that has their volume, so the data of a removed stack has to stay its own.
        let existing = self.volumes_like(&name);
        let mut owners = existing.iter().filter_map(|volume| volume.stack.as_ref());
        if let Some(owner) = owners.find(|owner| owner.len() > self.stack.len()) {
            return Err(name.taken("volume", owner));
        }

        // A volume that the stack already has stays its own, for example when an admin's backup mounts it, too.
        let mut outsider = None;
        for other in self.store.services().map(|other| &other.spec) {
            let mut used = Name::of_volumes(other);
            if !self.owns(&other.labels) {
                outsider =
                    outsider.or(used.any(|used| used.overlaps(&name)).then_some(&other.name));
            } else if used.any(|used| used == name) {
                return Ok(());
            }
        }
        outsider.or_else(|| self.sole_outsider(&existing)).map_or(Ok(()), |other| {
            Err(Refusal(format!("service {other:?} outside the stack uses the volume {source:?}: choose another name")))
        })
    }

    fn volumes_like(self, name: &Name) -> Vec<&'a Arc<Volume>> {
        if name.is_open {
            let all = self.store.volumes();
            return all
                .filter(|volume| volume.name.starts_with(&name.start))
                .collect();
        }
        self.store.volumes_named(&name.start).collect()
    }

    /// Returns a service with data in a volume that the stack has never used. The service's spec may not show that, because
    /// it names the volume by a template, or no longer mounts it.
    fn sole_outsider(self, volumes: &[&Arc<Volume>]) -> Option<&'a String> {
        let foreign = volumes
            .iter()
            .filter(|volume| volume.stack.as_deref() != Some(self.stack));
        let users = foreign.flat_map(|volume| &volume.users);
        let mut services = users.filter_map(|user| self.store.service_by_name(&user.service));
        let outsider = services.find(|service| !self.owns(&service.spec.labels))?;
        Some(&outsider.spec.name)
    }

    fn check_prefix(self, kind: &str, name: &Name) -> Verdict {
        let prefix = format!("{}_", self.stack);
        if !name.start.starts_with(&prefix) {
            return Err(Refusal(format!(
                "the name of {kind} {:?} must begin with {prefix}",
                name.written
            )));
        }

        let mut longer = self
            .known_stacks()
            .filter(|other| other.len() > self.stack.len());
        let owner = longer.find(|other| name.overlaps(&Name::any_in(other)));
        owner.map_or(Ok(()), |owner| Err(name.taken(kind, owner)))
    }

    /// Returns the stacks that exist or have a deployer, with repetitions.
    fn known_stacks(self) -> impl Iterator<Item = &'a str> {
        let store = self.store;
        let users = store
            .cluster()
            .into_iter()
            .flat_map(|cluster| &cluster.users);
        users
            .flat_map(|user| &user.spec.stacks)
            .chain(store.stacks().map(|stack| &stack.name))
            .map(String::as_str)
            .chain(
                store
                    .services()
                    .filter_map(|service| stack_of(&service.spec.labels)),
            )
    }
}

/// A name of which only the start may be known.
#[derive(PartialEq, Eq)]
struct Name {
    written: String,
    start: String,
    /// Whether any text may follow `start`.
    is_open: bool,
}

impl Name {
    fn exact(name: &str) -> Self {
        Self {
            written: name.to_owned(),
            start: name.to_owned(),
            is_open: false,
        }
    }

    fn any_in(stack: &str) -> Self {
        Self {
            is_open: true,
            ..Self::exact(&format!("{stack}_"))
        }
    }

    /// A template can yield any text, and can remove the blanks before it.
    fn of_volume(source: &str, service: &str) -> Self {
        let text = source.replacen("{{.Service.Name}}", service, 1);
        let fixed = text.split_once("{{").map(|(start, _)| start.trim_end());
        Self {
            written: source.to_owned(),
            start: fixed.unwrap_or(&text).to_owned(),
            is_open: fixed.is_some(),
        }
    }

    /// Leaves out names that begin with a template, such as `{{.Task.Name}}`. They would block all names.
    fn of_volumes(service: &ServiceSpec) -> impl Iterator<Item = Self> {
        let mounts = service.task.container.mounts.iter();
        mounts
            .map(|mount| Self::of_volume(&mount.source, &service.name))
            .filter(|name| !name.start.is_empty())
    }

    /// Returns whether both can be the same name. Like the store, this ignores the case of letters.
    fn overlaps(&self, other: &Self) -> bool {
        let own = self.start.to_ascii_lowercase();
        let others = other.start.to_ascii_lowercase();
        own == others
            || self.is_open && others.starts_with(&own)
            || other.is_open && own.starts_with(&others)
    }

    fn taken(&self, kind: &str, stack: &str) -> Refusal {
        Refusal(format!(
            "{kind} {:?} could belong to stack {stack}: choose another name",
            self.written
        ))
    }
}
