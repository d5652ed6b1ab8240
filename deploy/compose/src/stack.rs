//! Converts a project to the request that deploys it as a stack.
//!
//! ## Design notes
//! - A key that `docker stack deploy` applies gives the same values here, so the takeover of a
//!   stack replaces no task. Keys that Docker drops mean what they mean on one machine.
//! - The request has only names. The daemon adds ids, digests and the labels of the stack, and
//!   checks the values that it also checks for `service create`.

mod container;
mod host;
mod keys;
mod mounts;
mod networks;
mod payloads;
mod service;
mod takeover;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use shoal_api_types::StackRequest;

use crate::diagnostic::{Diagnostic, Result};
use crate::model::Service;
use crate::{Files, Project};

pub use takeover::{changed_commands, changed_variables};

#[derive(Debug)]
pub struct Conversion {
    pub request: StackRequest,
    /// One warning for each key that has no effect in a stack, or another than on one machine.
    pub warnings: Vec<Diagnostic>,
}

/// Converts a project. `files` provides its secrets, configs and seccomp profiles.
pub fn convert(project: &Project, files: &dyn Files) -> Result<Conversion> {
    refuse_equal_names(project)?;
    let mut warnings = keys::STACK.check(project)?;
    let mut services = Vec::new();
    for (key, service) in &project.services {
        let mut converter = Converter {
            project,
            files,
            key,
            service,
            warnings: &mut warnings,
        };
        services.push(converter.stack_service()?);
    }

    let external = project.volumes.values().filter(|volume| volume.external);
    let request = StackRequest {
        services,
        external_volumes: external.map(|volume| volume.name.clone()).collect(),
        networks: networks::requests(project, &mut warnings),
        secrets: payloads::secrets(project, files)?,
        configs: payloads::configs(project, files)?,
        ..StackRequest::default()
    };
    warnings.extend(mounts::local_binds(project));
    warnings.sort();
    Ok(Conversion { request, warnings })
}

/// Returns the output of `stack config`. It lacks the defaults that hold only on one machine, so
/// that it gives the same stack as the files.
pub fn to_yaml(mut project: Project) -> String {
    project.tree.remove("name");
    for path in ["services.*.secrets.*", "services.*.volumes.*.bind"] {
        for keys in project.tree.select(path) {
            keys.retain(&mut |_, value| value.position.is_some());
        }
    }
    project.to_yaml()
}

/// Returns the name that a service of a file has in the cluster. Such a name cannot have dots, but
/// the key resolves as it is, because it is also an alias.
pub fn service_name(stack: &str, key: &str) -> String {
    format!("{stack}_{}", key.replace('.', "-"))
}

/// Fails if two keys give one name. A disabled service counts, because a deployment with its
/// profile would replace the other service.
fn refuse_equal_names(project: &Project) -> Result<()> {
    let mut owners = BTreeMap::new();
    for key in project.services.keys().chain(project.disabled.keys()) {
        let name = service_name(&project.name, key);
        if let Some(owner) = owners.insert(name.clone(), key) {
            let message =
                format!("{owner} is also named {name} in the cluster; rename one of them");
            return Err(project.diagnostic(&["services", key], message));
        }
    }
    Ok(())
}

/// The conversion of one service. The paths of its diagnostics begin below the service.
struct Converter<'a> {
    project: &'a Project,
    files: &'a dyn Files,
    key: &'a str,
    service: &'a Service,
    warnings: &'a mut Vec<Diagnostic>,
}

impl Converter<'_> {
    fn is_written(&self, path: &[&str]) -> bool {
        let path = [["services", self.key].as_slice(), path].concat();
        self.project.is_written(&path)
    }

    fn diagnostic(&self, path: &[&str], message: impl Display) -> Diagnostic {
        let path = [["services", self.key].as_slice(), path].concat();
        self.project.diagnostic(&path, message)
    }

    fn warn(&mut self, path: &[&str], message: impl Display) {
        let warning = self.diagnostic(path, message);
        self.warnings.push(warning);
    }

    /// Returns the object of a top-level section that the service refers to.
    fn object<'o, T>(
        &self,
        section: &str,
        all: &'o BTreeMap<String, T>,
        key: &str,
    ) -> Result<&'o T> {
        let undefined = || self.diagnostic(&[section], format!("{key:?} is not defined"));
        all.get(key).ok_or_else(undefined)
    }
}

/// Returns the API's form of an optional text, in which an empty text means absence.
fn text(value: &Option<String>) -> String {
    value.clone().unwrap_or_default()
}

fn nanoseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}
