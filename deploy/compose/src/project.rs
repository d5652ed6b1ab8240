//! A loaded project.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::PathBuf;

use crate::diagnostic::{Diagnostic, Position, Result, suggestion};
use crate::model::{FileObject, MountType, Network, Service, Volume};
use crate::node::Node;
use crate::{Options, load, render};

/// The merged and checked content of a project's files. All maps use the keys of the files.
#[derive(Debug, Clone, Default)]
pub struct Project {
    pub name: String,
    /// Whether the name comes from a flag, a variable or a file, and not from the folder.
    pub has_given_name: bool,
    /// The absolute folder against which relative paths were resolved.
    pub directory: PathBuf,
    /// The Compose files, without those of `include` and `extends`.
    pub files: Vec<PathBuf>,
    /// The files that provided variables for interpolation.
    pub env_files: Vec<PathBuf>,
    /// The variables of the caller and of `env_files`.
    pub environment: BTreeMap<String, String>,
    /// The enabled services. Their dependencies have no circle.
    pub services: BTreeMap<String, Service>,
    /// The services that a profile or [`Project::select`] leaves out. Their containers are not
    /// orphans.
    pub disabled: BTreeMap<String, Service>,
    pub networks: BTreeMap<String, Network>,
    pub volumes: BTreeMap<String, Volume>,
    pub secrets: BTreeMap<String, FileObject>,
    /// The files of all declared secrets, also of those that [`Project::prune`] has removed.
    pub secret_files: BTreeMap<String, PathBuf>,
    pub configs: BTreeMap<String, FileObject>,
    /// Every use of a variable in the Compose files.
    pub variables: Vec<VariableUse>,
    pub warnings: Vec<Diagnostic>,
    /// The same content with positions and extensions.
    pub(crate) tree: Node,
    /// Whether `tree` has its variables replaced, so that a dollar sign in it is literal.
    pub(crate) is_interpolated: bool,
}

/// A `${NAME}` in a file, or a name without a value in `environment` or `build.args`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VariableUse {
    pub name: String,
    /// The keys that lead to the value, such as `services.web.image`.
    pub key: String,
    pub position: Option<Position>,
    /// The text after `:-` or `-`.
    pub default: Option<String>,
    /// The text after `:+` or `+`.
    pub alternative: Option<String>,
    /// The use has `:?` or `?`.
    pub is_required: bool,
}

impl Project {
    /// Loads a project that consists of the single file `/NAME/compose.yaml`, without variables.
    pub fn from_text(name: &str, text: &str) -> Result<Self> {
        let options = Options {
            working_directory: format!("/{name}").into(),
            ..Options::default()
        };
        let path = format!("/{name}/compose.yaml");
        load(&options, &[(path.as_str(), text)].as_slice())
    }

    /// Returns an enabled service, or an error that suggests the nearest name.
    pub fn service(&self, name: &str) -> Result<&Service> {
        self.services.get(name).ok_or_else(|| {
            let hint = suggestion(name, self.services.keys().map(String::as_str));
            Diagnostic::new(format!("no such service: {name}{hint}"))
        })
    }

    /// Returns the `image` of a service, or else `PROJECT-SERVICE`, the name of its built image.
    pub fn image_of(&self, service: &str) -> String {
        let found = self.services.get(service).or(self.disabled.get(service));
        let image = found.and_then(|service| service.image.clone());
        image.unwrap_or_else(|| format!("{}-{service}", self.name).to_lowercase())
    }

    /// Disables all services but the named ones and, if wanted, those that they depend on. An empty
    /// list selects all services.
    pub fn select(&mut self, names: &[String], with_dependencies: bool) -> Result<()> {
        if names.is_empty() {
            return Ok(());
        }

        let mut selected = BTreeSet::new();
        let mut waiting = names.to_vec();
        while let Some(name) = waiting.pop() {
            let service = self.service(&name)?;
            if selected.insert(name) && with_dependencies {
                waiting.extend(service.depends_on.keys().cloned());
            }
        }

        let others = self
            .services
            .extract_if(.., |name, _| !selected.contains(name));
        self.disabled.extend(others);
        self.forget_disabled_dependencies();
        Ok(())
    }

    pub(crate) fn forget_disabled_dependencies(&mut self) {
        let enabled: BTreeSet<String> = self.services.keys().cloned().collect();
        for service in self.services.values_mut() {
            service.depends_on.retain(|name, _| enabled.contains(name));
        }
    }

    /// Removes the networks, volumes, secrets and configs that no enabled service uses.
    pub fn prune(&mut self) {
        let mut networks = BTreeSet::new();
        let mut volumes = BTreeSet::new();
        let mut secrets = BTreeSet::new();
        let mut configs = BTreeSet::new();
        for service in self.services.values() {
            let mounts = service.volumes.iter();
            let named =
                mounts.filter(|m| matches!(m.r#type, MountType::Volume | MountType::Cluster));

            networks.extend(service.networks.keys());
            volumes.extend(named.filter_map(|mount| mount.source.as_ref()));
            secrets.extend(service.secrets.iter().map(|file| &file.source));
            configs.extend(service.configs.iter().map(|file| &file.source));
        }

        // A disabled service is built if its image is a context of another build.
        let mut bases = BTreeSet::new();
        let mut waiting = Vec::from_iter(self.services.values().flat_map(|one| &one.build));
        while let Some(build) = waiting.pop() {
            secrets.extend(build.secrets.iter().map(|file| &file.source));
            let new = build.bases().filter(|name| bases.insert(*name));
            waiting.extend(new.filter_map(|name| self.disabled.get(name)?.build.as_ref()));
        }

        self.networks.retain(|key, _| networks.contains(key));
        self.volumes.retain(|key, _| volumes.contains(key));
        self.secrets.retain(|key, _| secrets.contains(key));
        self.configs.retain(|key, _| configs.contains(key));
    }

    /// Returns whether a file sets the key at `path`, as opposed to a default of the reader.
    pub fn is_written(&self, path: &[&str]) -> bool {
        self.tree
            .find(path)
            .is_some_and(|node| node.position.is_some())
    }

    /// Returns `PATH: MESSAGE` with the position of a key such as `["services", "web", "ports",
    /// "0"]`. If no file sets the key, the position is that of its nearest parent.
    pub fn diagnostic(&self, path: &[&str], message: impl Display) -> Diagnostic {
        let position = (0..=path.len())
            .rev()
            .find_map(|length| self.tree.find(&path[..length])?.position.as_ref());
        Diagnostic::at(position, format!("{}: {message}", path.join(".")))
    }

    /// Returns the output of `config --format json`, with a final newline. It shows the services and
    /// objects that are left in the maps. Of changes to their fields, it shows only `image`.
    pub fn to_json(&self) -> String {
        render::json(self)
    }

    /// Returns the output of `config`: a Compose file with the content of [`Project::to_json`].
    pub fn to_yaml(&self) -> String {
        render::yaml(self)
    }

    /// Returns `tree` without the services and objects that were disabled or pruned.
    pub(crate) fn enabled_tree(&self) -> Node {
        let mut tree = self.tree.clone();
        let mut retain = |section: &str, keeps: &dyn Fn(&str) -> bool| {
            if let Some(objects) = tree.get_mut(section) {
                objects.retain(&mut |key, _| keeps(key));
            }
        };
        retain("services", &|key| self.services.contains_key(key));
        retain("networks", &|key| self.networks.contains_key(key));
        retain("volumes", &|key| self.volumes.contains_key(key));
        retain("secrets", &|key| self.secrets.contains_key(key));
        retain("configs", &|key| self.configs.contains_key(key));
        tree
    }
}
