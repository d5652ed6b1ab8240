//! The checks that need the whole project: references, circles, and keys that exclude each other.

use std::collections::{BTreeMap, BTreeSet};

use crate::Project;
use crate::diagnostic::{Diagnostic, Result, suggestion};
use crate::model::{MountType, Service, WatchAction};
use crate::node::{Node, Value};

/// Pairs of keys of a service that set the same thing.
const SYNONYMS: [(&str, &str); 5] = [
    ("scale", "deploy.replicas"),
    ("cpus", "deploy.resources.limits.cpus"),
    ("mem_limit", "deploy.resources.limits.memory"),
    ("pids_limit", "deploy.resources.limits.pids"),
    ("mem_reservation", "deploy.resources.reservations.memory"),
];

/// Returns the warnings, or the first error.
pub(super) fn check(project: &Project, is_stack: bool) -> Result<Vec<Diagnostic>> {
    let mut warnings = Vec::new();
    for section in ["services", "networks", "volumes", "secrets", "configs"] {
        for (key, node) in project
            .tree
            .get(section)
            .into_iter()
            .flat_map(Node::entries)
        {
            object(section, key, node, &mut warnings)?;
        }
    }

    let mut container_names = BTreeMap::new();
    for (name, service) in &project.services {
        let check = Check {
            project,
            name,
            service,
        };
        check.references()?;
        check.dependencies(&mut warnings)?;
        check.exclusions()?;
        check.mounts()?;
        check.commands()?;
        // The tasks of a stack have names of their own.
        if !is_stack {
            check.container_name(&mut container_names)?;
        }
    }
    refuse_circle(project)?;
    Ok(warnings)
}

fn object(section: &str, key: &str, node: &Node, warnings: &mut Vec<Diagnostic>) -> Result<()> {
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    if section != "networks" && (!key.chars().all(is_allowed) || matches!(key, "." | "..")) {
        return Err(node.error(format!(
            "{section}: invalid name {key:?}; use letters, digits, \".\", \"_\" and \"-\""
        )));
    }

    if node.has("external") {
        for (name, value) in node.entries() {
            if node.has(name) && name != "name" && name != "external" && !name.starts_with("x-") {
                let message = format!("{section}.{key}.{name} has no effect on an external object");
                warnings.push(value.error(message));
            }
        }
    } else if matches!(section, "secrets" | "configs") {
        let sources = [
            node.has("file"),
            node.has("environment"),
            node.get("content").is_some(),
        ];
        let count = sources.into_iter().filter(|is_set| *is_set).count();
        if count > 1 || (count == 0 && !node.has("driver")) {
            let message = "set exactly one of file, environment, content and external";
            return Err(node.error(format!("{section}.{key}: {message}")));
        }
    }
    Ok(())
}

/// The checks of one service. Its keys are written with dots, as in `build.secrets.0`.
struct Check<'a> {
    project: &'a Project,
    name: &'a str,
    service: &'a Service,
}

impl<'a> Check<'a> {
    fn path<'k>(&'k self, key: &'k str) -> Vec<&'k str> {
        ["services", self.name]
            .into_iter()
            .chain(key.split_terminator('.'))
            .collect()
    }

    fn error(&self, key: &str, message: &str) -> Diagnostic {
        self.project.diagnostic(&self.path(key), message)
    }

    fn node(&self, key: &str) -> Option<&Node> {
        self.project
            .tree
            .find(&self.path(key))
            .filter(|node| !node.is_empty())
    }

    /// Checks that the name at `key` is defined in a top-level section.
    fn defined(&self, key: &str, section: &str, name: &str) -> Result<()> {
        if self.project.tree.find(&[section, name]).is_some() {
            return Ok(());
        }
        let known = self
            .project
            .tree
            .get(section)
            .into_iter()
            .flat_map(Node::entries);
        let hint = suggestion(name, known.map(|(name, _)| name.as_str()));
        Err(self.error(
            key,
            &format!("{name:?} is not defined in the top-level {section}{hint}"),
        ))
    }

    fn references(&self) -> Result<()> {
        for name in self
            .service
            .networks
            .keys()
            .filter(|name| *name != "default")
        {
            self.defined(&format!("networks.{name}"), "networks", name)?;
        }
        for name in self.service.models.keys() {
            self.defined(&format!("models.{name}"), "models", name)?;
        }
        for key in ["secrets", "configs", "build.secrets"] {
            let section = key.trim_start_matches("build.");
            for (index, file) in self.node(key).into_iter().flat_map(Node::items).enumerate() {
                let source = file.text_of("source").unwrap_or_default();
                self.defined(&format!("{key}.{index}"), section, source)?;
            }
        }

        for (name, context) in self
            .service
            .build
            .iter()
            .flat_map(|build| &build.additional_contexts)
        {
            let Some(other) = context.strip_prefix("service:") else {
                continue;
            };
            let key = format!("build.additional_contexts.{name}");
            self.defined(&key, "services", other)?;
            if self
                .project
                .tree
                .find(&["services", other, "build"])
                .is_none()
            {
                return Err(self.error(&key, &format!("the service {other} has no build")));
            }
        }
        Ok(())
    }

    fn dependencies(&self, warnings: &mut Vec<Diagnostic>) -> Result<()> {
        for (name, dependency) in &self.service.depends_on {
            let key = format!("depends_on.{name}");
            let defined = self.defined(&key, "services", name);
            if !dependency.required {
                warnings.extend(defined.err());
                continue;
            }

            defined?;
            if let Some(disabled) = self.project.disabled.get(name) {
                let profiles = disabled.profiles.join(" or ");
                let message = format!("the service is disabled; enable the profile {profiles}");
                return Err(self.error(&key, &message));
            }
        }
        Ok(())
    }

    fn exclusions(&self) -> Result<()> {
        if ["image", "build", "provider"]
            .iter()
            .all(|key| self.node(key).is_none())
        {
            return Err(self.error("", "the service needs an image or a build"));
        }

        self.exclude("network_mode", "networks")?;
        self.exclude("build.dockerfile", "build.dockerfile_inline")?;
        for key in ["gpus", "deploy.resources.reservations.devices"] {
            for index in 0..self.node(key).map_or(0, |requests| requests.items().len()) {
                self.exclude(
                    &format!("{key}.{index}.count"),
                    &format!("{key}.{index}.device_ids"),
                )?;
            }
        }

        for (key, synonym) in SYNONYMS {
            let Some((one, other)) = self.node(key).zip(self.node(synonym)) else {
                continue;
            };
            let is_unlimited =
                key != "scale" && matches!(one.value, Value::Integer(0) | Value::Float(0.0));
            if one != other && !is_unlimited {
                return Err(self.error(key, &format!("{synonym} has another value")));
            }
        }

        if let (Some(platform), Some(build)) = (&self.service.platform, &self.service.build)
            && !build.platforms.is_empty()
            && !build.platforms.contains(platform)
        {
            return Err(self.error("platform", &format!("build.platforms lacks {platform}")));
        }
        Ok(())
    }

    fn exclude(&self, key: &str, other: &str) -> Result<()> {
        if self.node(key).is_some() && self.node(other).is_some() {
            return Err(self.error(key, &format!("the key cannot be combined with {other}")));
        }
        Ok(())
    }

    fn mounts(&self) -> Result<()> {
        let tmpfs = self.service.tmpfs.iter();
        let tmpfs: BTreeSet<&str> = tmpfs.filter_map(|text| text.split(':').next()).collect();
        for (index, mount) in self.service.volumes.iter().enumerate() {
            let key = format!("volumes.{index}");
            match (mount.r#type, &mount.source) {
                (MountType::Volume, Some(source)) => self.defined(&key, "volumes", source)?,
                (MountType::Bind | MountType::Image, None) => {
                    return Err(self.error(&key, "the key \"source\" is missing or empty"));
                }
                _ => {}
            }
            if tmpfs.contains(mount.target.as_str()) {
                return Err(self.error(&key, &format!("tmpfs also mounts {}", mount.target)));
            }
        }
        Ok(())
    }

    fn commands(&self) -> Result<()> {
        let kind = self
            .service
            .healthcheck
            .as_ref()
            .and_then(|check| check.test.first());
        if kind.is_some_and(|kind| !matches!(kind.as_str(), "CMD" | "CMD-SHELL" | "NONE")) {
            return Err(self.error(
                "healthcheck.test",
                "a list must begin with CMD, CMD-SHELL or NONE",
            ));
        }

        for (key, hooks) in [
            ("post_start", &self.service.post_start),
            ("pre_stop", &self.service.pre_stop),
        ] {
            if let Some(index) = hooks.iter().position(|hook| hook.command.is_empty()) {
                return Err(self.error(&format!("{key}.{index}"), "the hook needs a command"));
            }
        }

        for (index, watch) in self.service.develop.watch.iter().enumerate() {
            let has_command = watch
                .exec
                .as_ref()
                .is_some_and(|hook| !hook.command.is_empty());
            let missing = match watch.action {
                WatchAction::Rebuild | WatchAction::Restart => continue,
                _ if watch.target.is_none() => "target",
                WatchAction::SyncExec if !has_command => "exec.command",
                _ => continue,
            };
            let message = format!(
                "the action {} needs the key {missing:?}",
                watch.action.as_str()
            );
            return Err(self.error(&format!("develop.watch.{index}"), &message));
        }
        Ok(())
    }

    fn container_name(&self, owners: &mut BTreeMap<&'a str, &'a str>) -> Result<()> {
        let Some(name) = &self.service.container_name else {
            return Ok(());
        };
        if self.service.replicas() > Some(1) {
            return Err(self.error("container_name", "several replicas cannot share one name"));
        }
        if let Some(owner) = owners.insert(name, self.name) {
            return Err(self.error(
                "container_name",
                &format!("the service {owner} has this name too"),
            ));
        }
        Ok(())
    }
}

/// Searches depth first, without recursion, because a chain of dependencies may be long.
fn refuse_circle(project: &Project) -> Result<()> {
    let mut entered = BTreeSet::new();
    let mut finished = BTreeSet::new();
    for (root, service) in &project.services {
        entered.insert(root);
        let mut path = vec![(root, service.depends_on.keys())];
        while let Some((name, dependencies)) = path.last_mut() {
            let name = *name;
            let Some(next) = dependencies.next() else {
                finished.insert(name);
                path.pop();
                continue;
            };
            let Some(service) = project.services.get(next) else {
                continue;
            };

            if entered.insert(next) {
                path.push((next, service.depends_on.keys()));
            } else if !finished.contains(next) {
                let names = path.iter().map(|(name, _)| name.as_str());
                let circle: Vec<&str> = names.skip_while(|name| name != next).collect();
                let message = format!(
                    "the services depend on each other: {} -> {next}",
                    circle.join(" -> ")
                );
                return Err(project.diagnostic(&["services", name, "depends_on", next], message));
            }
        }
    }
    Ok(())
}
