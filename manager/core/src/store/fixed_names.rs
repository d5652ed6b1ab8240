//! The meaning of the names that stacks give their secrets and configs.
//!
//! ## Design notes
//! The first version of a secret keeps the name from its stack's file, and later ones are `NAME.v2` and so on. Outside
//! the stack, the name means the newest version. Admission and the leader must agree on it, or a deployer could get
//! a version that nobody has shared with it.

use std::sync::Arc;

use shoal_proto::level::Feature;
use shoal_proto::object::stack::{NAMESPACE_LABEL, StackSpec};
use shoal_proto::object::{Config, Secret};
use shoal_proto::spec::{Labels, ServiceSpec};

use super::Store;

impl Store {
    /// Returns the secret that a name means outside the file that defines it.
    pub fn secret_meant_by(&self, name: &str) -> Option<&Arc<Secret>> {
        let newest = self.versioned_secret(name);
        newest.or_else(|| self.secret_by_name(name))
    }

    /// Returns the config that a name means outside the file that defines it.
    pub fn config_meant_by(&self, name: &str) -> Option<&Arc<Config>> {
        let newest = self.versioned_config(name);
        newest.or_else(|| self.config_by_name(name))
    }

    /// Gives the references of a service the versions that their names mean. The names stay, for the next version and
    /// for `--secret-rm`. The deployments of a stack alone choose the versions of its own services.
    pub fn follow_names(&self, spec: &mut ServiceSpec) {
        let own = spec.labels.get(NAMESPACE_LABEL);
        let is_foreign = |labels: &Labels| labels.get(NAMESPACE_LABEL) != own;
        let container = &mut Arc::make_mut(&mut spec.task).container;

        for reference in &mut container.secrets {
            let newest = self.versioned_secret(&reference.name);
            if let Some(newest) = newest.filter(|one| is_foreign(&one.spec.labels)) {
                reference.id = newest.id;
            }
        }
        for reference in &mut container.configs {
            let newest = self.versioned_config(&reference.name);
            if let Some(newest) = newest.filter(|one| is_foreign(&one.spec.labels)) {
                reference.id = newest.id;
            }
        }
    }

    /// Returns `None` unless the name belongs to a stack.
    pub(crate) fn versioned_secret(&self, name: &str) -> Option<&Arc<Secret>> {
        let holder = self.secret_by_name(name).map(|one| &one.spec.labels);
        self.files_of(holder).find_map(|(stack, file)| {
            let secret = self.secret(*file.secrets.get(name)?)?;
            is_member(&secret.spec.labels, stack).then_some(secret)
        })
    }

    fn versioned_config(&self, name: &str) -> Option<&Arc<Config>> {
        let holder = self.config_by_name(name).map(|one| &one.spec.labels);
        self.files_of(holder).find_map(|(stack, file)| {
            let config = self.config(*file.configs.get(name)?)?;
            is_member(&config.spec.labels, stack).then_some(config)
        })
    }

    /// Returns the revisions that may define a name, the newest first, each with the name of its stack. `holder` has
    /// the labels of the object with that name; `None` if there is no such object.
    fn files_of<'a>(
        &'a self,
        holder: Option<&'a Labels>,
    ) -> impl Iterator<Item = (&'a str, &'a StackSpec)> {
        let is_allowed = self.allows(Feature::Rollbacks);
        let stacks = self.stacks().filter(move |stack| {
            is_allowed && holder.is_none_or(|labels| is_member(labels, &stack.name))
        });
        stacks.flat_map(|stack| {
            let newest_first = stack.revisions().rev();
            newest_first.map(move |revision| (stack.name.as_str(), &*revision.spec))
        })
    }
}

fn is_member(labels: &Labels, stack: &str) -> bool {
    labels.get(NAMESPACE_LABEL).is_some_and(|own| own == stack)
}
