//! The variables of a project, and those that services take from the caller and from files.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::{Loader, Scope};
use crate::diagnostic::{Position, Result};
use crate::dotenv::{self, Syntax};
use crate::model::{EnvFile, Pairs};
use crate::node::{Node, Value};
use crate::shape::Typed;
use crate::{Skip, VariableUse, paths};

impl Loader<'_> {
    /// Adds the variables of `files` that `environment` lacks. A later file wins over an earlier one.
    pub(super) fn add_variables(
        &mut self,
        files: &[PathBuf],
        environment: &mut Pairs,
        at: Option<&Position>,
    ) -> Result<()> {
        let mut pairs = Pairs::new();
        for path in files {
            let bytes = self.read(path, at)?;
            let file = path.as_path().into();
            let outer = |name: &str| environment.get(name).cloned();
            dotenv::parse(
                &file,
                &bytes,
                Syntax::Compose,
                &outer,
                &mut pairs,
                &mut self.report,
            )?;
        }

        for (name, value) in pairs {
            environment.entry(name).or_insert(value);
        }
        Ok(())
    }

    /// Gives the names without a value in `environment` and `build.args` the caller's values.
    pub(super) fn inherit_variables(&mut self, tree: &mut Node, scope: Scope<'_>) -> Result<()> {
        for (name, service) in tree
            .get_mut("services")
            .into_iter()
            .flat_map(Node::entries_mut)
        {
            for key in ["environment", "build.args"] {
                for variables in service.select(key) {
                    self.inherit(variables, &format!("services.{name}.{key}"), scope)?;
                }
            }
        }

        // An argument without a value leaves the default of the Dockerfile in force.
        for arguments in tree.select("services.*.build.args") {
            arguments.retain(&mut |_, value| !value.is_null());
        }
        Ok(())
    }

    fn inherit(&mut self, variables: &mut Node, key: &str, scope: Scope<'_>) -> Result<()> {
        for (name, node) in variables.entries_mut().filter(|(_, node)| node.is_null()) {
            let value = scope.environment.get(name);
            let bytes = key.len() + value.map_or(0, String::len);
            self.report.budget.spend(1, bytes, node.position.as_ref())?;

            node.value = value.cloned().map_or(Value::Null, Value::Text);
            self.report.variables.push(VariableUse {
                name: name.clone(),
                key: format!("{key}.{name}"),
                position: node.position.clone(),
                ..VariableUse::default()
            });
        }
        Ok(())
    }

    /// Replaces `env_file` and `label_file` by their content. The files of a disabled service need
    /// not exist.
    pub(super) fn read_service_files(
        &mut self,
        tree: &mut Node,
        enabled: &BTreeSet<String>,
        scope: Scope<'_>,
    ) -> Result<()> {
        if self.options.skips(Skip::Interpolation) {
            return Ok(());
        }

        let services = tree
            .get_mut("services")
            .into_iter()
            .flat_map(Node::entries_mut);
        for (_, service) in services.filter(|(name, _)| enabled.contains(*name)) {
            if !self.options.skips(Skip::EnvResolution) {
                self.read_pairs(service, "env_file", "environment", scope)?;
            }
            self.read_pairs(service, "label_file", "labels", scope)?;
        }
        Ok(())
    }

    /// Adds the pairs of the files in the key `source` to the key `target`, whose own pairs win.
    fn read_pairs(
        &mut self,
        service: &mut Node,
        source: &str,
        target: &str,
        scope: Scope<'_>,
    ) -> Result<()> {
        let files = service.remove(source).unwrap_or_default();
        let all_raw = self.options.skips(Skip::DotenvRules);
        let own = |name: &str| service.find(&[target, name])?.scalar();
        let outer = |name: &str| scope.environment.get(name).cloned().or_else(|| own(name));

        let mut pairs = Pairs::new();
        for item in files.items() {
            // An item of `label_file` is only a path.
            let file = EnvFile::read(item);
            let path = paths::join(
                scope.directory,
                &item.text().map_or(file.path, PathBuf::from),
            );
            let at = item.position.as_ref();
            let bytes = match file.required {
                Some(false) => self.read_optional(&path, at)?.unwrap_or_default(),
                _ => self.read(&path, at)?,
            };

            let is_raw = file.format.is_some() || (all_raw && item.is_map());
            let syntax = if is_raw { Syntax::Raw } else { Syntax::Compose };
            dotenv::parse(
                &path.into(),
                &bytes,
                syntax,
                &outer,
                &mut pairs,
                &mut self.report,
            )?;
        }

        for (name, value) in pairs {
            if service.find(&[target, &name]).is_none() {
                service.set(&[target, &name], files.with(Value::Text(value)));
            }
        }
        Ok(())
    }
}
